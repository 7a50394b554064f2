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
use super::task_runner::TaskRunner;
use super::worker::running::handler::Handler;
use crate::base::SetterCalls;
use crate::election::{self, RedisStore};
use crate::schedule::Schedule;

/// Configures a [`TaskRunner`]: its handlers, schedules, workers and queues.
///
/// Get one from [`TaskRunner::builder`], add a handler for each task with [`task`](Self::task), and call
/// [`start`](Self::start). Every option has a default.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Builder, Context, Schedule, Task, TaskResult, TaskRunner};
///
/// fn report(_: &Context, about: String) -> TaskResult {
///     println!("a report on {about}");
///     Ok(())
/// }
///
/// fn configure(url: &str) -> Builder {
///     let task = Task::new("report").retries(3).timeout(Duration::from_secs(60));
///     TaskRunner::builder(url, "shop")
///         .task(&task, report)
///         .periodic(&task, "sales", Schedule::cron("0 3 * * *", "Europe/Berlin"))
///         .workers(4)
///         .on_error(|error| eprintln!("{error}"))
/// }
///
/// // A program calls `configure(url).start()`, and keeps the runner. A test needs no server:
/// let client = configure("redis://unused").for_test()?;
/// client.dispatch("report", "stock")?;
/// assert_eq!(client.run_all()?, 1);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
///
/// [`TaskRunner`](TaskRunner#examples) has a whole program, and its `cargo add` lines.
///
/// # Methods by purpose
///
/// | To | Use |
/// |---|---|
/// | start the runner, or test it | [`start`](Self::start), [`for_test`](Self::for_test) |
/// | add tasks and schedules | [`task`](Self::task), [`periodic`](Self::periodic), [`task_with_result`](Self::task_with_result), [`declare`](Self::declare) |
/// | size the pool | [`workers`](Self::workers), [`autoscale`](Self::autoscale) |
/// | serve several queues | [`add_queue`](Self::add_queue), [`queue`](Self::queue), [`strict_priority`](Self::strict_priority) |
/// | handle failures | [`on_error`](Self::on_error), [`on_dead_letter`](Self::on_dead_letter), [`on_failed_task`](Self::on_failed_task) |
/// | trace and measure | [`middleware`](Self::middleware), [`on_dispatch`](Self::on_dispatch), [`on_long_queue`](Self::on_long_queue) |
/// | choose when a stop asks tasks to end | [`interrupt_after`](Self::interrupt_after) |
/// | tune the use of Redis | [`call_limit`](Self::call_limit), [`wait_for_replicas`](Self::wait_for_replicas), [`election`](Self::election) |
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

/// # Starting
impl TaskRunner {
    /// Configures a runner of this group. `store` is a Redis URL or a [`RedisStore`].
    ///
    /// Add handlers with [`Builder::task`], and then call [`Builder::start`].
    ///
    /// # Examples
    ///
    /// See [the program above](Self#examples).
    ///
    /// The compiler warns about a runner that is not kept, since it would stop at once:
    ///
    /// ```compile_fail
    /// # #![deny(unused_must_use)]
    /// taskrunner::runner::TaskRunner::builder("redis://127.0.0.1/", "example").start()?;
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "new")]
    pub fn builder<S>(store: S, group: impl Into<String>) -> Builder
    where
        S: TryInto<RedisStore>,
        S::Error: Into<election::Error>,
    {
        Builder::new(store.try_into().map_err(Into::into), group.into())
    }
}

