//! A crash is charged only to the tasks that had started.

use std::collections::BTreeSet;
use std::time::SystemTime;

use rustix::process::{Signal, getpid, kill_process};
use taskrunner::runner::{Cancellation, DeadLetterFilter, Task};

use super::*;
use crate::support::fleet::{child_arguments, child_command, this_test};
use crate::support::{Gate, Process, Proxy};

/// The number of deliveries of each pending entry.
fn deliveries(bench: &Bench) -> Vec<i64> {
    let rows = bench.server.command(&["XPENDING", STREAM, &bench.group, "-", "+", "9999"]);
    rows.list().iter().map(|row| row.list()[3].int()).collect()
}

/// Makes all pending entries look as if the reclaim delay had passed, perhaps after this many deliveries.
fn abandon(bench: &Bench, deliveries: &str) {
    let script = "for _, row in ipairs(redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 9999)) do \
        redis.call('XCLAIM', KEYS[1], ARGV[1], 'gone', 0, row[1], 'IDLE', 60000, 'RETRYCOUNT', tonumber(ARGV[2]) or row[4], 'JUSTID') end \
        for _, key in ipairs(redis.call('KEYS', '*:reclaim*')) do redis.call('DEL', key) end";
    assert_eq!(bench.server.command(&["EVAL", script, "1", STREAM, &bench.group, deliveries]), Reply::Nil);
}

fn with_fetched(count: u32, deliveries: &str) -> Bench {
    let bench = Bench::new("crashes");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    bench.pour(count);
    leave_all(&bench);
    abandon(&bench, deliveries);
    bench
}

