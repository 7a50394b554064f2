//! When a script is sent as its digest, and what happens if that is refused.

use super::fake::Fake;
use super::*;
use crate::server::Server;

const NOSCRIPT: &[u8] = b"-NOSCRIPT No matching script. Please use EVAL.\r\n";

/// Answers each EVALSHA and WAIT with the next of these replies.
fn server_with(replies: &[&'static [u8]]) -> Fake {
    let mut replies = Vec::from(replies).into_iter();
    Fake::new(move |words| match &*words[0] {
        "HELLO" => HELLO.to_vec(),
        "EVAL" => VACANT.to_vec(),
        _ => replies.next().expect("a reply is left").to_vec(),
    })
}

/// A connection that has sent the script and the probe.
fn after_probe(server: &Fake) -> Connection {
    let mut connection = connection(&server.url());
    (0..2).for_each(|_| look(&mut connection, LONG).expect("an answer"));
    assert_eq!(server.asked(), ["HELLO", "EVAL", "EVAL", "EVALSHA"]);
    connection
}

#[test]
fn a_new_connection_sends_the_script_once_and_then_its_digest() {
    let server = server_with(&[NOSCRIPT, VACANT, VACANT]);
    let mut connection = after_probe(&server);
    connection.disconnect();
    (0..3).for_each(|_| look(&mut connection, LONG).expect("an answer"));
    assert_eq!(server.asked(), ["HELLO", "EVAL", "EVALSHA", "EVALSHA"]);
}

#[test]
fn a_refused_probe_fails_no_call_and_is_not_repeated() {
    for refusal in
        [&b"-NOPERM no permissions to run the 'evalsha' command\r\n"[..], b"-unsupported\r\n", b"?\r\n"]
    {
        let server = server_with(&[refusal]);
        let mut connection = after_probe(&server);
        connection.disconnect();
        (0..3).for_each(|_| look(&mut connection, LONG).expect("an answer"));
        assert_eq!(server.asked(), ["HELLO", "EVAL", "EVAL", "EVAL"]);
    }
}

#[test]
fn a_probe_that_meets_a_loading_server_does_not_count() {
    let loading = &b"-LOADING not yet\r\n"[..];
    let mut replies = [HELLO, VACANT, loading, loading, VACANT, NOSCRIPT, VACANT].into_iter();
    let server = Fake::new(move |_| replies.next().expect("a reply is left").to_vec());
    let mut connection = connection(&server.url());
    assert_eq!([(); 4].map(|()| look(&mut connection, LONG).is_ok()), [true, false, true, true]);
    assert_eq!(server.asked(), ["HELLO", "EVAL", "EVAL", "EVALSHA", "EVAL", "EVALSHA", "EVALSHA"]);
}

#[test]
fn a_script_that_fails_is_not_repeated_whatever_its_error_says() {
    let server = server_with(&[NOSCRIPT, b"-ERR no task NOSCRIPT in the queue 'evalsha'\r\n"]);
    look(&mut after_probe(&server), LONG).expect_err("the script has failed");
    assert_eq!(server.asked(), ["EVALSHA"]);
}

#[test]
fn commands_keep_their_order_when_the_server_loses_its_scripts() {
    let server = server_with(&[NOSCRIPT, NOSCRIPT]);
    assert!(run(&mut after_probe(&server), 3, LONG).iter().all(Result::is_ok));
    assert_eq!(server.asked(), ["EVAL", "EVAL", "EVALSHA", "EVAL"]);
}

#[test]
fn only_refused_calls_are_repeated_and_the_replicas_are_waited_for_again() {
    // If both are refused, a new connection saves the wait for the first WAIT.
    for (second, repeated) in [(VACANT, 1), (NOSCRIPT, 2)] {
        let (url, server) = serve(move |listener| {
            let mut peer = Peer::shake_hands(&listener);
            let first_call = [("EVAL", VACANT), ("EVAL", VACANT), ("EVALSHA", NOSCRIPT)];
            let second_call = [("EVALSHA", NOSCRIPT), ("EVALSHA", second), ("WAIT", b":1\r\n")];
            for (name, reply) in [first_call, second_call].concat() {
                peer.expect(name);
                peer.send(reply);
            }
            if repeated == 2 {
                peer = Peer::shake_hands(&listener);
            }
            for _ in 0..repeated {
                peer.expect("EVAL");
                peer.send(VACANT);
            }
            peer.expect("WAIT");
            peer.send(b":0\r\n");
        });
        let (mut connection, mut request) = (connection(&url), Request::one(KEY, &script()).in_any_order());
        request.add(&script());
        let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
        connection.call(&request, &deadline);
        let (replies, replicas) = connection.call_and_wait(&request, Some(&cmd("WAIT")), &deadline);
        assert!(check(replies).iter().all(Result::is_ok));
        assert!(matches!(replicas, Some(Ok(Value::Int(0)))), "{replicas:?}");
        server.join().expect("the server");
    }
}

#[test]
fn the_repetition_has_the_deadline_of_its_call() {
    let (repeats, repeated) = unbounded();
    let mut replies = [HELLO, VACANT, VACANT, NOSCRIPT, NOSCRIPT].into_iter();
    let server = Fake::new(move |_| {
        replies.next().map(<[u8]>::to_vec).unwrap_or_else(|| {
            repeats.send(()).expect("the test waits");
            Vec::new()
        })
    });
    let error = shortened(&mut after_probe(&server), SHORT, || repeated.recv_timeout(CAP).expect("repeated"));
    assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &["took longer"]);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn each_call_runs_once_when_the_scripts_or_the_permission_are_lost() {
    let server = Server::start();
    let (mut connection, mut admin, mut count) = (connection(&server.url()), server.admin(), 0);
    let request = Request::one(KEY, cmd("EVAL").arg("return redis.call('INCR', KEYS[1])").arg(1).arg(KEY));
    for (change, in_full) in [("PING", 2), ("SCRIPT FLUSH", 1), ("ACL SETUSER default -evalsha", 5)] {
        admin.command(&Vec::from_iter(change.split(' ')));
        let before = admin.calls("eval");
        for _ in 0..5 {
            count += 1;
            let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
            assert_eq!(connection.call(&request, &deadline).remove(0).expect(change), Value::Int(count));
        }
        assert_eq!(admin.calls("eval") - before, in_full, "{change}");
    }
    assert!(
        admin.command(&["INFO", "errorstats"]).text().contains("NOPERM:count=1\r"),
        "it is denied only once"
    );
}
