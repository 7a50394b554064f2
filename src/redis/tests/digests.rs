//! When a script is sent as its digest, and what happens if that is refused.

use servers::Server;

use super::*;

const NOSCRIPT: &[u8] = b"-NOSCRIPT No matching script. Please use EVAL.\r\n";
/// In place of a reply, the server closes the connection.
const CLOSE: &[u8] = b"close";

/// The name of a command, and the reply to it.
type Step = (&'static str, &'static [u8]);

const GREETING: Step = ("HELLO", HELLO);
const TEXT: Step = ("EVAL", VACANT);
const DIGEST: Step = ("EVALSHA", VACANT);
const UNKNOWN_DIGEST: Step = ("EVALSHA", NOSCRIPT);

/// A connection to a server whose part the test plays.
struct Dialogue {
    connection: Connection,
    listener: TcpListener,
    peer: Option<Peer>,
}

impl Dialogue {
    /// The script has been sent once.
    fn new() -> Self {
        let (listener, url) = listen();
        let mut dialogue = Self { connection: connection(&url), listener, peer: None };
        dialogue.succeeds(&[GREETING, TEXT]);
        dialogue
    }

    fn with_digests() -> Self {
        let mut dialogue = Self::new();
        dialogue.succeeds(&[TEXT, UNKNOWN_DIGEST]);
        dialogue
    }

    /// Runs the client's part, during which the server must receive these commands.
    fn play<T: Send>(&mut self, steps: &[Step], client: impl FnOnce(&mut Connection) -> T + Send) -> T {
        thread::scope(|scope| {
            let client = scope.spawn(|| client(&mut self.connection));
            for &(name, reply) in steps {
                let kept = self.peer.take().filter(|_| name != "HELLO");
                let mut peer = kept.unwrap_or_else(|| Peer::accept(&self.listener));
                peer.stream.set_nodelay(true).expect("a socket option");
                peer.expect(name);
                if reply != CLOSE {
                    self.peer.insert(peer).send(reply);
                }
            }
            client.join().expect("the client")
        })
    }

    #[track_caller]
    fn succeeds(&mut self, steps: &[Step]) {
        self.play(steps, |connection| look(connection, LONG)).expect("an answer");
    }

    #[track_caller]
    fn fails(&mut self, steps: &[Step]) {
        self.play(steps, |connection| look(connection, LONG)).expect_err("an error");
    }
}

#[test]
fn a_new_connection_sends_the_script_once_and_then_its_digest() {
    let mut call = Dialogue::with_digests();
    call.succeeds(&[DIGEST]);
    call.connection.disconnect();
    call.succeeds(&[GREETING, TEXT]);
    call.succeeds(&[DIGEST]);
}

#[test]
fn a_refused_probe_fails_no_call_and_is_soon_given_up() {
    let denial = &b"-NOPERM no permissions to run the 'evalsha' command\r\n"[..];
    for (refusal, probes) in [(denial, 1), (b"-unsupported\r\n", 3), (CLOSE, 3)] {
        let mut call = Dialogue::new();
        for _ in 0..probes {
            call.succeeds(&[TEXT, ("EVALSHA", refusal)]);
            if refusal == CLOSE {
                call.succeeds(&[GREETING, TEXT]);
            }
        }
        (0..3).for_each(|_| call.succeeds(&[TEXT]));
    }
}

#[test]
fn an_outage_does_not_turn_digests_off() {
    let mut call = Dialogue::new();
    (0..5).for_each(|_| call.fails(&[("EVAL", b"-LOADING not yet\r\n")]));
    call.succeeds(&[TEXT, ("EVALSHA", CLOSE)]);
    call.succeeds(&[GREETING, TEXT]);
    call.succeeds(&[TEXT, UNKNOWN_DIGEST]);
    call.succeeds(&[DIGEST]);
}

#[test]
fn a_late_reply_to_the_probe_is_not_taken_for_that_of_the_next_call() {
    let mut call = Dialogue::new();
    call.succeeds(&[TEXT, ("EVALSHA", b"-NOSC")]);
    call.succeeds(&[("EVAL", b"RIPT unknown\r\n*1\r\n$6\r\nvacant\r\n")]);
    call.succeeds(&[DIGEST]);
}

