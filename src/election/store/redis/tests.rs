//! Tests of the Redis store with a fake server, except in `volunteers`.

#[cfg(target_os = "linux")]
mod abandoned;
mod answers;
mod regressions;
mod scripts;
mod volunteers;

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use redis::Value;
use servers::rounds;

use super::codec::*;
use super::*;
use crate::base::Instant;
use crate::election::model::*;
use crate::election::model::{Group, InstanceId};
use crate::election::store::ListenerEvent;
use crate::election::store::sealed::Open;
use crate::redis::tests::{CAP, LONG, Peer, SHORT, SLACK, VACANT, assert_says, serve};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome};

fn operation(script: impl Into<LeaseScript>) -> LeaseOperation {
    let ttl = Duration::from_secs(5);
    LeaseOperation {
        group: example(),
        id: InstanceId::from("me"),
        ttl,
        strict: None,
        script: script.into(),
        progress: Default::default(),
    }
}

fn execute(session: &mut Box<dyn Session>, action: Action) -> Result<Answer, CallError> {
    let deadline = Deadline::new(Instant::now() + LONG, &session.waker());
    session.execute(&[operation(action)], &deadline).remove(0)
}

/// A former primary may answer from old data. And after an unexpected reply, the next one may belong to another
/// request.
#[test]
fn after_a_lost_lease_or_an_unexpected_reply_the_next_operation_connects_again() {
    let renew = Action::Renew { token: 1 };
    for (action, reply, kept) in [
        (renew, &b"*2\r\n$7\r\nrenewed\r\n:5\r\n"[..], true),
        (renew, VACANT, false),
        (renew, b"*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n$0\r\n\r\n", false),
        (Action::Release { token: 1 }, VACANT, true),
        (Action::Look, b"+OK\r\n", false),
        (Action::Look, b"*1\r\n$5\r\nghost\r\n", false),
    ] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("EVAL");
            peer.send(reply);
            if !kept {
                peer = Peer::shake_hands(&listener);
            }
            peer.expect("EVAL");
            peer.send(VACANT);
            peer.wait_for_close();
        });
        let store = RedisStore::open(&format!("{url}?ephemeral=true")).expect("a good URL");
        let mut session = store.open().expect("descriptors");
        if let Err(error) = execute(&mut session, action) {
            assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &["an unexpected reply"]);
        }
        assert_eq!(execute(&mut session, Action::Look).expect("an answer"), Answer::Vacant);
        drop(session);
        server.join().expect("the server");
    }
}

#[test]
fn after_an_unexpected_reply_no_later_one_of_the_batch_counts() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::shake_hands(&listener);
        peer.expect("EVAL");
        peer.send(&[b"+OK\r\n", VACANT].concat());
        peer.wait_for_close();
    });
    let store = RedisStore::open(&url).expect("a good URL");
    let mut session = store.open().expect("descriptors");
    let deadline = Deadline::new(Instant::now() + LONG, &session.waker());
    for result in session.execute(&[operation(Action::Look), operation(Action::Look)], &deadline) {
        let error = result.expect_err("it may be about another operation");
        let server = url.strip_prefix("redis://").expect("a URL");
        assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &[server, "an unexpected reply"]);
    }
    server.join().expect("the server");
}

const CHANNEL: &[u8] = b"$55\r\ntaskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P:wake\r\n";
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

fn listener(url: &str) -> Box<dyn Listener> {
    let store = RedisStore::open(url).expect("a good URL");
    store.open_with_listener().expect("descriptors").1
}

fn example() -> Group {
    Group::new("example").expect("a good name")
}

fn listen_to(listener: &mut Box<dyn Listener>, time: Duration) -> Result<ListenerEvent, CallError> {
    let deadline = Deadline::new(Instant::now() + time, &listener.waker());
    listener.next(&example(), &deadline)
}

fn released(token: u64) -> ListenerEvent {
    ListenerEvent::Released(token)
}

/// A message in RESP3, where it is a push, or in RESP2, where it is an array.
fn message(kind: char, name: &str, last: &str) -> Vec<u8> {
    let head = format!("{kind}3\r\n${}\r\n{name}\r\n", name.len());
    [head.as_bytes(), CHANNEL, last.as_bytes()].concat()
}

impl Peer {
    fn accept_listener(listener: &TcpListener, kind: char) -> Self {
        let mut peer = Self::shake_hands(listener);
        let channel = std::str::from_utf8(&CHANNEL[5..60]).expect("text");
        assert_eq!(peer.expect("SUBSCRIBE")[1..], [channel]);
        peer.send(&message(kind, "subscribe", ":1\r\n"));
        peer
    }
}

