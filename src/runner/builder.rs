//! The options of a task runner.

mod spawn;
mod start;

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::client::{
    Context, DispatchHooks, Hooks, Next, TaskResult, TaskWithResult, storing_result, to_json,
};
use super::error::Error;
use super::leader::term::CapacityPolicy;
use super::model::{AnyTask, Autoscale, FailedTask, FailedTaskCallback, Load, Measurement, Retention, Task};
use super::settings::{Queue, Settings};
use super::shared::callbacks::EventCallbacks;
use super::worker::running::handler::Handler;
use crate::base::SetterCalls;
use crate::election::{self, RedisStore};
use crate::schedule::Schedule;

/// Configures a [`TaskRunner`](super::TaskRunner); see [`TaskRunner::builder`](super::TaskRunner::builder).
///
/// The setters accept any value, and [`start`](Builder::start) checks them. A second callback or closure replaces the
/// first, with a warning. Only tasks, [`middleware`](Self::middleware) and [`on_dispatch`](Self::on_dispatch) add up.
#[must_use = "a builder does nothing before start()"]
pub struct Builder {
    store: Result<RedisStore, election::Error>,
    group: String,
    settings: Settings,
    handlers: Vec<Handler>,
    hooks: Hooks,
    dispatch_hooks: DispatchHooks,
    /// Tasks that are dispatched here and run elsewhere.
    declared: Vec<AnyTask>,
    /// The periodic tasks, with their payloads.
    periodic: Vec<(AnyTask, Result<Box<RawValue>, Error>, Schedule)>,
    failed_task_callback: Option<Box<FailedTaskCallback>>,
    callbacks: EventCallbacks,
    policy: Option<Box<CapacityPolicy>>,
    election: Option<Box<ElectionOptions>>,
    setters: SetterCalls,
}

type ElectionOptions = dyn FnOnce(election::Builder) -> election::Builder;

impl Builder {
    pub(super) fn new(store: Result<RedisStore, election::Error>, group: String) -> Self {
        Self {
            store,
            group,
            settings: Settings::default(),
            handlers: Vec::new(),
            hooks: Hooks::default(),
            dispatch_hooks: DispatchHooks::default(),
            declared: Vec::new(),
            periodic: Vec::new(),
            failed_task_callback: None,
            callbacks: EventCallbacks::default(),
            policy: None,
            election: None,
            setters: SetterCalls::default(),
        }
    }

    /// The main queue. It gets the tasks that [name no other](Task::queue), and this instance serves it unless its
    /// [weight](Queue::weight) is 0.
    ///
    /// Defaults to the group's own, see [`Queue::default`].
    pub fn queue(mut self, queue: Queue) -> Self {
        self.settings.queue = queue;
        self
    }

    /// Serves another queue, with the same workers. The instances of a group may serve different queues, each up to 100.
    ///
    /// Each queue that an instance serves takes three threads, and each further queue of the group one more on the
    /// leader. On a cluster, or on an instance that caps any queue, each also takes a fourth thread and a connection.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Queue, TaskRunner};
    ///
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop")
    ///     .add_queue(Queue::named("urgent").weight(6))
    ///     .queue(Queue::default().weight(3))
    ///     .add_queue("bulk");
    /// ```
    pub fn add_queue(mut self, queue: impl Into<Queue>) -> Self {
        self.settings.added_queues.push(queue.into());
        self
    }

    /// Takes tasks from a queue only while all those with a higher [weight](Queue::weight) are empty or paused. The
    /// weights must all differ. Running tasks are not interrupted.
    ///
    /// Defaults to sharing by weight, which starves no queue.
    pub fn strict_priority(mut self) -> Self {
        self.settings.is_strict = true;
        self
    }

    /// Adds a task and the function that runs it, which gets the payload, read from JSON.
    ///
    /// The function is called on a worker thread and may take any time: heartbeats keep other instances from the task.
    /// The task has succeeded if it returns `Ok`. After an error or a panic it is tried again, see [`Task::retries`].
    ///
    /// A task that has succeeded can run again if its process dies before that is acknowledged.
    pub fn task<P, E>(
        mut self,
        task: impl Into<Task<P>>,
        run: impl Fn(&Context, P) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        self.handlers.push(Handler::new(task.into(), run));
        self
    }

    /// Like [`task`](Self::task), for a function that returns a [result](crate::guide::workflows#results).
    pub fn task_with_result<P, R, E>(
        self,
        task: impl Into<TaskWithResult<P, R>>,
        run: impl Fn(&Context, P) -> Result<R, E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        self.task(task.into(), move |context, payload| storing_result(&run)(context, payload))
    }

