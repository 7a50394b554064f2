//! Tasks are done once as a rule, and at least once whatever happens.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};
use serde_json::{Value, json};
use taskrunner::runner::{Client, Context, ErrorKind, Task, TaskRunner};

use super::{Bench, QUIET, RECLAIM, STREAM, leave_all, noting};
use crate::support::{CAP, Proxy, eventually};

#[test]
fn tasks_that_are_dispatched_are_done_and_leave_nothing() {
    let bench = Bench::new("done");
    let (note, noted) = noting::<u32>();
    let runner = bench.builder().task("note", note).start().expect("it starts");
    for number in 0..500 {
        runner.dispatch("note", &number).expect("it is dispatched");
    }
    let mut numbers: Vec<_> = (0..500).map(|_| noted.recv_timeout(CAP).expect("each is done").0).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..500).collect::<Vec<u32>>());
    runner.stop(CAP).expect("it stops");
    assert_eq!(bench.left(), (0, 0));
    assert_eq!(runner.activity().done, 500);
    assert_eq!(bench.told(ErrorKind::Transient), [""; 0]);
}

#[test]
fn payloads_of_every_kind_reach_the_task_as_they_were() {
    let bench = Bench::new("payloads");
    let (note, noted) = noting::<Value>();
    let runner = bench.builder().workers(1).task("note", note).start().expect("it starts");
    let payloads = [
        json!(null),
        json!(true),
        json!(1_790_000_000_000_001_u64),
        json!(u64::MAX),
        json!(i64::MIN),
        json!(1e-7),
        json!(""),
        json!("\u{0}\n\"\\ <b>&amp; ü 😀"),
        json!([]),
        json!({}),
        json!({"": [[], {}, null], "n": {"n": {"n": [1, 2.5, "x"]}}}),
    ];
    for payload in &payloads {
        runner.dispatch("note", payload).expect("it is dispatched");
    }
    for payload in payloads {
        assert_eq!(noted.recv_timeout(CAP).expect("each is done").0, payload);
    }
}

#[test]
fn a_client_in_a_process_without_workers_dispatches_what_others_do() {
    let bench = Bench::new("client");
    let (note, noted) = noting::<String>();
    let _runner = bench.builder().task("note", note).start().expect("it starts");
    let client = Client::builder(bench.server.url(), bench.group.as_str()).queue(bench.queue()).task("note");
    let client = client.connect().expect("a good description");
    client.dispatch("note", "hello").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "hello");
    let error = client.dispatch("nota", "hello").expect_err("a misspelling");
    assert_eq!(error.kind(), ErrorKind::UnknownTask);
    assert!(error.to_string().contains("\"nota\""), "{error}");
}

#[test]
fn instances_share_the_tasks_and_each_is_done_by_one_of_them() {
    let bench = Bench::new("share");
    let counts: Arc<Mutex<BTreeMap<u32, u32>>> = Arc::default();
    let by = [(); 3].map(|()| Arc::new(AtomicU32::new(0)));
    let runners = by.each_ref().map(|by| {
        let (by, counts) = (Arc::clone(by), Arc::clone(&counts));
        let work = move |_: &Context, number: u32| {
            by.fetch_add(1, Ordering::Relaxed);
            *counts.lock().expect("no panic").entry(number).or_default() += 1;
            thread::sleep(Duration::from_millis(1));
            Ok::<(), Infallible>(())
        };
        // A busy machine must not make one of them look dead.
        let queue = bench.queue().reclaim_delay(CAP);
        bench.builder().queue(queue).workers(2).task("count", work).start().expect("it starts")
    });
    for number in 0..300 {
        runners[0].dispatch("count", &number).expect("it is dispatched");
    }
    bench.is_emptied();
    let counts = counts.lock().expect("no panic");
    assert_eq!(counts.len(), 300);
    assert!(counts.values().all(|count| *count == 1), "{counts:?}");
    let by = by.map(|by| by.load(Ordering::Relaxed));
    assert!(by.iter().all(|by| *by > 0), "each has a part in it: {by:?}");
}

