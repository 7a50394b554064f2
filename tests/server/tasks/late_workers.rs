//! A worker that was cut off for the reclaim delay calls the callbacks for failed tasks only if the task is still its own.

use std::thread;

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Gate, Proxy, wait_until};
use taskrunner::runner::{Builder, Context, ErrorKind, Task, TaskResult, TaskRunner};

use super::{QueueFixture, RECLAIM, Remaining, noting};

fn job() -> Task<()> {
    Task::new("job").retries(0)
}

/// Its task fails after the gate. Both callbacks send their names.
fn start_failing(builder: Builder, gate: &Gate) -> (TaskRunner, Receiver<&'static str>) {
    let (called, calls) = unbounded();
    let (gate, on_failed_task) = (gate.clone(), called.clone());
    let runner = builder
        .task(job(), move |_: &Context, ()| gate.pass().and(Err("no luck".into())))
        .on_failed_task(move |_| {
            on_failed_task.send("on_failed_task").ok();
            Err("not handled")
        })
        .failed_task_tries(1)
        .on_dead_letter(move |_| _ = called.send("on_dead_letter"));
    (runner.start().expect("it starts"), calls)
}

fn behind(proxy: &Proxy, fixture: &QueueFixture) -> Builder {
    let queue = fixture.queue().reclaim_delay(RECLAIM);
    TaskRunner::builder(proxy.url(), fixture.group.as_str()).queue(queue).call_limit(CAP)
}

fn cut_off(proxy: &Proxy) {
    proxy.refuse(true);
    proxy.reset_all();
}

/// The run is in the metrics just before the worker settles it.
fn wait_until_the_run_has_failed(runner: &TaskRunner) {
    let counts_it = |line: &str| line.contains(r#"outcome="failed""#) && line.ends_with(" 1");
    wait_until(|| runner.metrics().lines().any(counts_it));
}

#[test]
fn no_callback_is_called_for_a_task_that_another_instance_has_finished() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (report, reports) = unbounded();
    let builder = behind(&proxy, &fixture).on_error(move |error| _ = report.send(error.to_string()));
    let (late, calls) = start_failing(builder, &gate);
    job().dispatch(&fixture.client().connect()?, &())?;

    gate.hold(|| {
        cut_off(&proxy);
        let (succeed, _runs) = noting::<()>();
        let _other = fixture.reclaiming_builder().task(job(), succeed).start().expect("it starts");
        wait_until(|| fixture.remaining() == Remaining::NONE);
    });
    wait_until_the_run_has_failed(&late);
    proxy.refuse(false);
    wait_until(|| !calls.is_empty() || reports.try_iter().any(|it| it.contains("has taken it over")));

    late.stop(CAP)?;
    assert_eq!(calls.try_iter().next(), None);
    assert!(fixture.dead_letters().is_empty());
    Ok(())
}

#[test]
fn a_task_that_nobody_has_taken_over_gets_its_callbacks_after_the_outage() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (late, calls) = start_failing(behind(&proxy, &fixture), &gate);
    job().dispatch(&fixture.client().connect()?, &())?;

    gate.hold(|| {
        cut_off(&proxy);
        thread::sleep(RECLAIM);
    });
    wait_until_the_run_has_failed(&late);
    proxy.refuse(false);
    wait_until(|| fixture.dead_letters().len() == 1);

    late.stop(CAP)?;
    assert_eq!(Vec::from_iter(calls.try_iter()), ["on_failed_task", "on_dead_letter"]);
    assert_eq!(late.activity().failed, 1);
    Ok(())
}

#[test]
fn a_stop_ends_the_wait_for_an_answer_and_leaves_the_task_to_others() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (late, calls) = start_failing(behind(&proxy, &fixture), &gate);
    job().dispatch(&fixture.client().connect()?, &())?;

    gate.hold(|| {
        cut_off(&proxy);
        thread::sleep(RECLAIM);
    });
    wait_until_the_run_has_failed(&late);
    // It may fail to release its lease.
    late.stop(CAP).ok();

    assert_eq!(calls.try_iter().next(), None);
    assert_eq!(late.activity().failed, 1, "the worker has returned");
    assert_eq!(fixture.remaining(), Remaining { entries: 1, pending: 1 });
    Ok(())
}

#[test]
fn a_task_that_was_never_at_risk_needs_no_heartbeat_for_its_callbacks() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let (_runner, calls) = start_failing(fixture.builder(), &gate);
    job().dispatch(&fixture.client().connect()?, &())?;
    gate.hold(|| ());
    fixture.wait_for_error(ErrorKind::Failed, "job");
    wait_until(|| fixture.dead_letters().len() == 1);

    assert_eq!(calls.len(), 2);
    let commands = fixture.server.command(&["INFO", "commandstats"]);
    assert!(!commands.text().contains("cmdstat_xclaim"), "{commands:?}");
    Ok(())
}
