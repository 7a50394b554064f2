//! Dispatching tasks and looking at the queue, from any process, with or without workers.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, iter};

use serde::Serialize;

use super::prepare::{Preparer, check_size, to_json, uuid};
use super::testing::TestQueue;
use crate::election::{self, RedisStore};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, Cancellation, DeadLetter, DeadLetterFilter, DelayedMessage, DelayedTaskInfo, FailingTask,
    PreparedTask, Requeued, ScheduleInfo, Stats, StoredSchedule, Task, TasksByName, by_name,
};
use crate::runner::settings::{Queue, Settings};
use crate::runner::store::{BoundedConnection, QueueStore};
use crate::runner::threads::StopSignal;

/// The longest delay. Up to this time a score, and an integer in Lua, are exact to the microsecond.
const MAX_DELAY: Duration = Duration::from_secs(200 * 365 * 24 * 60 * 60);
/// How many idle connections are kept.
const MAX_IDLE_CONNECTIONS: usize = 8;

/// Dispatches tasks to a group's queue, and reads the queue's state. It runs no tasks.
///
/// Clones share their connections: one for each call that is in progress, opened when it is needed. No call takes
/// longer than the [call limit](ClientBuilder::call_limit).
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
/// use taskrunner::runner::{Client, Task};
///
/// let hello = Task::<String>::new("hello");
/// let client = Client::builder("redis://127.0.0.1/", "example").connect()?;
/// hello.dispatch(&client, "world")?;
/// let later = hello.dispatch_after(&client, "later", Duration::from_secs(5))?;
/// assert!(client.cancel_delayed(&later)?);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[derive(Clone)]
pub struct Client(Arc<ClientState>);

struct ClientState {
    backend: Backend,
    group: String,
    queue: Queue,
    tasks: Arc<TasksByName<AnyTask>>,
    call_limit: Duration,
    /// How many replicas must confirm a dispatch.
    replicas: u32,
    /// Ends all calls when the client's task runner stops.
    stop: Arc<StopSignal>,
    idle_connections: Mutex<Vec<BoundedConnection>>,
}

/// Where the tasks go.
enum Backend {
    Redis(Arc<QueueStore>),
    /// The memory of a [`TestClient`](super::TestClient).
    Test(Arc<TestQueue>),
}

/// Configures a [`Client`]; see [`Client::builder`].
#[derive(Debug)]
#[must_use = "a builder does nothing before connect()"]
pub struct ClientBuilder {
    store: Result<RedisStore, election::Error>,
    group: String,
    settings: Settings,
    tasks: Vec<AnyTask>,
}

impl ClientBuilder {
    /// The queue. Defaults to the group's own, see [`Queue::default`].
    pub fn queue(mut self, queue: Queue) -> Self {
        self.settings.queue = queue;
        self
    }

    /// Adds a task that this client can dispatch by its name. If it is unique, the instances that run it need the same
    /// options.
    pub fn task(mut self, task: impl Into<AnyTask>) -> Self {
        self.tasks.push(task.into());
        self
    }

    /// How long a call waits for the server, including the time to connect. From 10 ms to an hour.
    ///
    /// Defaults to 2 s.
    pub fn call_limit(mut self, limit: Duration) -> Self {
        self.settings.call_limit = limit;
        self
    }

    /// Makes dispatching durable: it returns `Ok` only once this many replicas have the task. This covers single, bulk and
    /// delayed dispatch, and needs the `WAIT` command.
    ///
    /// If too few replicas confirm the task within most of the [call limit](Self::call_limit), the error is
    /// [`Unknown`](ErrorKind::Unknown): the task will run unless a failover loses it. Any replica may be promoted, so only
    /// waiting for all of them rules that out.
    ///
    /// Defaults to 0: the primary's acknowledgement is enough.
    pub fn wait_for_replicas(mut self, replicas: u32) -> Self {
        self.settings.wait_for_replicas = replicas;
        self
    }

    /// Checks the options. It does no network I/O: if the server cannot be reached, the first call fails.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an invalid URL or option.
    pub fn connect(self) -> Result<Client, Error> {
        self.settings.queue.check(&self.group)?;
        self.settings.check()?;
        let store = Arc::new(QueueStore::new(self.store?, &self.group, &self.settings.queue)?);
        let tasks = Arc::new(by_name(self.tasks)?);
        Ok(Client::new(store, &self.settings, tasks, Arc::default()))
    }
}

