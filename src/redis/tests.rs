//! The client against a server that does what a test tells it to: nothing, half of it, or the wrong thing.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "some helpers serve only the tests for Linux"))]

mod calls;
mod cluster;
mod digests;
pub(crate) mod fake;
mod handshake;
mod logins;
mod replies;
#[cfg(feature = "runner")]
mod resends;
mod sentinel;
#[cfg(feature = "tls")]
mod tls;
mod urls;
pub(crate) mod values;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use redis::{Cmd, Parser, Value, cmd};
use rustix::net::{self as sys, AddressFamily, SocketAddrUnix, SocketType};
pub(crate) use servers::CAP;
use servers::Uninterrupted;

pub(crate) use super::subscription::message;
use super::*;
use crate::base::Instant;

/// What a bounded wait may take beyond its time limit on a machine that is busy with the other tests. The
/// peers hold still for longer, so a wait without a bound shows.
pub(crate) const SLACK: Duration = Duration::from_secs(10);

/// The time limit of an operation that is meant to exceed it.
pub(crate) const SHORT: Duration = Duration::from_millis(150);

/// The time limit of one that is meant to succeed.
pub(crate) const LONG: Duration = Duration::from_secs(20);

pub(crate) const HELLO: &[u8] = b"%2\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n";
pub(crate) const VACANT: &[u8] = b"*1\r\n$6\r\nvacant\r\n";
pub(crate) const WON: &[u8] = b"*3\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n42\r\n";

type Result = std::result::Result<(), CallError>;

/// One connection as the server sees it.
pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    pub(crate) parser: Parser,
}

impl Peer {
    pub(crate) fn accept(listener: &TcpListener) -> Self {
        let stream = listener.accept().expect("a client").0;
        stream.set_read_timeout(Some(CAP)).expect("a timeout");
        Self { stream, parser: Parser::new() }
    }

    /// The next command's words; none when the client has closed.
    pub(crate) fn command(&mut self) -> Option<Vec<String>> {
        match self.parser.parse_value(Uninterrupted(&self.stream)).ok()? {
            Value::Array(words) => {
                Some(words.iter().map(|word| redis::from_redis_value_ref(word).expect("text")).collect())
            }
            other => panic!("no command: {other:?}"),
        }
    }

    pub(crate) fn expect(&mut self, name: &str) -> Vec<String> {
        let words = self.command().unwrap_or_else(|| panic!("the client closed instead of {name}"));
        if words[0] == "INFO" && name == "EVAL" {
            // It hides who it is.
            self.send(b"-NOPERM no\r\n");
            return self.expect(name);
        }
        assert_eq!(words[0], name);
        words
    }

    /// Waits until a request begins, and reads none of it.
    pub(crate) fn wait_for_request(&self) {
        Uninterrupted(&self.stream).peek(&mut [0]).expect("a request");
    }

