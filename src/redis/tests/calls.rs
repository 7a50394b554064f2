//! Commands that go out together, and a reply to each of them.

use std::collections::VecDeque;

use servers::wait_until;

use super::fake::{Fake, SILENCE, hello, nobody};
use super::*;
use crate::redis::call::resend::MAX_REDIRECTS;

/// Makes a call whose deadline comes `left` after the server has received the command `last`. Returns the replies, and
/// the commands that the server has received until then.
fn call_until(
    connection: &mut Connection,
    commands: &[&str],
    server: &Fake,
    last: &str,
    left: Duration,
) -> (Vec<Reply>, Vec<String>) {
    let deadline = Deadline::new(Instant::now() + CAP, &connection.waker());
    let mut asked = Vec::new();
    let replies = thread::scope(|scope| {
        scope.spawn(|| {
            wait_until(|| {
                asked.extend(server.asked());
                asked.iter().any(|name| name == last)
            });
            deadline.shorten(Instant::now() + left);
        });
        connection.call(&request(commands), &deadline)
    });
    (replies, asked)
}

/// A server that gives these replies, in their order, to all that is no handshake.
fn server(replies: impl IntoIterator<Item = String>) -> Fake {
    let mut replies: VecDeque<String> = replies.into_iter().collect();
    Fake::new(move |words| match &*words[0] {
        "HELLO" => HELLO.to_vec(),
        _ => replies.pop_front().map_or_else(|| SILENCE.to_vec(), String::into_bytes),
    })
}

/// A node of a cluster that gives these replies, and then that all is fine.
fn node(replies: impl IntoIterator<Item = String>) -> Fake {
    let mut replies: VecDeque<String> = replies.into_iter().collect();
    Fake::new(move |words| match &*words[0] {
        "HELLO" => hello("cluster", "master"),
        "ASKING" => b"+OK\r\n".to_vec(),
        _ => replies.pop_front().unwrap_or_else(|| "+fine\r\n".to_owned()).into_bytes(),
    })
}

static TASKS: Usage = Usage { longest_reply: 1 << 30, rights: &[] };

fn connection(url: &str) -> Connection {
    Endpoint::parse(url).expect("a good URL").connection(&TASKS).expect("descriptors")
}

fn cluster(seed: &Fake) -> Connection {
    connection_to(&Endpoint::cluster([seed.url()]).expect("good URLs"))
}

fn request(commands: &[&str]) -> Request {
    let mut request = Request::about(KEY);
    commands.iter().for_each(|name| request.add(&cmd(name)));
    request
}

fn call_within(connection: &mut Connection, request: &Request, time: Duration) -> Vec<Reply> {
    let deadline = Deadline::new(Instant::now() + time, &connection.waker());
    connection.call(request, &deadline)
}

fn call(connection: &mut Connection, commands: &[&str]) -> Vec<Reply> {
    call_within(connection, &request(commands), LONG)
}

/// What each came to: the text, or what is known of it.
fn outcomes(replies: &[Reply]) -> Vec<std::result::Result<String, Outcome>> {
    let of = |reply: &Reply| match reply {
        Ok(Value::SimpleString(text)) => Ok(text.clone()),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.outcome()),
    };
    replies.iter().map(of).collect()
}

fn text(text: &str) -> std::result::Result<String, Outcome> {
    Ok(text.to_owned())
}

#[test]
fn commands_go_out_together_and_replies_come_back_in_their_order() {
    let server = server(["+a\r\n", "-ERR no\r\n", "+c\r\n", "+d\r\n"].map(str::to_owned));
    let mut connection = connection(&server.url());
    let replies = call(&mut connection, &["A", "B", "C"]);
    assert_eq!(outcomes(&replies), [text("a"), Err(Outcome::Refused), text("c")]);
    // An error is an answer: the connection is kept.
    assert_eq!(outcomes(&call(&mut connection, &["D"])), [text("d")]);
    assert_eq!(server.asked(), ["HELLO", "A", "B", "C", "D"]);
}

#[test]
fn a_reply_that_does_not_come_leaves_it_and_all_after_it_unknown_and_none_is_sent_again() {
    for cut in ["", "$5\r\nab", "no reply\r\n"] {
        let server = Fake::new(move |words| match &*words[0] {
            "HELLO" => HELLO.to_vec(),
            "A" => b"+a\r\n".to_vec(),
            "B" => cut.into(),
            "D" => b"+d\r\n".to_vec(),
            _ => SILENCE.to_vec(),
        });
        let mut connection = connection(&server.url());
        // The reply to A has been sent by then, and the client only has to read it.
        let (replies, mut asked) =
            call_until(&mut connection, &["A", "B", "C"], &server, "B", Duration::from_secs(1));
        assert_eq!(outcomes(&replies), [text("a"), Err(Outcome::Unknown), Err(Outcome::Unknown)], "{cut:?}");
        // What comes late is not taken for the answer to the next one: that goes over another connection.
        assert_eq!(outcomes(&call(&mut connection, &["D"])), [text("d")]);
        asked.extend(server.asked());
        assert_eq!(asked.iter().filter(|name| *name == "HELLO").count(), 2, "{asked:?}");
        assert!(
            ["A", "B", "C"].iter().all(|sent| asked.iter().filter(|name| name == sent).count() <= 1),
            "{asked:?}"
        );
    }
}

