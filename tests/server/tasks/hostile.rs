//! A server and a stream that others change under the task runner: clear errors, and recovery.

use std::thread;
use std::time::{Duration, Instant};

use taskrunner::runner::{Context, ErrorKind, Task, TaskResult, TaskRunner};

use super::{Bench, CALL_LIMIT, RECLAIM, STREAM, field, leave_all, noting};
use crate::support::{BULK_CAP, CAP, Gate, Proxy, eventually, rounds};

#[test]
fn a_stream_key_of_the_wrong_type_is_told_and_recovered_from_and_asked_no_hot_loop() {
    let bench = Bench::new("type");
    bench.server.command(&["SET", STREAM, "no stream"]);
    let (note, noted) = noting::<u32>();
    let runner = bench.builder().task("note", note).start().expect("it starts");
    let told = bench.tells(ErrorKind::Permanent, "WRONGTYPE");
    assert!(told.contains(STREAM), "{told}");
    let from = Instant::now();
    bench.tells_again(ErrorKind::Permanent, 10);
    // A loop without pauses needs a few milliseconds for that.
    assert!(from.elapsed() > Duration::from_millis(100), "{:?}", from.elapsed());
    assert_eq!(runner.dispatch("note", &1).expect_err("no stream").kind(), ErrorKind::Permanent);
    bench.server.command(&["DEL", STREAM]);
    runner.dispatch("note", &2).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
}

#[test]
fn a_group_or_a_stream_that_is_deleted_is_made_again() {
    let bench = Bench::new("deleted");
    let (note, noted) = noting::<u32>();
    let runner = bench.builder().task("note", note).start().expect("it starts");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    bench.is_emptied();
    bench.server.command(&["XGROUP", "DESTROY", STREAM, &bench.group]);
    runner.dispatch("note", &2).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    bench.is_emptied();
    bench.server.command(&["DEL", STREAM]);
    runner.dispatch("note", &3).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((3, 1)));
    // An entry of a new stream can have the same id in the same millisecond, and the acknowledgement would delete it.
    bench.is_emptied();
    bench.server.command(&["FLUSHALL"]);
    runner.dispatch("note", &4).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((4, 1)));
    bench.is_emptied();
    // After the stop everything has been reported: each of the three once, and not the group's creation at the start.
    runner.stop(CAP).expect("it stops");
    let told = bench.told(ErrorKind::Lost);
    assert_eq!(told.len(), 3, "{told:?}");
    let says = |part: &str| told.iter().all(|told| told.contains(part));
    assert!(says(STREAM) && says(&bench.group) && says("was created again"), "{told:?}");
}

#[test]
fn what_was_trimmed_away_while_somebody_had_it_is_told_and_pending_no_more() {
    let bench = Bench::new("trimmed");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    let id = bench.add("payload", r#"{"task_name":"note","payload":7}"#);
    let read = ["XREADGROUP", "GROUP", &bench.group, "gone_host_1", "COUNT", "9", "STREAMS", STREAM, ">"];
    bench.server.command(&read);
    bench.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    let (note, noted) = noting::<u32>();
    let runner = bench.reclaiming().task("note", note).start().expect("it starts");
    let told = bench.tells(ErrorKind::Lost, "was deleted from the stream");
    assert!(told.contains(&id), "{told}");
    bench.is_emptied();
    runner.dispatch("note", &8).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((8, 1)));
    // After the stop everything has been reported.
    runner.stop(CAP).expect("it stops");
    assert_eq!(bench.told(ErrorKind::Lost).len(), 1);
}