    /// Sends it; the client may have closed already.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).ok();
    }

    pub(crate) fn shake_hands(listener: &TcpListener) -> Self {
        let mut peer = Self::accept(listener);
        peer.expect("HELLO");
        peer.send(HELLO);
        peer
    }

    /// Holds still until the client closes the connection.
    pub(crate) fn wait_for_close(mut self) {
        self.stream.read_to_end(&mut Vec::new()).ok();
    }

    /// Sends these bytes one by one, for longer than any time limit.
    fn trickle(mut self, bytes: &[u8]) {
        let begun = Instant::now();
        let mut bytes = bytes.iter().cycle();
        while begun.elapsed() < CAP
            && bytes.next().is_some_and(|byte| self.stream.write_all(&[*byte]).is_ok())
        {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Runs a server on a thread of its own; its panics are the test's when it is joined.
pub(crate) fn serve(script: impl FnOnce(TcpListener) + Send + 'static) -> (String, JoinHandle<()>) {
    let (listener, url) = listen();
    (url, thread::spawn(move || script(listener)))
}

pub(crate) fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    bound_accepts(&listener);
    let url = format!("redis://{}", listener.local_addr().expect("an address"));
    (listener, url)
}

fn bound_accepts(listener: impl AsFd) {
    sys::sockopt::set_socket_timeout(listener, sys::sockopt::Timeout::Recv, Some(CAP)).expect("a timeout");
}

pub(crate) fn bulk(text: &str) -> Value {
    Value::BulkString(text.as_bytes().to_vec())
}

/// The key of all commands here, and its slot.
const KEY: &str = "example";
const SLOT: u16 = 15350;

fn moved(to: SocketAddr) -> String {
    format!("-MOVED {SLOT} {to}\r\n")
}

static USAGE: Usage = Usage { longest_reply: 64 << 10, rights: &[] };

fn connection_to(endpoint: &Endpoint) -> Connection {
    endpoint.connection(&USAGE).expect("descriptors")
}

fn connection(url: &str) -> Connection {
    connection_to(&Endpoint::parse(url).expect("a good URL"))
}

/// A script that answers that something is vacant.
fn script() -> Cmd {
    cmd("EVAL").arg("return {'vacant'}").arg(1).arg(KEY).take()
}

/// Sends the script this often in one request, and expects that answer.
fn run(connection: &mut Connection, count: usize, time: Duration) -> Vec<Result> {
    let mut request = Request::about(KEY);
    (0..count).for_each(|_| request.add(&script()));
    let deadline = Deadline::new(Instant::now() + time, &connection.waker());
    check(connection.call(&request, &deadline))
}

fn check(replies: Vec<Reply>) -> Vec<Result> {
    let vacant = Value::Array(vec![bulk("vacant")]);
    replies.into_iter().map(|reply| reply.map(|reply| assert_eq!(reply, vacant))).collect()
}

fn look(connection: &mut Connection, time: Duration) -> Result {
    run(connection, 1, time).remove(0)
}

/// A look that is to fail by its deadline, and not long after it: another thread shortens a long one to
/// this once `begun` says how far the look is, however long that takes.
#[track_caller]
fn shortened(connection: &mut Connection, left: Duration, begun: impl FnOnce() + Send) -> CallError {
    let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
    let mut results = thread::scope(|scope| {
        scope.spawn(|| {
            begun();
            deadline.shorten(Instant::now() + left);
        });
        check(connection.call(&Request::one(KEY, &script()), &deadline))
    });
    let error = results.remove(0).expect_err("nobody answers");
    let late = deadline.at().elapsed();
    assert!(late < SLACK, "{late:?}: {error}");
    error
}

/// Does it with more and more time, until it succeeds.
///
/// How much is enough depends on the machine; but what takes more than its share never leaves enough.
#[track_caller]
fn with_enough_time<T, E: std::fmt::Debug>(mut act: impl FnMut(Duration) -> std::result::Result<T, E>) -> T {
    let mut time = SHORT * 4;
    loop {
        match act(time) {
            Ok(done) => return done,
            Err(failed) => assert!(time < LONG, "not even within {time:?}: {failed:?}"),
        }
        time *= 4;
    }
}

/// A look that is to fail by a near deadline, and not long after it.
#[track_caller]
fn late(connection: &mut Connection) -> CallError {
    let begun = Instant::now();
    let error = look(connection, SHORT).expect_err("nobody answers");
    let took = begun.elapsed();
    assert!(took >= SHORT / 2 && took < SHORT + SLACK, "{took:?}: {error}");
    error
}

#[track_caller]
pub(crate) fn assert_says(error: &CallError, outcome: Outcome, class: ErrorClass, parts: &[&str]) {
    assert_eq!((error.outcome(), error.class()), (outcome, class), "{error}");
    let text = error.to_string();
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text:?}");
}

