//! A runner, its options and its errors.

use std::error::Error as StdError;
use std::fmt::Debug;
use std::hash::Hash;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::election;
use taskrunner::runner::{
    Activity, AnyTask, Builder, Cancellation, Client, Context, DelayedTask, Error, ErrorKind, FailedTask,
    Load, Measurement, Next, Queue, Retention, Schedule, Stats, Task, TaskResult, TaskRunner, TaskWithResult,
    TestClient,
};

use super::Headers;
use crate::frozen::api::AutoTraits;

fn builder(it: Builder) {
    fn traits(_: &(impl Unpin + Debug)) {}
    traits(&it);

    let _: fn(Builder, Queue) -> Builder = Builder::queue;
    let _: fn(Builder, u32) -> Builder = Builder::workers;
    let _: fn(Builder, u32) -> Builder = Builder::max_workers;
    let _: fn(Builder, u32) -> Builder = Builder::fetchers;
    let _: fn(Builder, u32) -> Builder = Builder::batch;
    let _: fn(Builder, Duration) -> Builder = Builder::block;
    let _: fn(Builder, Duration) -> Builder = Builder::call_limit;
    let _: fn(Builder, u32) -> Builder = Builder::failed_task_tries;
    let _: fn(Builder, Duration) -> Builder = Builder::measure_every;
    let _: fn(Builder, Duration) -> Builder = Builder::decide_every;
    let _: fn(Builder) -> Result<TaskRunner, Error> = Builder::start;
    let _: fn(Builder) -> Builder = Builder::strict_priority;
    let _: fn(Builder, u32) -> Builder = Builder::wait_for_replicas;
    let _: fn(Builder, u32) -> Builder = Builder::max_client_connections;
    let _: fn(Builder, Duration) -> Builder = Builder::interrupt_after;
    let _: fn(Builder, Duration) -> Builder = Builder::hung_after;
    let _: fn(Builder, Retention) -> Builder = Builder::dead_letter_retention;
    let _: fn(Builder) -> Result<TestClient, Error> = Builder::for_test;
    let _: fn(Builder, RangeInclusive<u32>, Duration) -> Builder = Builder::autoscale;

    fn task<P, E>(
        it: Builder,
        task: impl Into<Task<P>>,
        run: impl Fn(&Context, P) -> Result<(), E> + Send + Sync + 'static,
    ) -> Builder
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        Builder::task::<P, E>(it, task, run)
    }
    fn declare(it: Builder, task: impl Into<AnyTask>) -> Builder {
        Builder::declare(it, task)
    }
    fn periodic(
        it: Builder,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        schedule: Schedule,
    ) -> Builder {
        Builder::periodic(it, task, payload, schedule)
    }
    fn host(it: Builder, host: impl Into<String>) -> Builder {
        Builder::host(it, host)
    }
    fn on_failed_task<E>(
        it: Builder,
        callback: impl Fn(&FailedTask<'_>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Builder
    where
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        Builder::on_failed_task::<E>(it, callback)
    }
    fn on_long_queue(
        it: Builder,
        threshold: Duration,
        callback: impl FnMut(&Measurement) + Send + 'static,
    ) -> Builder {
        Builder::on_long_queue(it, threshold, callback)
    }
    fn on_measured(it: Builder, callback: impl FnMut(&Measurement) + Send + 'static) -> Builder {
        Builder::on_measured(it, callback)
    }
    fn on_error(it: Builder, callback: impl FnMut(&Error) + Send + 'static) -> Builder {
        Builder::on_error(it, callback)
    }
    fn capacity(it: Builder, policy: impl Fn(&Load) -> u32 + Send + Sync + 'static) -> Builder {
        Builder::capacity(it, policy)
    }
    fn election(
        it: Builder,
        options: impl FnOnce(election::Builder) -> election::Builder + 'static,
    ) -> Builder {
        Builder::election(it, options)
    }
    fn add_queue(it: Builder, queue: impl Into<Queue>) -> Builder {
        Builder::add_queue(it, queue)
    }
    fn task_with_result<P, R, E>(
        it: Builder,
        task: impl Into<TaskWithResult<P, R>>,
        run: impl Fn(&Context, P) -> Result<R, E> + Send + Sync + 'static,
    ) -> Builder
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        Builder::task_with_result::<P, R, E>(it, task, run)
    }
    fn middleware(
        it: Builder,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> Builder {
        Builder::middleware(it, middleware)
    }
    fn on_dead_letter(it: Builder, callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static) -> Builder {
        Builder::on_dead_letter(it, callback)
    }
    fn on_dispatch(it: Builder, hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static) -> Builder {
        Builder::on_dispatch(it, hook)
    }
}