/// A batch would have kept the others waiting in one instance.
#[test]
fn a_long_task_keeps_no_other_one_from_an_idle_instance() {
    let bench = Bench::new("fair");
    let (begun, of_begun) = unbounded();
    let (release, of_release) = bounded::<()>(0);
    let start = || {
        let (begun, of_release) = (begun.clone(), of_release.clone());
        let work = move |_: &Context, number: u32| {
            begun.send(number).ok();
            of_release.recv().ok();
            Ok::<(), Infallible>(())
        };
        let queue = bench.queue().reclaim_delay(Duration::from_secs(60));
        bench.builder().queue(queue).workers(2).task("long", work).start().expect("it starts")
    };
    let first = start();
    for number in 0..4 {
        first.dispatch("long", &number).expect("it is dispatched");
    }
    for _ in 0..2 {
        of_begun.recv_timeout(CAP).expect("two begin in the first");
    }
    assert!(of_begun.recv_timeout(QUIET).is_err());
    let second = start();
    for _ in 0..2 {
        of_begun.recv_timeout(CAP).expect("two begin in the second");
    }
    drop(release);
    bench.is_emptied();
    drop((first, second));
}

#[test]
fn a_task_that_runs_long_is_kept_by_heartbeats_and_done_once() {
    /// A heartbeat comes each third of it: a machine may stand still for 600 ms.
    const DELAY: Duration = Duration::from_secs(1);
    let bench = Bench::new("long");
    let (done, of_done) = unbounded();
    let work = move |context: &Context, (): ()| {
        // Three reclaim delays, beside an instance that would take it.
        thread::sleep(3 * DELAY);
        done.send((context.attempt(), context.is_cancelled())).ok();
        Ok::<(), Infallible>(())
    };
    let builder = || bench.builder().queue(bench.queue().reclaim_delay(DELAY));
    let first = builder().task("long", work.clone()).start().expect("it starts");
    let second = builder().task("long", work).start().expect("it starts");
    first.dispatch("long", &()).expect("it is dispatched");
    assert_eq!(of_done.recv_timeout(CAP), Ok((1, false)));
    bench.is_emptied();
    assert_eq!(first.activity().done + second.activity().done, 1);
}

/// Each came in a batch of its own, and all have their heartbeats in one trip.
#[test]
fn many_long_tasks_are_kept_on_a_slow_network() {
    const TASKS: u32 = 200;
    let bench = Bench::new("slow-network");
    let proxy = Proxy::to(&bench.server);
    proxy.delay_replies(Duration::from_millis(15));
    let (begun, of_begun) = unbounded();
    let (go, of_go) = bounded::<()>(0);
    let work = move |context: &Context, number: u32| {
        begun.send((number, context.attempt())).ok();
        of_go.recv_timeout(CAP).ok();
        Ok::<(), Infallible>(())
    };
    let runner = TaskRunner::builder(proxy.url(), bench.group.as_str())
        .queue(bench.queue().reclaim_delay(Duration::from_secs(2)))
        .workers(TASKS)
        .task("note", work)
        .start()
        .expect("it starts");
    for number in 0..TASKS {
        bench.add("payload", &message(number));
        assert_eq!(of_begun.recv_timeout(CAP), Ok((number, 1)));
    }
    // One trip for each would take 3 s.
    assert!(of_begun.recv_timeout(Duration::from_secs(5)).is_err(), "none is begun again");
    drop(go);
    bench.is_emptied();
    runner.stop(CAP).expect("it stops");
}

/// As a failover does it, and then the connection breaks.
#[test]
fn a_wait_that_the_server_ends_makes_nothing_of_what_runs_be_given_back() {
    let bench = Bench::new("unblocked");
    let (begun, of_begun) = unbounded();
    let work = move |context: &Context, (): ()| {
        begun.send(context.attempt()).ok();
        thread::sleep(8 * RECLAIM);
        Ok::<(), Infallible>(())
    };
    let queue = bench.queue().reclaim_delay(3 * RECLAIM);
    let runner = bench.builder().queue(queue).task("long", work).start().expect("it starts");
    runner.dispatch("long", &()).expect("it is dispatched");
    assert_eq!(of_begun.recv_timeout(CAP), Ok(1));
    let blocked = |bench: &Bench| -> Option<String> {
        let clients = bench.server.command(&["CLIENT", "LIST"]).text().to_owned();
        let fetches =
            clients.lines().find(|line| line.contains("cmd=xreadgroup") && line.contains("flags=b"));
        fetches.and_then(|line| line.strip_prefix("id=")?.split(' ').next().map(str::to_owned))
    };
    let fetcher = eventually(CAP, || blocked(&bench).ok_or(()));
    assert_eq!(bench.server.command(&["CLIENT", "UNBLOCK", &fetcher, "ERROR"]).int(), 1);
    eventually(CAP, || blocked(&bench).ok_or(()));
    thread::sleep(RECLAIM);
    bench.server.command(&["CLIENT", "KILL", "ID", &fetcher]);
    bench.is_emptied();
    assert!(of_begun.try_recv().is_err(), "it is not begun again");
    runner.stop(CAP).expect("it stops");
}

