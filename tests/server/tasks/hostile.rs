//! A server and a stream that others change under the task runner: clear errors, and recovery.

use std::thread;
use std::time::{Duration, Instant};

use harness::{BULK_CAP, CAP, Gate, Proxy, eventually, rounds};
use taskrunner::runner::{Context, ErrorKind, Task, TaskResult, TaskRunner};

use super::{CALL_LIMIT, QueueFixture, RECLAIM, Remaining, STREAM, abandon_all_entries, field, noting};

#[test]
#[ignore = "slow"]
fn a_stream_key_of_the_wrong_type_is_told_and_recovered_from_and_asked_no_hot_loop() {
    let fixture = QueueFixture::new("type");
    fixture.server.command(&["SET", STREAM, "no stream"]);
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    let reported = fixture.wait_for_error(ErrorKind::Permanent, "WRONGTYPE");
    assert!(reported.contains(STREAM), "{reported}");
    let from = Instant::now();
    fixture.wait_for_more_errors(ErrorKind::Permanent, 10);
    // A loop without pauses needs a few milliseconds for that.
    assert!(from.elapsed() > Duration::from_millis(100), "{:?}", from.elapsed());
    assert_eq!(runner.dispatch("note", &1).expect_err("no stream").kind(), ErrorKind::Permanent);
    fixture.server.command(&["DEL", STREAM]);
    runner.dispatch("note", &2).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
}

#[test]
fn a_group_or_a_stream_that_is_deleted_is_made_again() {
    let fixture = QueueFixture::new("deleted");
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    fixture.wait_until_empty();
    fixture.server.command(&["XGROUP", "DESTROY", STREAM, &fixture.group]);
    runner.dispatch("note", &2).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    fixture.wait_until_empty();
    fixture.server.command(&["DEL", STREAM]);
    runner.dispatch("note", &3).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((3, 1)));
    // An entry of a new stream can have the same id in the same millisecond, and the acknowledgement would delete it.
    fixture.wait_until_empty();
    fixture.server.command(&["FLUSHALL"]);
    runner.dispatch("note", &4).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((4, 1)));
    fixture.wait_until_empty();
    // After the stop everything has been reported: each of the three once, and not the group's creation at the start.
    runner.stop(CAP).expect("it stops");
    let reported = fixture.errors(ErrorKind::Lost);
    assert_eq!(reported.len(), 3, "{reported:?}");
    let says = |part: &str| reported.iter().all(|reported| reported.contains(part));
    assert!(says(STREAM) && says(&fixture.group) && says("was created again"), "{reported:?}");
}

#[test]
#[ignore = "slow"]
fn what_was_trimmed_away_while_somebody_had_it_is_told_and_pending_no_more() {
    let fixture = QueueFixture::new("trimmed");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let id = fixture.add_entry("payload", r#"{"task_name":"note","payload":7}"#);
    let read = ["XREADGROUP", "GROUP", &fixture.group, "gone_host_1", "COUNT", "9", "STREAMS", STREAM, ">"];
    fixture.server.command(&read);
    fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    let (note, noted) = noting::<u32>();
    let runner = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    let reported = fixture.wait_for_error(ErrorKind::Lost, "was deleted from the stream");
    assert!(reported.contains(&id), "{reported}");
    fixture.wait_until_empty();
    runner.dispatch("note", &8).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((8, 1)));
    // After the stop everything has been reported.
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.errors(ErrorKind::Lost).len(), 1);
}