/// A delayed task that was dispatched.
#[derive(Clone, PartialEq, Eq)]
pub struct DelayedTask {
    id: String,
    due: SystemTime,
    entry: String,
}

impl DelayedTask {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// When it is due, by the server's clock, to the microsecond.
    #[must_use]
    pub fn due(&self) -> SystemTime {
        self.due
    }

    /// Its whole entry, as JSON. A program can store it and cancel the task later with [`Client::cancel_entry`].
    #[must_use]
    pub fn entry(&self) -> &str {
        &self.entry
    }
}

impl fmt::Debug for DelayedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rest of the entry is the user's payload.
        f.debug_struct("DelayedTask").field("id", &self.id).field("due", &self.due).finish_non_exhaustive()
    }
}

impl Client {
    /// Configures a client of this group's queue, on the server with this URL or in this store.
    pub fn builder<S>(store: S, group: impl Into<String>) -> ClientBuilder
    where
        S: TryInto<RedisStore>,
        S::Error: Into<election::Error>,
    {
        let store = store.try_into().map_err(Into::into);
        ClientBuilder { store, group: group.into(), settings: Settings::default(), tasks: Vec::new() }
    }

    pub(crate) fn new(
        store: Arc<QueueStore>,
        settings: &Settings,
        tasks: Arc<TasksByName<AnyTask>>,
        stop: Arc<StopSignal>,
    ) -> Self {
        let group = store.keys.group.clone();
        Self::with_backend(Backend::Redis(store), group, settings, tasks, stop)
    }

    /// A client that keeps all tasks in memory.
    pub(super) fn for_test(queue: Arc<TestQueue>) -> Self {
        let settings = Settings::default();
        Self::with_backend(Backend::Test(queue), "test".to_owned(), &settings, Arc::default(), Arc::default())
    }

    fn with_backend(
        backend: Backend,
        group: String,
        settings: &Settings,
        tasks: Arc<TasksByName<AnyTask>>,
        stop: Arc<StopSignal>,
    ) -> Self {
        let (queue, call_limit, replicas) =
            (settings.queue.clone(), settings.call_limit, settings.wait_for_replicas);
        let idle_connections = Mutex::default();
        Self(Arc::new(ClientState {
            backend,
            group,
            queue,
            tasks,
            call_limit,
            replicas,
            stop,
            idle_connections,
        }))
    }

    /// Adds a task to the queue, and returns the id of its entry in the stream.
    ///
    /// The task must be [declared](ClientBuilder::task). [`Task::dispatch`] does not need that, and checks the payload's
    /// type when it is compiled.
    ///
    /// # Errors
    ///
    /// - [`UnknownTask`](ErrorKind::UnknownTask) if the task was not declared.
    /// - [`Payload`](ErrorKind::Payload) if the payload cannot be written as JSON, or is too long.
    /// - [`Duplicate`](ErrorKind::Duplicate) for a unique task, if another one with its key has not ended.
    /// - [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent): the task was not dispatched.
    /// - [`Unknown`](ErrorKind::Unknown): it may have been dispatched, or may still be.
    ///
    /// On a cluster, the lock of a unique task can outlive an error if its node does not answer. The task is then a
    /// `Duplicate` until the lock expires.
    pub fn dispatch(&self, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        self.add(&self.task(task)?, payload)
    }