fn queue(it: Queue) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default)) {}
    traits(&it);

    let _: fn(Queue, Duration) -> Queue = Queue::reclaim_delay;
    let _: fn(Queue, bool) -> Queue = Queue::delete_on_ack;
    let _ = |from: &str| Queue::from(from);
    let _: fn(Queue, u32) -> Queue = Queue::weight;
    let _: fn(Queue, u32) -> Queue = Queue::max_workers;
    let _: fn(Queue, Retention) -> Queue = Queue::keep_finished;

    fn new(prefix: impl Into<String>, name: impl Into<String>) -> Queue {
        Queue::new(prefix, name)
    }
    fn named(name: impl Into<String>) -> Queue {
        Queue::named(name)
    }
}

fn retention(it: Retention) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: fn() -> Retention = Retention::unlimited;
    let _: fn(Retention, Duration) -> Retention = Retention::max_age;
    let _: fn(Retention, u64) -> Retention = Retention::max_count;
}

fn task_runner(it: TaskRunner) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(&TaskRunner) -> bool = TaskRunner::is_leader;
    let _: fn(&TaskRunner) -> &election::Elector = TaskRunner::elector;
    let _: fn(&TaskRunner) -> &Client = TaskRunner::client;
    let _: fn(&TaskRunner) -> &str = TaskRunner::host;
    let _: fn(&TaskRunner) -> Activity = TaskRunner::activity;
    let _: fn(&TaskRunner, &str) -> Result<Cancellation, Error> = TaskRunner::cancel;
    let _: fn(&TaskRunner, &DelayedTask) -> Result<bool, Error> = TaskRunner::cancel_delayed;
    let _: fn(&TaskRunner) -> Result<Stats, Error> = TaskRunner::stats;
    let _: fn(&TaskRunner, Duration) -> Result<(), Error> = TaskRunner::stop;
    let _: fn(&TaskRunner) -> Result<(), Error> = TaskRunner::health;
    let _: fn(&TaskRunner) -> String = TaskRunner::metrics;

    fn builder<S>(store: S, group: impl Into<String>) -> Builder
    where
        S: TryInto<election::RedisStore>,
        S::Error: Into<election::Error>,
    {
        TaskRunner::builder::<S>(store, group)
    }
    fn dispatch(it: &TaskRunner, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        TaskRunner::dispatch(it, task, payload)
    }
    fn dispatch_after(
        it: &TaskRunner,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        TaskRunner::dispatch_after(it, task, payload, delay)
    }
    fn dispatch_at(
        it: &TaskRunner,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        TaskRunner::dispatch_at(it, task, payload, time)
    }
}

fn activity(it: Activity) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: u32 = it.workers;
    let _: u32 = it.busy;
    let _: u64 = it.done;
    let _: u64 = it.failed;
    let _: u64 = it.dead_letters;
    let _: u64 = it.missed;
}

fn error(it: Error) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + StdError)) {}
    traits(&it);

    let _ = |from: election::Error| Error::from(from);
    let _: fn(&Error) -> ErrorKind = Error::kind;
}

fn error_kind(it: ErrorKind) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash)) {}
    traits(&it);

    let _: [ErrorKind; 13] = [
        ErrorKind::Transient,
        ErrorKind::Unknown,
        ErrorKind::Permanent,
        ErrorKind::Duplicate,
        ErrorKind::UnknownTask,
        ErrorKind::Payload,
        ErrorKind::Failed,
        ErrorKind::Panicked,
        ErrorKind::Lost,
        ErrorKind::Overrun,
        ErrorKind::Cancelled,
        ErrorKind::Stopped,
        ErrorKind::System,
    ];
}
