//! Every item that is new in `taskrunner::runner`, a function for each type. The check is that this file compiles.
//!
//! A generic function is called from one with the same bounds, so a bound may become looser but not stricter.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use crossbeam_channel::Receiver;
use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::election;
use taskrunner::runner::{
    Activity, AnyTask, Batch, BatchInfo, Builder, Cancellation, Client, ClientBuilder, Completion, Context,
    DeadEntry, DeadLetter, DeadLetterCause, DeadLetterFilter, DeadLetterSummary, DelayedEntry, DelayedTask,
    DelayedTaskInfo, Dispatch, Dispatched, Error, ErrorKind, FailedTask, HistoryPoint, HistorySpan,
    Inspector, InstanceInfo, LegacyQueue, LimitInfo, Migrated, Monitor, Next, Progress, Queue, QueueHistory,
    QueueInfo, Retention, Retry, Schedule, Stats, Task, TaskInfo, TaskLookup, TaskPage, TaskQuery,
    TaskResult, TaskRunner, TaskState, TaskWithResult, TestClient,
};

use super::{AutoTraits, counts_from_zero};

fn activity(it: Activity) {
    let _: u64 = it.dead;
}

fn any_task<P, R>(it: AnyTask) {
    let _ = |from: TaskWithResult<P, R>| AnyTask::from(from);
    let _ = |from: &TaskWithResult<P, R>| AnyTask::from(from);
}

fn batch(it: Batch) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);
    let _: fn(&Batch) -> &str = Batch::id;
    let _: fn(&mut Batch) -> Result<(), Error> = Batch::seal;
    fn add<P, B>(it: &mut Batch, task: impl Into<Task<P>>, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Batch::add::<P, B>(it, task, payload)
    }
    fn add_many<P: Serialize>(
        it: &mut Batch,
        task: impl Into<Task<P>>,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Result<Vec<String>, Error> {
        Batch::add_many::<P>(it, task, payloads)
    }
}

fn batch_info(it: BatchInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.id;
    let _: String = it.queue;
    let _: Option<u64> = it.total;
    let _: u64 = it.succeeded;
    let _: u64 = it.dead;
    let _: u64 = it.cancelled;
    let _: bool = it.is_cancelled;
    let _: bool = it.is_abandoned;
    let _: bool = it.is_finished;
    let _: Option<String> = it.final_task_id;
}

fn builder(it: Builder) {
    let _: fn(Builder) -> Builder = Builder::strict_priority;
    let _: fn(Builder, u32) -> Builder = Builder::wait_for_replicas;
    let _: fn(Builder, u32) -> Builder = Builder::max_client_connections;
    let _: fn(Builder, Duration) -> Builder = Builder::interrupt_after;
    let _: fn(Builder, Duration) -> Builder = Builder::hung_after;
    let _: fn(Builder, Retention) -> Builder = Builder::dead_letter_retention;
    let _: fn(Builder, u32) -> Builder = Builder::most_workers;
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
}

fn client(it: Client) {
    let _: for<'a> fn(&'a Client, &str) -> Dispatch<'a, AnyTask> = Client::prepare;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::retry_task;
    let _: fn(&Client, &mut DeadLetterSummary, Duration) -> Result<(), Error> =
        Client::summarize_dead_letters;
    let _: fn(&Client, &str) -> Result<Client, Error> = Client::for_queue;
    let _: fn(&Client) -> &str = Client::queue_name;
    let _: fn(&Client, HistorySpan) -> Result<QueueHistory, Error> = Client::history;
    let _: fn(&Client) -> Inspector = Client::inspector;
    let _: fn(&Client) -> Result<Option<LegacyQueue>, Error> = Client::legacy_queue;
    let _: fn(&Client) -> Result<Migrated, Error> = Client::migrate;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::cancel_batch;
    let _: fn(&Client, &str) -> Result<Option<BatchInfo>, Error> = Client::batch_info;
    let _: fn(&Client, u32) -> Result<Vec<BatchInfo>, Error> = Client::unfinished_batches;
    let _: fn(&Client, &str, Duration) -> Result<Option<BatchInfo>, Error> = Client::wait_for_batch;
    let _: fn(&Client, &str) -> Result<Option<Completion<String>>, Error> = Client::result_json;
    let _: fn(&Client, u32) -> Result<Vec<DeadLetter>, Error> = Client::dead;
    fn batch<P, B>(it: &Client, final_task: impl Into<Task<P>>, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Client::batch::<P, B>(it, final_task, payload)
    }
}