#[test]
fn a_listener_reads_notifications_in_both_protocols_and_skips_other_messages() {
    for kind in ['>', '*'] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept_listener(&listener, kind);
            let long = format!("$400\r\n{}\r\n", "9".repeat(400));
            for payload in [
                "$0\r\n\r\n",
                "$7\r\ngarbage\r\n",
                "$2\r\n-1\r\n",
                "$3\r\n1.5\r\n",
                "$2\r\n 1\r\n",
                "$16\r\n9007199254740992\r\n",
                "$-1\r\n",
                "*0\r\n",
                &long,
            ] {
                peer.send(&message(kind, "message", payload));
            }
            // A message of another kind, and an empty one.
            peer.send(&message(kind, "smessage", "$2\r\n11\r\n"));
            peer.send(format!("{kind}0\r\n").as_bytes());
            // A network may deliver it byte by byte.
            for byte in message(kind, "message", "$2\r\n42\r\n") {
                peer.send(&[byte]);
            }
            peer.send(&message(kind, "message", "$2\r\n43\r\n"));
            peer.wait_for_close();
        });
        let mut listener = listener(&url);
        assert_eq!(listen_to(&mut listener, LONG).expect("it listens"), ListenerEvent::Listening);
        for token in [42, 43] {
            assert_eq!(listen_to(&mut listener, LONG).expect("a release"), released(token));
        }
        assert_eq!(listen_to(&mut listener, SHORT).expect("it listens"), ListenerEvent::Nothing);
        drop(listener);
        server.join().expect("the server");
    }
}

#[test]
fn a_notification_can_arrive_in_part_before_a_deadline_and_in_part_after_it() {
    let (go, gone) = unbounded();
    let (url, server) = serve(move |listener| {
        let mut peer = Peer::accept_listener(&listener, '>');
        let notification = message('>', "message", "$2\r\n42\r\n");
        peer.send(&notification[..notification.len() / 2]);
        gone.recv().expect("the test");
        peer.send(&notification[notification.len() / 2..]);
        peer.wait_for_close();
    });
    let mut listener = listener(&url);
    assert_eq!(listen_to(&mut listener, LONG).expect("it listens"), ListenerEvent::Listening);
    assert_eq!(listen_to(&mut listener, SHORT).expect("it listens"), ListenerEvent::Nothing);
    go.send(()).expect("the server");
    assert_eq!(listen_to(&mut listener, LONG).expect("a release"), released(42));
    drop(listener);
    server.join().expect("the server");
}

#[test]
fn a_listener_reports_a_broken_connection_and_connects_again() {
    for (bytes, what) in [
        (&b""[..], "closed the connection"),
        (b">3\r\n$7\r\nmess", "closed the connection"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "no known type"),
        (b"$999999999\r\n", "above the limit"),
    ] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept_listener(&listener, '>');
            peer.send(bytes);
            peer.stream.shutdown(std::net::Shutdown::Write).ok();
            peer.wait_for_close();
            Peer::accept_listener(&listener, '>').wait_for_close();
        });
        let mut listener = listener(&url);
        assert_eq!(listen_to(&mut listener, LONG).expect("it listens"), ListenerEvent::Listening);
        let error = listen_to(&mut listener, LONG).expect_err("the connection is broken");
        assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["listening to", what]);
        assert_eq!(listen_to(&mut listener, LONG).expect("it listens again"), ListenerEvent::Listening);
        drop(listener);
        server.join().expect("the server");
    }
}

#[test]
fn a_refused_subscription_is_a_transient_or_a_permanent_error() {
    for (reply, class, what) in [
        (
            &b"-NOPERM User x has no permissions to access the 'y' channel\r\n"[..],
            ErrorClass::Permanent,
            "NOPERM",
        ),
        (b"-LOADING Redis is loading the dataset in memory\r\n", ErrorClass::Transient, "LOADING"),
    ] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("SUBSCRIBE");
            peer.send(reply);
            peer.wait_for_close();
        });
        let error = listen_to(&mut listener(&url), LONG).expect_err("refused");
        assert_says(&error, Outcome::Refused, class, &["SUBSCRIBE", what]);
        server.join().expect("the server");
    }
}

#[test]
fn a_listener_connects_and_subscribes_within_a_limit_of_its_own() {
    // The caller's deadline is far away, so without this limit a silent server would block the listener.
    let silent: [fn(TcpListener); 2] = [
        |listener| Peer::accept(&listener).wait_for_close(),
        |listener| {
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("SUBSCRIBE");
            peer.wait_for_close();
        },
    ];
    thread::scope(|scope| {
        for script in silent {
            scope.spawn(move || {
                let (url, server) = serve(script);
                let begun = Instant::now();
                let error = listen_to(&mut listener(&url), CAP).expect_err("nobody answers");
                let took = begun.elapsed();
                assert!(took >= CONNECT_LIMIT / 2 && took < CONNECT_LIMIT + SLACK, "{took:?}: {error}");
                assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["took longer"]);
                server.join().expect("the server");
            });
        }
    });
}

#[test]
fn another_thread_can_end_a_listeners_attempt_to_connect() {
    let (waits, waiting) = unbounded();
    let (url, server) = serve(move |listener| {
        let mut peer = Peer::shake_hands(&listener);
        peer.expect("SUBSCRIBE");
        waits.send(()).expect("the test waits");
        peer.wait_for_close();
    });
    let mut listener = listener(&url);
    let deadline = Deadline::new(Instant::NEVER, &listener.waker());
    let begun = Instant::now();
    let event = thread::scope(|scope| {
        scope.spawn(|| {
            waiting.recv().expect("the server");
            deadline.shorten(Instant::now());
        });
        listener.next(&example(), &deadline)
    });
    event.expect_err("it was ended");
    // The listener's own limit would have ended it later. Only the full run measures that.
    assert!(begun.elapsed() < rounds(CONNECT_LIMIT, CAP), "{:?}", begun.elapsed());
    drop(listener);
    server.join().expect("the server");
}
