//! Outcomes that pile up in an instance are all stored, and hold up no others.

use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::{fs, thread};

use harness::{BULK_CAP, Proxy, Relay, command_proxy, rounds};
use taskrunner::runner::{Retry, Task};

use super::*;
use crate::ASSEMBLED;

#[test]
#[ignore = "slow"]
fn a_stop_while_most_tasks_fail_for_good_repeats_none() {
    on_server_and_cluster(|server, url| {
        // On a cluster, each dead letter takes five round trips.
        let tasks: u32 = if url.contains("cluster") { 900 } else { 6000 };
        let proxy = Proxy::to(server);
        proxy.delay(Duration::from_micros(500));
        assert!(
            Task::<u32>::new("job").prepare(&client_at(url)).send_many(0..tasks).iter().all(Result::is_ok)
        );
        let (ran, runs) = unbounded();
        let work = move |_: &Context, number: u32| -> TaskResult {
            thread::sleep(Duration::from_millis(20));
            ran.send(number)?;
            if number % 10 < 7 { Err(Retry::never("down").into()) } else { Ok(()) }
        };

        // A long limit would let even a slow stop finish, but the default needs a machine that is otherwise idle.
        let call_limit = rounds(CALL_LIMIT, CAP);
        // The first instance stops in the middle of the backlog, and the second one at its end.
        for count in [tasks * 2 / 3, tasks] {
            let builder =
                runner_at(&url_at(url, proxy.port())).queue(Queue::default().reclaim_delay(NO_RECLAIM));
            let runner = builder.call_limit(call_limit).workers(50).task("job", work.clone()).start()?;
            eventually(BULK_CAP, || (runs.len() >= count as usize).then_some(()).ok_or(runs.len()));
            runner.stop(BULK_CAP)?;
            assert_eq!(server.command(&["XLEN", "g:queue"]).int(), i64::from(tasks) - runs.len() as i64);
        }

        let mut numbers = Vec::from_iter(runs.try_iter());
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..tasks));
        assert_eq!(server.command(&["XLEN", "g:queue:dead"]).int(), i64::from(tasks / 10 * 7));
        Ok(())
    });
}

/// A proxy that calls `wait` before it forwards a call that stores dead letters.
fn slow_dead_letters(server: &Server, wait: impl Fn() + Send + Sync + 'static) -> Relay {
    let script = fs::read(format!("{ASSEMBLED}/runner/store/dead/add.lua")).expect("a script");
    command_proxy::with_script_texts(server, move |command| {
        if command.get(1) == Some(&script) {
            wait();
        }
    })
}