fn client_builder(it: ClientBuilder) {
    let _: fn(ClientBuilder, u32) -> ClientBuilder = ClientBuilder::wait_for_replicas;
    let _: fn(ClientBuilder, u32) -> ClientBuilder = ClientBuilder::max_connections;
}

fn completion<R>(it: Completion<R>) {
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
    let _: fn(R) -> Completion<R> = Completion::Succeeded;
    let _: fn(String) -> Completion<R> = Completion::Failed;
    let _: Completion<R> = Completion::Cancelled;
    if let Completion::Succeeded(_) | Completion::Failed(_) | Completion::Cancelled = it {}
}

fn context(it: Context) {
    let _: fn(&Context) -> &str = Context::queue;
    let _: for<'a> fn(&'a Context, &str) -> Option<&'a str> = Context::header;
    let _: fn(&Context) -> &BTreeMap<String, String> = Context::headers;
    let _: fn(&Context) -> &Client = Context::client;
    let _: fn(Context, &Client) -> Context = Context::with_client;
    let _: fn(Context, &str) -> Context = Context::with_queue;
    let _: fn(&Context, u64, u64) -> Result<(), Error> = Context::report_progress;
    let _: fn(&Context) -> Option<&str> = Context::batch_id;
    let _: fn(&Context) -> Option<BatchInfo> = Context::finished_batch;
    let _: fn(&Context) -> &Receiver<()> = Context::stopping;
    fn with_header(it: Context, name: impl Into<String>, value: impl Into<String>) -> Context {
        Context::with_header(it, name, value)
    }
    fn save_checkpoint(it: &Context, cursor: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        Context::save_checkpoint(it, cursor)
    }
    fn checkpoint<T: DeserializeOwned>(it: &Context) -> Result<Option<T>, Error> {
        Context::checkpoint::<T>(it)
    }
    fn then<P, B>(it: &Context, task: impl Into<Task<P>>, payload: &B) -> Result<(), Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Context::then::<P, B>(it, task, payload)
    }
}

fn dead_entry(it: DeadEntry) -> DeadLetter {
    it
}

fn dead_letter(it: DeadLetter) {
    let _: Option<SystemTime> = it.failed_at;
}

fn dead_letter_cause(it: DeadLetterCause) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.task;
    let _: String = it.pattern;
    let _: u64 = it.count;
    let _: SystemTime = it.first_failed_at;
    let _: SystemTime = it.last_failed_at;
    let _: String = it.newest_id;
    let _: String = it.newest_task_id;
}

fn dead_letter_filter(it: DeadLetterFilter) {
    let _: fn(DeadLetterFilter) -> DeadLetterFilter = DeadLetterFilter::own_group;
    fn task_id(it: DeadLetterFilter, id: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::task_id(it, id)
    }
    fn cause(it: DeadLetterFilter, task: impl Into<String>, pattern: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::cause(it, task, pattern)
    }
    fn up_to(it: DeadLetterFilter, id: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::up_to(it, id)
    }
}

fn dead_letter_summary(it: DeadLetterSummary) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default)) {}
    traits(&it);
    let _: fn(&DeadLetterSummary) -> Vec<DeadLetterCause> = DeadLetterSummary::causes;
    let _: fn(&DeadLetterSummary) -> u64 = DeadLetterSummary::total;
    let _: fn(&DeadLetterSummary) -> u64 = DeadLetterSummary::others;
    let _: fn(&DeadLetterSummary) -> bool = DeadLetterSummary::is_complete;
    let _: fn(&DeadLetterSummary) -> Option<&str> = DeadLetterSummary::newest_id;
}

fn delayed_entry(it: DelayedEntry) -> DelayedTaskInfo {
    it
}

fn delayed_task(it: DelayedTask) {
    let _: fn(&DelayedTask) -> &str = DelayedTask::queue;
}