impl Builder {
    fn new(store: Result<RedisStore, election::Error>, group: String) -> Self {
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
}

/// # Tasks and schedules
impl Builder {
    /// Adds a task and its *handler*, the function that runs it. The handler gets the payload, read from JSON.
    ///
    /// `task` is a [`Task`], or just a name for the default options. The error can be anything that converts into
    /// `Box<dyn Error + Send + Sync>`, such as a `String`, an `io::Error` or an `anyhow::Error`. In a closure, name that type,
    /// for example with `-> TaskResult`.
    ///
    /// The handler is called on a worker thread and may take any time: heartbeats keep other instances from the task.
    /// The task has succeeded if it returns `Ok`, unless it was [told to end](Context#ending-early). After an error or a panic it
    /// is tried again, see [`Task::retries`].
    ///
    /// A task that has succeeded can run again if its process dies before that is acknowledged.
    ///
    /// A [bare name](crate::guide::options#bare-names) keeps the options that a task was dispatched with.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicU64, Ordering};
    /// use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};
    ///
    /// fn parse(_: &Context, text: String) -> anyhow::Result<()> {
    ///     println!("{}", text.parse::<u64>()?);
    ///     Ok(())
    /// }
    ///
    /// // All workers call the same closure, so it can share state such as a database pool.
    /// let total = Arc::new(AtomicU64::new(0));
    /// let shared = Arc::clone(&total);
    /// let client = TaskRunner::builder("redis://unused", "shop")
    ///     .task(Task::new("parse").retries(0), parse)
    ///     .task("add", move |_: &Context, cents: u64| -> TaskResult {
    ///         shared.fetch_add(cents, Ordering::Relaxed);
    ///         Ok(())
    ///     })
    ///     .for_test()?;
    ///
    /// client.dispatch("add", &1250)?;
    /// client.run_all()?;
    /// assert_eq!(total.load(Ordering::Relaxed), 1250);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "handler", alias = "register")]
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

    /// Dispatches a task on a [`Schedule`], once in the whole group, whichever instances run. For schedules that come and go
    /// while the program runs, use [`Client::set_schedule`](super::Client::set_schedule) instead.
    ///
    /// The task must be [added](Self::task) or [declared](Self::declare) here, too. Its options can stand there or here, and
    /// [`start`](Self::start) fails if they conflict. If it has several schedules, give each a [name](Schedule::name).
    ///
    /// A schedule runs while any live instance declares it. If their definitions differ, that of the instance that
    /// started last applies. The previous one returns when that instance stops, or up to 25 s after it crashes.
    /// A schedule that none declares keeps its state for a day.
    ///
    /// [`start`](Self::start) fails if the schedule is invalid, or its payload does not fit the handler. It warns if the payload
    /// gives no usable key for the task's limits or coalescing.
    ///
    /// # Missed occurrences
    ///
    /// Even with a leader, an occurrence is [missed](super::Missed) if Redis is out of memory, or the leader is over a minute late.
    /// With `Missed::All`, a unique task runs its missed occurrences one after another, and skips those that come due meanwhile.
    ///
    /// After a graceful stop, the next leader dispatches what its predecessor has left. If it was already running, it also
    /// dispatches what came due during a handover of up to a second. So a rolling deploy misses nothing, provided that a standby
    /// hears of the release, and that a live instance declares the schedule throughout. There are three exceptions:
    ///
    /// - A unique task runs only the first of these occurrences, unless it has `Missed::All`.
    /// - They are missed if the schedule is over a minute behind, or a leader has found Redis out of memory in the last minute.
    /// - They are missed if the new leader cannot read the earlier terms for 5 s, as when a cluster's node is down.
    ///
    /// If the server's clock is set back, no occurrence is repeated. But if it goes back by more than five minutes and more than
    /// the schedule's interval, the schedule restarts from the new time. A stored one does so only when you set or resume it.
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
    #[doc(alias = "cron", alias = "schedule", alias = "recurring")]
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

    /// Like [`task`](Self::task), for a handler that returns a value for which the producer can [wait](TaskWithResult::wait).
    ///
    /// # Examples
    ///
    /// See [`Task::returning`].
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

    /// Declares a task that this instance dispatches but does not run. To run it too, use [`task`](Self::task) instead.
    ///
    /// If it fetches such a task, it returns it at once for the other instances. That takes time, so it is better if
    /// all instances of a group run all its tasks.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Task, TaskRunner};
    ///
    /// // Other instances serve the queue "video".
    /// let encode = Task::<String>::new("encode").queue("video");
    /// let client = TaskRunner::builder("redis://unused", "shop").declare(&encode).for_test()?;
    /// client.dispatch("encode", "intro.mov")?;
    /// assert_eq!(client.dispatched_to("video", &encode), ["intro.mov"]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn declare(mut self, task: impl Into<AnyTask>) -> Self {
        self.declared.push(task.into());
        self
    }
}

/// # Workers
impl Builder {
    /// How many tasks run at once on this instance, each on a thread of its own. For a pool that follows the load, use
    /// [`autoscale`](Self::autoscale).
    ///
    /// Defaults to 10.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[doc(alias = "concurrency", alias = "threads")]
    pub fn workers(mut self, workers: u32) -> Self {
        self.settings.workers = workers;
        self
    }