#[test]
fn a_server_that_accepts_and_says_nothing_is_bounded_and_named() {
    let (begins, begun) = unbounded();
    let (url, server) = serve(move |listener| {
        let mut peer = Peer::accept(&listener);
        peer.expect("HELLO");
        begins.send(()).expect("the test waits");
        peer.wait_for_close();
    });
    let begun = move || begun.recv().expect("the server");
    let error = shortened(&mut connection(&url), SHORT, begun);
    let address = &url["redis://".len()..];
    let parts = ["handshake", address, "took longer than the", "allowed"];
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &parts);
    server.join().expect("the server");
}

#[test]
fn a_trickled_handshake_or_reply_and_endless_pushes_have_the_one_deadline() {
    for (greets, bytes) in [(false, &b"+"[..]), (true, b"+"), (true, b">1\r\n+x\r\n")] {
        let (begins, begun) = unbounded();
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept(&listener);
            peer.expect("HELLO");
            if greets {
                peer.send(HELLO);
                peer.expect("EVAL");
            }
            begins.send(()).expect("the test waits");
            peer.trickle(bytes);
        });
        let mut connection = connection(&url);
        let begun = move || begun.recv().expect("the server");
        let error = shortened(&mut connection, SHORT, begun);
        let (outcome, doing) = match greets {
            false => (Outcome::NotSent, "handshake"),
            true => (Outcome::Unknown, "waiting for the reply of"),
        };
        assert_says(&error, outcome, ErrorClass::Transient, &[doing, "took longer"]);
        drop(connection);
        server.join().expect("the server");
    }
}

#[test]
fn a_handshake_and_a_reply_that_are_each_in_time_are_not_both() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.expect("HELLO");
        thread::sleep(SHORT * 2 / 3);
        peer.send(HELLO);
        peer.command();
        thread::sleep(SHORT * 2 / 3);
        peer.send(VACANT);
        peer.wait_for_close();
    });
    late(&mut connection(&url));
    server.join().expect("the server");
}

#[test]
#[cfg(target_os = "linux")]
fn another_thread_ends_every_wait_at_once() {
    // A connect to a full backlog gives no sign that it waits; nothing but the wait takes this long.
    let wait_a_little = || thread::sleep(Duration::from_millis(50));

    let full = FullTcp::new();
    let error = shortened(&mut connection(&full.url), Duration::ZERO, wait_a_little);
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["connecting to"]);

    let full = FullUnix::new();
    let error = shortened(&mut connection(&full.url), Duration::ZERO, wait_a_little);
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["connecting to", "full.sock"]);

    let resolver = TestResolver::scripted();
    let mut named = connection_to(&resolver.endpoint("redis://leases.test"));
    let error = shortened(&mut named, Duration::ZERO, || resolver.called());
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["looking up the name leases.test"]);

    for (greets, outcome, doing) in
        [(false, Outcome::NotSent, "handshake"), (true, Outcome::Unknown, "the reply of")]
    {
        let (waits, waiting) = unbounded();
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept(&listener);
            peer.expect("HELLO");
            if greets {
                peer.send(HELLO);
                peer.expect("EVAL");
            }
            waits.send(()).expect("the test waits");
            peer.wait_for_close();
        });
        let mut connection = connection(&url);
        let error = shortened(&mut connection, Duration::ZERO, move || waiting.recv().expect("the server"));
        assert_says(&error, outcome, ErrorClass::Transient, &[doing]);
        drop(connection);
        server.join().expect("the server");
    }
}

#[test]
fn what_is_no_reply_ends_the_connection_with_an_unknown_outcome() {
    let bulk = [b"$60000\r\n".to_vec(), vec![b'x'; 100_000]].concat();
    for (bytes, what) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "no known type"),
        (b"*2\r\n$3\r\nwo", "closed the connection"),
        (b"", "closed the connection"),
        (&bulk, "without its end"),
        (b"$999999999\r\n", "above the limit"),
        (b"#x\r\n", "malformed"),
    ] {
        let bytes = bytes.to_vec();
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("EVAL");
            peer.send(&bytes);
            peer.stream.shutdown(std::net::Shutdown::Write).ok();
            peer.wait_for_close();
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("EVAL");
            peer.send(VACANT);
            peer.wait_for_close();
        });
        let mut connection = connection(&url);
        let error = look(&mut connection, LONG).expect_err("no reply");
        assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &[what]);
        // The next batch dials again, and its reply is its own.
        assert!(matches!(look(&mut connection, LONG), Ok(())));
        drop(connection);
        server.join().expect("the server");
    }
}

