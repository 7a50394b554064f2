//! Graceful stops, canaries and rollbacks.

use std::time::Duration;
use std::{io, mem, thread};

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::own_process::in_own_process;
use harness::warnings::warnings;
use harness::{BULK_CAP, CAP, eventually, rounds};
use taskrunner::runner::{Builder, Context, ErrorKind, Task, TaskResult, TaskRunner};

use super::{QueueFixture, Remaining, STREAM, abandon_all_entries, field, noting};

const HOUR: Duration = Duration::from_secs(3600);

/// An instance that reclaims nothing because of its age.
fn patient(fixture: &QueueFixture) -> Builder {
    fixture.builder()
}

/// An instance whose task `note` has no retries, reports its attempt, and sleeps until it is interrupted.
fn sleeping(builder: Builder) -> (TaskRunner, Receiver<u32>) {
    let (began, attempts) = unbounded();
    let builder = builder.task(Task::new("note").retries(0), move |context: &Context, _: u32| {
        began.send(context.attempt()).ok();
        context.sleep(HOUR)
    });
    (builder.start().expect("it starts"), attempts)
}

#[test]
fn a_task_without_retries_survives_any_number_of_stops() {
    let fixture = QueueFixture::new("stops");
    fixture.fill(5);
    let (mut runner, mut attempts) = sleeping(patient(&fixture));
    // If a stop counted as a crash, five would make the tasks dead letters.
    for _ in 0..8 {
        assert_eq!([(); 5].map(|()| attempts.recv_timeout(CAP)), [Ok(1); 5]);
        let next = sleeping(patient(&fixture));
        runner.stop(CAP).expect("it stops");
        assert_eq!(runner.activity().failed, 0);
        (runner, attempts) = next;
    }
    assert_eq!((fixture.dead_letters(), fixture.errors(ErrorKind::Failed)), (vec![], vec![]));
}

/// `SOAK_FULL=1` makes that twenty deploys, under tasks of up to 10 s.
#[test]
fn rolling_deploys_with_the_default_stop_repeat_no_step() -> TaskResult {
    const GRACE: Duration = Duration::from_secs(30);
    let (deploys, step) = rounds((20, Duration::from_secs(1)), (2, Duration::from_millis(5)));
    let fixture = QueueFixture::new("rolling");
    let (client, (stepped, steps)) = (fixture.client().connect()?, unbounded());
    let steps_of = |task: u32| 0..=task % 10;
    let start = || {
        let stepped = stepped.clone();
        let work = move |context: &Context, task: u32| -> TaskResult {
            for number in steps_of(task) {
                stepped.send((task, number))?;
                context.sleep(step)?;
            }
            Ok(())
        };
        let builder = TaskRunner::builder(fixture.server.url(), fixture.group.as_str());
        builder.queue(fixture.queue()).call_limit(CAP).workers(10).task("mail", work).start()
    };

    let mut runners = [start()?, start()?];
    let mut done = Vec::new();
    for deploy in 0..deploys {
        for (index, runner) in (0..).zip(&mut runners) {
            let tasks = (20 * deploy + 10 * index..).take(10);
            for task in tasks.clone() {
                Task::<u32>::new("mail").dispatch(&client, &task)?;
            }
            while !tasks.clone().all(|task| done.contains(&(task, 0))) {
                done.push(steps.recv_timeout(CAP)?);
            }
            mem::replace(runner, start()?).stop(GRACE)?;
        }
    }
    for runner in runners {
        runner.stop(GRACE)?;
    }

    done.extend(steps.try_iter());
    done.sort_unstable();
    let all = (0..20 * deploys).flat_map(|task| steps_of(task).map(move |number| (task, number)));
    assert_eq!(done, Vec::from_iter(all));
    Ok(())
}