    /// Adds a task to the queue for each payload, much faster than one by one. Returns for each of them, in their order, its id or
    /// why it was not dispatched.
    ///
    /// Up to 1000 tasks are sent together, and each such part takes at most the [call limit](ClientBuilder::call_limit). If the
    /// connection fails or the server refuses a task, the tasks of the parts after that are not dispatched. So this is the
    /// result after a failure: some tasks have an id, some may have an [`Unknown`](ErrorKind::Unknown) outcome, and with any other
    /// error a task was not dispatched.
    ///
    /// # Errors
    ///
    /// For each task, those of [`dispatch`](Self::dispatch).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::{Client, ErrorKind};
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").task("mail").connect()?;
    /// let addresses = ["ada@example.com", "grace@example.com"];
    /// for (address, result) in addresses.iter().zip(client.dispatch_many("mail", addresses)) {
    ///     match result {
    ///         Ok(id) => println!("{address}: {id}"),
    ///         Err(error) if error.kind() == ErrorKind::Unknown => println!("{address} may get a mail: {error}"),
    ///         Err(error) => println!("{address} gets no mail: {error}"),
    ///     }
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        task: &str,
        payloads: impl IntoIterator<Item = impl Serialize>,
    ) -> Vec<Result<String, Error>> {
        match self.task(task) {
            Ok(task) => self.add_many(&task, payloads, |preparer, payload| preparer.prepare(&payload)),
            Err(error) => payloads.into_iter().map(|_| Err(error.clone())).collect(),
        }
    }

    /// Adds a task that goes to the queue after this delay, by the server's clock. At most 200 years.
    ///
    /// The group's leader moves it, never early, and usually less than a millisecond late. A unique task takes its lock at
    /// that time. If another one holds the lock, the task is dropped, which the leader reports to
    /// [`on_error`](crate::runner::Builder::on_error). The leader has to know that the task is unique, so run or
    /// [declare](crate::runner::Builder::declare) it on every instance.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch`](Self::dispatch) except `Duplicate`; [`Permanent`](ErrorKind::Permanent) for a longer
    /// delay.
    pub fn dispatch_after(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        self.add_after(&self.task(task)?, payload, delay)
    }

    /// Adds a task that goes to the queue at this time, by the server's clock. A time in the past means at once. At
    /// most 200 years after 1970.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch_after`](Self::dispatch_after).
    pub fn dispatch_at(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        self.add_at(&self.task(task)?, payload, time)
    }

    /// Cancels a task, wherever it is: in the queue, delayed, waiting for a retry, or running. Takes the id that
    /// [`dispatch`](Self::dispatch), [`DelayedTask::id`] and [`Context::id`](crate::runner::Context::id) return.
    ///
    /// A cancelled task is not tried again and does not become a dead letter, whatever it returns. If it is unique, another
    /// one can be dispatched: at once if it was removed, otherwise when it has ended.
    ///
    /// A task that runs should [end soon](crate::runner::Context::is_cancelled). It learns of this within milliseconds,
    /// or within 5 s if the message is lost. One that does not end is reported, see [`Task::timeout`]. Instances of the
    /// Go version let the task run on.
    ///
    /// A task that is delayed or was tried again has to be searched for, as does one that has ended: the more tasks wait, the
    /// longer that takes. [`cancel_delayed`](Self::cancel_delayed) is always fast.
    ///
    /// If several groups share a queue, a task that this group has not fetched is removed for all of them. On a cluster, a
    /// delayed task that is cancelled at the moment at which it is due may run nevertheless.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent); [`Unknown`](ErrorKind::Unknown) if
    /// no reply came: try again.
    pub fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        match &self.0.backend {
            Backend::Redis(_) => self.with_store(|store, connection| store.cancel(connection, id)),
            Backend::Test(queue) => Ok(queue.cancel(id)),
        }
    }

    /// Cancels a delayed task. Returns true if it was still delayed, and will never run; false if it had gone to the
    /// queue or was cancelled before.
    ///
    /// On a cluster, a task that is cancelled at the moment at which it is due may run nevertheless.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent); [`Unknown`](ErrorKind::Unknown) if
    /// no reply came: try again.
    pub fn cancel_delayed(&self, delayed: &DelayedTask) -> Result<bool, Error> {
        self.cancel_entry(&delayed.entry)
    }

    /// Cancels a delayed task by its [entry](DelayedTask::entry), like [`cancel_delayed`](Self::cancel_delayed).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed).
    pub fn cancel_entry(&self, entry: &str) -> Result<bool, Error> {
        if let Backend::Test(queue) = &self.0.backend {
            let id = DelayedMessage::parse(entry.as_bytes()).map(|delayed| delayed.id.into_owned());
            return Ok(id.is_ok_and(|id| queue.cancel(&id) == Cancellation::Removed));
        }
        self.with_store(|store, connection| store.cancel_entry(connection, entry))
    }

    /// Reads the state of the group and its queue. It takes at most the [call limit](ClientBuilder::call_limit), and 2
    /// s to look up the leader.
    ///
    /// A queue or a group that does not exist yet is empty.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and [`Permanent`](ErrorKind::Permanent):
    /// the server does not answer, or a key has an unexpected type. Nothing was changed.
    pub fn stats(&self) -> Result<Stats, Error> {
        let leader = self.store()?.leader()?;
        self.with_store(|store, connection| store.stats(connection, leader))
    }

    /// Lists at most `limit` delayed tasks, the one that is due first at the beginning.
    ///
    /// Many or large ones take several calls, each within the [call limit](ClientBuilder::call_limit).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn delayed(&self, limit: u32) -> Result<Vec<DelayedTaskInfo>, Error> {
        self.with_store(|store, connection| store.delayed(connection, limit))
    }

    /// Lists at most `limit` failed tasks that wait for their next attempt, the one that is due first at the beginning. If some
    /// become due while many are read, a task can be missing.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn failing(&self, limit: u32) -> Result<Vec<FailingTask>, Error> {
        self.with_store(|store, connection| store.failing(connection, limit))
    }

    /// Tries failed tasks now that wait for their next attempt: all, or those with this name. Returns how many.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may be tried already. Call it again for the rest.
    pub fn retry_now(&self, task: Option<&str>) -> Result<u64, Error> {
        self.with_store(|store, connection| store.retry_now(connection, task))
    }

    /// Lists at most `limit` of the dead letters that the filter selects, the newest at the beginning. These are the tasks
    /// that were given up and that no [callback](crate::runner::Builder::on_failed_task) took care of.
    ///
    /// The leader deletes dead letters after 30 days, and the oldest ones if there are more than 100,000.
    ///
    /// Many or large ones take several calls, each within the [call limit](ClientBuilder::call_limit).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn dead_letters(&self, filter: &DeadLetterFilter, limit: u32) -> Result<Vec<DeadLetter>, Error> {
        self.with_store(|store, connection| store.dead_letters(connection, filter, limit))
    }

    /// Counts the dead letters that the filter selects, by the names of their tasks. Those whose message cannot be read
    /// are under the empty name.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn count_dead_letters(&self, filter: &DeadLetterFilter) -> Result<BTreeMap<String, u64>, Error> {
        self.with_store(|store, connection| store.count_dead_letters(connection, filter))
    }

    /// Puts the dead letters that the filter selects back into the queue, the oldest at the beginning. Those that are added
    /// meanwhile stay.
    ///
    /// A task starts afresh, with its payload, its id, and its first attempt. A unique one takes its lock again. If another
    /// task holds the lock, it stays a dead letter, and the result names it. A delayed task that could not be moved to the
    /// queue is due at once.
    ///
    /// Each task is moved in one step. On a cluster it is added first and then deleted, so that it can run twice if this
    /// process dies in between.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been requeued already. Call it again for the rest.
    pub fn requeue(&self, filter: &DeadLetterFilter) -> Result<Requeued, Error> {
        self.with_store(|store, connection| store.requeue(connection, filter))
    }

    /// Deletes the dead letters that the filter selects, and returns how many.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been deleted already. Call it again for the rest.
    pub fn delete_dead_letters(&self, filter: &DeadLetterFilter) -> Result<u64, Error> {
        self.with_store(|store, connection| store.delete_dead_letters(connection, filter))
    }

    /// Lists the schedules of the group's [periodic tasks](crate::runner::Builder::periodic), by name.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn schedules(&self) -> Result<Vec<ScheduleInfo>, Error> {
        Ok(self.read_schedules()?.into_iter().map(ScheduleInfo::from).collect())
    }

    /// Adds the task of a schedule to the queue now, also if the schedule is paused. Its next time stays the same. Returns the
    /// task's id.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch`](Self::dispatch); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with this name.
    /// A new one is there a moment after its instance was started.
    pub fn run_schedule(&self, name: &str) -> Result<String, Error> {
        let schedules = self.read_schedules()?;
        let schedule = schedules.iter().find(|schedule| schedule.name == name);
        let schedule = schedule.ok_or_else(|| self.no_schedule(name))?;
        let message = schedule.task()?;
        let lasts = Duration::from_secs(message.unique_for.try_into().unwrap_or(0));
        let heartbeats = Duration::from_nanos(message.reservation_timeout.try_into().unwrap_or(0));
        let task = Task::<()>::new(message.task_name).reservation_timeout(heartbeats);
        let task = AnyTask::from(if message.unique { task.unique(lasts) } else { task });
        let prepared = match message.unique {
            true => PreparedTask::with_lock(
                self.stream(),
                &task,
                (message.unique_key.into_owned(), lasts),
                message.payload,
            ),
            false => Ok(PreparedTask { message: schedule.message.clone(), lock: None }),
        };
        let id = self.add_all(&task, iter::once(prepared)).swap_remove(0)?;
        // The task is in the queue even if this fails.
        self.with_store(|store, connection| store.set_last_run(connection, name, &id)).ok();
        Ok(id)
    }

    /// Pauses a schedule, until [`resume_schedule`](Self::resume_schedule).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with
    /// this name.
    pub fn pause_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, true)
    }

    /// Resumes a schedule. It does not make up for the times during the pause.
    ///
    /// # Errors
    ///
    /// Those of [`pause_schedule`](Self::pause_schedule).
    pub fn resume_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, false)
    }

    fn set_paused(&self, name: &str, is_paused: bool) -> Result<(), Error> {
        let exists = self.with_store(|store, connection| store.set_paused(connection, name, is_paused))?;
        if exists { Ok(()) } else { Err(self.no_schedule(name)) }
    }

    fn no_schedule(&self, name: &str) -> Error {
        let group = &self.0.group;
        let what = format!(
            "there is no schedule {name:?} in group {group:?}; `taskrunner queue schedules` lists them"
        );
        Error::new(ErrorKind::UnknownTask, what)
    }

    fn read_schedules(&self) -> Result<Vec<StoredSchedule>, Error> {
        Ok(self.with_store(QueueStore::read_schedules)?.1)
    }

    /// A task that was declared. A test client needs no declarations.
    fn task(&self, name: &str) -> Result<AnyTask, Error> {
        match (self.0.tasks.get(name), &self.0.backend) {
            (Some(task), _) => Ok(task.clone()),
            (None, Backend::Test(_)) => Ok(name.into()),
            (None, Backend::Redis(_)) => {
                let what = format!(
                    "task {name:?} is not declared here; declare it with task(), or correct its name"
                );
                Err(Error::new(ErrorKind::UnknownTask, what))
            }
        }
    }

    /// See [`dispatch`](Self::dispatch).
    fn add(&self, task: &AnyTask, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        task.check()?;
        self.add_all(task, iter::once(Preparer::new(self.stream(), task).prepare(payload))).swap_remove(0)
    }

    /// See [`dispatch_many`](Self::dispatch_many).
    fn add_many<P>(
        &self,
        task: &AnyTask,
        payloads: impl IntoIterator<Item = P>,
        prepare: impl Fn(&Preparer<'_>, P) -> Result<PreparedTask, Error>,
    ) -> Vec<Result<String, Error>> {
        if let Err(error) = task.check() {
            return payloads.into_iter().map(|_| Err(error.clone())).collect();
        }
        let preparer = Preparer::new(self.stream(), task);
        self.add_all(task, payloads.into_iter().map(|payload| prepare(&preparer, payload)))
    }

    /// Adds tasks to the queue, and returns for each its id or why it was not added.
    fn add_all(
        &self,
        task: &AnyTask,
        mut tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let added = match &self.0.backend {
            Backend::Test(queue) => return tasks.map(|prepared| queue.add(task, &prepared?)).collect(),
            Backend::Redis(_) => self.with_store(|store, connection| {
                Ok(store.dispatch(connection, self.0.replicas, task, tasks.by_ref()))
            }),
        };
        added.unwrap_or_else(|error| tasks.map(|_| Err(error.clone())).collect())
    }

    /// Adds a delayed task, see [`dispatch_after`](Self::dispatch_after).
    fn add_after(
        &self,
        task: &AnyTask,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        task.check()?;
        if delay > MAX_DELAY {
            let what = format!("the delay ({delay:?}) must not be longer than {MAX_DELAY:?}");
            return Err(Error::options(what));
        }
        if let Backend::Test(queue) = &self.0.backend {
            let delayed = self.add_at(task, payload, SystemTime::now() + delay)?;
            queue.set_delay(&delayed, delay);
            return Ok(delayed);
        }
        let payload = to_json(task.name(), payload)?;
        let id = uuid()?;
        let (before, after) = DelayedMessage::around_time(&id, task.name(), &payload);
        let after = check_size(task, after)?;
        let (due, entry) = self.with_store(|store, connection| {
            store.dispatch_after(connection, self.0.replicas, task, delay, (&before, &after))
        })?;
        Ok(DelayedTask { id, due, entry })
    }

    /// Adds a delayed task, see [`dispatch_at`](Self::dispatch_at).
    fn add_at(
        &self,
        task: &AnyTask,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        task.check()?;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        if since > MAX_DELAY {
            let what = format!("the time is {since:?} after 1970; it must not be more than {MAX_DELAY:?}");
            return Err(Error::options(what));
        }
        let payload = to_json(task.name(), payload)?;
        let id = uuid()?;
        // Rounded up, since a task must not run early.
        let micros = u64::try_from(since.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX);
        let (before, after) = DelayedMessage::around_time(&id, task.name(), &payload);
        let entry = check_size(task, format!("{before}{}{after}", micros.div_ceil(1_000_000)))?;
        let delayed = DelayedTask { id, due: UNIX_EPOCH + Duration::from_micros(micros), entry };
        if let Backend::Test(queue) = &self.0.backend {
            queue.add_delayed(&delayed);
            return Ok(delayed);
        }
        self.with_store(|store, connection| {
            store.dispatch_at(connection, self.0.replicas, task, micros, &delayed.entry)
        })?;
        Ok(delayed)
    }

    pub(super) fn stream(&self) -> &str {
        match &self.0.backend {
            Backend::Redis(store) => &store.keys.stream,
            Backend::Test(_) => "test",
        }
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.0.queue
    }

    /// The server, unless the client has been stopped, or is a test client.
    pub(super) fn store(&self) -> Result<&QueueStore, Error> {
        match &self.0.backend {
            _ if self.0.stop.is_set() => Err(Error::stopped()),
            Backend::Redis(store) => Ok(store),
            Backend::Test(_) => Err(Error::options(
                "a test client only dispatches and cancels tasks; for anything else, connect the test to a real Redis",
            )),
        }
    }

    /// Uses an idle connection, or a new one.
    pub(super) fn with_store<T>(
        &self,
        body: impl FnOnce(&QueueStore, &mut BoundedConnection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (store, ClientState { stop, call_limit, idle_connections, .. }) = (self.store()?, &*self.0);
        let idle = idle_connections.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut connection = idle.map_or_else(|| store.connection(stop, *call_limit), Ok)?;
        let done = body(store, &mut connection);
        let mut idle_connections = idle_connections.lock().unwrap_or_else(PoisonError::into_inner);
        if idle_connections.len() < MAX_IDLE_CONNECTIONS && !stop.is_set() {
            idle_connections.push(connection);
        }
        done
    }

    pub(crate) fn close_idle_connections(&self) {
        self.0.idle_connections.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

impl<P> Task<P> {
    /// Adds this task to the client's queue, like [`Client::dispatch`], and returns the id of its entry in the stream. The
    /// client need not declare the task.
    ///
    /// The payload is a `&P`, or what `P` can be borrowed as, such as a `&str` for a `String`.
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch`], except `UnknownTask`.
    pub fn dispatch<B>(&self, client: &Client, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.add(self.as_ref(), payload)
    }

    /// Adds this task to the client's queue for each payload, like [`Client::dispatch_many`]. The payloads are `P`s or
    /// references to them.
    ///
    /// # Errors
    ///
    /// For each task, those of [`dispatch`](Self::dispatch).
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        client: &Client,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<String, Error>>
    where
        P: Serialize,
    {
        client.add_many(self.as_ref(), payloads, |preparer, payload| preparer.prepare(payload.borrow()))
    }

    /// Adds this task to the client's queue after a delay, like [`Client::dispatch_after`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_after`], except `UnknownTask`.
    pub fn dispatch_after<B>(
        &self,
        client: &Client,
        payload: &B,
        delay: Duration,
    ) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.add_after(self.as_ref(), payload, delay)
    }

    /// Adds this task to the client's queue at this time, like [`Client::dispatch_at`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_at`], except `UnknownTask`.
    pub fn dispatch_at<B>(&self, client: &Client, payload: &B, time: SystemTime) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.add_at(self.as_ref(), payload, time)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClientState { group, queue, tasks, call_limit, .. } = &*self.0;
        f.debug_struct("Client")
            .field("group", group)
            .field("queue", queue)
            .field("tasks", &tasks.len())
            .field("call_limit", call_limit)
            .finish_non_exhaustive()
    }
}