    /// Lets the leader size each instance's pool within `workers`, so that tasks start within `target_wait`.
    ///
    /// By default, the pool grows within 5 s and shrinks after a minute. No task is interrupted. For a target
    /// below 10 s, set [`decide_every`](Self::decide_every) to half of it.
    ///
    /// A backlog can take the pool to its maximum, so choose one that your database and other services can bear.
    ///
    /// Set it on every instance, since any of them can lead. Until a leader decides, an instance runs
    /// [`workers`](Self::workers), or the nearest number in the range. The
    /// [guide](crate::guide::workers#scaling-with-the-load) has a complete program.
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
    ///
    /// # How the leader decides
    ///
    /// The group *needs* its busy workers, and enough more to start the waiting tasks within half the target.
    /// It runs the highest need of the last twelve decisions.
    ///
    /// The pool grows only if the present one is too slow, or to keep a worker free beside capped queues.
    /// To judge its speed, the leader adds up three times: how long the oldest task has waited, how long
    /// the pool would take to start the rest, and the time until the next decision.
    /// The pool grows if that sum reaches half the target. So a longer target gives a smaller
    /// and steadier pool.
    ///
    /// The rule assumes that more workers get more done, even if your tasks wait for a CPU or an overloaded
    /// database. Its finer points are:
    ///
    /// - While a task has waited longer than the target, each decision doubles the pool, as far as the range,
    ///   the queue's cap and the tasks allow.
    /// - A task counts as waiting only if a further worker could start it. So a paused, capped or unserved
    ///   queue does not inflate the pool, and a limited task gets the workers that its limit can use.
    /// - Queues with [`max_workers`](super::Queue::max_workers) may occupy the whole pool. It then gets one
    ///   more worker for the other queues, whatever the target. So that rule never asks for more than the sum
    ///   of those caps, plus one.
    /// - A worker counts as busy until its task is acknowledged, so thousands of very short tasks a second get
    ///   more workers than they need.
    /// - All instances get the same number, from the leader's range. Each keeps it within its own range, and
    ///   any [`max_workers`](Self::max_workers). A stopping instance counts as having no workers.
    /// - A new leader continues from the last decision.
    /// - While the leader cannot read a queue, the pool does not shrink below its earlier size, for up to 120
    ///   decisions.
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
    /// An instance runs at least one worker. Avoid a policy that follows the queue's length: it shrinks the pool
    /// as soon as that has caught up, and so keeps swinging.
    ///
    /// The policy runs on its own thread, and the last decision stands until it returns. A call that takes more than
    /// 5 s is reported to the log and [`on_error`](Self::on_error).
    ///
    /// Defaults to no policy.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::TaskRunner;
    ///
    /// // The instances share 60 database connections.
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop")
    ///     .max_workers(60)
    ///     .capacity(|load| 60 / load.instances);
    /// ```
    pub fn capacity(mut self, policy: impl Fn(&Load) -> u32 + Send + Sync + 'static) -> Self {
        self.setters.note("capacity");
        self.policy = Some(Box::new(policy));
        self
    }

    /// The most workers that this instance runs, whatever the leader decides by [`autoscale`](Self::autoscale) or
    /// [`capacity`](Self::capacity). For a fixed pool, set only [`workers`](Self::workers).
    ///
    /// Defaults to [`workers`](Self::workers), or to the maximum of [`autoscale`](Self::autoscale).
    ///
    /// # Examples
    ///
    /// See [`capacity`](Self::capacity).
    pub fn max_workers(mut self, workers: u32) -> Self {
        self.settings.max_workers = Some(workers);
        self
    }

    /// How often the leader decides on the capacity. From 10 ms to a day.
    ///
    /// Defaults to 5 s.
    pub fn decide_every(mut self, every: Duration) -> Self {
        self.settings.decide_every = every;
        self
    }

    /// How long running tasks may go on undisturbed during a [stop](TaskRunner::stop), before they are
    /// [asked to end](Context::is_cancelled). They are asked at the latest a second before the grace period ends, or
    /// halfway through one of less than two seconds. So `Duration::MAX` gives them nearly all of it.
    ///
    /// Defaults to half the grace period, and at most 30 s. By default, a run that has
    /// [saved a checkpoint](Context::save_checkpoint) is asked at once, since the next one continues from there.
    pub fn interrupt_after(mut self, time: Duration) -> Self {
        self.settings.interrupt_after = Some(time);
        self
    }
}

