//! Each feature does some work that the new primary lacks.

use std::sync::atomic::{AtomicBool, Ordering};

use taskrunner::runner::{Cancellation, Completion, ErrorKind, Retention, Retry, Schedule};

use super::*;

#[test]
fn a_dispatch_is_lost_unless_it_is_durable_and_its_caller_gets_no_other_result() -> TaskResult {
    let (failover, task) = (Failover::new(), job().returning::<u32>(HOUR));
    let durable =
        Client::builder(failover.proxy.url(), "shop").wait_for_replicas(1).call_limit(Duration::from_secs(1));
    failover.promote();
    let lost = task.dispatch(&failover.client, &1)?;
    assert_eq!(task.dispatch(&durable.connect()?, &2).map_err(|error| error.kind()), Err(ErrorKind::Unknown));
    failover.switch();
    let kept = task.dispatch(&failover.client, &3)?;
    let runner =
        failover.instance().task_with_result(&task, |_: &Context, number| Ok::<_, String>(number)).start()?;
    assert_eq!(task.wait(&failover.client, &kept, CAP)?, Some(Completion::Succeeded(3)));
    assert_eq!(task.wait(&failover.client, &lost, Duration::ZERO)?, None);
    assert_eq!(runner.activity().done, 1);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_run_is_repeated_at_once_as_the_same_attempt_from_an_earlier_checkpoint_and_replaces_its_result()
-> TaskResult {
    let (failover, task) = (Failover::new(), job().returning::<u32>(HOUR));
    let ((start, starts), (go, gone)) = (unbounded(), unbounded());
    let run = move |context: &Context, _| {
        let from = context.checkpoint()?.unwrap_or(0);
        context.save_checkpoint(&1)?;
        start.send((context.attempt(), from))?;
        let value = gone.recv_timeout(CAP)?;
        context.save_checkpoint(&2)?;
        Ok::<u32, Box<dyn std::error::Error + Send + Sync>>(value)
    };
    let _runner = failover.instance().task_with_result(&task, run).start()?;
    let id = task.dispatch(&failover.client, &0)?;
    expect(&starts, [(1, 0)]);
    failover.promote();
    go.send(7)?;
    assert_eq!(task.wait(&failover.client, &id, CAP)?, Some(Completion::Succeeded(7)));
    failover.switch();
    expect(&starts, [(1, 1)]);
    go.send(8)?;
    assert_eq!(task.wait(&failover.client, &id, CAP)?, Some(Completion::Succeeded(8)));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_retry_and_a_dead_letter_are_undone_and_their_attempts_repeated() -> TaskResult {
    let (failover, (record, starts, gate)) = (Failover::new(), recorder());
    let (task, (attempt, attempts)) = (job().retries(1).backoff(|_| Duration::ZERO), unbounded());
    let run = move |context: &Context, number| {
        record(context, number).and(attempt.send(context.attempt()).map_err(Into::into))?;
        Err::<(), Box<dyn std::error::Error + Send + Sync>>("no luck".into())
    };
    let _runner = failover.instance().task(&task, run).start()?;
    task.dispatch(&failover.client, &0)?;
    expect(&starts, [0]);
    failover.promote();
    drop(gate);
    wait_for_count(failover.old(), &["XLEN", "shop:queue:dead"], 1);
    failover.switch();
    wait_for_count(failover.new_primary(), &["XLEN", "shop:queue:dead"], 1);
    expect(&attempts, [1, 2, 1, 2]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_ordered_key_goes_back_to_an_earlier_task_and_on_from_there_in_order() -> TaskResult {
    let (failover, (run, starts, gate), task) = (Failover::new(), recorder(), job().concurrency(1));
    let _runner = failover.instance().task(&task, run).start()?;
    (0..3).try_for_each(|number| task.dispatch(&failover.client, &number).map(drop))?;
    expect(&starts, [0]);
    failover.promote();
    task.dispatch(&failover.client, &3)?;
    drop(gate);
    expect(&starts, [1, 2, 3]);
    wait_for_count(failover.old(), &["XLEN", STREAM], 0);
    failover.switch();
    task.dispatch(&failover.client, &4)?;
    expect(&starts, [0, 1, 2, 4]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_repeat_of_an_idempotent_dispatch_adds_only_a_task_that_was_lost() -> TaskResult {
    let (failover, (run, starts, _)) = (Failover::new(), recorder());
    let send =
        |number: u32| job().prepare(&failover.client).idempotency_key(number.to_string(), HOUR).send(&number);
    let kept = send(1)?;
    failover.promote();
    let lost = send(2)?;
    failover.switch();
    assert_eq!(send(1)?.id(), kept.id());
    assert_ne!(send(2)?.id(), lost.id());
    send(3)?;
    let _runner = failover.instance().workers(1).task(job(), run).start()?;
    expect(&starts, [1, 2, 3]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_coalescing_key_goes_back_to_the_payload_that_a_lost_task_replaced() -> TaskResult {
    let (failover, (run, starts, _)) = (Failover::new(), recorder());
    let task = job().coalesce_by(|_| "key".to_owned());
    task.dispatch(&failover.client, &1)?;
    failover.promote();
    task.dispatch(&failover.client, &2)?;
    let _runner = failover.instance().task(&task, run).start()?;
    expect(&starts, [2]);
    failover.switch();
    expect(&starts, [1]);
    task.dispatch(&failover.client, &3)?;
    expect(&starts, [3]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_unique_lock_and_the_starts_under_a_rate_limit_are_forgotten() -> TaskResult {
    let (failover, (run, starts, _gate)) = (Failover::new(), recorder());
    let task = job().unique(HOUR).rate_limit(1, HOUR);
    let _runner = failover.instance().task(&task, run).start()?;
    failover.promote();
    task.dispatch(&failover.client, &0)?;
    expect(&starts, [0]);
    assert_eq!(task.dispatch(&failover.client, &1).map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
    failover.switch();
    task.dispatch(&failover.client, &2)?;
    expect(&starts, [2]);
    drop(_gate);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn follow_ups_and_a_final_task_run_again_and_each_member_is_counted_once() -> TaskResult {
    let (failover, (record, starts, gate), (end, ends)) = (Failover::new(), recorder(), unbounded());
    let run = move |context: &Context, number| {
        record(context, number)?;
        if number == 0 {
            context.then(job().queue("b"), &1)?;
        }
        TaskResult::Ok(())
    };
    let last = move |context: &Context, ()| end.send(context.finished_batch().map(|batch| batch.succeeded));
    let _runner = failover.instance().add_queue("b").task(job(), run).task("last", last).start()?;
    let mut batch = failover.client.batch(Task::<()>::new("last").queue("b"), &())?;
    batch.add(job(), &0).and(batch.seal())?;
    expect(&starts, [0]);
    failover.promote();
    drop(gate);
    expect(&ends, [Some(2)]);
    wait_for_count(failover.old(), &["XLEN", "shop:b"], 0);
    failover.switch();
    expect(&ends, [Some(2)]);
    assert_eq!(Vec::from_iter(starts.try_iter()), [1, 0, 1]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_batch_that_has_lost_a_member_waits_until_it_is_cancelled() -> TaskResult {
    let (failover, (run, starts, _)) = (Failover::new(), recorder());
    let mut batch = failover.client.batch(job(), &9)?;
    failover.promote();
    batch.add(job(), &1)?;
    failover.switch();
    batch.add(job(), &2).and(batch.seal())?;
    let _runner = failover.instance().task(job(), run).start()?;
    expect(&starts, [2]);
    wait_for_count(failover.new_primary(), &["XLEN", STREAM], 0);
    assert!(failover.client.cancel_batch(batch.id())?);
    expect(&starts, [9]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_delayed_task_and_an_occurrence_of_a_schedule_are_enqueued_again() -> TaskResult {
    let (failover, (run, starts, _), (tick, ticks)) = (Failover::new(), recorder(), unbounded());
    let is_live = std::sync::Arc::new(AtomicBool::new(false));
    let counts = is_live.clone();
    let note = move |context: &Context, ()| match counts.load(Ordering::Relaxed) {
        true => tick.send(context.due()).map_err(|error| Retry::never(error.to_string())),
        false => Ok(()),
    };
    let schedule = Schedule::every(Duration::from_secs(1)).missed(taskrunner::runner::Missed::All);
    let instance = || {
        failover.instance().task(job(), run.clone()).task("tick", note.clone()).periodic(
            "tick",
            &(),
            schedule.clone(),
        )
    };
    let runner = instance().start()?;
    eventually(CAP, || (runner.activity().done > 0).then_some(()).ok_or(()));
    runner.stop(CAP)?;
    job().dispatch_after(&failover.client, &1, Duration::ZERO)?;
    failover.promote();
    is_live.store(true, Ordering::Relaxed);
    let _runner = instance().start()?;
    let first = ticks.recv_timeout(CAP)?;
    expect(&starts, [1]);
    failover.switch();
    expect(&starts, [1]);
    while ticks.recv_timeout(CAP)? != first {}
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_cancellation_and_a_pause_are_undone() -> TaskResult {
    let (failover, (run, starts, _)) = (Failover::new(), recorder());
    let id = job().dispatch(&failover.client, &1)?;
    failover.promote();
    assert_eq!(failover.client.cancel(&id)?, Cancellation::Removed);
    failover.client.inspector().pause("queue")?;
    let _runner = failover.instance().task(job(), run).start()?;
    failover.switch();
    expect(&starts, [1]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_record_of_a_finished_task_is_lost_and_written_again_with_its_end() -> TaskResult {
    let (failover, (run, starts, gate)) = (Failover::new(), recorder());
    let queue = Queue::default().keep_finished(Retention::unlimited());
    let _runner = failover.instance().queue(queue).task(job(), run).start()?;
    let id = job().dispatch(&failover.client, &0)?;
    let is_kept = ["HEXISTS", "shop:queue:finished:shop", &id];
    expect(&starts, [0]);
    failover.promote();
    drop(gate);
    wait_for_count(failover.old(), &is_kept, 1);
    failover.switch();
    expect(&starts, [0]);
    wait_for_count(failover.new_primary(), &is_kept, 1);
    Ok(())
}
