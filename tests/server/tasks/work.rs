//! Tasks are done once as a rule, and at least once whatever happens.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};
use harness::{CAP, Gate, Proxy, eventually, rounds, wait_until};
use serde_json::{Value, json};
use taskrunner::runner::{Context, ErrorKind, Task, TaskResult, TaskRunner};

use super::{QueueFixture, Remaining, STREAM, abandon_all_entries, noting};

#[test]
fn tasks_that_are_dispatched_are_done_and_leave_nothing() {
    let fixture = QueueFixture::new("done");
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    for number in 0..500 {
        runner.dispatch("note", &number).expect("it is dispatched");
    }
    let mut numbers: Vec<_> = (0..500).map(|_| noted.recv_timeout(CAP).expect("each is done").0).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..500).collect::<Vec<u32>>());
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.remaining(), Remaining::NONE);
    assert_eq!(runner.activity().done, 500);
    assert_eq!(fixture.errors(ErrorKind::Transient), [""; 0]);
}

#[test]
fn payloads_of_every_kind_reach_the_task_as_they_were() {
    let fixture = QueueFixture::new("payloads");
    let (note, noted) = noting::<Value>();
    let runner = fixture.builder().workers(1).task("note", note).start().expect("it starts");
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
    let fixture = QueueFixture::new("client");
    let (note, noted) = noting::<String>();
    let _runner = fixture.builder().task("note", note).start().expect("it starts");
    let client = fixture.client().task("note");
    let client = client.connect().expect("a good description");
    client.dispatch("note", "hello").expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, "hello");
    let error = client.dispatch("nota", "hello").expect_err("a misspelling");
    assert_eq!(error.kind(), ErrorKind::UnknownTask);
    assert!(error.to_string().contains("\"nota\""), "{error}");
}

#[test]
fn a_fetch_that_empties_the_queue_is_followed_by_one_that_waits() {
    let (fixture, (note, noted)) = (QueueFixture::new("waits"), noting::<u32>());
    let runner = fixture.builder().block(CAP).task("note", note).start().expect("it starts");
    let fetches = [(); 3].map(|()| {
        runner.dispatch("note", &1).expect("it is dispatched");
        noted.recv_timeout(CAP).expect("it runs");
        fixture.wait_for_blocked_fetcher();
        fixture.server.admin().calls("xreadgroup")
    });
    assert_eq!(fetches[2] - fetches[1], 1);
}

#[test]
fn instances_share_the_tasks_and_each_is_done_by_one_of_them() {
    let fixture = QueueFixture::new("share");
    let counts: Arc<Mutex<BTreeMap<u32, u32>>> = Arc::default();
    let by = Arc::new([(); 3].map(|()| AtomicU32::new(0)));
    let runners = [0, 1, 2].map(|index| {
        let (by, counts) = (Arc::clone(&by), Arc::clone(&counts));
        let work = move |_: &Context, number: u32| {
            by[index].fetch_add(1, Ordering::Relaxed);
            *counts.lock().expect("no panic").entry(number).or_default() += 1;
            // No task ends before each instance has begun one.
            wait_until(|| by.iter().all(|by| by.load(Ordering::Relaxed) > 0));
            Ok::<(), Infallible>(())
        };
        fixture.builder().workers(2).task("count", work).start().expect("it starts")
    });
    for number in 0..300 {
        runners[0].dispatch("count", &number).expect("it is dispatched");
    }
    fixture.wait_until_empty();
    let counts = counts.lock().expect("no panic");
    assert_eq!(counts.len(), 300);
    assert!(counts.values().all(|count| *count == 1), "{counts:?}");
}