/// Adds a task that asks for a heartbeat every 50 ms.
fn add_with_quick_heartbeats(bench: &Bench, task: &str, payload: &str) -> String {
    bench.add(
        "payload",
        &format!(r#"{{"task_name":"{task}","payload":{payload},"reservation_timeout":50000000}}"#),
    )
}

/// Deletes the entry of a running task, and waits until a heartbeat has met that.
fn delete_before_a_heartbeat(bench: &Bench, id: &str) {
    bench.server.command(&["XDEL", STREAM, id]);
    if bench.server.is_redis_6() {
        // It keeps a deleted entry pending, so the heartbeats go on.
        bench.server.executes("xclaim", 2);
    } else {
        bench.tells(ErrorKind::Lost, "was deleted from the stream");
    }
}

#[test]
fn a_running_task_that_fails_after_its_entry_was_deleted_is_retried_or_reported() {
    // A runner sends a small entry back for its retry. The server has to copy a large one.
    for size in [1, 10_000] {
        let (bench, gate) = (Bench::new("deleted"), Gate::new());
        let (held, (retried, retries)) = (gate.clone(), crossbeam_channel::unbounded());
        let fail_once = move |context: &Context, _: String| -> TaskResult {
            if context.attempt() > 1 {
                return Ok(retried.send(())?);
            }
            held.pass()?;
            Err("no luck".into())
        };
        let runner = bench.builder().task("fail", fail_once).start().expect("it starts");
        let id = add_with_quick_heartbeats(&bench, "fail", &format!("{:?}", "x".repeat(size)));

        gate.hold(|| delete_before_a_heartbeat(&bench, &id));

        let failure = bench.tells(ErrorKind::Failed, "no luck");
        assert_eq!(failure.contains("is not tried again"), !bench.server.is_redis_6(), "{failure}");
        let is_retried = size == 1 && bench.server.is_redis_6();
        if is_retried {
            retries.recv_timeout(CAP).expect("it is retried");
        } else {
            bench.tells(ErrorKind::Lost, &format!("the entry {id} was deleted from the stream"));
        }
        // After the stop, the failure is settled and everything has been reported.
        runner.stop(CAP).expect("it stops");
        assert_eq!(bench.told(ErrorKind::Lost).len(), usize::from(!is_retried));
        assert_eq!((retries.len(), bench.left(), bench.failing()), (0, (0, 0), 0));
    }
}

#[test]
fn a_reconnect_does_not_cancel_a_running_task_whose_entry_was_deleted() {
    let bench = Bench::new("deleted");
    let (started, contexts) = crossbeam_channel::bounded(1);
    let long = move |context: &Context, (): ()| {
        started.send(context.cancelled().clone()).expect("the test waits");
        context.sleep(CAP)
    };
    let (note, noted) = noting::<u32>();
    let runner = bench.builder().task("long", long).task("note", note).start().expect("it starts");
    let id = add_with_quick_heartbeats(&bench, "long", "null");
    let cancelled = contexts.recv_timeout(CAP).expect("it runs");

    delete_before_a_heartbeat(&bench, &id);

    // After a reconnect, the runner checks all its entries before it fetches another.
    bench.server.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    bench.add("payload", r#"{"task_name":"note","payload":1}"#);
    noted.recv_timeout(CAP).expect("it fetches again");

    assert_eq!(cancelled.try_recv(), Err(crossbeam_channel::TryRecvError::Empty));
    runner.stop(CAP).expect("it stops");
}

/// Has a stream be as if the server's clock had been set back by an hour since its one pending entry was delivered. Nothing
/// but a restored key has a time in the future.
fn set_clock_back(bench: &Bench, id: &str) {
    const HOUR: u64 = 60 * 60 * 1000;

    let now = bench.server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds");
    let delivered = now * 1000 - 1234;
    let time = delivered.to_string();
    let claim = ["XCLAIM", STREAM, &bench.group, "gone_host_1", "0", id, "TIME", &time, "JUSTID"];
    assert_eq!(bench.server.command(&claim).list().len(), 1);
    let client = redis::Client::open(bench.server.url()).expect("a good URL");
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
fn what_a_dead_instance_has_left_is_done_also_if_the_servers_clock_was_set_back() {
    let bench = Bench::new("set-back");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    let id = bench.add("payload", r#"{"task_name":"note","payload":7}"#);
    leave_all(&bench);
    set_clock_back(&bench, &id);
    let (note, noted) = noting::<u32>();
    let _runner = bench.reclaiming().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 2)));
    bench.is_emptied();
}

#[test]
fn payloads_of_ten_megabytes_are_done_like_any_and_longer_ones_than_are_allowed_refused() {
    let bench = Bench::new("large");
    let (note, noted) = noting::<String>();
    let runner = bench.builder().task("note", note).call_limit(CAP).start().expect("it starts");
    let text = "x".repeat(10 << 20);
    let count = rounds(5, 1);
    for _ in 0..count {
        runner.dispatch("note", &text).expect("it is dispatched");
    }
    for _ in 0..count {
        assert_eq!(noted.recv_timeout(CAP).expect("it is done").0.len(), text.len());
    }
    bench.is_emptied();
    let error = runner.dispatch("note", &"x".repeat(64 << 20)).expect_err("too long");
    assert_eq!(error.kind(), ErrorKind::Payload);
    assert!(error.to_string().contains("67108864"), "{error}");
    runner.dispatch("note", "short").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "short");
}

