//! The kernel does not deliver an abandoned attempt.
//!
//! The server has the smallest receive buffer, and stops reading. So most of a script stays in the client's kernel, as it
//! does when the network drops it.

use std::io::Read;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::sockopt::set_socket_recv_buffer_size;

use super::*;
use crate::redis::tests::{WON, listen};

const ATTEMPT: Action = Action::Acquire {
    attempt: 1,
    floor: 0,
    wait: LONG,
    rank: Rank::DEFAULT,
    after_outage: false,
    seen_ttl: Duration::ZERO,
    late_after: None,
};
const RELEASE: Action = Action::Release { token: 42 };

/// A session whose first attempt was answered, and the server's end of its connection.
fn after_a_win() -> (Box<dyn Session>, Peer) {
    let (listener, url) = listen();
    set_socket_recv_buffer_size(&listener, 1).expect("a socket");
    let server = thread::spawn(move || {
        let mut peer = Peer::shake_hands(&listener);
        peer.expect("EVAL");
        peer.send(WON);
        peer
    });
    let mut session = RedisStore::open(&url).expect("a good URL").open().expect("descriptors");
    execute(&mut session, ATTEMPT).expect("it wins");
    (session, server.join().expect("the server"))
}

/// Waits without reading. A process that another test is starting shares the client's socket until its `exec`. That
/// delays the close, and reading would let the rest of the script through meanwhile.
fn wait_for_reset(peer: &Peer) {
    let mut sockets = [PollFd::new(&peer.stream, PollFlags::HUP)];
    let timeout = LONG.try_into().expect("a timeout");
    let ready = rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&timeout)));
    assert_eq!(ready, Ok(1), "the connection was not reset");
}

#[test]
fn an_abandoned_release_still_arrives_but_an_attempt_does_not() {
    for (actions, arrives) in [(&[RELEASE][..], true), (&[ATTEMPT], false), (&[ATTEMPT, RELEASE], false)] {
        let (mut session, mut peer) = after_a_win();
        let batch = Vec::from_iter(actions.iter().copied().map(operation));
        let deadline = Deadline::new(Instant::now() + LONG, &session.waker());
        thread::scope(|scope| {
            scope.spawn(|| session.execute(&batch, &deadline));
            peer.wait_for_request();
            deadline.shorten(Instant::now());
        });
        if !arrives {
            wait_for_reset(&peer);
        }
        assert_eq!(peer.command().is_some(), arrives, "{actions:?}");
    }
}

#[test]
fn a_connection_closes_without_a_reset_after_an_answered_attempt() {
    let (session, mut peer) = after_a_win();
    drop(session);
    peer.stream.read_to_end(&mut Vec::new()).expect("an orderly close");
}
