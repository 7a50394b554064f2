//! Groups whose queues have tasks to look at.

use taskrunner::runner::{Queue, Retention, Task, TaskResult, TaskRunner};

use super::{HOUR, fail, hold, instance, instance_on, succeed};
use crate::harness::{LIMIT, Redis, wait_for, wait_until};

/// One instance, `web-1`, with the id of a task in each state. Only the waiting task is in the queue
/// `bulk`, which nobody serves.
pub(crate) struct Shop {
    pub(crate) runner: TaskRunner,
    pub(crate) redis: Redis,
    pub(crate) waiting: String,
    pub(crate) running: String,
    pub(crate) limited: String,
    pub(crate) unhandled: String,
    pub(crate) delayed: String,
    pub(crate) failing: String,
    pub(crate) dead: String,
}

impl Shop {
    pub(crate) fn open() -> Self {
        let redis = Redis::start();
        let one_by_one = Task::new("hold").concurrency_by(1, |_: &u32| "acme".to_owned());
        let runner = instance(&redis)
            .host("web-1")
            .workers(3)
            .task(&one_by_one, hold)
            .task(Task::new("flaky").backoff(|_| HOUR), fail)
            .task(Task::new("doomed").retries(0), fail)
            .start()
            .expect("valid options");
        let client = runner.client();
        let running =
            one_by_one.prepare(client).header("tenant", "7").send(&1).expect("a dispatch").id().to_owned();
        wait_until(|| {
            client
                .inspector()
                .task("queue", &running)
                .expect("a readable queue")
                .is_some_and(|it| it.progress.is_some())
        });
        let shop = Self {
            waiting: Task::<u32>::new("report").queue("bulk").dispatch(client, &2).expect("a dispatch"),
            running,
            limited: one_by_one.dispatch(client, &3).expect("a dispatch"),
            unhandled: Task::<u32>::new("unknown").dispatch(client, &4).expect("a dispatch"),
            delayed: client.dispatch_after("flaky", &5, HOUR).expect("a dispatch").id().to_owned(),
            failing: client.dispatch("flaky", &6).expect("a dispatch"),
            dead: client.dispatch("doomed", &7).expect("a dispatch"),
            runner,
            redis,
        };
        shop.runner.elector().wait_for_leadership(LIMIT).expect("a term");
        wait_until(|| {
            shop.runner.stats().is_ok_and(|it| {
                [it.running, it.limited, it.unhandled, it.delayed, it.failing, it.dead_letters] == [1; 6]
                    && (it.waiting, it.queue_workers) == (0, 3)
            })
        });
        shop
    }

    /// The name of each state, with the queue and the id of its task.
    pub(crate) fn tasks(&self) -> [(&str, &str, &str); 7] {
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

/// One instance, with the ids of a task that fails and of one that a debounce holds back.
pub(crate) struct Indexer {
    pub(crate) runner: TaskRunner,
    pub(crate) redis: Redis,
    /// A `flaky` task with the payload `ada.lovelace`.
    pub(crate) failing: String,
    /// An `index` task.
    pub(crate) debounced: String,
}

impl Indexer {
    pub(crate) fn open() -> Self {
        let redis = Redis::start();
        let index = Task::new("index").coalesce_by(u32::to_string).debounce(HOUR, 2 * HOUR);
        let runner = instance(&redis)
            .task(&index, succeed)
            .task(Task::new("flaky").backoff(|_| HOUR), |context, _: String| fail(context, 0))
            .start()
            .expect("valid options");
        let failing = runner.dispatch("flaky", "ada.lovelace").expect("a dispatch");
        let debounced = index.dispatch(runner.client(), &1).expect("a dispatch");
        runner.elector().wait_for_leadership(LIMIT).expect("a term");
        wait_until(|| {
            runner.stats().is_ok_and(|it| [it.failing, it.limited] == [1; 2] && it.queue_workers > 0)
        });
        Self { runner, redis, failing, debounced }
    }
}

/// Starts an instance, and returns it with the id of a `mail` task that has finished and is kept.
pub(crate) fn finished_task(redis: &Redis) -> (TaskRunner, String) {
    let queue = Queue::default().reclaim_delay(HOUR).keep_finished(Retention::unlimited().max_age(HOUR));
    let builder = instance_on(redis, queue).host("web-1");
    let runner = builder.task("mail", |_, _: String| TaskResult::Ok(())).start().expect("valid options");
    let id = runner.dispatch("mail", "ada.lovelace").expect("a dispatch");
    wait_for(|| runner.client().inspector().finished("queue", &id).expect("a readable queue"));
    (runner, id)
}