/// # Queues
impl Builder {
    /// Serves another queue, with the same workers. The instances of a group may serve different queues, each up to 100.
    ///
    /// Each queue that an instance serves takes three threads, and each further queue of the group one more on the
    /// leader. On a cluster, or on an instance that caps any queue, each also takes a fourth thread and a connection.
    /// A queue takes one more thread once it stores something beside its tasks, such as results or follow-ups for other queues.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Queue, Task, TaskResult, TaskRunner};
    ///
    /// let mail = Task::<String>::new("mail").queue("urgent");
    /// let client = TaskRunner::builder("redis://unused", "shop")
    ///     .add_queue(Queue::named("urgent").weight(6)) // Six in ten tasks, while all queues have some.
    ///     .queue(Queue::default().weight(3))
    ///     .add_queue("bulk")
    ///     .task(&mail, |_: &Context, _| TaskResult::Ok(()))
    ///     .for_test()?;
    ///
    /// mail.dispatch(&client, "ada")?;
    /// assert_eq!(client.run_all()?, 1); // Without its `add_queue`, this would fail.
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "priority")]
    pub fn add_queue(mut self, queue: impl Into<Queue>) -> Self {
        self.settings.added_queues.push(queue.into());
        self
    }

    /// Sets the main queue, which gets the tasks that [name no other](Task::queue). To serve a further one, use
    /// [`add_queue`](Self::add_queue).
    ///
    /// This instance serves the main queue unless its [weight](Queue::weight) is 0.
    ///
    /// Defaults to the group's own, see [`Queue::default`].
    ///
    /// # Examples
    ///
    /// See [`add_queue`](Self::add_queue).
    pub fn queue(mut self, queue: Queue) -> Self {
        self.settings.queue = queue;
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
}

/// # Failures
impl Builder {
    /// Calls this for each error, including those of tasks and of the election. To hear only of tasks that have failed for
    /// good, use [`on_dead_letter`](Self::on_dead_letter).
    ///
    /// It is called on a thread of its own, so a slow callback delays nothing else. But if more than 256 errors wait for it,
    /// new ones are dropped and [counted](super::Activity::missed).
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn on_error(mut self, callback: impl FnMut(&Error) + Send + 'static) -> Self {
        self.setters.note("on_error");
        self.callbacks.error = Some(Box::new(callback));
        self
    }