/// Adds a task that asks for a heartbeat every 50 ms.
fn add_with_quick_heartbeats(fixture: &QueueFixture, task: &str, payload: &str) -> String {
    fixture.add_entry(
        "payload",
        &format!(r#"{{"task_name":"{task}","payload":{payload},"reservation_timeout":50000000}}"#),
    )
}

/// Deletes the entry of a running task, and waits until a heartbeat has met that.
fn delete_before_a_heartbeat(fixture: &QueueFixture, id: &str) {
    fixture.server.command(&["XDEL", STREAM, id]);
    if fixture.server.is_redis_6() {
        // It keeps a deleted entry pending, so the heartbeats go on.
        fixture.server.executes("xclaim", 2);
    } else {
        fixture.wait_for_error(ErrorKind::Lost, "was deleted from the stream");
    }
}

#[test]
#[ignore = "slow"]
fn a_running_task_that_fails_after_its_entry_was_deleted_is_retried_or_reported() {
    // A runner sends a small entry back for its retry. The server has to copy a large one.
    for size in [1, 10_000] {
        let (fixture, gate) = (QueueFixture::new("deleted"), Gate::new());
        let (held, (retried, retries)) = (gate.clone(), crossbeam_channel::unbounded());
        let fail_once = move |context: &Context, _: String| -> TaskResult {
            if context.attempt() > 1 {
                return Ok(retried.send(())?);
            }
            held.pass()?;
            Err("no luck".into())
        };
        let runner = fixture.builder().task("fail", fail_once).start().expect("it starts");
        let id = add_with_quick_heartbeats(&fixture, "fail", &format!("{:?}", "x".repeat(size)));

        gate.hold(|| delete_before_a_heartbeat(&fixture, &id));

        let failure = fixture.wait_for_error(ErrorKind::Failed, "no luck");
        assert_eq!(failure.contains("is not tried again"), !fixture.server.is_redis_6(), "{failure}");
        let is_retried = size == 1 && fixture.server.is_redis_6();
        if is_retried {
            retries.recv_timeout(CAP).expect("it is retried");
        } else {
            fixture.wait_for_error(ErrorKind::Lost, &format!("the entry {id} was deleted from the stream"));
        }
        // After the stop, the failure is settled and everything has been reported.
        runner.stop(CAP).expect("it stops");
        assert_eq!(fixture.errors(ErrorKind::Lost).len(), usize::from(!is_retried));
        assert_eq!((retries.len(), fixture.remaining(), fixture.retry_count()), (0, Remaining::NONE, 0));
    }
}

#[test]
#[ignore = "slow"]
fn a_reconnect_does_not_cancel_a_running_task_whose_entry_was_deleted() {
    let fixture = QueueFixture::new("deleted");
    let (started, contexts) = crossbeam_channel::bounded(1);
    let long = move |context: &Context, (): ()| {
        started.send(context.cancelled().clone()).expect("the test waits");
        context.sleep(CAP)
    };
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("long", long).task("note", note).start().expect("it starts");
    let id = add_with_quick_heartbeats(&fixture, "long", "null");
    let cancelled = contexts.recv_timeout(CAP).expect("it runs");

    delete_before_a_heartbeat(&fixture, &id);

    // After a reconnect, the runner checks all its entries before it fetches another.
    fixture.server.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    fixture.add_entry("payload", r#"{"task_name":"note","payload":1}"#);
    noted.recv_timeout(CAP).expect("it fetches again");

    assert_eq!(cancelled.try_recv(), Err(crossbeam_channel::TryRecvError::Empty));
    runner.stop(CAP).expect("it stops");
}

/// Has a stream be as if the server's clock had been set back by an hour since its one pending entry was delivered. Nothing
/// but a restored key has a time in the future.
fn set_clock_back(fixture: &QueueFixture, id: &str) {
    const HOUR: u64 = 60 * 60 * 1000;

    let now = fixture.server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds");
    let delivered = now * 1000 - 1234;
    let time = delivered.to_string();
    let claim = ["XCLAIM", STREAM, &fixture.group, "gone_host_1", "0", id, "TIME", &time, "JUSTID"];
    assert_eq!(fixture.server.command(&claim).list().len(), 1);
    let client = redis::Client::open(fixture.server.url()).expect("a good URL");
    let mut connection = client.get_connection().expect("a connection");
    let mut dump: Vec<u8> = redis::cmd("DUMP").arg(STREAM).query(&mut connection).expect("a stream");
    let at = dump.windows(8).position(|bytes| bytes == delivered.to_le_bytes()).expect("the time");
    dump[at..at + 8].copy_from_slice(&(delivered + HOUR).to_le_bytes());
    // A checksum ends it: CRC-64/Jones.
    let end = dump.len() - 8;
    let step = |crc: u64| (crc >> 1) ^ (0x95ac_9329_ac4b_c9b5 * (crc & 1));
    let crc = dump[..end].iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), |crc, _| step(crc)));
    dump[end..].copy_from_slice(&crc.to_le_bytes());
    let restore = redis::cmd("RESTORE").arg(STREAM).arg(0).arg(dump).arg("REPLACE").query(&mut connection);
    assert_eq!(restore, Ok("OK".to_owned()));
}

#[test]
#[ignore = "slow"]
fn what_a_dead_instance_has_left_is_done_also_if_the_servers_clock_was_set_back() {
    let fixture = QueueFixture::new("set-back");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let id = fixture.add_entry("payload", r#"{"task_name":"note","payload":7}"#);
    abandon_all_entries(&fixture);
    set_clock_back(&fixture, &id);
    let (note, noted) = noting::<u32>();
    let _runner = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 2)));
    fixture.wait_until_empty();
}