#[test]
fn what_a_dead_instance_had_is_done_by_another_and_the_attempt_says_so() {
    let bench = Bench::new("dead");
    // As by a process that fetched it and was killed.
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    let id = bench.add("payload", r#"{"task_name":"note","payload":7}"#);
    let read = ["XREADGROUP", "GROUP", &bench.group, "gone_host_1", "COUNT", "9", "STREAMS", STREAM, ">"];
    assert_eq!(bench.server.command(&read).list().len(), 1);
    let (note, noted) = noting::<u32>();
    let _runner = bench.builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 2)), "{id}");
    bench.is_emptied();
}

fn message(number: u32) -> String {
    format!(r#"{{"task_name":"note","payload":{number}}}"#)
}

#[test]
fn much_that_was_left_is_done_as_fast_as_there_is_room() {
    const LEFT: u32 = 500;
    let bench = Bench::new("much");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    (0..LEFT).for_each(|number| _ = bench.add("payload", &message(number)));
    leave_all(&bench);
    let (note, noted) = unbounded();
    let work = move |_: &Context, number: u32| {
        thread::sleep(Duration::from_millis(5));
        note.send(number)
    };
    // A look every 5 s.
    let builder = bench.builder().queue(bench.queue().reclaim_delay(CAP)).task("note", work);
    let runner = builder.workers(10).start().expect("it starts");
    let from = Instant::now();
    (0..LEFT).for_each(|_| _ = noted.recv_timeout(CAP).expect("it is done"));
    assert!(from.elapsed() < CAP, "{:?}", from.elapsed());
    bench.is_emptied();
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_search_for_what_was_left_that_would_never_end_keeps_nobody_else_from_it() {
    let bench = Bench::new("endless");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    bench.add("payload", &message(1));
    leave_all(&bench);
    // As after PERSIST, or a copy of the data without the expiries.
    bench.server.command(&["SET", &format!("{STREAM}:reclaim:{}", bench.group), "- gone_host_0"]);
    let (note, noted) = noting::<u32>();
    let runner = bench.builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, 1);
    runner.stop(CAP).expect("it stops");
}

#[test]
fn what_was_left_is_done_while_new_ones_leave_no_worker_idle() {
    const NEW: u32 = 2000;
    const LEFT: u32 = 3;
    let bench = Bench::new("starved");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    (0..LEFT).for_each(|number| _ = bench.add("payload", &message(NEW + number)));
    leave_all(&bench);
    (0..NEW).for_each(|number| _ = bench.add("payload", &message(number)));
    let (note, noted) = unbounded();
    let work = move |_: &Context, number: u32| {
        thread::sleep(Duration::from_millis(2));
        note.send(number)
    };
    let runner = bench.builder().task("note", work).workers(1).start().expect("it starts");
    let order: Vec<_> = (0..NEW + LEFT).map(|_| noted.recv_timeout(CAP).expect("it is done")).collect();
    let last = order.iter().rposition(|number| *number >= NEW).expect("those that were left are done");
    assert!(last < order.len() / 2, "the last one came as number {last}");
    runner.stop(CAP).expect("it stops");
}

#[test]
fn however_many_instances_there_are_one_at_a_time_looks_through_what_is_pending() {
    let bench = Bench::new("looks");
    let runners = [(); 5].map(|()| bench.builder().start().expect("it starts"));
    let mut monitor = bench.server.admin();
    monitor.command(&["MONITOR"]);
    let (mut asked, mut looked) = (0, 0);
    while asked < 100 {
        let line = monitor.read().expect("the server tells what it does").text().to_lowercase();
        let is_of_script = line.contains(" lua] ");
        asked += u32::from(line.contains("\"eval\"") && line.contains("xpending") && !is_of_script);
        // After a consumer's name it looks at that one alone.
        let last = line.trim_end_matches('"').rsplit('"').next();
        let is_of_all = last.is_some_and(|last| last.parse::<u32>().is_ok());
        looked += u32::from(line.contains("\"xpending\"") && is_of_script && is_of_all);
    }
    assert!(looked > 0 && 2 * looked < asked, "{looked} of {asked}");
    drop(runners);
}

#[test]
fn a_heartbeat_does_not_steal_a_task_back_from_who_reclaimed_it() {
    let bench = Bench::new("steal");
    let (begun, of_begun) = unbounded();
    let (cancelled, of_cancelled) = unbounded();
    let work = move |context: &Context, (): ()| {
        begun.send(context.id().to_owned()).ok();
        let seen = eventually(CAP, || if context.is_cancelled() { Ok(true) } else { Err("not cancelled") });
        cancelled.send(seen).ok();
        Ok::<(), Infallible>(())
    };
    let runner = bench.builder().task("long", work).start().expect("it starts");
    runner.dispatch("long", &()).expect("it is dispatched");
    let id = of_begun.recv_timeout(CAP).expect("it begins");
    // As by another instance, while this one was stopped for longer than the reclaim delay.
    bench.server.command(&["XCLAIM", STREAM, &bench.group, "other_host_1", "0", &id]);
    assert_eq!(of_cancelled.recv_timeout(CAP), Ok(true), "the task notices it");
    drop(runner);
}

#[test]
fn the_capacity_of_an_instance_is_what_its_options_say_and_more_tasks_than_that_wait() {
    let bench = Bench::new("capacity");
    let (running, most) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (of_running, of_most) = (Arc::clone(&running), Arc::clone(&most));
    let work = move |_: &Context, (): ()| {
        of_most.fetch_max(of_running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        thread::sleep(Duration::from_millis(2));
        of_running.fetch_sub(1, Ordering::SeqCst);
        Ok::<(), Infallible>(())
    };
    let runner = bench.builder().workers(3).task(Task::new("busy"), work).start().expect("it starts");
    for _ in 0..100 {
        runner.dispatch("busy", &()).expect("it is dispatched");
    }
    bench.is_emptied();
    assert_eq!(most.load(Ordering::SeqCst), 3);
}

/// Workers wake one another: a wake that got lost would leave a task waiting while somebody sleeps.
#[test]
fn as_many_tasks_as_there_are_workers_run_at_once_however_they_come() {
    const WORKERS: u32 = 10;
    let bench = Bench::new("at-once");
    let met = Arc::new(AtomicU32::new(0));
    let of_task = Arc::clone(&met);
    // A task of a round ends when all tasks of the round have begun.
    let work = move |_: &Context, round: u32| {
        of_task.fetch_add(1, Ordering::SeqCst);
        eventually(CAP, || match of_task.load(Ordering::SeqCst) {
            begun if begun >= round * WORKERS => Ok(()),
            begun => Err((round, begun)),
        });
        Ok::<(), Infallible>(())
    };
    // None is reclaimed and done again where the machine stands still.
    let builder = bench.builder().queue(bench.queue().reclaim_delay(CAP)).workers(WORKERS);
    let runner = builder.task(Task::new("meet"), work).start().expect("it starts");
    let mut admin = bench.server.admin();
    for round in 1..=150 {
        let message = format!(r#"{{"task_name":"meet","payload":{round}}}"#);
        // All at once, one by one, or in parts.
        let parts: &[u32] = [&[WORKERS][..], &[1; WORKERS as usize], &[4, 6]][round as usize % 3];
        for part in parts {
            let script = "for _ = 1, ARGV[2] do redis.call('XADD', KEYS[1], '*', 'payload', ARGV[1]) end";
            admin.command(&["EVAL", script, "1", STREAM, &message, &part.to_string()]);
        }
        eventually(CAP, || match runner.activity().done {
            done if done == u64::from(round * WORKERS) => Ok(()),
            done => Err((round, done)),
        });
    }
    assert_eq!(bench.told(ErrorKind::Panicked), [""; 0]);
}

#[test]
fn more_workers_begin_what_waits_in_the_stream_while_the_old_ones_are_at_long_tasks() {
    let bench = Bench::new("raised");
    let (begun, of_begun) = unbounded();
    let (end, of_end) = bounded::<()>(0);
    let work = move |_: &Context, (): ()| {
        begun.send(()).ok();
        // It ends with the test.
        of_end.recv().ok();
        Ok::<(), Infallible>(())
    };
    let wanted = Arc::new(AtomicU32::new(1));
    let of_policy = Arc::clone(&wanted);
    let builder = bench.builder().task("holds", work).workers(1).max_workers(3);
    let builder = builder.decide_every(Duration::from_millis(20));
    let runner = builder.capacity(move |_| of_policy.load(Ordering::Relaxed)).start().expect("it starts");
    (0..3).for_each(|_| _ = runner.dispatch("holds", &()).expect("it is dispatched"));
    of_begun.recv_timeout(CAP).expect("one is begun");
    assert!(of_begun.recv_timeout(QUIET).is_err(), "there is one worker");
    wanted.store(3, Ordering::Relaxed);
    (0..2).for_each(|_| of_begun.recv_timeout(CAP).expect("the others are begun"));
    drop(end);
    bench.is_emptied();
    runner.stop(CAP).expect("it stops");
}