/// A batch would have kept the others waiting in one instance.
#[test]
fn a_long_task_keeps_no_other_one_from_an_idle_instance() {
    let fixture = QueueFixture::new("fair");
    let (begun, of_begun) = unbounded();
    let (release, of_release) = bounded::<()>(0);
    let start = |instance: u32| {
        let (begun, of_release) = (begun.clone(), of_release.clone());
        let work = move |_: &Context, _: u32| {
            begun.send(instance).ok();
            of_release.recv().ok();
            Ok::<(), Infallible>(())
        };
        fixture.builder().workers(2).task("long", work).start().expect("it starts")
    };
    let first = start(1);
    for number in 0..4 {
        first.dispatch("long", &number).expect("it is dispatched");
    }
    assert_eq!([(); 2].map(|()| of_begun.recv_timeout(CAP)), [Ok(1); 2]);
    assert_eq!(fixture.remaining(), Remaining { entries: 4, pending: 2 });
    let second = start(2);
    assert_eq!([(); 2].map(|()| of_begun.recv_timeout(CAP)), [Ok(2); 2]);
    drop(release);
    fixture.wait_until_empty();
    drop((first, second));
}

#[test]
fn a_task_that_runs_long_is_kept_by_heartbeats_and_done_once() {
    let (fixture, gate, (done, of_done)) = (QueueFixture::new("long"), Gate::new(), unbounded());
    let own = gate.clone();
    let work = move |context: &Context, (): ()| -> TaskResult {
        own.pass()?;
        Ok(done.send((context.attempt(), context.is_cancelled()))?)
    };
    let queue = fixture.queue().reclaim_delay(Duration::from_secs(3));
    let runners = [(); 2].map(|()| {
        fixture.builder().queue(queue.clone()).task("long", work.clone()).start().expect("it starts")
    });
    runners[0].dispatch("long", &()).expect("it is dispatched");
    // A heartbeat comes after each third of the reclaim delay.
    gate.hold(|| fixture.server.executes("xclaim", 4));
    assert_eq!(of_done.recv_timeout(CAP), Ok((1, false)));
    fixture.wait_until_empty();
}

/// On a slow network, a round trip for each would take longer than the reclaim delay.
#[test]
fn tasks_that_were_fetched_one_by_one_share_their_heartbeats() {
    const TASKS: usize = 40;
    let fixture = QueueFixture::new("slow-network");
    let proxy = Proxy::to(&fixture.server);
    let (begun, of_begun) = unbounded();
    let work = move |context: &Context, (): ()| -> TaskResult {
        begun.send(context.id().to_owned())?;
        Ok(context.sleep(CAP)?)
    };
    let task = Task::new("long").reservation_timeout(Duration::from_millis(100));
    let builder =
        TaskRunner::builder(proxy.url(), fixture.group.as_str()).queue(fixture.queue()).call_limit(CAP);
    let runner = builder.workers(TASKS as u32).task(task, work).start().expect("it starts");
    let ids = [(); TASKS].map(|()| {
        runner.dispatch("long", &()).expect("it is dispatched");
        of_begun.recv_timeout(CAP).expect("it begins")
    });
    let mut monitor = fixture.server.monitor(CAP);
    // All of them become due during one round trip.
    proxy.delay_replies(Duration::from_millis(200));
    assert!(monitor.any(|command| ids.iter().all(|id| command.contains(id))));
    proxy.pass();
}

/// As a failover does it, and then the connection breaks.
#[test]
fn a_wait_that_the_server_ends_makes_nothing_of_what_runs_be_given_back() {
    let (fixture, gate) = (QueueFixture::new("unblocked"), Gate::new());
    let own = gate.clone();
    let task = Task::new("long").reservation_timeout(Duration::from_millis(50));
    let runner = fixture
        .builder()
        .block(CAP)
        .task(task, move |_: &Context, (): ()| own.pass())
        .start()
        .expect("it starts");
    runner.dispatch("long", &()).expect("it is dispatched");
    let holder = || {
        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
        [1, 3].map(|column| pending.list()[0].list()[column].clone())
    };
    gate.hold(|| {
        let before = holder();
        assert_eq!(
            fixture
                .server
                .command(&["CLIENT", "UNBLOCK", &fixture.wait_for_blocked_fetcher(), "ERROR"])
                .int(),
            1
        );
        let fetcher = fixture.wait_for_blocked_fetcher();
        // After a heartbeat, the entry looks as if that fetch had delivered it.
        fixture.server.executes("xclaim", 2);
        fixture.server.command(&["CLIENT", "KILL", "ID", &fetcher]);
        assert_ne!(fixture.wait_for_blocked_fetcher(), fetcher);
        assert_eq!(holder(), before);
    });
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
    assert_eq!(runner.activity().done, 1);
}