#[test]
fn garbage_in_the_handshake_is_not_sent() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.expect("HELLO");
        peer.send(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        peer.wait_for_close();
    });
    let error = look(&mut connection(&url), LONG).expect_err("no Redis");
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["handshake", "no known type"]);
    server.join().expect("the server");
}

#[test]
fn a_reset_is_an_unknown_outcome() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::shake_hands(&listener);
        peer.expect("EVAL");
        // Closing with a linger of zero resets.
        sys::sockopt::set_socket_linger(&peer.stream, Some(Duration::ZERO)).expect("linger");
    });
    let error = look(&mut connection(&url), LONG).expect_err("a reset");
    assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &["waiting for the reply of"]);
    server.join().expect("the server");
}

#[test]
fn the_replies_before_a_break_are_answers_and_those_after_it_are_unknown() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::shake_hands(&listener);
        (0..3).for_each(|_| drop(peer.expect("EVAL")));
        peer.send(VACANT);
    });
    let results = run(&mut connection(&url), 3, LONG);
    assert!(matches!(results[0], Ok(())));
    for result in &results[1..] {
        assert_eq!(result.as_ref().expect_err("no reply").outcome(), Outcome::Unknown);
    }
    server.join().expect("the server");
}

#[test]
fn an_idle_close_or_byte_costs_a_new_connection_and_no_error() {
    for bytes in [&b""[..], b">1\r\n+x\r\n", VACANT] {
        let (idle, gone) = unbounded();
        let (url, server) = serve(move |listener| {
            for _ in 0..2 {
                let mut peer = Peer::shake_hands(&listener);
                peer.expect("EVAL");
                peer.send(VACANT);
                peer.send(bytes);
                drop(peer);
                idle.send(()).ok();
            }
        });
        let mut connection = connection(&url);
        for _ in 0..2 {
            assert!(matches!(look(&mut connection, LONG), Ok(())), "{bytes:?}");
            gone.recv().expect("the server closes");
        }
        server.join().expect("the server");
    }
}

#[test]
fn surplus_bytes_are_never_the_next_reply() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::shake_hands(&listener);
        peer.expect("EVAL");
        peer.send(&[VACANT, WON].concat());
        let mut next = Peer::shake_hands(&listener);
        next.expect("EVAL");
        next.send(VACANT);
        next.wait_for_close();
    });
    let mut connection = connection(&url);
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    drop(connection);
    server.join().expect("the server");
}

#[test]
fn a_batch_is_one_write_and_the_next_one_uses_the_same_connection() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::shake_hands(&listener);
        while peer.command().is_some() {
            peer.send(b">1\r\n+unasked\r\n");
            peer.send(VACANT);
        }
    });
    let mut connection = connection(&url);
    for writes in [2, 4] {
        let results = run(&mut connection, 10, LONG);
        assert!(results.iter().all(|result| matches!(result, Ok(()))), "{results:?}");
        // One for the handshake, one for each batch, and the probe for EVALSHA after the second.
        assert_eq!(connection.writes()[0], writes);
    }
    drop(connection);
    server.join().expect("the server");
}