#[test]
fn a_server_that_is_not_there_was_sent_nothing() {
    let mut connection = connection(&format!("redis://{}", nobody()));
    let replies = call(&mut connection, &["A", "B"]);
    assert_eq!(outcomes(&replies), [Err(Outcome::NotSent), Err(Outcome::NotSent)]);
    let deadline = Deadline::new(Instant::now(), &connection.waker());
    assert_eq!(outcomes(&connection.call(&request(&["A"]), &deadline)), [Err(Outcome::NotSent)]);
}

#[test]
fn a_reply_of_a_megabyte_is_read_and_one_beyond_the_limit_refused_at_once() {
    let long = "x".repeat(1 << 20);
    let server = server([format!("+{long}\r\n"), "$1073741825\r\n".to_owned()]);
    let mut connection = connection(&server.url());
    assert_eq!(outcomes(&call(&mut connection, &["A"])), [Ok(long)]);
    let begun = Instant::now();
    let replies = call(&mut connection, &["B"]);
    assert_eq!(outcomes(&replies), [Err(Outcome::Unknown)]);
    assert!(begun.elapsed() < SLACK, "{:?}", begun.elapsed());
}

#[test]
fn in_a_cluster_what_was_sent_elsewhere_follows_and_what_was_answered_does_not() {
    let owner = node([]);
    let seed = node(["+a\r\n".to_owned(), moved(owner.address), moved(owner.address)]);
    let mut connection = cluster(&seed);
    let replies = call(&mut connection, &["A", "B", "C"]);
    assert_eq!(outcomes(&replies), [text("a"), text("fine"), text("fine")]);
    assert_eq!(seed.asked(), ["HELLO", "A", "B", "C"]);
    assert_eq!(owner.asked(), ["HELLO", "B", "C"]);
    // It is remembered.
    assert_eq!(outcomes(&call(&mut connection, &["D"])), [text("fine")]);
    assert_eq!((seed.asked(), owner.asked()), (vec![], vec!["D".to_owned()]));
}

#[test]
fn an_ask_is_followed_with_asking_before_each_command_and_a_try_again_waits() {
    let target = node([]);
    let ask = format!("-ASK {} {}\r\n", SLOT, target.address);
    let again = "-TRYAGAIN Multiple keys request during rehashing of slot\r\n".to_owned();
    let source = node([ask.clone(), ask, again]);
    let mut connection = cluster(&source);
    assert_eq!(outcomes(&call(&mut connection, &["A", "B"])), [text("fine"), text("fine")]);
    assert_eq!(target.asked(), ["HELLO", "ASKING", "A", "ASKING", "B"]);
    assert_eq!(outcomes(&call(&mut connection, &["C"])), [text("fine")]);
    assert_eq!(source.asked(), ["HELLO", "A", "B", "C", "C"]);
}

/// Each pause for a moving slot begins the count of redirects again: the deadline bounds them.
#[test]
fn a_slot_whose_keys_move_slowly_is_asked_for_again_and_again() {
    let mut rounds = 2 * MAX_REDIRECTS;
    let target = Fake::new(move |words| match &*words[0] {
        "HELLO" => hello("cluster", "master"),
        "ASKING" => b"+OK\r\n".to_vec(),
        _ if rounds > 0 => {
            rounds -= 1;
            b"-TRYAGAIN Multiple keys request during rehashing of slot\r\n".to_vec()
        }
        _ => b"+fine\r\n".to_vec(),
    });
    let ask = format!("-ASK {SLOT} {}\r\n", target.address);
    let mut connection = cluster(&node(vec![ask; 1 + 2 * MAX_REDIRECTS as usize]));
    assert_eq!(outcomes(&call(&mut connection, &["A"])), [text("fine")]);
}

