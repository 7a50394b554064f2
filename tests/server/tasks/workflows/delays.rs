//! Follow-ups and batch members with a delay.

use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use harness::{CAP, eventually};
use taskrunner::runner::{
    Cancellation, Completion, Context, Error, ErrorKind, Task, TaskQuery, TaskResult, TaskState, TestClient,
};

use super::{HOUR, Shop, act, step};

const DELAY: Duration = Duration::from_millis(200);

fn last() -> Task<u32> {
    Task::new("last")
}

#[test]
fn they_run_once_in_their_own_queues_never_early_and_before_the_final_task() -> TaskResult {
    for shop in [Shop::new(), Shop::on_cluster()] {
        let (note, notes) = unbounded();
        let unique = Task::<u32>::new("unique").unique(HOUR).queue("b");
        let (later, next) = (Task::<u32>::new("later").concurrency(1), unique.clone());
        let run = move |context: &Context, number: u32| {
            note.send((
                context.task().to_owned(),
                context.queue().to_owned(),
                context.headers().len(),
                Instant::now(),
            ))
            .ok();
            if number == 1 {
                context.then_after(Task::<u32>::new("later").queue("b"), &0, DELAY)?;
                context.then_after(&next, &0, 2 * DELAY)?;
            }
            Ok::<_, Error>(())
        };
        let runner = shop.instance().add_queue("b").task(&later, run.clone()).task(&unique, run.clone());
        let _runner = runner.task(last(), run).start()?;
        let (mut batch, began) =
            (last().prepare(&shop.client).header("tenant", "7").batch(&0)?, Instant::now());
        batch.add_after(&later, &1, DELAY).and(batch.seal())?;
        let mut runs = [(); 4].map(|()| notes.recv_timeout(CAP).expect("a task runs"));
        // After a stall of the machine, both follow-ups are due together.
        runs[1..3].sort();
        let expected = [("later", "queue", 1), ("later", "b", 2), ("unique", "b", 3), ("last", "queue", 3)];
        for ((name, ran_in, headers, at), (task, queue, delays)) in runs.into_iter().zip(expected) {
            assert_eq!((&*name, &*ran_in, headers), (task, queue, 1));
            assert!(at - began >= delays * DELAY, "{task} ran after {:?}", at - began);
        }
        assert_eq!((shop.finished(batch.id()).succeeded, notes.len()), (3, 0));
    }
    Ok(())
}

#[test]
fn a_delayed_follow_up_is_listed_and_cancelled_in_the_queue_of_the_task_that_added_it() -> TaskResult {
    let shop = Shop::new();
    let follow = |context: &Context, ()| context.then_after(step().queue("b"), "ok", HOUR);
    let _runner = shop.instance().task("first", follow).start()?;
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(Task::<()>::new("first"), &()).and(batch.seal())?;
    shop.wait_for_payloads("queue", TaskState::Delayed, &[r#""ok""#]);
    let listed = shop.client.inspector().list("queue", &TaskQuery::new(TaskState::Delayed))?.tasks.remove(0);
    assert_eq!((listed.batch.as_deref(), shop.client.stats()?.delayed), (Some(batch.id()), 1));
    assert_eq!(shop.client.cancel(&listed.id)?, Cancellation::Removed);
    let info = shop.finished(batch.id());
    assert_eq!((info.succeeded, info.cancelled), (1, 1));
    Ok(())
}

#[test]
fn the_test_client_records_their_delays_and_a_batch_refuses_one_that_it_would_not_outlive() -> TaskResult {
    let client = TestClient::new();
    let mut batch = client.batch(last(), &0)?;
    let too_long = 29 * 24 * HOUR;
    assert_eq!(
        batch.add_after(step(), "ok", too_long).map_err(|error| error.kind()),
        Err(ErrorKind::Permanent)
    );
    batch.add_after(Task::<()>::new("first"), &(), DELAY).and(batch.seal())?;
    client.assert_dispatched_after("first", &(), DELAY);
    client.run("first", |context: &Context, ()| {
        assert!(context.then_after(step(), "late", too_long).is_err());
        context.then_after(step(), "ok", HOUR)
    })?;
    client.assert_dispatched_after(step(), "ok", HOUR);
    assert_eq!(client.run(last(), |_, _| Ok::<_, Error>(()))?, 0);
    client.run(step(), act)?;
    assert_eq!(client.wait_for_batch(batch.id(), Duration::ZERO)?.map(|batch| batch.succeeded), Some(2));
    Ok(())
}

#[test]
fn one_that_never_runs_has_its_result_in_its_own_queue_even_if_only_its_workers_know_of_results() -> TaskResult
{
    let (shop, plain) = (Shop::new(), Task::<()>::new("late").unique(HOUR).queue("b"));
    let (late, next) = (plain.clone().returning::<()>(HOUR), plain.clone());
    let follow = move |context: &Context, ()| context.then_after(&next, &(), HOUR);
    let runner = shop.instance().add_queue("b").task("first", follow);
    let _runner = runner.task_with_result(&late, |context: &Context, ()| context.sleep(HOUR)).start()?;
    eventually(CAP, || {
        shop.server
            .command(&["HGETALL", "taskrunner:shop:queues"])
            .list()
            .iter()
            .any(|it| it.text().contains("late"))
            .then_some(())
            .ok_or("not registered")
    });
    for purges in [false, true] {
        Task::<()>::new("first").dispatch(&shop.client, &())?;
        shop.wait_for_payloads("queue", TaskState::Delayed, &["null"]);
        let id =
            shop.client.inspector().list("queue", &TaskQuery::new(TaskState::Delayed))?.tasks.remove(0).id;
        match purges {
            true => _ = shop.client.inspector().purge("queue", &[TaskState::Delayed], drop)?,
            false => _ = shop.client.cancel(&id)?,
        }
        assert_eq!(late.wait(&shop.client, &id, CAP)?, Some(Completion::Cancelled));
    }
    let mut batch = shop.client.batch(last(), &0)?;
    let duplicate = batch.add(&plain, &()).and(batch.add_after(&plain, &(), DELAY))?;
    assert_eq!(late.wait(&shop.client, &duplicate, CAP)?, Some(Completion::Cancelled));
    Ok(())
}
