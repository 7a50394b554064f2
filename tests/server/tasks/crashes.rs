//! A crash is charged only to the tasks that had started.

use std::collections::BTreeSet;
use std::time::SystemTime;

use harness::fleet::{child_arguments, child_command, this_test};
use harness::{Gate, Process, Proxy};
use rustix::process::{Signal, getpid, kill_process};
use taskrunner::runner::{Cancellation, DeadLetterFilter, Task};

use super::*;

/// The number of deliveries of each pending entry.
fn deliveries(fixture: &QueueFixture) -> Vec<i64> {
    let rows = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "9999"]);
    rows.list().iter().map(|row| row.list()[3].int()).collect()
}

/// Makes all pending entries look as if the reclaim delay had passed, perhaps after this many deliveries.
fn abandon(fixture: &QueueFixture, deliveries: &str) {
    let script = "for _, row in ipairs(redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 9999)) do \
        redis.call('XCLAIM', KEYS[1], ARGV[1], 'gone', 0, row[1], 'IDLE', 60000, 'RETRYCOUNT', tonumber(ARGV[2]) or row[4], 'JUSTID') end \
        for _, key in ipairs(redis.call('KEYS', '*:reclaim*')) do redis.call('DEL', key) end";
    assert_eq!(
        fixture.server.command(&["EVAL", script, "1", STREAM, &fixture.group, deliveries]),
        Reply::Nil
    );
}

fn with_fetched(count: u32, deliveries: &str) -> QueueFixture {
    let fixture = QueueFixture::new("crashes");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    fixture.fill(count);
    abandon_all_entries(&fixture);
    abandon(&fixture, deliveries);
    fixture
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
    let fixture = with_fetched(30, "0");
    let mut worker = child_command(&this_test(), (fixture.server.url(), &fixture.group));
    // 137 is the exit status after SIGKILL. A task without retries may crash `failed_task_tries` times, five by default.
    let crashes = (0..10)
        .take_while(|_| Process::capture(&mut worker).exit_code() == 137)
        .inspect(|_| abandon(&fixture, ""));
    assert_eq!((crashes.count(), fixture.remaining()), (5, Remaining::NONE));
    let dead = fixture.dead_letters();
    assert_eq!(
        Vec::from_iter(dead.iter().map(|it| field(it, "payload"))),
        [r#"{"task_name":"note","payload":4}"#]
    );
    Ok(())
}

/// The runs of a coalescing key whose task 1 has crashed this often, after these further dispatches.
fn runs_after_crashes(crashes: &str, later: &[u32]) -> Result<Vec<u32>, Error> {
    let fixture = QueueFixture::new("crashes");
    let client = fixture.client().connect()?;
    let task = Task::new("sync").coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["XREADGROUP", "GROUP", &fixture.group, "gone", "STREAMS", STREAM, ">"]);
    for payload in later {
        task.dispatch(&client, payload)?;
    }
    abandon(&fixture, crashes);

    let (note, runs) = noting::<u32>();
    let _runner = fixture.builder().task(&task, note).start()?;
    fixture.wait_until_empty();
    for pattern in ["*:limit*", "*records*", "*:dead"] {
        wait_until(|| fixture.server.command(&["KEYS", pattern]).list().is_empty());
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
    let fixture = QueueFixture::new("crashes");
    let client = fixture.client().connect()?;
    let task = Task::new("sync").retries(0).coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["XREADGROUP", "GROUP", &fixture.group, "gone", "STREAMS", STREAM, ">"]);
    task.dispatch(&client, &2)?;
    abandon(&fixture, "5");

    let (note, runs) = noting::<u32>();
    let _runner = fixture.builder().task(&task, note).start()?;
    assert_eq!(runs.recv_timeout(CAP)?.0, 2);
    wait_until(|| client.stats().is_ok_and(|stats| stats.dead_letters == 1));
    Ok(())
}

#[test]
fn a_crashing_task_does_not_give_way_to_a_member_of_an_open_batch() -> TaskResult {
    let fixture = QueueFixture::new("crashes");
    let client = fixture.client().connect()?;
    let task = Task::new("sync").coalesce_by(|_: &u32| "key".to_owned());
    task.dispatch(&client, &1)?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["XREADGROUP", "GROUP", &fixture.group, "gone", "STREAMS", STREAM, ">"]);
    let mut batch = client.batch(Task::<()>::new("final"), &())?;
    batch.add(&task, &2)?;
    abandon(&fixture, "4");

    let (note, runs) = noting::<u32>();
    let _runner = fixture.builder().task(&task, note).start()?;
    assert_eq!(runs.recv_timeout(CAP)?, (1, 5));
    Ok(())
}