/// The script may have run, or a new proxy may have refused the digest.
#[test]
fn after_any_other_failure_the_call_is_not_repeated_and_the_next_one_has_the_script() {
    for failure in [&b"-ERR no task NOSCRIPT in the queue 'evalsha'\r\n"[..], b"-DENIED by policy\r\n", CLOSE]
    {
        let mut call = Dialogue::with_digests();
        call.fails(&[("EVALSHA", failure)]);
        if failure == CLOSE {
            call.succeeds(&[GREETING, TEXT]);
        }
        call.succeeds(&[TEXT, UNKNOWN_DIGEST]);
        call.succeeds(&[DIGEST]);
    }
}

#[test]
fn an_error_of_the_script_or_a_full_server_keeps_digests_on() {
    let of_redis_6 = &b"-ERR Error running script (call to f_1): @user_script:1: no access\r\n"[..];
    let caught_on_redis_6 = b"-@user_script: 1: -OOM command not allowed\r\n";
    for failure in
        [of_redis_6, caught_on_redis_6, b"-OOM command not allowed\r\n", b"-WRONGTYPE not a stream\r\n"]
    {
        let mut call = Dialogue::new();
        call.fails(&[("EVAL", failure), UNKNOWN_DIGEST]);
        call.fails(&[("EVALSHA", failure)]);
        call.succeeds(&[DIGEST]);
    }
}

#[test]
fn commands_keep_their_order_when_the_server_loses_its_scripts() {
    let results = Dialogue::with_digests().play(&[TEXT, TEXT, UNKNOWN_DIGEST, TEXT], |it| run(it, 3, LONG));
    assert!(results.iter().all(Result::is_ok));
}

#[test]
fn only_refused_calls_are_repeated_and_the_replicas_are_waited_for_again() {
    let mut request = Request::one(KEY, &script()).in_any_order();
    request.add(&script());
    for (second, repeated) in [(DIGEST, &[TEXT][..]), (UNKNOWN_DIGEST, &[TEXT, TEXT])] {
        let steps =
            [&[UNKNOWN_DIGEST, second, ("WAIT", b":1\r\n")], repeated, &[("WAIT", b":0\r\n")]].concat();
        let Response { replies, wait: replicas, .. } = Dialogue::with_digests().play(&steps, |connection| {
            let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
            connection.call_and_wait(&request, Some(Wait::new(1, LONG)), &deadline)
        });
        assert!(check(replies).iter().all(Result::is_ok));
        assert!(matches!(replicas, Some(Ok(0))), "{replicas:?}");
    }
}

#[test]
fn the_repetition_has_the_deadline_of_its_call() {
    let mut call = Dialogue::with_digests();
    let peer = call.peer.as_mut().expect("connected");
    let error = shortened(&mut call.connection, SHORT, || {
        peer.expect("EVALSHA");
        peer.send(NOSCRIPT);
        peer.expect("EVAL");
    });
    assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &["took longer"]);
}

#[test]
#[ignore = "needs a server"]
fn each_call_runs_once_when_the_scripts_or_the_permission_are_lost() {
    let server = Server::start();
    let (mut connection, mut admin, mut count) = (connection(&server.url()), server.admin(), 0);
    let request = Request::one(KEY, cmd("EVAL").arg("return redis.call('INCR', KEYS[1])").arg(1).arg(KEY));
    let mut call_five_times = || {
        for _ in 0..5 {
            count += 1;
            let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
            assert_eq!(connection.call(&request, &deadline).remove(0).expect("an answer"), Value::Int(count));
        }
    };
    call_five_times();
    for (change, in_full) in [("PING", 0), ("SCRIPT FLUSH", 1), ("ACL SETUSER default -evalsha", 5)] {
        admin.command(&Vec::from_iter(change.split(' ')));
        let before = admin.calls("eval");
        call_five_times();
        assert_eq!(admin.calls("eval") - before, in_full, "{change}");
    }
    assert!(
        admin.command(&["INFO", "errorstats"]).text().contains("NOPERM:count=1\r"),
        "it is denied only once"
    );
}