fn dispatch<'a, T>(it: Dispatch<'a, T>) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);
    fn queue<'a, T>(it: Dispatch<'a, T>, name: impl Into<String>) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::queue(it, name)
    }
    fn delay<'a, T>(it: Dispatch<'a, T>, delay: Duration) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::delay(it, delay)
    }
    fn at<'a, T>(it: Dispatch<'a, T>, time: SystemTime) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::at(it, time)
    }
    fn header<'a, T>(
        it: Dispatch<'a, T>,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::header(it, name, value)
    }
    fn headers<'a, T>(
        it: Dispatch<'a, T>,
        headers: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::headers(it, headers)
    }
    fn send<P, B>(it: &Dispatch<'_, Task<P>>, payload: &B) -> Result<Dispatched, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Dispatch::<'_, Task<P>>::send::<B>(it, payload)
    }
    fn send_many<P>(
        it: &Dispatch<'_, Task<P>>,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<Dispatched, Error>>
    where
        P: Serialize,
    {
        Dispatch::<'_, Task<P>>::send_many(it, payloads)
    }
    fn send_by_name<B: Serialize + ?Sized>(
        it: &Dispatch<'_, AnyTask>,
        payload: &B,
    ) -> Result<Dispatched, Error> {
        Dispatch::<'_, AnyTask>::send::<B>(it, payload)
    }
    fn send_many_by_name<B: Serialize>(
        it: &Dispatch<'_, AnyTask>,
        payloads: impl IntoIterator<Item = B>,
    ) -> Vec<Result<Dispatched, Error>> {
        Dispatch::<'_, AnyTask>::send_many::<B>(it, payloads)
    }
    fn batch<P, B>(it: &Dispatch<'_, Task<P>>, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Dispatch::<'_, Task<P>>::batch::<B>(it, payload)
    }
}

fn dispatched(it: Dispatched) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: fn(&Dispatched) -> &str = Dispatched::id;
    let _: fn(&Dispatched) -> &str = Dispatched::queue;
    let _: fn(&Dispatched) -> Option<&DelayedTask> = Dispatched::delayed;
}

fn error(it: Error) {
    let _: fn(&Error) -> String = Error::to_chain;
}

fn error_kind(it: ErrorKind) {
    const _: ErrorKind = ErrorKind::Passing;
    const _: ErrorKind = ErrorKind::Configuration;
}

fn failed_task<'a>(it: FailedTask<'a>) {
    fn queue<'a>(it: &FailedTask<'a>) -> &'a str {
        FailedTask::<'a>::queue(it)
    }
    fn headers<'a, 'b>(it: &'b FailedTask<'a>) -> &'b BTreeMap<String, String> {
        FailedTask::<'a>::headers(it)
    }
}

fn history_point(it: HistoryPoint) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: SystemTime = it.start;
    let _: Option<u64> = it.succeeded;
    let _: Option<u64> = it.failed;
    let _: Option<u64> = it.depth;
}

fn history_span(it: HistorySpan) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq + Hash)) {}
    traits(&it);
    use HistorySpan::{Day, Hour};
    const _: () = assert!(counts_from_zero(&[Hour as u8, Day as u8]));
}

fn inspector(it: Inspector) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);
    let _: fn(&Inspector) -> Result<bool, Error> = Inspector::group_exists;
    let _: fn(&Inspector) -> Result<Vec<String>, Error> = Inspector::queue_names;
    let _: fn(&Inspector) -> Result<Vec<QueueInfo>, Error> = Inspector::queues;
    let _: fn(&Inspector) -> Result<Vec<InstanceInfo>, Error> = Inspector::instances;
    let _: fn(&Inspector, &str, &str) -> Result<Option<TaskInfo>, Error> = Inspector::task;
    let _: fn(&Inspector, &str, &str, Duration) -> Result<TaskLookup, Error> = Inspector::task_within;
    let _: fn(&Inspector, &str, &TaskQuery) -> Result<TaskPage, Error> = Inspector::list;
    let _: fn(&Inspector, &str) -> Result<bool, Error> = Inspector::pause;
    let _: fn(&Inspector, &str) -> Result<bool, Error> = Inspector::resume;
    fn purge(
        it: &Inspector,
        queue: &str,
        states: &[TaskState],
        progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        Inspector::purge(it, queue, states, progress)
    }
    fn admit_all(it: &Inspector, queue: &str, progress: impl FnMut(u64)) -> Result<u64, Error> {
        Inspector::admit_all(it, queue, progress)
    }
}