#[test]
fn a_connection_is_dropped_after_a_wrong_node_and_kept_after_other_errors() {
    for (reply, kept) in [
        (VACANT, true),
        (b"-READONLY You can't write against a read only replica.\r\n", false),
        (b"-MOVED 1 127.0.0.1:7\r\n", false),
        (b"-NOPERM No permissions to access a key\r\n", true),
        (b"-LOADING Redis is loading the dataset in memory\r\n", true),
    ] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::shake_hands(&listener);
            peer.expect("EVAL");
            peer.send(reply);
            peer.wait_for_close();
        });
        let mut connection = connection(&url);
        look(&mut connection, LONG).ok();
        assert_eq!(!connection.writes().is_empty(), kept, "{}", String::from_utf8_lossy(reply));
        drop(connection);
        server.join().expect("the server");
    }
}

#[test]
fn the_handshake_is_one_write_with_login_name_and_database() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        assert_eq!(peer.expect("HELLO")[1..], ["3", "AUTH", "default", "p@ss", "SETNAME", "taskrunner"]);
        // Both have come before any reply.
        assert_eq!(peer.expect("SELECT")[1..], ["7"]);
        peer.send(&[HELLO, b"+OK\r\n"].concat());
        peer.expect("EVAL");
        peer.send(VACANT);
        peer.wait_for_close();
    });
    let mut connection = connection(&format!("{}/7", url.replace("redis://", "redis://:p%40ss@")));
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    drop(connection);
    server.join().expect("the server");
}

#[test]
fn a_handshake_that_fails_says_what_can_be_done() {
    for (reply, class, what) in [
        (fake::hello("standalone", "replica"), ErrorClass::WrongNode, "is a replica"),
        (fake::hello("standalone", "slave"), ErrorClass::WrongNode, "is a slave"),
        (fake::hello("sentinel", "master"), ErrorClass::Permanent, "Sentinel"),
        (b"-NOAUTH HELLO must be called\r\n".to_vec(), ErrorClass::Permanent, "NOAUTH"),
        (b"-WRONGPASS invalid username-password pair\r\n".to_vec(), ErrorClass::Permanent, "WRONGPASS"),
        (b"-ERR max number of clients reached\r\n".to_vec(), ErrorClass::Transient, "max number of clients"),
        (b"-LOADING Redis is loading\r\n".to_vec(), ErrorClass::Transient, "LOADING"),
    ] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept(&listener);
            peer.expect("HELLO");
            peer.send(&reply);
            peer.wait_for_close();
        });
        let error = look(&mut connection(&url), LONG).expect_err("no handshake");
        assert_says(&error, Outcome::NotSent, class, &[what, "127.0.0.1:"]);
        server.join().expect("the server");
    }
}

#[test]
fn a_server_without_hello_is_asked_as_of_old() {
    let unknown =
        b"-ERR unknown command `HELLO`, with args beginning with: `3`, `AUTH`, `u`, `hunter2`, \r\n";
    let master = b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n";
    type Failure = Option<(ErrorClass, &'static str)>;
    let cases: [(&[u8], Failure); 6] = [
        (master, None),
        (b"-NOPERM this user has no permissions to run the 'role' command\r\n", None),
        (b"-ERR unknown command `ROLE`\r\n", None),
        (
            b"*5\r\n$5\r\nslave\r\n$1\r\nh\r\n:1\r\n$1\r\nc\r\n:-1\r\n",
            Some((ErrorClass::WrongNode, "is a slave")),
        ),
        (b"*2\r\n$8\r\nsentinel\r\n*0\r\n", Some((ErrorClass::Permanent, "Sentinel"))),
        (b"-LOADING Redis is loading\r\n", Some((ErrorClass::Transient, "LOADING"))),
    ];
    for (role, failure) in cases {
        let role = role.to_vec();
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::accept(&listener);
            peer.expect("HELLO");
            peer.expect("SELECT");
            peer.send(&[&unknown[..], b"-NOAUTH Authentication required.\r\n"].concat());
            assert_eq!(peer.expect("AUTH")[1..], ["u", "hunter2"]);
            assert_eq!(peer.expect("SELECT")[1..], ["2"]);
            peer.expect("ROLE");
            peer.send(&[b"+OK\r\n+OK\r\n", &role[..]].concat());
            if peer.command().is_some() {
                peer.send(VACANT);
            }
            peer.wait_for_close();
        });
        let mut connection = connection(&format!("{}/2", url.replace("redis://", "redis://u:hunter2@")));
        match (look(&mut connection, LONG), failure) {
            (Ok(()), None) => {}
            (Err(error), Some((class, what))) => assert_says(&error, Outcome::NotSent, class, &[what]),
            other => panic!("{other:?}"),
        }
        drop(connection);
        server.join().expect("the server");
    }
}