#[test]
fn tasks_can_use_the_grace_period_and_are_interrupted_before_it_ends() {
    let fixture = QueueFixture::new("undisturbed");
    let ((go, gone), (finished, was_cancelled)) = (bounded::<()>(0), unbounded());
    let builder =
        patient(&fixture).interrupt_after(Duration::MAX).task("short", move |context: &Context, (): ()| {
            gone.iter().count();
            finished.send(context.is_cancelled())
        });
    let (runner, attempts) = sleeping(builder);
    fixture.fill(1);
    runner.dispatch("short", &()).expect("it is dispatched");
    go.send_timeout((), CAP).expect("it begins");
    assert_eq!(attempts.recv_timeout(CAP), Ok(1));
    let leadership = runner.elector().wait_for_leadership(CAP).expect("it leads");
    thread::scope(|scope| {
        scope.spawn(|| runner.stop(3 * CAP));
        leadership.lost().recv_timeout(CAP).expect_err("the stop has begun");
        drop(go);
        assert_eq!(was_cancelled.recv_timeout(CAP), Ok(false));
        runner.stop(Duration::from_secs(2)).expect("the sleeping task has returned in time");
    });
    // Only the interrupted task is left, still pending.
    assert_eq!((fixture.remaining(), fixture.dead_letters()), (Remaining { entries: 1, pending: 1 }, vec![]));
}

#[test]
fn the_tasks_of_a_crashed_instance_do_not_wait_for_the_backlog() {
    let fixture = QueueFixture::new("backlog");
    fixture.fill(50);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    abandon_all_entries(&fixture);
    fixture.fill(1000);
    let (ran, attempts) = unbounded();
    let builder = fixture.builder().workers(1).task("note", move |context: &Context, _: u32| {
        ran.send(context.attempt()).ok();
        context.sleep(Duration::from_millis(2))
    });
    let _runner = builder.start().expect("it starts");
    // All 50 reclaimed tasks, which are at attempt 2, run before half of the backlog has.
    assert!((0..500).filter(|_| attempts.recv_timeout(CAP).expect("a task runs") == 2).nth(49).is_some());
}

#[test]
fn a_crash_uses_no_retry() {
    let fixture = QueueFixture::new("crash");
    fixture.fill(1);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    abandon_all_entries(&fixture);
    let (ran, attempts) = unbounded();
    let task = Task::new("note").retries(2).backoff(|_| Duration::ZERO);
    let builder = fixture.builder().task(task, move |context: &Context, _: u32| {
        ran.send(context.attempt()).ok();
        Err(io::Error::other("no luck"))
    });
    let _runner = builder.start().expect("it starts");
    fixture.wait_for_error(ErrorKind::Lost, "dead letter");
    // Attempt 1 was the crash. The task still gets a first try and both retries.
    assert_eq!(Vec::from_iter(attempts.try_iter()), [2, 3, 4]);
}

/// A failure in Go looks like a crash, and `Task::retries` documents that crashes end a task after `retries` plus
/// `failed_task_tries` attempts. Go does not know that limit, and counts from zero after each retry that Rust schedules.
/// In the worst case it starts on the last allowed attempt, and adds all its own retries.
#[test]
fn beside_go_a_task_runs_no_more_often_than_the_guide_says() {
    const RETRIES: u32 = 2;
    /// The default.
    const FAILED_TASK_TRIES: u32 = 5;
    const MAX_ATTEMPTS: u32 = RETRIES + FAILED_TASK_TRIES;

    for go_runs in 1..=RETRIES + 1 {
        let fixture = QueueFixture::new("go-runs");
        fixture.fill(1);
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
        // Moves a waiting retry into the stream. Then leaves the entry as Go would after ARGV[2] failed runs: pending,
        // with that many deliveries, and idle for long enough to be reclaimed.
        let go_fails = "for _, task in ipairs(redis.call('ZRANGE', KEYS[2], 0, -1)) do \
              redis.call('XADD', KEYS[1], '*', unpack((select(2, cmsgpack.unpack(task))))) redis.call('DEL', KEYS[2]) end \
            local id = redis.call('XREADGROUP', 'GROUP', ARGV[1], 'go', 'STREAMS', KEYS[1], '>')[1][2][1][1] \
            redis.call('XCLAIM', KEYS[1], ARGV[1], 'go', 0, id, 'IDLE', 9999999, 'RETRYCOUNT', ARGV[2])";
        let ((ran, rust_runs), mut runs) = (unbounded(), 0);
        while fixture.dead_letters().is_empty() {
            fixture.server.command(&[
                "EVAL",
                go_fails,
                "2",
                STREAM,
                &fixture.retries_key(),
                &fixture.group,
                &go_runs.to_string(),
            ]);
            let (task, ran) = (Task::new("note").retries(RETRIES).backoff(|_| HOUR), ran.clone());
            let fails = move |_: &Context, _: u32| Err(io::Error::other(format!("{:?}", ran.send(()))));
            let runner = patient(&fixture).task(task, fails).start().expect("it starts");
            eventually(CAP, || (runner.activity().failed == 1).then_some(()).ok_or("it has not failed"));
            runner.stop(CAP).expect("it stops");
            runs += go_runs + rust_runs.try_iter().count() as u32;
            assert!(runs <= MAX_ATTEMPTS + RETRIES, "{runs} runs, {go_runs} per entry by Go");
        }
    }
}