    /// Calls this just before a task becomes a dead letter, for example to raise an alert. To store such tasks yourself, use
    /// [`on_failed_task`](Self::on_failed_task) instead.
    ///
    /// It runs on the worker's thread and only observes: the dead letter is stored even if it panics.
    ///
    /// Calls are never dropped, and a crash can repeat one. Entries that no worker receives, because they are too large
    /// or are unreadable delayed tasks, are only reported to [`on_error`](Self::on_error).
    ///
    /// [After an outage](#after-a-freeze-or-an-outage), it can get a task that runs again elsewhere.
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::mpsc;
    /// use taskrunner::runner::{Context, Task, TaskRunner};
    ///
    /// let (alert, alerts) = mpsc::channel();
    /// let client = TaskRunner::builder("redis://unused", "shop")
    ///     .task(Task::new("charge").retries(0), |_: &Context, _order: u64| Err("the card has expired"))
    ///     .on_dead_letter(move |failed| _ = alert.send(failed.id().to_owned()))
    ///     .for_test()?;
    ///
    /// let id = client.dispatch("charge", &17)?;
    /// assert!(client.run_all().is_err());
    /// assert_eq!(alerts.try_recv()?, id);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn on_dead_letter(mut self, callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static) -> Self {
        self.setters.note("on_dead_letter");
        self.hooks.dead_letter = Some(Box::new(callback));
        self
    }

    /// Hands a task that has failed for good to this callback, **instead of** keeping a dead letter. To be told and keep the
    /// dead letter, use [`on_dead_letter`](Self::on_dead_letter).
    ///
    /// It is called for a task that is not tried again: its retries are used up, its error [says so](super::Retry::never),
    /// its message cannot be read, or no instance has known it and read its payload for an hour.
    /// If the callback returns `Ok`, the task has ended.
    ///
    /// It can get [a task that runs again elsewhere](#after-a-freeze-or-an-outage), or has succeeded there.
    ///
    /// After an error or a panic it is called again after the reclaim delay, up to
    /// [`failed_task_tries`](Self::failed_task_tries) times. Then the task becomes a dead letter, in the stream
    /// `<stream>:dead`; without a callback it does so at once. The callback is called on a worker thread.
    ///
    /// Between calls the task is listed as failing. They use no attempt, and the dead letter has the handler's error.
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{fs::File, io::Write};
    /// use taskrunner::runner::TaskRunner;
    ///
    /// // If the file cannot be written, the task still becomes a dead letter.
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop").on_failed_task(|failed| {
    ///     let line = format!("{} {:?} {:?}\n", failed.id(), failed.name(), failed.payload());
    ///     let mut file = File::options().create(true).append(true).open("failed-tasks.log")?;
    ///     file.write_all(line.as_bytes())?;
    ///     file.sync_all()
    /// });
    /// ```
    ///
    /// # After a freeze or an outage
    ///
    /// These rules also apply to [`on_dead_letter`](Self::on_dead_letter).
    ///
    /// The callback is not called once a heartbeat has found that the task is no longer this instance's. A
    /// worker that was frozen or cut off for the reclaim delay asks Redis first. During an outage it waits for
    /// the answer, until a stop [interrupts](Self::interrupt_after) the running tasks.
    ///
    /// - When that wait begins, the log and [`on_error`](Self::on_error) get an error of kind `Transient`,
    ///   whose source is the task's failure.
    /// - On a cluster, a new thread takes the waiting worker's place, so a dead node holds up only its own
    ///   queues. The callback can then overlap a task of that thread.
    ///
    /// A worker that is in doubt does call it, although the task may run again elsewhere or have succeeded
    /// there. No dead letter is stored then. That happens in these cases:
    ///
    /// - Redis refuses to answer, the runner stops first, or the worker freezes during the callback.
    /// - Redis has restarted or failed over since the task began, and so may have lost it. A move of the queue
    ///   to another node of a cluster looks the same. If your Redis user lacks `+info`, any new connection
    ///   counts as a restart.
    ///
    /// If somebody deletes the queue's stream while the worker is away, its task can look taken over. The
    /// failure then reaches only the log and `on_error`.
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

    /// Which dead letters the leader keeps. The limits apply to all dead letters of the queue, so use the same ones on
    /// every instance and in every group that shares it.
    ///
    /// The leader checks once a minute, and reports deletions to the log and [`on_error`](Self::on_error). If no runner
    /// has ever served a queue, its dead letters stay.
    ///
    /// Defaults to keeping them all, until somebody requeues or deletes them.
    pub fn dead_letter_retention(mut self, retention: Retention) -> Self {
        self.settings.retention = Some(retention);
        self
    }
}