#[test]
#[ignore = "slow"]
fn payloads_of_ten_megabytes_are_done_like_any_and_longer_ones_than_are_allowed_refused() {
    let fixture = QueueFixture::new("large");
    let (note, noted) = noting::<String>();
    let runner = fixture.builder().task("note", note).call_limit(CAP).start().expect("it starts");
    let text = "x".repeat(10 << 20);
    let count = rounds(5, 1);
    for _ in 0..count {
        runner.dispatch("note", &text).expect("it is dispatched");
    }
    for _ in 0..count {
        assert_eq!(noted.recv_timeout(CAP).expect("it is done").0.len(), text.len());
    }
    fixture.wait_until_empty();
    let error = runner.dispatch("note", &"x".repeat(64 << 20)).expect_err("too long");
    assert_eq!(error.kind(), ErrorKind::Payload);
    assert!(error.to_string().contains("67108864"), "{error}");
    runner.dispatch("note", "short").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "short");
}

/// Adds messages of the task `note` whose payloads are as long as this.
pub(super) fn add_large(fixture: &QueueFixture, count: u32, length: usize) {
    let script = "local text = string.rep('x', ARGV[2]) for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', \
                  'payload', '{\"task_name\":\"note\",\"payload\":\"' .. text .. '\"}') end";
    fixture.server.command(&["EVAL", script, "1", STREAM, &count.to_string(), &length.to_string()]);
}

/// Has the server close a connection when a reply is longer than this.
pub(super) fn limit_replies(fixture: &QueueFixture, limit: &str) {
    let limit = format!("normal {limit} 0 0");
    let reply = fixture.server.command(&["CONFIG", "SET", "client-output-buffer-limit", &limit]);
    assert_eq!(reply.text(), "OK");
}

#[test]
#[ignore = "slow"]
fn large_entries_are_fetched_and_reclaimed_in_replies_of_bounded_size() {
    const TASKS: u32 = 20;
    for are_left in [false, true] {
        let fixture = QueueFixture::new("replies");
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
        // A small one does not tell how large the next ones are.
        add_large(&fixture, 1, 1);
        add_large(&fixture, TASKS - 1, 1 << 20);
        if are_left {
            abandon_all_entries(&fixture);
        }
        limit_replies(&fixture, "12mb");
        let (note, noted) = noting::<String>();
        let builder = fixture.builder().workers(TASKS);
        let runner = builder.task("note", note).start().expect("it starts");
        for _ in 0..TASKS {
            noted.recv_timeout(CAP).expect("it is done");
        }
        runner.stop(CAP).expect("it stops");
        let reported = [ErrorKind::Transient, ErrorKind::Unknown].map(|kind| fixture.errors(kind));
        assert_eq!(reported.concat(), [""; 0], "were they left by another instance: {are_left}");
    }
}

/// As on a network that needs longer than the call limit to carry it.
#[test]
#[ignore = "slow"]
fn an_entry_that_never_arrives_goes_to_the_dead_letters_and_the_error_names_the_call_limit() {
    const LENGTH: usize = 1 << 20;
    let fixture = QueueFixture::new("too-slow");
    limit_replies(&fixture, "600kb");
    let (note, noted) = noting::<String>();
    let builder = fixture.reclaiming_builder().failed_task_tries(1).task(Task::new("note").retries(0), note);
    let runner = builder.start().expect("it starts");
    add_large(&fixture, 1, LENGTH);
    runner.dispatch("note", "short").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "short");
    fixture.wait_until_empty();
    limit_replies(&fixture, "0");
    let dead = fixture.dead_letters();
    assert_eq!(dead.len(), 1);
    assert!(field(&dead[0], "payload").len() > LENGTH);
    assert!(field(&dead[0], "error").contains("call_limit"), "{}", field(&dead[0], "error"));
    assert!(noted.try_recv().is_err());
}

/// As on a network that needs longer than the call limit to carry it back.
#[test]
#[ignore = "slow"]
fn a_large_task_that_fails_becomes_a_dead_letter_without_being_sent_to_the_server_again() {
    const LENGTH: usize = 3 << 20;
    let fixture = QueueFixture::new("not-back");
    // The server closes a connection on which more than that has come.
    fixture.server.command(&["CONFIG", "SET", "client-query-buffer-limit", "1mb"]);
    let fails = |_: &Context, text: String| Err(format!("no luck with {text}"));
    let _runner = fixture.builder().task(Task::new("note").retries(0), fails).start().expect("it starts");
    add_large(&fixture, 1, LENGTH);
    eventually(BULK_CAP, || {
        (fixture.remaining() == Remaining::NONE).then_some(()).ok_or("it is still there")
    });
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    assert!(dead.len() == 1 && field(&dead[0], "payload").len() > LENGTH);
    let error = field(&dead[0], "error");
    assert!(error.contains("no luck") && error.len() < LENGTH / 10, "{} bytes", error.len());
}