#[test]
fn a_payload_that_one_instance_cannot_read_waits_for_one_that_can() {
    let fixture = QueueFixture::new("variant");
    let old = patient(&fixture)
        .task(Task::new("note").retries(0), noting::<String>().0)
        .start()
        .expect("it starts");
    fixture.fill(40);
    fixture.wait_for_error(ErrorKind::Payload, "waits up to an hour");
    let (note, noted) = noting::<u32>();
    let _new = patient(&fixture).task(Task::new("note").retries(0), note).start().expect("it starts");
    assert_eq!([(); 40].map(|()| noted.recv_timeout(CAP).map(|(_, attempt)| attempt)), [Ok(1); 40]);
    assert_eq!((fixture.dead_letters(), old.activity().failed), (vec![], 0));
}

#[test]
fn a_payload_that_nobody_could_read_for_an_hour_becomes_a_dead_letter() {
    let fixture = QueueFixture::new("unreadable");
    let (message, counts) = (r#"{"task_name":"note","payload":"text"}"#, r#"{"unreadable_ms":3600000}"#);
    fixture.server.command(&["XADD", STREAM, "*", "payload", message, "counts", counts, "retry", "1-0 0 "]);
    let _runner = patient(&fixture).task("note", noting::<u32>().0).start().expect("it starts");
    fixture.wait_for_error(ErrorKind::Lost, "dead letter");
    assert!(
        field(&fixture.dead_letters()[0], "error").contains("expected u32"),
        "{:?}",
        fixture.dead_letters()
    );
}

/// One worker that has prefetched at full speed, and is then held at the task numbered `SLOW`.
fn stalled(fixture: &QueueFixture) -> (TaskRunner, Receiver<u32>, crossbeam_channel::Sender<()>) {
    let ((hold, held), (ran, numbers)) = (bounded::<()>(0), unbounded());
    fixture.fill(SLOW + BEHIND);
    let builder = patient(fixture).workers(1).task("note", move |context: &Context, number: u32| {
        assert_eq!(context.attempt(), 1);
        if number == SLOW {
            held.iter().count();
        }
        ran.send(number)
    });
    let runner = builder.start().expect("it starts");
    hold.send_timeout((), BULK_CAP).expect("the slow task begins");
    (runner, numbers, hold)
}

/// Enough quick tasks come first for the worker to prefetch many at once.
const SLOW: u32 = 5000;
/// How many tasks follow the slow one.
const BEHIND: u32 = 2000;

#[test]
fn prefetched_tasks_do_not_wait_behind_a_slow_one_while_another_instance_is_idle() {
    let fixture = QueueFixture::new("prefetched");
    let _stalled = stalled(&fixture);
    let (note, noted) = noting::<u32>();
    let _idle = patient(&fixture).task("note", note).start().expect("it starts");
    assert!((0..BEHIND).all(|_| noted.recv_timeout(CAP).is_ok_and(|(_, attempt)| attempt == 1)));
}

#[test]
#[ignore = "slow"]
fn tasks_that_were_handed_back_run_before_newer_ones() {
    let fixture = QueueFixture::new("handed-back");
    let (_runner, numbers, hold) = stalled(&fixture);
    let returned =
        ["XPENDING", STREAM, &fixture.group, "-", "+", "9999", &format!("{}:returned", fixture.group)];
    // Wait until every pending entry except the slow task has been handed back.
    eventually(CAP, || {
        match (fixture.remaining().pending, fixture.server.command(&returned).list().len() as i64) {
            (pending, returned) if pending == returned + 1 => Ok(()),
            counts => Err(counts),
        }
    });
    drop(hold);
    (1..=SLOW + BEHIND).for_each(|number| assert_eq!(numbers.recv_timeout(CAP), Ok(number)));
}

#[test]
fn a_new_group_leaves_a_stream_alone_while_it_and_another_would_lose_tasks() -> TaskResult {
    for (first_deletes, second_deletes) in [(true, true), (true, false), (false, true)] {
        let fixture = QueueFixture::new("second");
        let ((first, first_runs), (second, second_runs)) = (noting::<u32>(), noting::<u32>());
        let owner = TaskRunner::builder(fixture.server.url(), "first").call_limit(CAP);
        let owner = owner.queue(fixture.queue().delete_on_ack(first_deletes)).task("note", first).start()?;
        fixture.wait_for_blocked_fetcher();
        let _late = fixture
            .builder()
            .queue(fixture.queue().delete_on_ack(second_deletes))
            .task("note", second)
            .start()?;
        fixture.wait_for_error(ErrorKind::Permanent, r#"because group "first" does"#);
        fixture.fill(50);
        (0..50).try_for_each(|_| first_runs.recv_timeout(CAP).map(drop))?;
        assert!(second_runs.is_empty());

        // The first group last used the queue long ago.
        owner.stop(CAP)?;
        let entry = fixture.server.command(&["HGET", "taskrunner:first:queues", STREAM]);
        let (_, rest) = entry.text().split_once(' ').expect("a time");
        fixture.server.command(&["HSET", "taskrunner:first:queues", STREAM, &format!("1 {rest}")]);
        fixture.fill(1);
        second_runs.recv_timeout(CAP)?;
    }
    Ok(())
}

#[test]
fn groups_that_already_delete_each_others_tasks_both_warn() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("shared"));
        for group in ["staging", "prod"] {
            fixture.server.command(&["XGROUP", "CREATE", STREAM, group, "0", "MKSTREAM"]);
        }
        let start = |group| {
            TaskRunner::builder(fixture.server.url(), group)
                .call_limit(CAP)
                .queue(fixture.queue())
                .start()
                .expect("it starts")
        };
        let _runners = ["staging", "prod"].map(start);
        for group in ["staging", "prod"] {
            let is_it = |line: &String| {
                line.starts_with(&format!("group {group:?}")) && line.contains("delete_on_ack loses")
            };
            eventually(CAP, || {
                warnings.lock().expect("no panic").iter().any(is_it).then_some(()).ok_or(group)
            });
        }
    });
}

#[test]
fn only_the_last_instance_warns_that_go_cannot_see_the_retries() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("stranded"));
        let runners = [(); 2].map(|()| {
            let fails = |_: &Context, _: u32| Err(io::Error::other("no luck"));
            patient(&fixture).task(Task::new("note").backoff(|_| HOUR), fails).start().expect("it starts")
        });
        fixture.fill(25);
        eventually(CAP, || match runners[0].stats() {
            Ok(stats) if (stats.failing, stats.instances) == (25, 2) => Ok(()),
            other => Err(format!("{other:?}")),
        });
        for (expected, runner) in runners.iter().enumerate() {
            runner.stop(CAP).expect("it stops");
            let warnings = warnings.lock().expect("no panic");
            assert_eq!(
                warnings.iter().filter(|line| line.contains("back to Go")).count(),
                expected,
                "{warnings:?}"
            );
        }
    });
}