#[test]
#[ignore = "slow"]
fn a_stop_goes_on_storing_outcomes_for_longer_than_a_call_limit() -> TaskResult {
    // They take 13 calls of a second each, and a stop waits 11 s for a server that stores nothing.
    const TASKS: u32 = 2300;
    let call_limit = Duration::from_secs(10);

    let server = Server::start();
    // No dead letter is stored before all tasks have failed.
    let barrier = Arc::new(RwLock::new(()));
    let passed = Arc::clone(&barrier);
    let proxy = slow_dead_letters(&server, move || {
        drop(passed.read());
        thread::sleep(Duration::from_secs(1));
    });
    let closed = barrier.write();
    assert!(
        Task::<u32>::new("job")
            .prepare(&client_at(&server.url()))
            .send_many(0..TASKS)
            .iter()
            .all(Result::is_ok)
    );
    let builder =
        runner_at(&proxy.url()).queue(Queue::default().reclaim_delay(NO_RECLAIM)).call_limit(call_limit);
    let runner = builder.task("job", |_: &Context, _: u32| Err(Retry::never("down"))).start()?;
    eventually(BULK_CAP, || {
        (runner.activity().failed >= u64::from(TASKS)).then_some(()).ok_or("tasks are left")
    });

    drop(closed);
    runner.stop(BULK_CAP)?;
    assert_eq!(server.command(&["XLEN", "g:queue:dead"]).int(), i64::from(TASKS));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn calls_that_succeed_do_not_prolong_a_stop_after_its_grace_period() -> TaskResult {
    // A cluster stores them one by one, which takes five minutes here.
    const TASKS: u32 = 600;

    let [node] = hosted::nodes();
    let url = format!("redis+cluster://127.0.0.1:{}?ephemeral=true", node.port());
    let proxy = command_proxy::start(&node, |command| {
        if command[0] == b"XADD" {
            thread::sleep(Duration::from_millis(500));
        }
    });
    assert!(Task::<u32>::new("job").dispatch_many(&client_at(&url), 0..TASKS).iter().all(Result::is_ok));
    let builder = runner_at(&url_at(&url, proxy.address.port())).call_limit(CALL_LIMIT);
    let runner = builder.task("job", |_: &Context, _: u32| Err(Retry::never("down"))).start()?;
    eventually(BULK_CAP, || {
        (runner.activity().failed >= u64::from(TASKS)).then_some(()).ok_or("tasks are left")
    });

    assert!(runner.stop(Duration::ZERO).is_err());
    assert!(node.command(&["XLEN", "g:queue"]).int() > 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_backlog_of_dead_letters_pauses_fetching_and_delays_no_acknowledgement() -> TaskResult {
    const TASKS: u32 = 20_000;
    // Fetching pauses at 2,500. By then 4,000 more can be on their way to the settler, and others wait for a worker.
    const MOST_HELD: i64 = 12_000;

    let fixture = QueueFixture::new("backlog");
    let is_slow = Arc::new(AtomicBool::new(true));
    let calls = Arc::new(AtomicI64::new(0));
    let (ran, runs) = unbounded::<()>();
    let proxy = slow_dead_letters(&fixture.server, {
        let (is_slow, calls) = (Arc::clone(&is_slow), Arc::clone(&calls));
        move || {
            calls.fetch_add(1, Ordering::SeqCst);
            if is_slow.load(Ordering::SeqCst) {
                // The workers get as far as they can, however slow the machine is.
                while runs.recv_timeout(Duration::from_millis(200)).is_ok() {}
            }
        }
    });
    let good = fixture.add_entry("payload", r#"{"task_name":"good","payload":0}"#);
    fixture.fill(TASKS);
    let (finish, may_finish) = unbounded::<()>();
    let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
        .queue(fixture.queue())
        .call_limit(CAP)
        .task("note", move |_: &Context, _: u32| {
            ran.send(()).ok();
            Err(Retry::never("down"))
        })
        .task("good", move |_: &Context, _: u32| may_finish.recv_timeout(BULK_CAP))
        .start()?;

    let calls = || calls.load(Ordering::SeqCst);
    eventually(BULK_CAP, || (calls() >= 10).then_some(()).ok_or(calls()));
    assert!(fixture.remaining().pending < MOST_HELD, "{:?}", fixture.remaining());

    finish.send(())?;
    wait_until(|| runner.activity().done == 1);
    // Behind 4,000 dead letters, it would wait for 22 calls.
    let latest = calls() + 15;
    wait_until(|| {
        let is_late = calls() > latest;
        let is_acknowledged = fixture.server.command(&["XRANGE", STREAM, &good, &good]).list().is_empty();
        assert!(is_acknowledged || !is_late);
        is_acknowledged
    });

    // Fetching goes on once the backlog has shrunk.
    let failed = runner.activity().failed;
    is_slow.store(false, Ordering::SeqCst);
    wait_until(|| runner.activity().failed >= (failed + 1).min(TASKS.into()));
    Ok(runner.stop(BULK_CAP)?)
}

#[test]
#[ignore = "slow"]
fn in_strict_priority_a_lower_queue_waits_while_a_higher_one_stores_its_outcomes() -> TaskResult {
    // More than an instance holds when its fetching pauses.
    const TASKS: u32 = 12_000;

    let fixture = QueueFixture::new("strict");
    let proxy = slow_dead_letters(&fixture.server, || thread::sleep(Duration::from_millis(100)));
    fixture.fill(TASKS);
    let last = fixture.add_entry("payload", r#"{"task_name":"note","payload":0}"#);
    fixture.server.command(&["XADD", "tests:bulk", "*", "payload", r#"{"task_name":"low","payload":0}"#]);
    let (note, runs) = noting::<u32>();
    let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
        .queue(fixture.queue().weight(2))
        .add_queue(Queue::new("tests", "bulk"))
        .strict_priority()
        .call_limit(CAP)
        .task("note", |_: &Context, _: u32| Err(Retry::never("down")))
        .task("low", note)
        .start()?;

    runs.recv_timeout(BULK_CAP)?;
    let groups = fixture.server.command(&["XINFO", "GROUPS", STREAM]);
    let last_delivered = groups.list()[0].list()[7].text();
    assert_eq!(last_delivered, last);
    Ok(runner.stop(BULK_CAP)?)
}