#[test]
fn a_hello_without_a_role_is_followed_by_the_question() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.expect("HELLO");
        peer.send(b"%1\r\n$5\r\nproto\r\n:3\r\n");
        peer.expect("ROLE");
        peer.send(b"*1\r\n$5\r\nslave\r\n");
        peer.wait_for_close();
    });
    let error = look(&mut connection(&url), LONG).expect_err("a replica");
    assert_says(&error, Outcome::NotSent, ErrorClass::WrongNode, &["is a slave"]);
    server.join().expect("the server");
}

fn nonblocking_socket(family: AddressFamily) -> OwnedFd {
    let socket = sys::socket(family, SocketType::STREAM, None).expect("a socket");
    rustix::io::ioctl_fionbio(&socket, true).expect("a socket can be non-blocking");
    socket
}

/// A TCP port whose backlog is full: a connect is neither taken nor refused.
struct FullTcp {
    url: String,
    _kept: Vec<OwnedFd>,
}

impl FullTcp {
    fn new() -> Self {
        let listener = sys::socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        sys::bind(&listener, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a port");
        sys::listen(&listener, 0).expect("to listen");
        let address = sys::getsockname(&listener).expect("an address");
        let address = SocketAddr::try_from(address).expect("an IP address");
        let mut kept = vec![listener];
        for _ in 0..4 {
            let filler = nonblocking_socket(AddressFamily::INET);
            sys::connect(&filler, &address).ok();
            kept.push(filler);
        }
        Self { url: format!("redis://{address}"), _kept: kept }
    }
}

/// The same as a Unix socket.
struct FullUnix {
    url: String,
    _dir: tempfile::TempDir,
    listener: OwnedFd,
    fillers: Vec<OwnedFd>,
}

impl FullUnix {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("full.sock");
        let address = SocketAddrUnix::new(&path).expect("a short path");
        let listener = sys::socket(AddressFamily::UNIX, SocketType::STREAM, None).expect("a socket");
        sys::bind(&listener, &address).expect("to bind");
        bound_accepts(&listener);
        sys::listen(&listener, 0).expect("to listen");
        let fillers = (0..2).map(|_| {
            let filler = nonblocking_socket(AddressFamily::UNIX);
            sys::connect(&filler, &address).ok();
            filler
        });
        Self { url: format!("unix://{}", path.display()), fillers: fillers.collect(), _dir: dir, listener }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_backlog_is_bounded() {
    let full = FullTcp::new();
    assert_says(
        &late(&mut connection(&full.url)),
        Outcome::NotSent,
        ErrorClass::Transient,
        &["connecting to", "took longer"],
    );
    let full = FullUnix::new();
    assert_says(
        &late(&mut connection(&full.url)),
        Outcome::NotSent,
        ErrorClass::Transient,
        &["connecting to", "took longer"],
    );
}

#[test]
#[cfg(target_os = "linux")]
fn a_unix_socket_is_connected_to_once_its_backlog_has_room() {
    let full = FullUnix::new();
    let mut connection = connection(&full.url);
    let listener = full.listener.as_fd();
    let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
    let results = thread::scope(|scope| {
        scope.spawn(|| {
            let count = full.fillers.len();
            // Those that filled it, as many as were let in, and then the connection's own.
            for _ in 0..=count {
                let accepted = sys::accept(listener).expect("a client");
                let mut peer = std::os::unix::net::UnixStream::from(accepted);
                peer.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
                if matches!(peer.read(&mut [0; 1024]), Ok(n) if n > 0) {
                    peer.write_all(HELLO).expect("the handshake");
                    peer.set_read_timeout(None).expect("no timeout");
                    // The end of the script's last argument is the end of the command.
                    assert!(peer.read(&mut [0; 8192]).expect("the operation") > 0);
                    peer.write_all(VACANT).expect("the reply");
                    return;
                }
            }
            panic!("the connection did not come");
        });
        check(connection.call(&Request::one(KEY, &script()), &deadline))
    });
    assert!(matches!(results[..], [Ok(())]), "{results:?}");
}

/// A resolver that waits to be told what to answer, and panics if told nothing any more.
struct TestResolver {
    calls: Receiver<()>,
    answers: Sender<io::Result<Vec<SocketAddr>>>,
    resolve: Arc<dyn Fn() -> io::Result<Vec<SocketAddr>> + Send + Sync>,
    running: Arc<AtomicUsize>,
}

impl TestResolver {
    fn scripted() -> Self {
        let (call, calls) = unbounded();
        let (answers, answer) = unbounded();
        let running = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&running);
        let resolve = Arc::new(move || {
            assert_eq!(counted.fetch_add(1, Ordering::SeqCst), 0, "two look-ups at once");
            call.send(()).ok();
            let answer = answer.recv().expect("an answer");
            counted.fetch_sub(1, Ordering::SeqCst);
            answer
        });
        Self { calls, answers, resolve, running }
    }