#[test]
fn what_a_dead_instance_had_is_done_by_another_and_the_attempt_says_so() {
    let fixture = QueueFixture::new("dead");
    // As by a process that fetched it and was killed.
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let id = fixture.add_entry("payload", r#"{"task_name":"note","payload":7}"#);
    let read = ["XREADGROUP", "GROUP", &fixture.group, "gone_host_1", "COUNT", "9", "STREAMS", STREAM, ">"];
    assert_eq!(fixture.server.command(&read).list().len(), 1);
    let (note, noted) = noting::<u32>();
    let _runner = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 2)), "{id}");
    fixture.wait_until_empty();
}

fn message(number: u32) -> String {
    format!(r#"{{"task_name":"note","payload":{number}}}"#)
}

#[test]
#[ignore = "slow"]
fn much_that_was_left_is_done_as_fast_as_there_is_room() {
    const LEFT: u32 = 500;
    let fixture = QueueFixture::new("much");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    (0..LEFT).for_each(|number| _ = fixture.add_entry("payload", &message(number)));
    abandon_all_entries(&fixture);
    let (note, noted) = unbounded();
    let work = move |_: &Context, number: u32| {
        thread::sleep(Duration::from_millis(5));
        note.send(number)
    };
    // Waiting for the regular look, every 5 s, would take minutes.
    let builder = fixture.builder().task("note", work);
    let runner = builder.workers(10).start().expect("it starts");
    let until = Instant::now() + CAP;
    (0..LEFT).for_each(|_| _ = noted.recv_deadline(until).expect("it is done"));
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_search_for_what_was_left_that_would_never_end_keeps_nobody_else_from_it() {
    let fixture = QueueFixture::new("endless");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    fixture.add_entry("payload", &message(1));
    abandon_all_entries(&fixture);
    // As after PERSIST, or a copy of the data without the expiries.
    fixture.server.command(&["SET", &format!("{STREAM}:reclaim:{}", fixture.group), "- gone_host_0"]);
    let (note, noted) = noting::<u32>();
    let runner = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, 1);
    runner.stop(CAP).expect("it stops");
}

#[test]
fn what_was_left_is_done_while_new_ones_leave_no_worker_idle() {
    const NEW: u32 = 200;
    let fixture = QueueFixture::new("starved");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    (0..3).for_each(|_| _ = fixture.add_entry("payload", &message(0)));
    abandon_all_entries(&fixture);
    fixture.fill(NEW);
    let ((note, noted), client) =
        (unbounded(), fixture.client().task("note").connect().expect("good options"));
    // Each new task adds two more, so that the queue is never empty.
    let work = move |_: &Context, number: u32| -> TaskResult {
        match number {
            0 => Ok(note.send(())?),
            _ => {
                // Slow enough that the fetcher always has the next one ready.
                thread::sleep(Duration::from_millis(2));
                Ok(client.dispatch_many("note", [number; 2]).remove(0).map(drop)?)
            }
        }
    };
    let runner = fixture.reclaiming_builder().task("note", work).workers(1).start().expect("it starts");
    (0..3).for_each(|_| noted.recv_timeout(CAP).expect("those that were left are done"));
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn however_many_instances_there_are_one_at_a_time_looks_through_what_is_pending() {
    let fixture = QueueFixture::new("looks");
    // The script is recognized by its text.
    fixture.server.command(&["ACL", "SETUSER", "default", "-evalsha"]);
    let runners = [(); 5].map(|()| fixture.reclaiming_builder().start().expect("it starts"));
    let mut monitor = fixture.server.monitor(CAP);
    let (mut asked, mut looked) = (0, 0);
    while asked < 100 {
        let line = monitor.next().expect("a command").to_lowercase();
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
    let fixture = QueueFixture::new("steal");
    let (begun, of_begun) = unbounded();
    let (cancelled, of_cancelled) = unbounded();
    let work = move |context: &Context, (): ()| {
        begun.send(context.id().to_owned()).ok();
        let seen = eventually(CAP, || if context.is_cancelled() { Ok(true) } else { Err("not cancelled") });
        cancelled.send(seen).ok();
        Ok::<(), Infallible>(())
    };
    let runner = fixture.reclaiming_builder().task("long", work).start().expect("it starts");
    runner.dispatch("long", &()).expect("it is dispatched");
    let id = of_begun.recv_timeout(CAP).expect("it begins");
    // As by another instance, while this one was stopped for longer than the reclaim delay.
    fixture.server.command(&["XCLAIM", STREAM, &fixture.group, "other_host_1", "0", &id]);
    assert_eq!(of_cancelled.recv_timeout(CAP), Ok(true), "the task notices it");
    drop(runner);
}

#[test]
fn the_capacity_of_an_instance_is_what_its_options_say_and_more_tasks_than_that_wait() {
    let fixture = QueueFixture::new("capacity");
    let (running, most) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (of_running, of_most) = (Arc::clone(&running), Arc::clone(&most));
    let work = move |_: &Context, (): ()| {
        of_most.fetch_max(of_running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        wait_until(|| of_most.load(Ordering::SeqCst) >= 3);
        // Time for a fourth to overlap.
        thread::sleep(Duration::from_millis(2));
        of_running.fetch_sub(1, Ordering::SeqCst);
        Ok::<(), Infallible>(())
    };
    let runner = fixture.builder().workers(3).task(Task::new("busy"), work).start().expect("it starts");
    for _ in 0..100 {
        runner.dispatch("busy", &()).expect("it is dispatched");
    }
    fixture.wait_until_empty();
    assert_eq!(most.load(Ordering::SeqCst), 3);
}

/// Workers wake one another: a wake that got lost would leave a task waiting while somebody sleeps.
#[test]
fn as_many_tasks_as_there_are_workers_run_at_once_however_they_come() {
    const WORKERS: u32 = 10;
    let fixture = QueueFixture::new("at-once");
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

    let builder = fixture.builder().workers(WORKERS);
    let runner = builder.task(Task::new("meet"), work).start().expect("it starts");
    let mut admin = fixture.server.admin();
    for round in 1..=rounds(150, 30) {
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
    assert_eq!(fixture.errors(ErrorKind::Panicked), [""; 0]);
}

#[test]
fn more_workers_begin_what_waits_in_the_stream_while_the_old_ones_are_at_long_tasks() {
    let fixture = QueueFixture::new("raised");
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
    let builder = fixture.builder().task("holds", work).workers(1).max_workers(3);
    let builder = builder.decide_every(Duration::from_millis(20));
    let runner = builder.capacity(move |_| of_policy.load(Ordering::Relaxed)).start().expect("it starts");
    (0..3).for_each(|_| _ = runner.dispatch("holds", &()).expect("it is dispatched"));
    of_begun.recv_timeout(CAP).expect("one is begun");
    assert_eq!((runner.activity().workers, fixture.remaining()), (1, Remaining { entries: 3, pending: 1 }));
    wanted.store(3, Ordering::Relaxed);
    (0..2).for_each(|_| of_begun.recv_timeout(CAP).expect("the others are begun"));
    drop(end);
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
}