#[test]
fn a_reclaimed_task_is_charged_when_it_starts() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("crashes"), Gate::new());
    let (held, queue) = (gate.clone(), fixture.queue().reclaim_delay(10 * RECLAIM));
    fixture.fill(2);
    let _runner = fixture
        .builder()
        .queue(queue)
        .workers(1)
        .task("note", move |_: &Context, _: u32| held.pass())
        .start()?;
    gate.hold(|| {
        let mut commands = fixture.server.monitor(CAP);
        abandon_all_entries(&fixture);
        let claim = commands
            .find(|line| line.contains(r#""RETRYCOUNT""#) && line.contains(" lua]"))
            .expect("it is reclaimed");
        assert!(claim.contains(r#""RETRYCOUNT" "1""#), "{claim}");
    });
    gate.hold(|| assert_eq!(deliveries(&fixture).last(), Some(&2)));
    Ok(())
}

#[test]
fn a_suspect_that_runs_long_holds_up_only_other_suspects() -> TaskResult {
    let (fixture, (ran, runs), (go, held)) = (with_fetched(2, "3"), unbounded(), unbounded::<()>());
    let work = move |context: &Context, number: u32| {
        ran.send((number, context.attempt()))?;
        if number != 0 {
            held.recv_timeout(CAP).ok();
        }
        TaskResult::Ok(())
    };
    let runner = fixture.builder().workers(2).task("note", work).start()?;
    let (first, _) = runs.recv_timeout(CAP)?;
    runner.dispatch("note", &0)?;
    assert_eq!(runs.recv_timeout(CAP)?, (0, 1));
    drop(go);
    assert_eq!(runs.recv_timeout(CAP)?, (3 - first, 4));
    Ok(())
}

#[test]
fn suspects_do_not_wait_for_the_end_of_a_long_one() -> TaskResult {
    let (fixture, (started, starts)) = (with_fetched(9, "3"), unbounded());
    let work = move |context: &Context, number: u32| {
        started.send(number)?;
        TaskResult::Ok(context.sleep(if number % 3 == 1 { 9 * CAP } else { Duration::ZERO })?)
    };
    // The more workers, the shorter the gap between two suspects.
    let runner = fixture.builder().workers(200).task(Task::new("note").timeout(99 * CAP), work).start()?;
    let started: Result<BTreeSet<u32>, _> = (0..9).map(|_| starts.recv_timeout(CAP)).collect();
    assert_eq!(started?, BTreeSet::from_iter(1..=9));
    wait_until(|| fixture.remaining() == Remaining { entries: 3, pending: 3 });
    for task in runner.client().inspector().list(STREAM, &TaskQuery::new(TaskState::Running))?.tasks {
        runner.cancel(&task.id)?;
    }
    fixture.wait_until_empty();
    assert_eq!(fixture.server.command(&["KEYS", "*records*"]).list(), []);
    Ok(())
}

#[test]
fn a_suspect_that_waits_for_its_turn_is_listed_cancelled_and_purged_as_waiting() -> TaskResult {
    let fixture = with_fetched(4, "3");
    let (client, proxy) = (fixture.client().connect()?, Proxy::to(&fixture.server));
    let builder = TaskRunner::builder(proxy.url(), &*fixture.group).queue(fixture.queue());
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
#[ignore = "slow"]
fn after_a_crash_only_the_task_that_had_started_runs_past_its_deadline() -> TaskResult {
    let (fixture, (note, ran), task) =
        (QueueFixture::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let (client, proxy) = (fixture.client().connect()?, Arc::new(Proxy::to(&fixture.server)));
    let deadline = SystemTime::now() + Duration::from_secs(8);
    assert!(task.prepare(&client).expires_at(deadline).send_many(1..20).iter().all(Result::is_ok));
    let (gate, network) = (Gate::new(), Arc::clone(&proxy));
    let held = gate.clone();
    let crash_at_once = move |_: &Context, _: u32| {
        network.refuse(true);
        network.reset_all();
        held.pass()
    };
    let crashing = TaskRunner::builder(proxy.url(), &*fixture.group).queue(fixture.queue()).workers(1);
    let _crashing = crashing.task(&task, crash_at_once).start()?;
    gate.hold(|| {
        wait_until(|| SystemTime::now() > deadline + Duration::from_millis(2));
        abandon(&fixture, "");
        let _runner = fixture.builder().task(&task, note).start().expect("it starts");
        fixture.wait_until_empty();
        proxy.refuse(false);
    });
    assert_eq!(Vec::from_iter(ran.try_iter()), [(1, 2)]);
    assert_eq!(fixture.server.command(&["KEYS", "*records*"]).list(), []);
    Ok(())
}

#[test]
fn a_fetch_or_claim_of_an_expiring_task_is_uncounted_until_its_start() -> TaskResult {
    for is_claimed in [false, true] {
        let (fixture, gate, task) = (QueueFixture::new("crashes"), Gate::new(), Task::<u32>::new("note"));
        task.prepare(&fixture.client().connect()?).expires_at(SystemTime::now() + 9 * CAP).send(&1)?;
        if is_claimed {
            fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
            abandon_all_entries(&fixture);
            abandon(&fixture, "0");
        }
        let (held, commands) = (gate.clone(), fixture.server.monitor(CAP));
        let _runner = fixture.builder().task(&task, move |_: &Context, _| held.pass()).start()?;
        gate.hold(|| {
            assert_eq!(deliveries(&fixture), [1]);
            fixture.server.command(&["ECHO", "it has started"]);
            let mut before = commands.take_while(|line| !line.contains("it has started"));
            assert!(before.any(|line| line.contains(r#""RETRYCOUNT" "0""#)));
        });
    }
    Ok(())
}

#[test]
fn a_running_task_counts_its_start_again_after_a_failover_has_lost_it() -> TaskResult {
    let (fixture, gate, task) = (QueueFixture::new("crashes"), Gate::new(), Task::<()>::new("note"));
    let (held, proxy, (started, starts)) = (gate.clone(), Proxy::to(&fixture.server), unbounded());
    let work = move |_: &Context, ()| {
        started.send(())?;
        held.pass()
    };
    let runner =
        TaskRunner::builder(proxy.url(), &*fixture.group).queue(fixture.queue()).task(&task, work).start()?;
    let sent = task.prepare(runner.client()).expires_at(SystemTime::now() + 9 * CAP).send(&())?;
    gate.hold(|| {
        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
        let consumer = pending.list()[0].list()[1].text();
        fixture.server.command(&[
            "XCLAIM",
            STREAM,
            &fixture.group,
            consumer,
            "0",
            sent.id(),
            "RETRYCOUNT",
            "0",
        ]);
        proxy.reset_all();
        wait_until(|| deliveries(&fixture) == [1]);
    });
    fixture.wait_until_empty();
    assert_eq!(starts.len(), 1);
    Ok(())
}

#[test]
fn a_late_task_waits_while_the_record_of_its_start_cannot_be_read() -> TaskResult {
    let (fixture, (note, ran), task) =
        (QueueFixture::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let sent = task.prepare(&fixture.client().connect()?).expires_at(SystemTime::now() - CAP).send(&1)?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    abandon_all_entries(&fixture);
    let records = format!("{STREAM}:records:{}", fixture.group);
    fixture.server.command(&["SET", &records, "not a hash"]);
    let _runner = fixture.reclaiming_builder().task(&task, note).start()?;
    fixture.wait_for_error(ErrorKind::Permanent, sent.id());
    fixture.server.command(&["HSET", "repaired", &format!("run:{}", sent.id()), "\n"]);
    fixture.server.command(&["RENAME", "repaired", &records]);
    assert_eq!(ran.recv_timeout(CAP)?.0, 1);
    Ok(())
}

#[test]
fn a_late_task_becomes_a_dead_letter_only_if_its_delivery_was_counted() -> TaskResult {
    let (fixture, (note, ran), task) =
        (QueueFixture::new("crashes"), noting::<u32>(), Task::<u32>::new("note"));
    let client = fixture.client().connect()?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let send = |number| task.prepare(&client).expires_at(SystemTime::now() - CAP).send(&number);
    send(0)?;
    abandon_all_entries(&fixture);
    // As this release leaves a task that it has only fetched.
    abandon(&fixture, "0");
    send(1)?;
    abandon_all_entries(&fixture);
    send(2)?;
    let _runner = fixture.builder().task(&task, note).start()?;
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    assert_eq!((dead.len(), ran.len()), (1, 0));
    assert!(field(&dead[0], "error").contains("may have started"), "{dead:?}");
    client.requeue(&DeadLetterFilter::all())?;
    assert_eq!(ran.recv_timeout(CAP)?, (1, 1));
    Ok(())
}

#[test]
fn the_record_of_a_start_ends_with_its_task() -> TaskResult {
    let (fixture, gate, task) = (QueueFixture::new("crashes"), Gate::new(), Task::<()>::new("note"));
    let (held, has_record) =
        (gate.clone(), || !fixture.server.command(&["KEYS", "*records*"]).list().is_empty());
    let runner = fixture.builder().task(&task, move |_: &Context, ()| held.pass()).start()?;
    task.prepare(runner.client()).expires_at(SystemTime::now() + CAP).send(&())?;
    gate.hold(|| assert!(has_record()));
    fixture.wait_until_empty();
    assert!(!has_record());
    Ok(())
}

#[test]
fn only_the_first_stop_that_an_expiring_task_outlives_counts_as_a_crash() -> TaskResult {
    let (fixture, gate, task) = (QueueFixture::new("crashes"), Gate::new(), Task::<()>::new("note"));
    task.prepare(&fixture.client().connect()?).expires_at(SystemTime::now() + 9 * CAP).send(&())?;
    for _ in 0..3 {
        let held = gate.clone();
        let runner = fixture.builder().task(&task, move |_: &Context, ()| held.pass()).start()?;
        gate.hold(|| _ = runner.stop(Duration::ZERO));
        assert_eq!(deliveries(&fixture), [1]);
        abandon(&fixture, "");
    }
    Ok(())
}
