//! A task that has not started by its deadline never does.

use std::time::{SystemTime, UNIX_EPOCH};

use crossbeam_channel::bounded;
use harness::Gate;
use harness::own_process::in_own_process;
use taskrunner::runner::{Completion, DeadLetterFilter, Retry, Task, TestClient};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn wait_until_past(time: SystemTime) {
    wait_until(|| SystemTime::now() > time + Duration::from_millis(2));
}

#[test]
fn an_expired_task_is_cancelled_and_reported() -> TaskResult {
    let (fixture, (note, ran)) = (QueueFixture::new("expiry"), noting::<u32>());
    let (client, task) = (fixture.client().connect()?, Task::<u32>::new("code").returning::<()>(HOUR));
    let expired = || task.prepare(&client).expires_at(UNIX_EPOCH + HOUR);
    let ids = [expired().send(&1)?, expired().at(UNIX_EPOCH).send(&2)?];
    for sent in &ids {
        let shown = client.inspector().task(client.queue_name(), sent.id())?.expect("it waits");
        assert_eq!(shown.expires_at, Some(UNIX_EPOCH + HOUR));
    }
    task.prepare(&client).expires_at(SystemTime::now() + HOUR).send(&3)?;
    let runner = fixture.builder().task(&task, note).start()?;
    for sent in &ids {
        assert_eq!(task.wait(&client, sent.id(), CAP)?, Some(Completion::Cancelled));
        fixture.wait_for_error(
            ErrorKind::Cancelled,
            &format!("task \"code\" ({} in queue \"tests:queue\") has expired", sent.id()),
        );
    }
    fixture.wait_until_empty();
    assert_eq!(Vec::from_iter(ran.try_iter()), [(3, 1)]);
    assert!(
        runner.metrics().lines().any(|line| line.contains("outcome=\"expired\"") && line.ends_with(" 2"))
    );

    let client = TestClient::new();
    task.prepare(&client).expires_at(UNIX_EPOCH).send(&1)?;
    task.prepare(&client).expires_at(SystemTime::now() + HOUR).delay(2 * HOUR).send(&2)?;
    task.prepare(&client).expires_at(SystemTime::now() + HOUR).send(&3)?;
    assert_eq!((client.run(&task, noting().0)?, client.dispatched(&task)), (1, vec![3]));
    Ok(())
}

#[test]
fn a_task_gets_its_result_if_it_expires_on_an_instance_that_only_declares_it() -> TaskResult {
    let fixture = QueueFixture::new("expiry");
    let (client, task) = (fixture.client().connect()?, Task::<u32>::new("code").returning::<()>(HOUR));
    // Its producer does not know that it has a result.
    let sent = Task::<u32>::new("code").prepare(&client).expires_at(UNIX_EPOCH + HOUR).send(&1)?;

    let _runner = fixture.builder().declare(&task).task("note", noting::<u32>().0).start()?;

    assert_eq!(task.wait(&client, sent.id(), CAP)?, Some(Completion::Cancelled));
    Ok(())
}

#[test]
fn an_instance_that_only_declares_a_task_keeps_its_result_for_as_long_as_the_producer_asks() -> TaskResult {
    let fixture = QueueFixture::new("expiry");
    let (client, task) = (fixture.client().connect()?, Task::<u32>::new("code").returning::<()>(24 * HOUR));
    let sent = task.prepare(&client).expires_at(UNIX_EPOCH + HOUR).send(&1)?;

    let declared = Task::<u32>::new("code").returning::<()>(HOUR);
    let _runner = fixture.builder().declare(&declared).task("note", noting::<u32>().0).start()?;

    assert_eq!(task.wait(&client, sent.id(), CAP)?, Some(Completion::Cancelled));
    // The records expire with the last of them.
    let records = fixture.server.command(&["KEYS", "*:records:*"]);
    let lasts = fixture.server.command(&["TTL", records.list()[0].text()]).int();
    assert!(lasts > 23 * 3600, "{lasts} s");
    Ok(())
}

#[test]
fn a_task_that_a_worker_has_held_back_still_expires() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("expiry"), Gate::new());
    let (client, held) = (fixture.client().connect()?, gate.clone());
    let _runner = fixture
        .builder()
        .task(Task::new("code").concurrency(1), move |_: &Context, ()| held.pass())
        .start()?;
    Task::<()>::new("code").dispatch(&client, &())?;
    gate.hold(|| {
        let deadline = SystemTime::now() + Duration::from_millis(500);
        Task::<()>::new("code").prepare(&client).expires_at(deadline).send(&()).expect("it is added");
        wait_until_past(deadline);
    });
    fixture.wait_for_error(ErrorKind::Cancelled, "has expired");
    Ok(())
}