/// # Tracing and monitoring
impl Builder {
    /// Wraps every task in this function, which calls [`next.run()`](Next::run) to continue. What it returns is the
    /// task's result. The middleware that is added first is the outermost.
    ///
    /// Returning `Ok` without calling `next.run()` acknowledges the task without running it.
    ///
    /// Middleware runs on the worker's thread and counts towards the task's timeout. If it panics, the attempt fails.
    /// It is not called for unknown tasks or unreadable payloads.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::mpsc;
    /// use taskrunner::runner::{Context, TaskResult, TaskRunner};
    ///
    /// let (log, lines) = mpsc::channel();
    /// let client = TaskRunner::builder("redis://unused", "shop")
    ///     .on_dispatch(|_task, headers| _ = headers.insert("trace".into(), "4bf9".into()))
    ///     .middleware(move |context, next| {
    ///         let result = next.run();
    ///         let trace = context.header("trace").unwrap_or("none");
    ///         log.send(format!("{} in trace {trace}: {result:?}", context.task())).ok();
    ///         result
    ///     })
    ///     .task("ping", |_: &Context, ()| TaskResult::Ok(()))
    ///     .for_test()?;
    ///
    /// client.dispatch("ping", &())?;
    /// client.run_all()?;
    /// assert_eq!(lines.try_recv()?, "ping in trace 4bf9: Ok(())");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "interceptor")]
    pub fn middleware(
        mut self,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> Self {
        self.hooks.middleware.push(Box::new(middleware));
        self
    }

    /// Adds a hook to the runner's client, like [`ClientBuilder::on_dispatch`](super::ClientBuilder::on_dispatch). It also
    /// sees follow-ups, with the headers that they inherit, but no periodic tasks.
    ///
    /// # Examples
    ///
    /// See [`middleware`](Self::middleware).
    pub fn on_dispatch(
        mut self,
        hook: impl Fn(&str, &mut BTreeMap<String, String>) + Send + Sync + 'static,
    ) -> Self {
        self.dispatch_hooks.add(hook);
        self
    }

    /// Calls this on the leader after each [measurement](Self::measure_every) in which the predicted wait is longer
    /// than the threshold. It is called on a thread for callbacks.
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::TaskRunner;
    ///
    /// let builder = TaskRunner::builder("redis://127.0.0.1/", "shop")
    ///     .on_long_queue(Duration::from_secs(300), |measured| {
    ///         eprintln!("{} tasks, and a wait of {:?}", measured.length, measured.predicted_wait);
    ///     });
    /// ```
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
    ///
    /// # Examples
    ///
    /// See [`on_long_queue`](Self::on_long_queue), whose callback gets the same argument.
    pub fn on_measured(mut self, callback: impl FnMut(&Measurement) + Send + 'static) -> Self {
        self.setters.note("on_measured");
        self.callbacks.measured = Some(Box::new(callback));
        self
    }

    /// How often the leader collects the timings and predicts the wait. From 10 ms to a day.
    ///
    /// Defaults to a minute.
    pub fn measure_every(mut self, every: Duration) -> Self {
        self.settings.measure_every = every;
        self
    }

    /// How long a task without a [timeout](Task::timeout), or a callback on a worker, may run before it counts as hung.
    /// This only affects [`health`](TaskRunner::health), the metrics and `taskrunner problems`: the task keeps running.
    ///
    /// Defaults to 10 minutes.
    pub fn hung_after(mut self, time: Duration) -> Self {
        self.settings.hung_after = time;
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
}

/// # Redis and the election
///
/// Most programs keep these defaults.
impl Builder {
    /// How long one Redis call waits for the server, including the time to connect. From 10 ms to an hour. To limit a task,
    /// use [`Task::timeout`].
    ///
    /// Defaults to 2 s.
    pub fn call_limit(mut self, limit: Duration) -> Self {
        self.settings.call_limit = limit;
        self
    }

    /// Demands replicas for the dispatches of this runner's [client](TaskRunner::client), like
    /// [`ClientBuilder::wait_for_replicas`](super::ClientBuilder::wait_for_replicas).
    ///
    /// Defaults to 0.
    pub fn wait_for_replicas(mut self, replicas: u32) -> Self {
        self.settings.wait_for_replicas = replicas;
        self
    }

    /// How many connections the calls of this runner's [client](TaskRunner::client) use at once, like
    /// [`ClientBuilder::max_connections`](super::ClientBuilder::max_connections). The runner's own are not counted.
    ///
    /// Defaults to 8.
    pub fn max_client_connections(mut self, connections: u32) -> Self {
        self.settings.max_connections = connections;
        self
    }

    /// How many threads fetch tasks, each with its own connection and consumer.
    ///
    /// Defaults to 1. If [`batch`](Self::batch) is not set either, a runner with several queues may open a second connection
    /// for a backlog on a distant server, and keep two smaller fetches in flight.
    pub fn fetchers(mut self, fetchers: u32) -> Self {
        self.settings.fetchers = Some(fetchers);
        self
    }

    /// How many tasks one fetch asks for at most. For a group of tasks with a final one, see
    /// [`Client::batch`](super::Client::batch) instead.
    ///
    /// It never asks for more than idle workers can begin, plus those that the workers will finish within 20 ms and two
    /// round trips at their present speed. A fetched task that has not started after half a second is handed back to the group.
    ///
    /// Whatever this is, a reply has at most 100 tasks, or 1 MiB plus 20 tasks. A fetch of more than 100, or from
    /// several queues, takes a script that counts the bytes, and about three times as much of the server's time for each task.
    ///
    /// After large tasks, a fetch asks for fewer. A task that was handed back runs before newer ones, on the next free
    /// worker of any instance. `XPENDING` lists both prefetched and handed-back tasks.
    ///
    /// Defaults to 100, or to at most 2,500 if even the fastest fetch has taken half a millisecond or more.
    #[doc(alias = "prefetch")]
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