#[test]
fn a_server_that_was_down_or_frozen_is_come_back_to_and_what_was_dispatched_before_is_done() {
    let mut fixture =
        QueueFixture::on(harness::Server::with(&["--appendonly", "yes", "--appendfsync", "always"]), "down");
    let (note, noted) = noting::<u32>();
    let runner =
        fixture.reclaiming_builder().task("note", note).call_limit(CALL_LIMIT).start().expect("it starts");
    for round in 0..3 {
        eventually(CAP, || runner.dispatch("note", &round).map_err(|error| error.to_string()));
        // A dispatch whose answer was lost may have been done twice.
        eventually(CAP, || match noted.try_recv() {
            Ok((number, _)) if number == round => Ok(()),
            other => Err(other),
        });
        match round {
            0 => {
                fixture.server.freeze();
                assert!(matches!(
                    runner.dispatch("note", &9).expect_err("no answer").kind(),
                    ErrorKind::Unknown | ErrorKind::Transient
                ));
                fixture.server.thaw();
            }
            1 => {
                fixture.server.kill();
                let error = runner.dispatch("note", &9).expect_err("nobody is there");
                assert_eq!(error.kind(), ErrorKind::Transient, "{error}");
                fixture.server.restart();
            }
            _ => {}
        }
    }
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn a_connection_that_is_cut_at_any_moment_loses_no_task() {
    let fixture = QueueFixture::new("cut");
    let proxy = Proxy::to(&fixture.server);
    let (note, noted) = noting::<u32>();
    let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
        .queue(fixture.queue().reclaim_delay(RECLAIM))
        .task("note", note)
        .start()
        .expect("it starts");
    let client = taskrunner::runner::Client::builder(fixture.server.url(), fixture.group.as_str());
    let client = client.queue(fixture.queue()).task("note").connect().expect("a good description");
    let mut seen = std::collections::BTreeSet::new();
    for number in 0..400 {
        client.dispatch("note", &number).expect("it is dispatched");
        if number % 20 == 0 {
            proxy.reset_all();
        }
        if number % 2 == 0 {
            thread::sleep(Duration::from_millis(1));
        }
    }
    while seen.len() < 400 {
        seen.insert(noted.recv_timeout(CAP).expect("each is done").0);
    }
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn what_was_delivered_in_a_reply_that_was_lost_is_done_at_once_and_counts_as_not_delivered() {
    let fixture = QueueFixture::new("lost-reply");
    let proxy = Proxy::to(&fixture.server);
    let (note, noted) = noting::<u32>();

    let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
        .queue(fixture.queue())
        .call_limit(CAP)
        .block(CAP)
        .task("note", note)
        .start()
        .expect("it starts");
    runner.dispatch("note", &0).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((0, 1)));
    for round in 0..3_u32 {
        fixture.wait_until_empty();
        fixture.wait_for_blocked_fetcher();
        proxy.hold_replies();
        for number in 0..5 {
            fixture.add_entry(
                "payload",
                &format!(r#"{{"task_name":"note","payload":{}}}"#, 5 * round + number + 1),
            );
        }
        // The fetcher asked for more than one; what comes while its reply is held is fetched later.
        eventually(CAP, || match fixture.remaining() {
            Remaining { entries: 5, pending } if pending > 0 => Ok(()),
            left => Err(left),
        });
        proxy.reset_all();
        // The next connection takes longer than the runner had lived when it lost its first reply.
        thread::sleep(Duration::from_millis(300));
        proxy.pass();
        let next = || {
            noted.recv_timeout(CAP).unwrap_or_else(|_| {
                let pending = ["XPENDING", STREAM, &fixture.group, "-", "+", "9"];
                panic!("round {round}: not done, but {:?}", fixture.server.command(&pending))
            })
        };
        let mut done = [(); 5].map(|()| next());
        done.sort_unstable();
        assert!(done.into_iter().eq((5 * round + 1..=5 * round + 5).map(|number| (number, 1))));
    }
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.remaining(), Remaining::NONE);
}

#[test]
#[ignore = "slow"]
fn a_reply_that_is_none_and_a_server_that_is_none_are_told_and_change_nothing() {
    let fixture = QueueFixture::new("mangled");
    let proxy = Proxy::to(&fixture.server);
    proxy.mangle_replies(7);
    let (note, noted) = noting::<u32>();
    let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
        .queue(fixture.queue().reclaim_delay(RECLAIM))
        .call_limit(CALL_LIMIT)
        .task("note", note)
        .start()
        .expect("it starts");
    // Not every answer is changed.
    let mut errors = (0..100).filter_map(|_| runner.dispatch("note", &1).err());
    errors.next().expect("an answer that cannot be read");
    proxy.pass();
    proxy.reset_all();
    // Only now, since no client can tell that a byte within a message has changed.
    fixture.add_entry("payload", r#"{"task_name":"note","payload":7}"#);
    eventually(CAP, || match noted.try_recv() {
        Ok((7, _)) => Ok(()),
        other => Err(other),
    });
    runner.stop(CAP).expect("it stops");
}
