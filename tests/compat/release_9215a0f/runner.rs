//! Programs with several queues, limits, middleware and workflows.

use std::time::Duration;

use crossbeam_channel::unbounded;
use taskrunner::runner::{Cancellation, Completion, Context, ErrorKind, Queue, Retry, Schedule, Task};

use super::shop::{fail, hold, instance, producer, succeed};
use super::{HOUR, MOMENT, in_2020};
use crate::harness::{LIMIT, Redis, wait_until};

#[test]
fn a_dispatch_chooses_its_queue_its_headers_and_its_time() {
    let (redis, (ran, runs)) = (Redis::start(), unbounded());
    let task = Task::<u32>::new("mail").queue("urgent");
    let runner = instance(&redis)
        .add_queue(Queue::named("urgent").weight(6).reclaim_delay(HOUR))
        .add_queue(Queue::named("bulk").weight(3).reclaim_delay(HOUR))
        .strict_priority()
        .middleware(move |context, next| {
            let tenant = context.header("tenant").unwrap_or("nobody");
            ran.send(format!("{} {} {tenant}", context.queue(), next.payload()))?;
            next.run()
        })
        .task(&task, succeed)
        .start()
        .unwrap();
    let (client, next_run) = (runner.client(), || runs.recv_timeout(LIMIT).unwrap());
    let sent = task.prepare(client).header("tenant", "acme").send(&1).unwrap();
    assert_eq!((sent.queue(), sent.delayed(), &*next_run()), ("urgent", None, "urgent 1 acme"));
    let sent = client.prepare("mail").queue("bulk").headers([("tenant", "globex")]).delay(MOMENT).send(&2);
    assert_eq!((sent.unwrap().delayed().unwrap().queue(), &*next_run()), ("bulk", "bulk 2 globex"));
    assert!(matches!(task.prepare(client).at(in_2020(0)).send_many([3])[..], [Ok(_)]));
    assert_eq!(next_run(), "urgent 3 nobody");

    let later = task.dispatch_after(client, &4, HOUR).unwrap();
    assert_eq!(client.for_queue("urgent").unwrap().delayed(10).unwrap().len(), 1);
    assert_eq!(task.cancel(client, later.id()).unwrap(), Cancellation::Removed);
}

#[test]
fn each_kind_of_limit_holds_tasks_back() {
    let (redis, task, key) = (Redis::start(), Task::<u32>::new, |number: &u32| (number % 2).to_string());
    let limits = [
        ("concurrency", task("a").concurrency(1), 5),
        ("concurrency_by", task("b").concurrency_by(1, key), 4),
        ("rate_limit", task("c").rate_limit(1, HOUR).burst(3), 3),
        ("rate_limit_by", task("d").rate_limit_by(1, HOUR, key), 4),
    ];
    let runner =
        limits.iter().fold(instance(&redis), |it, (_, task, _)| it.task(task, hold)).start().unwrap();
    for (kind, task, limited) in &limits {
        assert!(task.dispatch_many(runner.client(), 0..6).iter().all(Result::is_ok));
        wait_until(|| {
            let limits = runner.stats().map(|stats| stats.limits).unwrap_or_default();
            limits.iter().any(|it| (it.kind(), it.limited) == (kind, *limited))
        });
    }
    wait_until(|| runner.activity().busy == 8);
}

#[test]
fn a_postponed_task_resumes_from_its_checkpoint() {
    let (redis, task) = (Redis::start(), Task::<u32>::new("import").retries(0).returning::<(u32, u32)>(HOUR));
    let import = |context: &Context, page: u32| -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
        let Some(saved) = context.checkpoint()? else {
            context.save_checkpoint(&page)?;
            return Err(Retry::postpone(HOUR).into());
        };
        Ok((saved, context.attempt()))
    };
    let runner = instance(&redis).task_with_result(&task, import).start().unwrap();
    let id = task.dispatch(runner.client(), &7).unwrap();
    assert_eq!(task.wait(runner.client(), &id, Duration::ZERO).unwrap(), None);
    wait_until(|| runner.client().retry_task(&id).unwrap());
    assert_eq!(task.wait(runner.client(), &id, LIMIT).unwrap(), Some(Completion::Succeeded((7, 1))));
    assert_eq!(runner.client().result_json(&id).unwrap(), Some(Completion::Succeeded("[7,1]".to_owned())));
}

#[test]
fn a_batch_counts_its_members_and_their_follow_ups() {
    let (redis, (died, deaths)) = (Redis::start(), unbounded());
    let zip = Task::<u32>::new("zip").returning::<(u64, u64)>(HOUR);
    let runner = instance(&redis)
        .task("resize", |context, number: u32| context.then(Task::<u32>::new("upload"), &number))
        .task("upload", |context, _: u32| context.batch_id().map(drop).ok_or(Retry::never("no batch")))
        .task(Task::new("doomed").retries(0), fail)
        .task_with_result(&zip, |context, _| {
            context.finished_batch().map(|batch| (batch.succeeded, batch.dead)).ok_or("no batch")
        })
        .on_dead_letter(move |task| _ = died.send((task.id().to_owned(), task.queue().to_owned())))
        .start()
        .unwrap();
    let client = producer(&redis);
    let mut batch = client.batch(&zip, &0).unwrap();
    assert_eq!(batch.add_many(Task::<u32>::new("resize"), [1, 2]).unwrap().len(), 2);
    let doomed = batch.add(Task::<u32>::new("doomed"), &3).unwrap();
    assert_eq!(client.unfinished_batches(10).unwrap()[0].id, batch.id());
    batch.seal().unwrap();
    let ended = client.wait_for_batch(batch.id(), LIMIT).unwrap().unwrap();
    assert!(ended.is_finished && ended.total == Some(5) && !client.cancel_batch(batch.id()).unwrap());
    let result = zip.wait(&client, &ended.final_task_id.unwrap(), LIMIT).unwrap();
    assert_eq!(result, Some(Completion::Succeeded((4, 1))));
    assert_eq!(deaths.recv_timeout(LIMIT), Ok((doomed, "queue".to_owned())));
}

#[test]
fn a_runner_whose_workers_all_hang_is_unhealthy() {
    let redis = Redis::start();
    let runner = instance(&redis).workers(1).hung_after(MOMENT).task("hold", hold).start().unwrap();
    wait_until(|| runner.health().is_ok());
    runner.dispatch("hold", &1).unwrap();
    wait_until(|| {
        runner.activity().busy == 1 && runner.health().is_err_and(|error| error.kind() == ErrorKind::Overrun)
    });
}

#[test]
fn a_schedule_knows_its_next_time() {
    for (schedule, hours) in [
        (Schedule::cron("@every 2h", "UTC"), 2),
        (Schedule::cron("@midnight", "UTC"), 24),
        (Schedule::cron("0 0/6 * * *", "UTC"), 6),
        (Schedule::cron("CRON_TZ=Europe/Berlin 0 4 * * *", "Europe/Berlin"), 3),
    ] {
        assert_eq!(schedule.next_after(in_2020(0)), Some(in_2020(hours)));
    }
}
