//! A run keeps its lock until it ends, however short the lock's duration is.

use std::time::Duration;

use harness::{CAP, Gate, eventually, wait_until};
use taskrunner::runner::{Context, ErrorKind, Queue, Task, TaskResult};

use super::super::{QueueFixture, client_at, noting, on_server_and_cluster, runner_at};

const LOCK: &str = "taskrunner:unique:job";

fn job() -> Task<()> {
    Task::new("job").unique(Duration::from_secs(1))
}

#[test]
fn a_lock_outlasts_the_reclaim_delay_from_the_start_of_its_run() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("start"), Gate::new());
    let client = fixture.client().connect()?;
    job().dispatch(&client, &())?;
    // It has expired in the queue.
    fixture.server.command(&["DEL", LOCK]);

    let held = gate.clone();
    let _runner = fixture.builder().task(job(), move |_: &Context, ()| held.pass()).start()?;
    gate.hold(|| {
        assert!(fixture.server.command(&["PTTL", LOCK]).int() > 30_000);
        assert_eq!(job().dispatch(&client, &()).expect_err("it runs").kind(), ErrorKind::Duplicate);
    });
    wait_until(|| fixture.server.command(&["EXISTS", LOCK]).int() == 0);
    Ok(())
}

#[test]
fn each_heartbeat_extends_the_lock() {
    on_server_and_cluster(|server, url| {
        let gate = Gate::new();
        let (held, task) = (gate.clone(), job().reservation_timeout(Duration::from_millis(50)));
        let queue = Queue::named("queue").reclaim_delay(Duration::from_secs(600));
        let _runner =
            runner_at(url).queue(queue).task(task.clone(), move |_: &Context, ()| held.pass()).start()?;
        task.dispatch(&client_at(url), &())?;
        gate.hold(|| {
            for _ in 0..2 {
                server.command(&["PEXPIRE", LOCK, "300000"]);
                eventually(CAP, || match server.command(&["PTTL", LOCK]).int() {
                    300_001.. => Ok(()),
                    left => Err(left),
                });
            }
        });
        Ok(())
    });
}

#[test]
fn a_run_that_hangs_beyond_its_timeout_loses_its_lock() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("hung"), Gate::new());
    let (held, task) = (gate.clone(), job().timeout(Duration::from_millis(10)).retries(0));
    let _runner =
        fixture.reclaiming_builder().task(task.clone(), move |_: &Context, ()| held.pass()).start()?;
    task.dispatch(&fixture.client().connect()?, &())?;
    gate.hold(|| wait_until(|| fixture.server.command(&["EXISTS", LOCK]).int() == 0));
    Ok(())
}

#[test]
fn a_task_whose_lock_has_gone_to_a_later_one_while_it_waited_still_runs() -> TaskResult {
    let (fixture, (work, runs)) = (QueueFixture::new("late"), noting());
    job().dispatch(&fixture.client().connect()?, &())?;
    fixture.server.command(&["SET", LOCK, "a later task's"]);
    let runner = fixture.builder().task(job(), work).start()?;
    runs.recv_timeout(CAP)?;
    runner.stop(CAP)?;
    assert_eq!(fixture.server.command(&["GET", LOCK]).text(), "a later task's");
    Ok(())
}