/// Adds messages of the task `note` whose payloads are as long as this.
pub(super) fn add_large(bench: &Bench, count: u32, length: usize) {
    let script = "local text = string.rep('x', ARGV[2]) for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', \
                  'payload', '{\"task_name\":\"note\",\"payload\":\"' .. text .. '\"}') end";
    bench.server.command(&["EVAL", script, "1", STREAM, &count.to_string(), &length.to_string()]);
}

/// Has the server close a connection when a reply is longer than this.
pub(super) fn limit_replies(bench: &Bench, limit: &str) {
    let limit = format!("normal {limit} 0 0");
    let reply = bench.server.command(&["CONFIG", "SET", "client-output-buffer-limit", &limit]);
    assert_eq!(reply.text(), "OK");
}

#[test]
fn large_entries_are_fetched_and_reclaimed_in_replies_of_bounded_size() {
    const TASKS: u32 = 20;
    for are_left in [false, true] {
        let bench = Bench::new("replies");
        bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
        // A small one does not tell how large the next ones are.
        add_large(&bench, 1, 1);
        add_large(&bench, TASKS - 1, 1 << 20);
        if are_left {
            leave_all(&bench);
        }
        limit_replies(&bench, "12mb");
        let (note, noted) = noting::<String>();
        let builder = bench.builder().workers(TASKS);
        let runner = builder.task("note", note).start().expect("it starts");
        for _ in 0..TASKS {
            noted.recv_timeout(CAP).expect("it is done");
        }
        runner.stop(CAP).expect("it stops");
        let told = [ErrorKind::Transient, ErrorKind::Unknown].map(|kind| bench.told(kind));
        assert_eq!(told.concat(), [""; 0], "were they left by another instance: {are_left}");
    }
}

/// As on a network that needs longer than the call limit to carry it.
#[test]
fn an_entry_that_never_arrives_goes_to_the_dead_letters_and_the_error_names_the_call_limit() {
    const LENGTH: usize = 1 << 20;
    let bench = Bench::new("too-slow");
    limit_replies(&bench, "600kb");
    let (note, noted) = noting::<String>();
    let builder = bench.reclaiming().failed_task_tries(1).task(Task::new("note").retries(0), note);
    let runner = builder.start().expect("it starts");
    add_large(&bench, 1, LENGTH);
    runner.dispatch("note", "short").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "short");
    bench.is_emptied();
    limit_replies(&bench, "0");
    let dead = bench.dead();
    assert_eq!(dead.len(), 1);
    assert!(field(&dead[0], "payload").len() > LENGTH);
    assert!(field(&dead[0], "error").contains("call_limit"), "{}", field(&dead[0], "error"));
    assert!(noted.try_recv().is_err());
}

/// As on a network that needs longer than the call limit to carry it back.
#[test]
fn a_large_task_that_fails_becomes_a_dead_letter_without_being_sent_to_the_server_again() {
    const LENGTH: usize = 3 << 20;
    let bench = Bench::new("not-back");
    // The server closes a connection on which more than that has come.
    bench.server.command(&["CONFIG", "SET", "client-query-buffer-limit", "1mb"]);
    let fails = |_: &Context, text: String| Err(format!("no luck with {text}"));
    let _runner = bench.builder().task(Task::new("note").retries(0), fails).start().expect("it starts");
    add_large(&bench, 1, LENGTH);
    eventually(BULK_CAP, || (bench.left() == (0, 0)).then_some(()).ok_or("it is still there"));
    bench.is_emptied();
    let dead = bench.dead();
    assert!(dead.len() == 1 && field(&dead[0], "payload").len() > LENGTH);
    let error = field(&dead[0], "error");
    assert!(error.contains("no luck") && error.len() < LENGTH / 10, "{} bytes", error.len());
}