/// Each reply to WAIT is about the commands that its node has executed.
#[test]
fn if_two_nodes_execute_parts_of_a_request_the_fewer_acknowledgements_count() {
    for (source_count, target_count) in [(0, 1), (1, 0)] {
        let node = |rule: String, count: i32| {
            Fake::new(move |words| match &*words[0] {
                "HELLO" => hello("cluster", "master"),
                "WAIT" => format!(":{count}\r\n").into_bytes(),
                "B" => rule.clone().into_bytes(),
                _ => b"+fine\r\n".to_vec(),
            })
        };
        let target = node("+fine\r\n".to_owned(), target_count);
        let source = node(format!("-ASK {SLOT} {}\r\n", target.address), source_count);
        let mut connection = cluster(&source);
        let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
        let Response { replies, wait: count, .. } =
            connection.call_and_wait(&request(&["A", "B"]), Some(Wait::new(1, LONG)), &deadline);
        assert_eq!(outcomes(&replies), [text("fine"), text("fine")]);
        assert_eq!(count.expect("it was asked for").expect("a number"), 0);
    }
}

#[test]
fn the_commands_of_a_request_that_was_sent_in_part_are_known_not_to_be_sent_if_they_had_not_begun() {
    let (begins, begun) = unbounded();
    let (done, wait) = unbounded::<()>();
    let (url, server) = serve(move |listener| {
        let peer = Peer::shake_hands(&listener);
        peer.wait_for_request();
        begins.send(()).expect("the test waits");
        // Nothing is read of a request that is larger than the buffers of both sides.
        wait.recv().ok();
    });
    let mut connection = connection(&url);
    let mut request = Request::about(KEY);
    let command = cmd("A").arg("x".repeat(1 << 10)).take();
    (0..20_000).for_each(|_| request.add(&command));
    let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
    let replies = thread::scope(|scope| {
        scope.spawn(|| {
            begun.recv().expect("the server");
            deadline.shorten(Instant::now());
        });
        connection.call(&request, &deadline)
    });
    let outcomes: Vec<_> = replies.iter().map(|reply| reply.as_ref().expect_err("late").outcome()).collect();
    let begun = outcomes.iter().take_while(|outcome| **outcome == Outcome::Unknown).count();
    assert!(begun > 0 && begun < outcomes.len(), "{begun}");
    assert!(outcomes[begun..].iter().all(|outcome| *outcome == Outcome::NotSent));
    drop(done);
    server.join().expect("the server");
}

#[test]
fn what_has_an_unknown_outcome_is_not_sent_to_another_node() {
    let seed = node([String::new()]);
    let mut connection = cluster(&seed);
    let (replies, asked) = call_until(&mut connection, &["A"], &seed, "A", SHORT);
    assert_eq!(outcomes(&replies), [Err(Outcome::Unknown)]);
    assert_eq!([asked, seed.asked()].concat(), ["HELLO", "A"]);
}

#[test]
fn a_call_that_belongs_to_the_last_one_goes_over_the_same_connection_or_not_at_all() {
    let new = node([]);
    let ask = format!("-ASK {SLOT} {}\r\n", new.address);
    let old = Fake::new(move |words| match &*words[0] {
        "HELLO" => hello("cluster", "master"),
        _ => ask.clone().into_bytes(),
    });
    let mut connection = cluster(&old);
    let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
    let Response { replies, mut route, .. } = connection.call_and_wait(&request(&["A"]), None, &deadline);
    assert_eq!(outcomes(&replies), [text("fine")]);
    let replies = connection.call_again(&mut route, &request(&["B"]), &deadline).expect("it is kept");
    assert_eq!(outcomes(&replies), [text("fine")]);
    assert_eq!(new.asked(), ["HELLO", "ASKING", "A", "ASKING", "B"]);

    connection.disconnect();
    let replies = connection.call_again(&mut route, &request(&["C"]), &deadline).expect("it was kept");
    assert_eq!(outcomes(&replies), [Err(Outcome::NotSent)]);
    assert!(connection.call_again(&mut route, &request(&["C"]), &deadline).is_none());
    assert!(new.asked().is_empty());
}

/// Anybody who may publish could otherwise fill the memory of every instance.
#[test]
fn a_published_message_that_is_too_long_ends_the_subscription() {
    let server = Fake::new(|words| match &*words[0] {
        "HELLO" => HELLO.to_vec(),
        _ => {
            let subscribed = ">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
            let message = |length: usize| {
                format!(">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n${length}\r\n{}\r\n", "x".repeat(length))
            };
            [subscribed, &message(1000), &message(100_000)].concat().into_bytes()
        }
    });
    let endpoint = Endpoint::parse(&server.url()).expect("a good URL");
    let (_, mut subscription) = endpoint.connection_and_subscription(&TASKS).expect("descriptors");
    let deadline = Deadline::new(Instant::now() + LONG, &subscription.waker());
    let mut next = || subscription.next(&["c".to_owned()], &deadline);
    assert_eq!(next().expect("it subscribes"), PubSubEvent::Subscribed);
    assert!(
        matches!(next().expect("it fits"), PubSubEvent::Message { payload, .. } if payload.len() == 1000)
    );
    next().expect_err("it is too long");
}
