//! The definitions of tasks and their schedules.

use std::borrow::Borrow;
use std::fmt::Debug;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::runner::{
    AnyTask, Cancellation, Client, Completion, DelayedTask, Dispatch, Dispatched, Error, Missed, Schedule,
    ScheduleInfo, Task, TaskWithResult,
};

use crate::frozen::api::AutoTraits;

fn task<P, R>(it: Task<P>) {
    fn traits(_: &(impl Send + Sync + Unpin + AsRef<AnyTask> + Clone + Debug)) {}
    traits(&it);

    let _ = |from: String| Task::<P>::from(from);
    let _ = |from: &str| Task::<P>::from(from);
    let _ = |from: &String| Task::<P>::from(from);
    let _ = |from: &Task<P>| Task::<P>::from(from);
    let _ = |from: TaskWithResult<P, R>| Task::<P>::from(from);
    let _ = |from: &TaskWithResult<P, R>| Task::<P>::from(from);
    let _: fn(Task<P>, Duration, Duration) -> Task<P> = Task::debounce;

    fn new<P>(name: impl Into<String>) -> Task<P> {
        Task::<P>::new(name)
    }
    fn retries<P>(it: Task<P>, retries: u32) -> Task<P> {
        Task::<P>::retries(it, retries)
    }
    fn backoff<P>(it: Task<P>, backoff: impl Fn(u32) -> Duration + Send + Sync + 'static) -> Task<P> {
        Task::<P>::backoff(it, backoff)
    }
    fn timeout<P>(it: Task<P>, timeout: Duration) -> Task<P> {
        Task::<P>::timeout(it, timeout)
    }
    fn reservation_timeout<P>(it: Task<P>, timeout: Duration) -> Task<P> {
        Task::<P>::reservation_timeout(it, timeout)
    }
    fn unique<P>(it: Task<P>, lasts: Duration) -> Task<P> {
        Task::<P>::unique(it, lasts)
    }
    fn unique_by<P>(
        it: Task<P>,
        lasts: Duration,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Task<P>
    where
        P: DeserializeOwned,
    {
        Task::<P>::unique_by(it, lasts, key)
    }
    fn dispatch<P, B>(it: &Task<P>, client: &Client, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Task::<P>::dispatch::<B>(it, client, payload)
    }
    fn dispatch_many<P>(
        it: &Task<P>,
        client: &Client,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<String, Error>>
    where
        P: Serialize,
    {
        Task::<P>::dispatch_many(it, client, payloads)
    }
    fn dispatch_after<P, B>(
        it: &Task<P>,
        client: &Client,
        payload: &B,
        delay: Duration,
    ) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Task::<P>::dispatch_after::<B>(it, client, payload, delay)
    }
    fn dispatch_at<P, B>(
        it: &Task<P>,
        client: &Client,
        payload: &B,
        time: SystemTime,
    ) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Task::<P>::dispatch_at::<B>(it, client, payload, time)
    }
    fn cancel<P>(it: &Task<P>, client: &Client, id: &str) -> Result<Cancellation, Error> {
        Task::<P>::cancel(it, client, id)
    }
    fn prepare<'a, P>(it: &Task<P>, client: &'a Client) -> Dispatch<'a, Task<P>> {
        Task::<P>::prepare(it, client)
    }
    fn returning<P, R>(it: Task<P>, kept_for: Duration) -> TaskWithResult<P, R> {
        Task::<P>::returning::<R>(it, kept_for)
    }
    fn concurrency<P>(it: Task<P>, count: u32) -> Task<P> {
        Task::<P>::concurrency(it, count)
    }
    fn concurrency_by<P>(
        it: Task<P>,
        count: u32,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Task<P>
    where
        P: DeserializeOwned,
    {
        Task::<P>::concurrency_by(it, count, key)
    }
    fn rate_limit<P>(it: Task<P>, count: u32, period: Duration) -> Task<P> {
        Task::<P>::rate_limit(it, count, period)
    }
    fn rate_limit_by<P>(
        it: Task<P>,
        count: u32,
        period: Duration,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Task<P>
    where
        P: DeserializeOwned,
    {
        Task::<P>::rate_limit_by(it, count, period, key)
    }
    fn burst<P>(it: Task<P>, burst: u32) -> Task<P> {
        Task::<P>::burst(it, burst)
    }
    fn queue<P>(it: Task<P>, name: impl Into<String>) -> Task<P> {
        Task::<P>::queue(it, name)
    }
    fn coalesce_by<P: DeserializeOwned>(
        it: Task<P>,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Task<P> {
        Task::coalesce_by(it, key)
    }
}

fn any_task<P, R>(it: AnyTask) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _ = |from: String| AnyTask::from(from);
    let _ = |from: &str| AnyTask::from(from);
    let _ = |from: &String| AnyTask::from(from);
    let _ = |from: Task<P>| AnyTask::from(from);
    let _ = |from: &Task<P>| AnyTask::from(from);
    let _ = |from: TaskWithResult<P, R>| AnyTask::from(from);
    let _ = |from: &TaskWithResult<P, R>| AnyTask::from(from);
}

fn task_with_result<P, R>(it: TaskWithResult<P, R>) {
    fn traits<P>(_: &(impl Send + Sync + Unpin + Deref<Target = Task<P>> + Clone + Debug)) {}
    traits(&it);

    let _ = |from: &TaskWithResult<P, R>| TaskWithResult::<P, R>::from(from);

    fn wait<P, R: DeserializeOwned>(
        it: &TaskWithResult<P, R>,
        client: &Client,
        id: &str,
        timeout: Duration,
    ) -> Result<Option<Completion<R>>, Error> {
        TaskWithResult::<P, R>::wait(it, client, id, timeout)
    }
    fn wait_for<P, R: DeserializeOwned>(
        it: &TaskWithResult<P, R>,
        client: &Client,
        task: &Dispatched,
        timeout: Duration,
    ) -> Result<Option<Completion<R>>, Error> {
        TaskWithResult::<P, R>::wait_for(it, client, task, timeout)
    }
}

fn completion<R>(it: Completion<R>) {
    let _: fn(R) -> Completion<R> = Completion::Succeeded;
    let _: fn(String) -> Completion<R> = Completion::Failed;
    let _: Completion<R> = Completion::Cancelled;
    if let Completion::Succeeded(_) | Completion::Failed(_) | Completion::Cancelled = it {}

    fn send<R: Send>(it: Completion<R>) -> impl Send {
        it
    }
    fn sync<R: Sync>(it: Completion<R>) -> impl Sync {
        it
    }
    fn unpin<R: Unpin>(it: Completion<R>) -> impl Unpin {
        it
    }
    fn unwind_safe<R: UnwindSafe>(it: Completion<R>) -> impl UnwindSafe {
        it
    }
    fn ref_unwind_safe<R: RefUnwindSafe>(it: Completion<R>) -> impl RefUnwindSafe {
        it
    }
    fn clone<R: Clone>(it: Completion<R>) -> impl Clone {
        it
    }
    fn debug<R: Debug>(it: Completion<R>) -> impl Debug {
        it
    }
    fn partial_eq<R: PartialEq>(it: Completion<R>) -> impl PartialEq {
        it
    }
    fn eq<R: Eq>(it: Completion<R>) -> impl Eq {
        it
    }
}

fn schedule(it: Schedule) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);

    let _: fn(&str, &str) -> Schedule = Schedule::cron;
    let _: fn(Duration) -> Schedule = Schedule::every;
    let _: fn(Schedule, Missed) -> Schedule = Schedule::missed;
    let _: fn(&Schedule, SystemTime) -> Option<SystemTime> = Schedule::next_after;

    fn name(it: Schedule, name: impl Into<String>) -> Schedule {
        Schedule::name(it, name)
    }
}

fn missed(it: Missed) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Default + Eq)) {}
    traits(&it);

    let (Missed::Once | Missed::Skip | Missed::All) = it;
    let _: fn(Missed) -> &'static str = Missed::as_str;
}

fn schedule_info(it: ScheduleInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.name;
    let _: String = it.task;
    let _: String = it.payload;
    let _: String = it.timing;
    let _: Missed = it.missed;
    let _: bool = it.paused;
    let _: Option<SystemTime> = it.last;
    let _: Option<SystemTime> = it.next;
    let _: bool = it.stored;
}