fn instance_info(it: InstanceInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.id;
    let _: String = it.host;
    let _: u32 = it.workers;
    let _: bool = it.is_leader;
    let _: Vec<String> = it.queues;
    let _: Vec<TaskInfo> = it.running;
}

fn legacy_queue(it: LegacyQueue) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq + Display)) {}
    traits(&it);
    let _: u64 = it.tasks;
    let _: u64 = it.dead_letters;
    let _: Option<String> = it.used_by;
    let _: Option<String> = it.command;
}

fn limit_info(it: LimitInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq + Display)) {}
    traits(&it);
    let _: String = it.task;
    let _: bool = it.per_key;
    let _: u32 = it.count;
    let _: Option<Duration> = it.period;
    let _: Option<u32> = it.burst;
    let _: u64 = it.limited;
    let _: u64 = it.admitted;
    let _: SystemTime = it.declared_at;
    let _: fn(&LimitInfo) -> &'static str = LimitInfo::kind;
}

fn migrated(it: Migrated) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + PartialEq + Eq + Display)) {}
    traits(&it);
    let _: u64 = it.tasks;
    let _: u64 = it.dead_letters;
}

fn monitor(it: Monitor) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);
    let _: fn(election::RedisStore) -> Monitor = Monitor::new;
    let _: fn(&Monitor) -> &election::RedisStore = Monitor::store;
    let _: fn(&Monitor) -> Result<Vec<election::GroupStatus>, election::Error> = Monitor::groups;
    let _: fn(&Monitor, &str) -> Result<Client, Error> = Monitor::client;
    let _: fn(&Monitor, &election::GroupStatus) -> Result<BTreeMap<String, Result<Stats, Error>>, Error> =
        Monitor::queues;
    let _: fn(&Monitor) -> Result<String, election::Error> = Monitor::metrics;
}

fn next<'a>(it: Next<'a>) {
    fn traits(_: &(impl Unpin + Debug)) {}
    traits(&it);
    fn payload<'a>(it: &Next<'a>) -> &'a str {
        Next::<'a>::payload(it)
    }
    fn run<'a>(it: Next<'a>) -> TaskResult {
        Next::<'a>::run(it)
    }
}

fn progress(it: Progress) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: u64 = it.done;
    let _: u64 = it.total;
}

fn queue(it: Queue) {
    let _ = |from: &str| Queue::from(from);
    let _: fn(Queue, u32) -> Queue = Queue::weight;
    fn named(name: impl Into<String>) -> Queue {
        Queue::named(name)
    }
}

fn queue_history(it: QueueHistory) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: Duration = it.step;
    let _: Vec<HistoryPoint> = it.points;
    let _: fn(&QueueHistory) -> Option<&HistoryPoint> = QueueHistory::growing_since;
}

fn queue_info(it: QueueInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq)) {}
    traits(&it);
    let _: String = it.name;
    let _: Stats = it.stats;
}

fn retention(it: Retention) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: fn() -> Retention = Retention::unlimited;
    let _: fn(Retention, Duration) -> Retention = Retention::max_age;
    let _: fn(Retention, u64) -> Retention = Retention::max_count;
}

