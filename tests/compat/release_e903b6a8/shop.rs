//! The clients and runners of these programs, and a group with a task that fails and one that is held back.

use taskrunner::runner::{Builder, Client, Context, Queue, Task, TaskInfo, TaskResult, TaskRunner};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, Redis, wait_for, wait_until};

pub(super) fn instance(redis: &Redis) -> Builder {
    TaskRunner::builder(redis.url(), "example")
        .queue(Queue::default().reclaim_delay(HOUR))
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
}

pub(super) fn producer(redis: &Redis) -> Client {
    Client::builder(redis.url(), "example").task("mail").call_limit(LIMIT).connect().unwrap()
}

pub(super) fn succeed(_: &Context, _: u32) -> TaskResult {
    Ok(())
}

pub(super) fn fail(_: &Context, _: u32) -> TaskResult {
    Err("on purpose".into())
}

/// Waits until the main queue has this task.
#[track_caller]
pub(super) fn find(client: &Client, id: &str) -> TaskInfo {
    wait_for(|| client.inspector().task("queue", id).unwrap())
}

/// One instance, with the ids of its two tasks.
pub(super) struct Shop {
    pub(super) runner: TaskRunner,
    pub(super) redis: Redis,
    /// A `flaky` task with the payload `ada.lovelace`.
    pub(super) failing: String,
    /// An `index` task.
    pub(super) debounced: String,
}

impl Shop {
    pub(super) fn open() -> Self {
        let redis = Redis::start();
        let index = Task::new("index").coalesce_by(u32::to_string).debounce(HOUR, 2 * HOUR);
        let runner = instance(&redis)
            .task(&index, succeed)
            .task(Task::new("flaky").backoff(|_| HOUR), |context, _: String| fail(context, 0))
            .start()
            .unwrap();
        let failing = runner.dispatch("flaky", "ada.lovelace").unwrap();
        let debounced = index.dispatch(runner.client(), &1).unwrap();
        runner.elector().wait_for_leadership(LIMIT).unwrap();
        wait_until(|| {
            runner.stats().is_ok_and(|it| [it.failing, it.limited] == [1; 2] && it.queue_workers > 0)
        });
        Self { runner, redis, failing, debounced }
    }
}
