//! The clients and runners of these programs, and a group that has a task in every state.

use taskrunner::runner::{Builder, Client, Context, Queue, Task, TaskResult, TaskRunner};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, Redis, wait_until};

pub(super) fn instance(redis: &Redis) -> Builder {
    TaskRunner::builder(redis.url(), "example")
        .queue(Queue::default().reclaim_delay(HOUR))
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
}

pub(super) fn producer(redis: &Redis) -> Client {
    Client::builder(redis.url(), "example").call_limit(LIMIT).connect().unwrap()
}

pub(super) fn succeed(_: &Context, _: u32) -> TaskResult {
    Ok(())
}

pub(super) fn fail(_: &Context, _: u32) -> TaskResult {
    Err("on purpose".into())
}

/// Runs until it is cancelled or its runner stops.
pub(super) fn hold(context: &Context, _: u32) -> TaskResult {
    context.save_checkpoint("page 1")?;
    context.report_progress(1, 4)?;
    Ok(context.sleep(HOUR)?)
}

/// One instance, `web-1`, with the id of a task in each state. Only the waiting task is in the queue `bulk`, which
/// nobody serves.
pub(super) struct Shop {
    pub(super) runner: TaskRunner,
    pub(super) redis: Redis,
    pub(super) waiting: String,
    pub(super) running: String,
    pub(super) limited: String,
    pub(super) unhandled: String,
    pub(super) delayed: String,
    pub(super) failing: String,
    pub(super) dead: String,
}

impl Shop {
    pub(super) fn open() -> Self {
        let redis = Redis::start();
        let one_by_one = Task::new("hold").concurrency_by(1, |_: &u32| "acme".to_owned());
        let runner = instance(&redis)
            .host("web-1")
            .workers(3)
            .task(&one_by_one, hold)
            .task(Task::new("flaky").backoff(|_| HOUR), fail)
            .task(Task::new("doomed").retries(0), fail)
            .start()
            .unwrap();
        let client = runner.client();
        let running = one_by_one.prepare(client).header("tenant", "7").send(&1).unwrap().id().to_owned();
        wait_until(|| {
            client.inspector().task("queue", &running).unwrap().is_some_and(|it| it.progress.is_some())
        });
        let shop = Self {
            waiting: Task::<u32>::new("report").queue("bulk").dispatch(client, &2).unwrap(),
            running,
            limited: one_by_one.dispatch(client, &3).unwrap(),
            unhandled: Task::<u32>::new("unknown").dispatch(client, &4).unwrap(),
            delayed: client.dispatch_after("flaky", &5, HOUR).unwrap().id().to_owned(),
            failing: client.dispatch("flaky", &6).unwrap(),
            dead: client.dispatch("doomed", &7).unwrap(),
            runner,
            redis,
        };
        shop.runner.elector().wait_for_leadership(LIMIT).unwrap();
        wait_until(|| {
            shop.runner.stats().is_ok_and(|it| {
                [it.running, it.limited, it.unhandled, it.delayed, it.failing, it.dead_letters] == [1; 6]
                    && (it.waiting, it.queue_workers) == (0, 3)
            })
        });
        shop
    }

    /// The name of each state, with the queue and the id of its task.
    pub(super) fn tasks(&self) -> [(&str, &str, &str); 7] {
        [
            ("waiting", "bulk", &self.waiting),
            ("running", "queue", &self.running),
            ("limited", "queue", &self.limited),
            ("unhandled", "queue", &self.unhandled),
            ("delayed", "queue", &self.delayed),
            ("failing", "queue", &self.failing),
            ("dead", "queue", &self.dead),
        ]
    }
}
