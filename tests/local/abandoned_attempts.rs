//! An instance that has died does not win the lease.

use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

use harness::{CAP, Process, Uninterrupted};
use redis::{Parser, Value};
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size, set_socket_timeout};

const HELLO: &[u8] = b"%2\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n";

/// The server's receive buffer is so small that most of the attempt stays in the kernel, as if the network had dropped it.
#[test]
fn the_kernel_does_not_deliver_the_attempt_of_a_killed_process() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    set_socket_recv_buffer_size(&listener, 1).expect("a socket");
    // Accepted sockets inherit this limit.
    set_socket_timeout(&listener, Timeout::Recv, Some(CAP)).expect("a socket");
    let url = format!("redis://{}", listener.local_addr().expect("an address"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    let mut instance = Process::capture(command.args(["campaign", "--group", "group", "--redis", &url]));

    // Its other connection subscribes to release notifications.
    let attempt = listener.incoming().take(20).find_map(|stream| {
        let mut stream = stream.expect("it connects");
        Parser::new().parse_value(Uninterrupted(&stream)).ok()?;
        stream.write_all(HELLO).ok()?;
        // The connection for attempts also asks who the server is.
        stream.write_all(b"-NOPERM no\r\n-NOPERM no\r\n").ok()?;
        let mut start = [0; 20];
        Uninterrupted(&stream).peek(&mut start).ok()?;
        String::from_utf8_lossy(&start).contains("EVAL").then_some(stream)
    });
    let attempt = attempt.expect("it sends an attempt");
    instance.kill();
    assert!(
        !matches!(Parser::new().parse_value(Uninterrupted(&attempt)), Ok(Value::Array(_))),
        "the whole attempt has arrived"
    );
}