#[test]
fn a_server_that_was_down_or_frozen_is_come_back_to_and_what_was_dispatched_before_is_done() {
    let mut bench =
        Bench::on(crate::support::Server::with(&["--appendonly", "yes", "--appendfsync", "always"]), "down");
    let (note, noted) = noting::<u32>();
    let runner = bench.reclaiming().task("note", note).call_limit(CALL_LIMIT).start().expect("it starts");
    for round in 0..3 {
        eventually(CAP, || runner.dispatch("note", &round).map_err(|error| error.to_string()));
        // A dispatch whose answer was lost may have been done twice.
        eventually(CAP, || match noted.try_recv() {
            Ok((number, _)) if number == round => Ok(()),
            other => Err(other),
        });
        match round {
            0 => {
                bench.server.freeze();
                assert!(matches!(
                    runner.dispatch("note", &9).expect_err("no answer").kind(),
                    ErrorKind::Unknown | ErrorKind::Transient
                ));
                bench.server.thaw();
            }
            1 => {
                bench.server.kill();
                let error = runner.dispatch("note", &9).expect_err("nobody is there");
                assert_eq!(error.kind(), ErrorKind::Transient, "{error}");
                bench.server.restart();
            }
            _ => {}
        }
    }
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_connection_that_is_cut_at_any_moment_loses_no_task() {
    let bench = Bench::new("cut");
    let proxy = Proxy::to(&bench.server);
    let (note, noted) = noting::<u32>();
    let runner = TaskRunner::builder(proxy.url(), bench.group.as_str())
        .queue(bench.queue().reclaim_delay(RECLAIM))
        .task("note", note)
        .start()
        .expect("it starts");
    let client = taskrunner::runner::Client::builder(bench.server.url(), bench.group.as_str());
    let client = client.queue(bench.queue()).task("note").connect().expect("a good description");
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
    bench.is_emptied();
    runner.stop(CAP).expect("it stops");
}

#[test]
fn what_was_delivered_in_a_reply_that_was_lost_is_done_at_once_and_counts_as_not_delivered() {
    let bench = Bench::new("lost-reply");
    let proxy = Proxy::to(&bench.server);
    let (note, noted) = noting::<u32>();

    let runner = TaskRunner::builder(proxy.url(), bench.group.as_str())
        .queue(bench.queue())
        .call_limit(CAP)
        .block(CAP)
        .task("note", note)
        .start()
        .expect("it starts");
    runner.dispatch("note", &0).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((0, 1)));
    for round in 0..3_u32 {
        bench.is_emptied();
        bench.blocked_fetcher();
        proxy.hold_replies();
        for number in 0..5 {
            bench.add("payload", &format!(r#"{{"task_name":"note","payload":{}}}"#, 5 * round + number + 1));
        }
        // The fetcher asked for more than one; what comes while its reply is held is fetched later.
        eventually(CAP, || match bench.left() {
            (5, pending) if pending > 0 => Ok(()),
            left => Err(left),
        });
        proxy.reset_all();
        // The next connection takes longer than the runner had lived when it lost its first reply.
        thread::sleep(Duration::from_millis(300));
        proxy.pass();
        let next = || {
            noted.recv_timeout(CAP).unwrap_or_else(|_| {
                let pending = ["XPENDING", STREAM, &bench.group, "-", "+", "9"];
                panic!("round {round}: not done, but {:?}", bench.server.command(&pending))
            })
        };
        let mut done = [(); 5].map(|()| next());
        done.sort_unstable();
        assert!(done.into_iter().eq((5 * round + 1..=5 * round + 5).map(|number| (number, 1))));
    }
    runner.stop(CAP).expect("it stops");
    assert_eq!(bench.left(), (0, 0));
}

#[test]
fn a_reply_that_is_none_and_a_server_that_is_none_are_told_and_change_nothing() {
    let bench = Bench::new("mangled");
    let proxy = Proxy::to(&bench.server);
    proxy.mangle_replies(7);
    let (note, noted) = noting::<u32>();
    let runner = TaskRunner::builder(proxy.url(), bench.group.as_str())
        .queue(bench.queue().reclaim_delay(RECLAIM))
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
    bench.add("payload", r#"{"task_name":"note","payload":7}"#);
    eventually(CAP, || match noted.try_recv() {
        Ok((7, _)) => Ok(()),
        other => Err(other),
    });
    runner.stop(CAP).expect("it stops");
}
