//! Putting many dead letters back into the queue, while the command that does it is killed.

use std::process::Stdio;
use std::time::Instant;

use harness::command_line::queue;
use harness::{CAP, Process, Server, eventually, rounds};

use super::STREAM;

const DEAD: &str = "tests:queue:dead";

#[test]
fn of_100_000_dead_letters_each_is_in_the_queue_once_though_the_command_is_killed_again_and_again() {
    let letters: i64 = rounds(100_000, 20_000);
    let server = Server::start();
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', \
                  '{\"task_name\":\"note\",\"payload\":' .. i .. '}', 'id', '5-0', 'attempts', '4', 'group', 'tests', \
                  'error', 'no luck') end";
    server.command(&["EVAL", script, "1", DEAD, &letters.to_string()]);
    let requeue = || queue(&server.url(), &["dead", "requeue", "--all", "--group", "tests"]);
    let queued = || server.command(&["XLEN", STREAM]).int();

    // At five moments, all early enough that it cannot finish while this thread stalls.
    for _ in 0..5 {
        let before = queued();
        let mut process = Process::spawn(requeue().stdout(Stdio::null()));
        eventually(2 * CAP, || (queued() > before + letters / 40).then_some(()).ok_or_else(queued));
        assert!(!process.kill().success(), "it was killed before it had ended");
    }
    let (before, from) = (queued(), Instant::now());
    assert!(before < letters, "there is something left to do");
    let status = Process::spawn(requeue().stdout(Stdio::null())).wait_within(4 * CAP);
    let took = from.elapsed();
    assert!(status.success(), "{status}");

    assert_eq!(server.command(&["XLEN", DEAD]).int(), 0);
    let entries = server.command(&["XRANGE", STREAM, "-", "+"]);
    let numbers = entries.list().iter().map(|entry| {
        let message: serde_json::Value =
            serde_json::from_str(entry.list()[1].list()[1].text()).expect("a message");
        message["payload"].as_i64().expect("a number")
    });
    assert!(numbers.eq(1..=letters), "each is there once, in the order in which they were given up");
    eprintln!("{letters} dead letters, 5 kills; the last {} were requeued in {took:.1?}", letters - before);
}