fn retry(it: Retry) {
    let _: fn(Duration) -> Retry = Retry::postpone;
    let _: fn(&Retry) -> &(dyn StdError + Send + Sync + 'static) = Retry::get_ref;
}

fn schedule(it: Schedule) {
    let _: fn(&Schedule, SystemTime) -> Option<SystemTime> = Schedule::next_after;
}

fn stats(it: Stats) {
    let _: String = it.queue;
    let _: bool = it.is_paused;
    let _: Option<SystemTime> = it.paused_since;
    let _: u64 = it.running;
    let _: u64 = it.waiting;
    let _: Option<Duration> = it.longest_wait;
    let _: u64 = it.unhandled;
    let _: u64 = it.limited;
    let _: Vec<LimitInfo> = it.limits;
    let _: u64 = it.dead;
    let _: Option<SystemTime> = it.last_dead_letter;
    let _: u32 = it.queue_workers;
    let _: Option<Duration> = it.stalled;
    let _: fn(&Stats) -> bool = Stats::is_served;
    let _: fn(&Stats) -> bool = Stats::is_stalled;
}

fn task<P, R>(it: Task<P>) {
    let _ = |from: TaskWithResult<P, R>| Task::<P>::from(from);
    let _ = |from: &TaskWithResult<P, R>| Task::<P>::from(from);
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
}

fn task_info(it: TaskInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.queue;
    let _: String = it.id;
    let _: TaskState = it.state;
    let _: Option<String> = it.task;
    let _: Option<String> = it.payload;
    let _: BTreeMap<String, String> = it.headers;
    let _: u32 = it.attempts;
    let _: Option<String> = it.error;
    let _: Option<SystemTime> = it.since;
    let _: Option<SystemTime> = it.due;
    let _: Option<String> = it.host;
    let _: Option<String> = it.dead_letter_id;
    let _: Option<LimitInfo> = it.limit;
    let _: Option<String> = it.limit_key;
    let _: Option<String> = it.waits_for;
    let _: Option<String> = it.batch;
    let _: Option<Progress> = it.progress;
    let _: Option<String> = it.checkpoint;
}

fn task_lookup(it: TaskLookup) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: fn(Box<TaskInfo>) -> TaskLookup = TaskLookup::Found;
    let _: TaskLookup = TaskLookup::NotFound;
    let _: TaskLookup = TaskLookup::Unfinished;
    if let TaskLookup::Found(_) | TaskLookup::NotFound | TaskLookup::Unfinished = it {}
}

fn task_page(it: TaskPage) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: Vec<TaskInfo> = it.tasks;
    let _: Option<String> = it.next;
}

fn task_query(it: TaskQuery) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);
    let _: fn(TaskState) -> TaskQuery = TaskQuery::new;
    let _: fn(TaskQuery, u32) -> TaskQuery = TaskQuery::limit;
    fn task(it: TaskQuery, name: impl Into<String>) -> TaskQuery {
        TaskQuery::task(it, name)
    }
    fn after(it: TaskQuery, cursor: impl Into<String>) -> TaskQuery {
        TaskQuery::after(it, cursor)
    }
}

fn task_result(it: TaskResult) -> Result<(), Box<dyn StdError + Send + Sync>> {
    it
}

fn task_runner(it: TaskRunner) {
    let _: fn(&TaskRunner) -> Result<(), Error> = TaskRunner::health;
    let _: fn(&TaskRunner) -> String = TaskRunner::metrics;
}

fn task_state(it: TaskState) {
    fn traits(
        _: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq + Hash + Display + FromStr<Err = Error>),
    ) {
    }
    traits(&it);
    use TaskState::{Dead, Delayed, Failing, Limited, Running, Unhandled, Waiting};
    const _: () = assert!(counts_from_zero(&[
        Waiting as u8,
        Running as u8,
        Unhandled as u8,
        Delayed as u8,
        Failing as u8,
        Dead as u8,
        Limited as u8
    ]));
    const _: &[TaskState] = TaskState::ALL;
    const _: &[TaskState] = TaskState::QUEUED;
    let _: fn(TaskState) -> &'static str = TaskState::as_str;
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
}

fn test_client(it: TestClient) {
    let _: fn(&TestClient, &str) -> Option<Progress> = TestClient::progress;
    fn middleware(
        it: TestClient,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> TestClient {
        TestClient::middleware(it, middleware)
    }
    fn on_dead_letter(
        it: TestClient,
        callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static,
    ) -> TestClient {
        TestClient::on_dead_letter(it, callback)
    }
    fn dispatched_to<P: DeserializeOwned>(it: &TestClient, queue: &str, task: impl Into<Task<P>>) -> Vec<P> {
        TestClient::dispatched_to::<P>(it, queue, task)
    }
    fn dispatched_headers(it: &TestClient, task: impl Into<AnyTask>) -> Vec<BTreeMap<String, String>> {
        TestClient::dispatched_headers(it, task)
    }
    fn run_with_result<P, R, E>(
        it: &TestClient,
        task: impl Into<TaskWithResult<P, R>>,
        run: impl Fn(&Context, P) -> Result<R, E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        TestClient::run_with_result::<P, R, E>(it, task, run)
    }
}