    /// Wraps every task in this function, which calls [`next.run()`](Next::run) to continue. What it returns is the
    /// task's result. The middleware that is added first is the outermost.
    ///
    /// See [Middleware](crate::guide::workers#middleware) for an example.
    ///
    /// Returning `Ok` without calling `next.run()` acknowledges the task without running it.
    ///
    /// Middleware runs on the worker's thread and counts towards the task's timeout. If it panics, the attempt fails.
    /// It is not called for unknown tasks or unreadable payloads.
    pub fn middleware(
        mut self,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> Self {
        self.hooks.middleware.push(Box::new(middleware));
        self
    }

    /// Adds a hook to the runner's client, like [`ClientBuilder::on_dispatch`](super::ClientBuilder::on_dispatch). It also
    /// sees follow-ups, with the headers that they inherit, but no periodic tasks.
    pub fn on_dispatch(
        mut self,
        hook: impl Fn(&str, &mut BTreeMap<String, String>) + Send + Sync + 'static,
    ) -> Self {
        self.dispatch_hooks.add(hook);
        self
    }

    /// Declares a task that this instance dispatches but does not run.
    ///
    /// If it fetches such a task, it returns it at once for the other instances. That takes time, so it is better if
    /// all instances of a group run all its tasks.
    pub fn declare(mut self, task: impl Into<AnyTask>) -> Self {
        self.declared.push(task.into());
        self
    }

    /// Dispatches a task again and again, once in the whole group, whichever instances run. The task must be
    /// [added](Self::task) or [declared](Self::declare) here, too, with all its options: only its name counts here.
    ///
    /// A schedule runs while any live instance declares it. If their definitions differ, that of the instance that
    /// started last applies. A schedule that none declares keeps its state for a day.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, Schedule, Task, TaskRunner};
    ///
    /// let report = Task::<String>::new("report");
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop")
    ///     .task(&report, |_: &Context, what| Ok::<(), std::io::Error>(println!("{what}")))
    ///     .periodic(&report, "sales", Schedule::cron("0 3 * * *", "Europe/Berlin"))
    ///     .periodic(&report, "stock", Schedule::every(Duration::from_secs(60)).name("stock"));
    /// ```
    pub fn periodic(
        mut self,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        schedule: Schedule,
    ) -> Self {
        let task = task.into();
        let payload = to_json(task.name(), payload);
        self.periodic.push((task, payload, schedule));
        self
    }

    /// How many tasks run at once, each on a thread of its own. The leader can [decide otherwise](Self::autoscale).
    ///
    /// Defaults to 10.
    pub fn workers(mut self, workers: u32) -> Self {
        self.settings.workers = workers;
        self
    }

    /// The most workers that this instance runs, whatever the leader decides.
    ///
    /// Defaults to [`workers`](Self::workers), or to the maximum of [`autoscale`](Self::autoscale).
    pub fn max_workers(mut self, workers: u32) -> Self {
        self.settings.max_workers = Some(workers);
        self
    }

    /// How many threads fetch tasks, each with its own connection and consumer.
    ///
    /// Defaults to 1.
    pub fn fetchers(mut self, fetchers: u32) -> Self {
        self.settings.fetchers = fetchers;
        self
    }

    /// How many tasks one fetch asks a queue for at most.
    ///
    /// It never asks for more than idle workers can begin, plus those that the workers will finish within 20 ms and two
    /// round trips at their present speed. A fetched task that has not started after half a second is handed back to the group.
    ///
    /// Whatever this is, a reply has at most 100 tasks, or 1 MiB plus 20 tasks. A fetch of more than 100 takes a script
    /// that counts the bytes, and about three times as much of the server's time for each task.
    ///
    /// After large tasks, a fetch asks for fewer. A task that was handed back runs before newer ones, on the next free
    /// worker of any instance. `XPENDING` lists both prefetched and handed-back tasks.
    ///
    /// Defaults to 100, or to 2,500 if even the fastest fetch has taken half a millisecond or more.
    pub fn batch(mut self, batch: u32) -> Self {
        self.settings.batch = Some(batch);
        self
    }

    /// How long the server holds a fetch that finds no task, before it is repeated. From 10 ms to a day.
    ///
    /// Defaults to 5 s.
    pub fn block(mut self, block: Duration) -> Self {
        self.settings.block = block;
        self
    }

    /// This instance's name in consumers and records, and its [name in the election](crate::election::Builder::name). Each instance of a group needs its own. At most 256 bytes,
    /// without control characters.
    ///
    /// Defaults to the machine's name and a part of the instance's id. The election then has only the machine's name.
    pub fn host(mut self, host: impl Into<String>) -> Self {
        self.settings.host = Some(host.into());
        self
    }

    /// How long a call waits for the server, including the time to connect. From 10 ms to an hour.
    ///
    /// Defaults to 2 s.
    pub fn call_limit(mut self, limit: Duration) -> Self {
        self.settings.call_limit = limit;
        self
    }

    /// Makes the dispatches of this runner's [client](super::TaskRunner::client) durable, like
    /// [`ClientBuilder::wait_for_replicas`](super::ClientBuilder::wait_for_replicas).
    ///
    /// Defaults to 0: the primary's acknowledgement is enough.
    pub fn wait_for_replicas(mut self, replicas: u32) -> Self {
        self.settings.wait_for_replicas = replicas;
        self
    }

    /// How many connections the calls of this runner's [client](super::TaskRunner::client) use at once, like
    /// [`ClientBuilder::max_connections`](super::ClientBuilder::max_connections). The runner's own are not counted.
    ///
    /// Defaults to 8.
    pub fn max_client_connections(mut self, connections: u32) -> Self {
        self.settings.max_connections = connections;
        self
    }

    /// How long running tasks may go on undisturbed during a [stop](super::TaskRunner::stop), before they are
    /// [asked to end](Context::is_cancelled). They are asked at the latest a second before the grace period ends, or
    /// halfway through one of less than two seconds. So `Duration::MAX` gives them nearly all of it.
    ///
    /// Defaults to zero: they are asked at once.
    pub fn interrupt_after(mut self, time: Duration) -> Self {
        self.settings.interrupt_after = time;
        self
    }

    /// How long a task without a [timeout](Task::timeout), or a callback on a worker, may run before it counts as hung.
    /// This only affects [`health`](super::TaskRunner::health), the metrics and `taskrunner problems`: the task keeps running.
    ///
    /// Defaults to 10 minutes.
    pub fn hung_after(mut self, time: Duration) -> Self {
        self.settings.hung_after = time;
        self
    }

    /// Calls this for a task that is not tried again: its retries are used up, its error [says so](super::Retry::never),
    /// its message cannot be read, or no instance has known it and read its payload for an hour.
    /// If the callback returns `Ok`, the task has ended.
    ///
    /// After an error or a panic it is called again after the reclaim delay, up to
    /// [`failed_task_tries`](Self::failed_task_tries) times. Then the task becomes a dead letter, in the stream
    /// `<stream>:dead`; without a callback it does so at once. The callback is called on a worker thread.
    ///
    /// Between calls the task is listed as failing. They use no attempt, and the dead letter has the handler's error.
    ///
    /// Defaults to no callback.
    pub fn on_failed_task<E>(
        mut self,
        callback: impl Fn(&FailedTask<'_>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self
    where
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        self.setters.note("on_failed_task");
        self.failed_task_callback = Some(Box::new(move |failed| callback(failed).map_err(Into::into)));
        self
    }

    /// How often the callback for failed tasks is called for one task, until it succeeds.
    ///
    /// Defaults to 5.
    pub fn failed_task_tries(mut self, tries: u32) -> Self {
        self.settings.failed_task_tries = tries;
        self
    }

    /// Calls this on a worker thread just before the worker makes a task a dead letter. Unlike
    /// [`on_failed_task`](Self::on_failed_task) it only observes: the dead letter is stored even if it panics.
    ///
    /// Calls are never dropped, and a crash can repeat one. Entries that no worker receives, because they are too large
    /// or are unreadable delayed tasks, are only reported to [`on_error`](Self::on_error).
    ///
    /// Defaults to no callback.
    pub fn on_dead_letter(mut self, callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static) -> Self {
        self.setters.note("on_dead_letter");
        self.hooks.dead_letter = Some(Box::new(callback));
        self
    }

    /// Which dead letters the leader keeps. The limits apply to all dead letters of the queue, so use the same ones on
    /// every instance and in every group that shares it.
    ///
    /// The leader checks once a minute, and reports deletions to the log and [`on_error`](Self::on_error). If no runner
    /// has ever served a queue, its dead letters stay.
    ///
    /// Defaults to 30 days and 100,000 dead letters, except that those written in format 1 are kept indefinitely.
    pub fn dead_letter_retention(mut self, retention: Retention) -> Self {
        self.settings.retention = retention;
        self
    }

    /// Calls this on the leader after each [measurement](Self::measure_every) in which the predicted wait is longer
    /// than the threshold. It is called on a thread for callbacks.
    ///
    /// Defaults to no callback.
    pub fn on_long_queue(
        mut self,
        threshold: Duration,
        callback: impl FnMut(&Measurement) + Send + 'static,
    ) -> Self {
        self.setters.note("on_long_queue");
        self.settings.long_queue = Some(threshold);
        self.callbacks.long_queue = Some(Box::new(callback));
        self
    }

    /// Calls this on the leader after each measurement, for example to export metrics. It is called on a thread for
    /// callbacks.
    ///
    /// Defaults to no callback.
    pub fn on_measured(mut self, callback: impl FnMut(&Measurement) + Send + 'static) -> Self {
        self.setters.note("on_measured");
        self.callbacks.measured = Some(Box::new(callback));
        self
    }

    /// Calls this for each error, including those of tasks and of the election. It is called on a thread of its own,
    /// so a slow callback delays nothing else. But if more than 256 errors wait for it, new ones are dropped and
    /// [counted](super::Activity::missed).
    ///
    /// Defaults to no callback.
    pub fn on_error(mut self, callback: impl FnMut(&Error) + Send + 'static) -> Self {
        self.setters.note("on_error");
        self.callbacks.error = Some(Box::new(callback));
        self
    }

    /// How often the leader collects the timings and predicts the wait. From 10 ms to a day.
    ///
    /// Defaults to a minute.
    pub fn measure_every(mut self, every: Duration) -> Self {
        self.settings.measure_every = every;
        self
    }

    /// Lets the leader size each instance's pool within `workers`, so that tasks start within `target_wait`.
    ///
    /// The group needs its busy workers, and enough more to start the waiting tasks within half the target. It runs the
    /// highest need of the last twelve decisions, so by default it grows within 5 s and shrinks after a minute. No task is
    /// interrupted. For a target below 10 s, set [`decide_every`](Self::decide_every) to half of it.
    ///
    /// The pool grows only if the present one would take half the target or more, or to keep a worker free beside capped queues.
    /// A backlog can take it to its maximum, so
    /// choose one that your database and other services can bear.
    ///
    /// Set it on every instance, since any of them can lead. Until a leader decides, an instance runs
    /// [`workers`](Self::workers), or the nearest number in the range. The [guide](crate::guide::workers#scaling-with-the-load)
    /// has the details.
    ///
    /// [`start`](Self::start) refuses a range that is empty or not within 1 to 10,000, a target of zero, and a
    /// [`capacity`](Self::capacity) policy beside it.
    ///
    /// Defaults to a fixed pool.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::TaskRunner;
    ///
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop").autoscale(2..=32, Duration::from_secs(10));
    /// ```
    pub fn autoscale(mut self, workers: RangeInclusive<u32>, target_wait: Duration) -> Self {
        self.settings.autoscale = Some(Autoscale { workers, target_wait });
        self
    }

    /// Decides by your own rule how many workers each instance runs. To follow the load, use [`autoscale`](Self::autoscale)
    /// instead. The leader calls the policy, and all instances apply its result at once, each up to its
    /// [`max_workers`](Self::max_workers).
    ///
    /// Give either all instances of a group a policy, or none of them: a leader without a policy withdraws an earlier
    /// leader's decision, and each instance runs its own [number](Self::workers) of workers again. They also do so while a Go
    /// instance leads.
    ///
    /// The policy runs on its own thread, and the last decision stands until it returns. A call that takes more than
    /// 5 s is reported to the log and [`on_error`](Self::on_error).
    ///
    /// Defaults to no policy.
    pub fn capacity(mut self, policy: impl Fn(&Load) -> u32 + Send + Sync + 'static) -> Self {
        self.setters.note("capacity");
        self.policy = Some(Box::new(policy));
        self
    }

    /// How often the leader decides on the capacity. From 10 ms to a day.
    ///
    /// Defaults to 5 s.
    pub fn decide_every(mut self, every: Duration) -> Self {
        self.settings.decide_every = every;
        self
    }

    /// Sets options of the [elector](election::Builder), except the leader work, which the task runner needs for
    /// itself. A second call replaces all options of the first, with a warning.
    ///
    /// The leader's chores, such as enqueuing delayed tasks, wait at most 5 s for `on_promote`. A `heartbeat` watches
    /// neither them nor the tasks, but only a job that you run beside them. So once `on_promote` has called `alive()`,
    /// such a job must keep calling it.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::TaskRunner;
    ///
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "example")
    ///     .election(|elector| elector.ttl(Duration::from_secs(2)).wait(Duration::from_secs(2)));
    /// ```
    pub fn election(
        mut self,
        options: impl FnOnce(election::Builder) -> election::Builder + 'static,
    ) -> Self {
        self.setters.note("election");
        self.election = Some(Box::new(options));
        self
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("group", &self.group)
            .field("settings", &self.settings)
            .field("tasks", &self.handlers.iter().map(|handler| handler.task.name()).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
