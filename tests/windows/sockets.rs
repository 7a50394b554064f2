//! What is different about sockets on Windows.

use std::io;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use harness::CAP;
use taskrunner::election::{ErrorKind, RedisStore};

use crate::base::os::{self, AsFd, Interest};

#[test]
fn a_unix_sockets_url_is_refused_with_the_reason() {
    for url in ["unix:///run/redis.sock?pass=hunter2", "redis+unix:///C:/redis.sock", "valkey+unix://"] {
        let error = RedisStore::open(url).expect_err("there are no Unix sockets");
        assert_eq!(error.kind(), ErrorKind::Permanent);
        let message = error.to_string();
        assert!(message.contains("names a Unix socket, which is not supported on this system"), "{message}");
        assert!(!message.contains("unix://") && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn a_child_process_keeps_no_socket_open() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = os::tcp_socket(listener.local_addr()?)?;
    os::start_connect(&client, listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    let (first_end, peer_of_first) = os::socket_pair()?;
    let (peer_of_second, second_end) = os::socket_pair()?;

    // It runs until its input is closed.
    let mut child = Command::new("cmd").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    drop((client, first_end, second_end));
    let are_closed = [server, peer_of_first, peer_of_second]
        .map(|peer| os::poll([(peer.as_fd(), Interest::Read)], CAP).is_ok_and(|ready| ready.is_some()));
    assert_eq!(child.try_wait()?, None);
    child.kill()?;
    child.wait()?;

    assert_eq!(are_closed, [true; 3]);
    Ok(())
}