#[test]
fn a_task_that_has_started_goes_on_after_a_stop_a_failure_and_a_requeue() -> TaskResult {
    let (fixture, (sender, runs)) = (QueueFixture::new("expiry"), unbounded());
    let (client, task) =
        (fixture.client().connect()?, Task::<()>::new("code").retries(1).backoff(|_| Duration::ZERO));
    let start = |waits: bool| {
        let sender = sender.clone();
        let work = move |context: &Context, ()| -> TaskResult {
            sender.send(context.is_last_attempt())?;
            context.sleep(if waits { HOUR } else { Duration::ZERO })?;
            Err(Retry::after(Duration::ZERO, "down").into())
        };
        fixture.builder().task(&task, work).start()
    };
    let runner = start(true)?;
    let deadline = eventually(CAP, || {
        let deadline = SystemTime::now() + Duration::from_millis(500);
        task.prepare(&client).expires_at(deadline).send(&()).expect("it is added");
        runs.recv_timeout(Duration::from_secs(5)).map(|_| deadline)
    });
    wait_until_past(deadline);
    runner.stop(CAP)?;
    let _runner = start(false)?;
    assert_eq!([runs.recv_timeout(CAP)?, runs.recv_timeout(CAP)?], [false, true]);
    wait_until(|| client.requeue(&DeadLetterFilter::all()).is_ok_and(|it| it.tasks == 1));
    assert_eq!(runs.recv_timeout(CAP), Ok(false));
    Ok(())
}

#[test]
fn a_task_that_has_outlived_the_grace_period_does_not_expire() -> TaskResult {
    let (fixture, (started, starts), (end, ended)) =
        (QueueFixture::new("expiry"), unbounded(), unbounded::<()>());
    let (client, task, (note, ran)) =
        (fixture.client().connect()?, Task::<u32>::new("code").retries(1), noting::<u32>());
    let builder = || fixture.builder().queue(fixture.queue().reclaim_delay(RECLAIM));
    let stubborn = move |_: &Context, _: u32| -> TaskResult {
        started.send(())?;
        Ok(ended.recv_timeout(CAP)?)
    };
    let runner = builder().task(&task, stubborn).start()?;
    let deadline = eventually(CAP, || {
        let deadline = SystemTime::now() + Duration::from_millis(500);
        task.prepare(&client).expires_at(deadline).send(&1).expect("it is added");
        starts.recv_timeout(Duration::from_secs(5)).map(|()| deadline)
    });
    wait_until_past(deadline);
    runner.stop(Duration::ZERO).ok();
    let _runner = builder().task(&task, note).start()?;
    assert_eq!(ran.recv_timeout(CAP)?, (1, 2));
    drop(end);
    Ok(())
}

/// Starts a thread, and returns its number. Rust numbers the threads of a process as they start.
fn next_thread_number() -> u64 {
    let id = std::thread::spawn(|| ()).thread().id();
    format!("{id:?}").trim_matches(|it: char| !it.is_ascii_digit()).parse().expect("a number")
}

/// Each such fetch needs a further call for each queue.
#[test]
#[ignore = "slow"]
fn fetching_tasks_with_an_expiry_from_several_queues_starts_no_threads() {
    in_own_process(|| {
        let server = Server::start();
        let (client, task) = (client_at(&server.url()), Task::<()>::new("code"));
        // A task ends only when the test receives from it.
        let (ran, runs) = bounded(0);
        let work = move |_: &Context, (): ()| ran.send(());
        let mut builder = runner_at(&server.url()).workers(4).batch(8).task(&task, work);
        for queue in ["a", "b", "c", "d"] {
            let dispatch = task.prepare(&client).queue(queue).expires_at(SystemTime::now() + HOUR);
            assert!(dispatch.send_many([(); 250]).iter().all(Result::is_ok));
            builder = builder.add_queue(queue);
        }
        let runner = builder.start().expect("it starts");
        runner.elector().wait_for_leadership(CAP).expect("it leads");

        let before = next_thread_number();
        (0..1000).for_each(|_| runs.recv_timeout(CAP).expect("a task runs"));
        let started = next_thread_number() - before - 1;
        // The leader may still have been starting its own.
        assert!(started < 20, "{started} threads have started");
    });
}