    fn endpoint(&self, url: &str) -> Endpoint {
        let resolve = Arc::clone(&self.resolve);
        Endpoint::parse(url).expect("a good URL").with_resolver(Resolver::new(move |host, port| {
            assert_eq!((host, port), ("leases.test", 6379));
            assert_eq!(thread::current().name(), Some("tr-lookup"));
            resolve()
        }))
    }

    fn called(&self) {
        self.calls.recv().expect("a look-up");
    }

    fn answer(&self, addresses: &[SocketAddr]) {
        self.answers.send(Ok(addresses.to_vec())).expect("the resolver");
    }
}

/// A server that answers looks.
fn serve_looks() -> fake::Fake {
    fake::Fake::new(|words| if words[0] == "HELLO" { HELLO.to_vec() } else { VACANT.to_vec() })
}

#[test]
fn a_look_up_that_hangs_is_bounded_and_not_doubled_and_counted() {
    let resolver = TestResolver::scripted();
    let mut connection = connection_to(&resolver.endpoint("redis://leases.test"));
    let lookups = connection.lookups();
    assert_eq!(lookups.running(), 0);
    for _ in 0..3 {
        assert_says(
            &late(&mut connection),
            Outcome::NotSent,
            ErrorClass::Transient,
            &["looking up the name leases.test"],
        );
        assert_eq!((lookups.running(), resolver.running.load(Ordering::SeqCst)), (1, 1));
    }
    // Its answer is used by whoever waits for it next.
    resolver.answer(&[serve_looks().address]);
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    assert_eq!(lookups.running(), 0);
}

#[test]
fn a_name_that_stops_resolving_keeps_its_last_good_addresses() {
    let resolver = TestResolver::scripted();
    let mut connection = connection_to(&resolver.endpoint("redis://leases.test"));
    let server = serve_looks();
    resolver.answer(&[server.address]);
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    // It fails, it has no address, and then it hangs.
    resolver.answers.send(Err(io::Error::other("no such host"))).expect("the resolver");
    connection.disconnect();
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    resolver.answer(&[]);
    connection.disconnect();
    assert!(matches!(look(&mut connection, LONG), Ok(())));
    with_enough_time(|time| {
        connection.disconnect();
        look(&mut connection, time)
    });
    assert_eq!(connection.lookups().running(), 1);
}

/// Otherwise the connections of one runner would use two servers until their next routine check.
#[test]
#[cfg(feature = "runner")]
fn a_connection_checks_its_host_name_as_soon_as_another_one_has_connected() {
    let (old, new) = (serve_looks(), serve_looks());
    let address = Arc::new(std::sync::Mutex::new(old.address));
    let resolved = Arc::clone(&address);
    let resolver = Resolver::new(move |_, _| Ok(vec![*resolved.lock().expect("no panic")]));
    let endpoint = Endpoint::parse("redis://leases.test").expect("a good URL").with_resolver(resolver);
    let changes = ServerChanges::new(&endpoint);
    let [mut kept, mut other] = [(); 2].map(|()| {
        let mut connection = connection_to(&endpoint);
        connection.guard.changes = Some(Arc::clone(&changes));
        connection
    });
    let send = |connection: &mut Connection, name: &str| {
        let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
        connection.call(&Request::one(KEY, &cmd(name)), &deadline).remove(0).expect("an answer");
    };
    send(&mut kept, "BEFORE");

    *address.lock().expect("no panic") = new.address;
    // On a busy machine the first check's look-up can be late. The second check then has the last result.
    for name in ["MEANWHILE", "AFTER"] {
        other.disconnect();
        send(&mut other, "OTHER");
        send(&mut kept, name);
    }
    assert_eq!(new.asked().last().map(String::as_str), Some("AFTER"), "{:?}", old.asked());
}

#[test]
fn a_look_up_that_fails_or_panics_is_an_error_that_names_it() {
    for (answer, what) in [
        (Some(Err(io::Error::other("no such host"))), "no such host"),
        (Some(Ok(vec![])), "no address"),
        (None, "panicked"),
    ] {
        let TestResolver { answers, resolve, calls: _calls, .. } = TestResolver::scripted();
        let endpoint = Endpoint::parse("redis://leases.test").expect("a good URL");
        let endpoint = endpoint.with_resolver(Resolver::new(move |_, _| resolve()));
        if let Some(answer) = answer {
            answers.send(answer).expect("the resolver");
        }
        drop(answers);
        let mut connection = connection_to(&endpoint);
        let error = look(&mut connection, LONG).expect_err("no address");
        assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["looking up", "leases.test"]);
        let told = error.to_string();
        assert!(told.contains(what), "{told}");
        assert_eq!(connection.lookups().running(), 0);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn every_address_of_a_name_gets_its_share() {
    let (silent, _) = listen();
    let full = FullTcp::new();
    let server = serve_looks();
    let addresses = [
        full.url["redis://".len()..].parse().expect("an address"),
        silent.local_addr().expect("an address"),
        server.address,
    ];
    let endpoint = Endpoint::parse("redis://leases.test").expect("a good URL");
    let endpoint = endpoint.with_resolver(Resolver::new(move |_, _| Ok(addresses.to_vec())));
    with_enough_time(|time| look(&mut connection_to(&endpoint), time));
}

#[test]
fn a_deadline_that_is_over_sends_nothing() {
    let (listener, url) = listen();
    let error = look(&mut connection(&url), Duration::ZERO).expect_err("no time");
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["no time left"]);
    listener.set_nonblocking(true).expect("non-blocking");
    assert!(listener.accept().is_err(), "it was dialled");
}

#[test]
fn the_password_is_shown_nowhere() {
    for url in ["redis://user:hunter2@127.0.0.1:1/", "unix:///nonexistent/redis.sock?user=user&pass=hunter2"]
    {
        let endpoint = Endpoint::parse(url).expect("a good URL");
        let mut connection = connection_to(&endpoint);
        let error = look(&mut connection, LONG).expect_err("nobody listens");
        let shown = format!("{endpoint:?} {connection:?} {error} {error:?}");
        assert!(shown.contains("user") && !shown.contains("hunter2"), "{shown}");
    }
}