#[test]
fn only_the_task_that_kills_its_process_becomes_a_dead_letter() -> TaskResult {
    if let Some((url, group)) = child_arguments::<(String, String)>() {
        let work = |context: &Context, number: u32| {
            context.sleep(Duration::from_millis(if number == 4 { 20 } else { 50 }))?;
            TaskResult::Ok(if number == 4 { kill_process(getpid(), Signal::KILL) } else { Ok(()) }?)
        };
        let queue = Queue::new("tests", "queue").reclaim_delay(5 * RECLAIM);
        let runner = TaskRunner::builder(url, group)
            .call_limit(CAP)
            .queue(queue)
            .task(Task::new("note").retries(0), work)
            .start()?;
        wait_until(|| runner.client().stats().is_ok_and(|stats| stats.length == 0));
        return Ok(runner.stop(CAP)?);
    }
    let bench = with_fetched(30, "0");
    let mut worker = child_command(&this_test(), (bench.server.url(), &bench.group));
    // 137 is the exit status after SIGKILL. A task without retries may crash `failed_task_tries` times, five by default.
    let crashes = (0..10)
        .take_while(|_| Process::capture(&mut worker).exit_code() == 137)
        .inspect(|_| abandon(&bench, ""));
    assert_eq!((crashes.count(), bench.left()), (5, (0, 0)));
    let dead = bench.dead();
    assert_eq!(
        Vec::from_iter(dead.iter().map(|it| field(it, "payload"))),
        [r#"{"task_name":"note","payload":4}"#]
    );
    Ok(())
}

/// The runs of a coalescing key whose task 1 has crashed this often, after these further dispatches.
fn runs_after_crashes(crashes: &str, later: &[u32]) -> Result<Vec<u32>, Error> {
    let bench = Bench::new("crashes");
    let client = bench.client().connect()?;
    let task = Task::new("sync").coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    bench.server.command(&["XREADGROUP", "GROUP", &bench.group, "gone", "STREAMS", STREAM, ">"]);
    for payload in later {
        task.dispatch(&client, payload)?;
    }
    abandon(&bench, crashes);

    let (note, runs) = noting::<u32>();
    let _runner = bench.builder().task(&task, note).start()?;
    bench.is_emptied();
    for pattern in ["*:limit*", "*records*", "*:dead"] {
        wait_until(|| bench.server.command(&["KEYS", pattern]).list().is_empty());
    }
    Ok(runs.try_iter().map(|(payload, _)| payload).collect())
}

#[test]
fn a_coalescing_task_that_keeps_crashing_gives_way_to_a_later_task_of_its_key() -> TaskResult {
    assert_eq!(runs_after_crashes("4", &[2, 3])?, [3]);
    Ok(())
}

#[test]
fn a_coalescing_task_runs_again_if_it_is_the_latest_or_has_had_few_crashes() -> TaskResult {
    assert_eq!(runs_after_crashes("4", &[])?, [1]);
    assert_eq!(runs_after_crashes("3", &[2])?, [1, 2]);
    Ok(())
}

#[test]
fn a_coalescing_task_that_has_crashed_too_often_becomes_a_dead_letter_although_a_later_one_waits()
-> TaskResult {
    let bench = Bench::new("crashes");
    let client = bench.client().connect()?;
    let task = Task::new("sync").retries(0).coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    bench.server.command(&["XREADGROUP", "GROUP", &bench.group, "gone", "STREAMS", STREAM, ">"]);
    task.dispatch(&client, &2)?;
    abandon(&bench, "5");

    let (note, runs) = noting::<u32>();
    let _runner = bench.builder().task(&task, note).start()?;
    assert_eq!(runs.recv_timeout(CAP)?.0, 2);
    wait_until(|| client.stats().is_ok_and(|stats| stats.dead_letters == 1));
    Ok(())
}

#[test]
fn a_crashing_task_does_not_give_way_to_a_member_of_an_open_batch() -> TaskResult {
    let bench = Bench::new("crashes");
    let client = bench.client().connect()?;
    let task = Task::new("sync").coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    bench.server.command(&["XREADGROUP", "GROUP", &bench.group, "gone", "STREAMS", STREAM, ">"]);
    let mut batch = client.batch(Task::<()>::new("final"), &())?;
    batch.add(&task, &2)?;
    abandon(&bench, "4");

    let (note, runs) = noting::<u32>();
    let _runner = bench.builder().task(&task, note).start()?;
    assert_eq!(runs.recv_timeout(CAP)?, (1, 5));
    Ok(())
}

#[test]
fn a_reclaimed_task_is_charged_when_it_starts() -> TaskResult {
    let (bench, gate) = (Bench::new("crashes"), Gate::new());
    let (held, queue) = (gate.clone(), bench.queue().reclaim_delay(10 * RECLAIM));
    bench.pour(2);
    let _runner = bench
        .builder()
        .queue(queue)
        .workers(1)
        .task("note", move |_: &Context, _: u32| held.pass())
        .start()?;
    gate.hold(|| {
        let mut commands = bench.server.monitor(CAP);
        leave_all(&bench);
        let claim = commands
            .find(|line| line.contains(r#""RETRYCOUNT""#) && line.contains(" lua]"))
            .expect("it is reclaimed");
        assert!(claim.contains(r#""RETRYCOUNT" "1""#), "{claim}");
    });
    gate.hold(|| assert_eq!(deliveries(&bench).last(), Some(&2)));
    Ok(())
}

#[test]
fn a_suspect_that_runs_long_holds_up_only_other_suspects() -> TaskResult {
    let (bench, (ran, runs), (go, held)) = (with_fetched(2, "3"), unbounded(), unbounded::<()>());
    let work = move |context: &Context, number: u32| {
        ran.send((number, context.attempt()))?;
        if number != 0 {
            held.recv_timeout(CAP).ok();
        }
        TaskResult::Ok(())
    };
    let runner = bench.builder().workers(2).task("note", work).start()?;
    let (first, _) = runs.recv_timeout(CAP)?;
    runner.dispatch("note", &0)?;
    assert_eq!(runs.recv_timeout(CAP)?, (0, 1));
    drop(go);
    assert_eq!(runs.recv_timeout(CAP)?, (3 - first, 4));
    Ok(())
}

#[test]
fn suspects_do_not_wait_for_the_end_of_a_long_one() -> TaskResult {
    let (bench, (started, starts)) = (with_fetched(9, "3"), unbounded());
    let work = move |context: &Context, number: u32| {
        started.send(number)?;
        TaskResult::Ok(context.sleep(if number % 3 == 1 { 9 * CAP } else { Duration::ZERO })?)
    };
    // The more workers, the shorter the gap between two suspects.
    let runner = bench.builder().workers(200).task(Task::new("note").timeout(99 * CAP), work).start()?;
    let started: Result<BTreeSet<u32>, _> = (0..9).map(|_| starts.recv_timeout(CAP)).collect();
    assert_eq!(started?, BTreeSet::from_iter(1..=9));
    wait_until(|| bench.left() == (3, 3));
    for task in runner.client().inspector().list(STREAM, &TaskQuery::new(TaskState::Running))?.tasks {
        runner.cancel(&task.id)?;
    }
    bench.is_emptied();
    assert_eq!(bench.server.command(&["KEYS", "*records*"]).list(), []);
    Ok(())
}

#[test]
fn a_suspect_that_waits_for_its_turn_is_listed_cancelled_and_purged_as_waiting() -> TaskResult {
    let bench = with_fetched(4, "3");
    let (client, proxy) = (bench.client().connect()?, Proxy::to(&bench.server));
    let builder = TaskRunner::builder(proxy.url(), &*bench.group).queue(bench.queue());
    let _runner = builder.task("note", |context: &Context, _: u32| context.sleep(9 * CAP)).start()?;
    let waiting =
        || client.inspector().list(STREAM, &TaskQuery::new(TaskState::Waiting)).expect("a page").tasks;
    wait_until(|| waiting().len() == 3);
    // This keeps the next one from getting its turn.
    proxy.refuse(true);
    proxy.reset_all();
    assert_eq!(client.stats().map(|stats| (stats.running, stats.waiting))?, (1, 3));
    assert_eq!(client.cancel(&waiting()[0].id)?, Cancellation::Removed);
    assert_eq!(client.inspector().purge(STREAM, TaskState::QUEUED, drop)?, 2);
    proxy.refuse(false);
    Ok(())
}

#[test]
fn after_a_crash_only_the_task_that_had_started_runs_past_its_deadline() -> TaskResult {
    let (bench, (note, ran), task) = (Bench::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let (client, proxy) = (bench.client().connect()?, Arc::new(Proxy::to(&bench.server)));
    let deadline = SystemTime::now() + Duration::from_secs(8);
    assert!(task.prepare(&client).expires_at(deadline).send_many(1..20).iter().all(Result::is_ok));
    let (gate, network) = (Gate::new(), Arc::clone(&proxy));
    let held = gate.clone();
    let crash_at_once = move |_: &Context, _: u32| {
        network.refuse(true);
        network.reset_all();
        held.pass()
    };
    let crashing = TaskRunner::builder(proxy.url(), &*bench.group).queue(bench.queue()).workers(1);
    let _crashing = crashing.task(&task, crash_at_once).start()?;
    gate.hold(|| {
        wait_until(|| SystemTime::now() > deadline + Duration::from_millis(2));
        abandon(&bench, "");
        let _runner = bench.builder().task(&task, note).start().expect("it starts");
        bench.is_emptied();
        proxy.refuse(false);
    });
    assert_eq!(Vec::from_iter(ran.try_iter()), [(1, 2)]);
    assert_eq!(bench.server.command(&["KEYS", "*records*"]).list(), []);
    Ok(())
}

#[test]
fn a_fetch_or_claim_of_an_expiring_task_is_uncounted_until_its_start() -> TaskResult {
    for is_claimed in [false, true] {
        let (bench, gate, task) = (Bench::new("crashes"), Gate::new(), Task::<u32>::new("note"));
        task.prepare(&bench.client().connect()?).expires_at(SystemTime::now() + 9 * CAP).send(&1)?;
        if is_claimed {
            bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
            leave_all(&bench);
            abandon(&bench, "0");
        }
        let (held, commands) = (gate.clone(), bench.server.monitor(CAP));
        let _runner = bench.builder().task(&task, move |_: &Context, _| held.pass()).start()?;
        gate.hold(|| {
            assert_eq!(deliveries(&bench), [1]);
            bench.server.command(&["ECHO", "it has started"]);
            let mut before = commands.take_while(|line| !line.contains("it has started"));
            assert!(before.any(|line| line.contains(r#""RETRYCOUNT" "0""#)));
        });
    }
    Ok(())
}

#[test]
fn a_running_task_counts_its_start_again_after_a_failover_has_lost_it() -> TaskResult {
    let (bench, gate, task) = (Bench::new("crashes"), Gate::new(), Task::<()>::new("note"));
    let (held, proxy, (started, starts)) = (gate.clone(), Proxy::to(&bench.server), unbounded());
    let work = move |_: &Context, ()| {
        started.send(())?;
        held.pass()
    };
    let runner =
        TaskRunner::builder(proxy.url(), &*bench.group).queue(bench.queue()).task(&task, work).start()?;
    let sent = task.prepare(runner.client()).expires_at(SystemTime::now() + 9 * CAP).send(&())?;
    gate.hold(|| {
        let pending = bench.server.command(&["XPENDING", STREAM, &bench.group, "-", "+", "1"]);
        let consumer = pending.list()[0].list()[1].text();
        bench.server.command(&["XCLAIM", STREAM, &bench.group, consumer, "0", sent.id(), "RETRYCOUNT", "0"]);
        proxy.reset_all();
        wait_until(|| deliveries(&bench) == [1]);
    });
    bench.is_emptied();
    assert_eq!(starts.len(), 1);
    Ok(())
}

#[test]
fn a_late_task_waits_while_the_record_of_its_start_cannot_be_read() -> TaskResult {
    let (bench, (note, ran), task) = (Bench::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let sent = task.prepare(&bench.client().connect()?).expires_at(SystemTime::now() - CAP).send(&1)?;
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    leave_all(&bench);
    let records = format!("{STREAM}:records:{}", bench.group);
    bench.server.command(&["SET", &records, "not a hash"]);
    let _runner = bench.reclaiming().task(&task, note).start()?;
    bench.tells(ErrorKind::Permanent, sent.id());
    bench.server.command(&["HSET", "repaired", &format!("run:{}", sent.id()), "\n"]);
    bench.server.command(&["RENAME", "repaired", &records]);
    assert_eq!(ran.recv_timeout(CAP)?.0, 1);
    Ok(())
}

#[test]
fn a_late_task_becomes_a_dead_letter_only_if_its_delivery_was_counted() -> TaskResult {
    let (bench, (note, ran), task) = (Bench::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let client = bench.client().connect()?;
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0", "MKSTREAM"]);
    let send = |number| task.prepare(&client).expires_at(SystemTime::now() - CAP).send(&number);
    send(0)?;
    leave_all(&bench);
    // As this release leaves a task that it has only fetched.
    abandon(&bench, "0");
    send(1)?;
    leave_all(&bench);
    send(2)?;
    let _runner = bench.builder().task(&task, note).start()?;
    bench.is_emptied();
    let dead = bench.dead();
    assert_eq!((dead.len(), ran.len()), (1, 0));
    assert!(field(&dead[0], "error").contains("may have started"), "{dead:?}");
    client.requeue(&DeadLetterFilter::all())?;
    assert_eq!(ran.recv_timeout(CAP)?, (1, 1));
    Ok(())
}

#[test]
fn the_record_of_a_start_ends_with_its_task() -> TaskResult {
    let (bench, gate, task) = (Bench::new("crashes"), Gate::new(), Task::<()>::new("note"));
    let (held, has_record) =
        (gate.clone(), || !bench.server.command(&["KEYS", "*records*"]).list().is_empty());
    let runner = bench.builder().task(&task, move |_: &Context, ()| held.pass()).start()?;
    task.prepare(runner.client()).expires_at(SystemTime::now() + CAP).send(&())?;
    gate.hold(|| assert!(has_record()));
    bench.is_emptied();
    assert!(!has_record());
    Ok(())
}

#[test]
fn only_the_first_stop_that_an_expiring_task_outlives_counts_as_a_crash() -> TaskResult {
    let (bench, gate, task) = (Bench::new("crashes"), Gate::new(), Task::<()>::new("note"));
    task.prepare(&bench.client().connect()?).expires_at(SystemTime::now() + 9 * CAP).send(&())?;
    for _ in 0..3 {
        let held = gate.clone();
        let runner = bench.builder().task(&task, move |_: &Context, ()| held.pass()).start()?;
        gate.hold(|| _ = runner.stop(Duration::ZERO));
        assert_eq!(deliveries(&bench), [1]);
        abandon(&bench, "");
    }
    Ok(())
}
