//! The client and its builder. The other files add its operations.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::backend::Backend;
use super::hooks::DispatchHooks;
use super::redis_queue::RedisQueue;
use super::test_queue::TestQueue;
use super::unused_options::warn_of_replaced_functions;
use crate::base::locked;
use crate::election::{self, RedisStore};
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{AnyTask, TasksByName, by_name};
use crate::runner::settings::{Queue, Settings};
use crate::runner::store::{QueueStore, Session};
use crate::runner::threads::StopSignal;

/// How many queues a client remembers.
const MAX_REMEMBERED: usize = 1000;

/// Dispatches, cancels and inspects a group's tasks from any process. It runs none itself.
///
/// Create one with [`builder`](Self::builder), or use a [runner's](crate::runner::TaskRunner::client). Clone it for your
/// threads. In a unit test, pass a [`TestClient`](super::TestClient) wherever a `&Client` is expected, as many examples here do.
///
/// # Examples
///
/// ```sh
/// cargo add --path ../taskrunner --features runner
/// ```
///
/// ```no_run
/// use std::time::Duration;
/// use taskrunner::runner::{Cancellation, Client, Task};
///
/// // The runners of the group "shop" have a handler for this task.
/// let mail = Task::<String>::new("mail");
/// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
///
/// mail.dispatch(&client, "ada@example.com")?;
/// let reminder = mail.dispatch_after(&client, "grace@example.com", Duration::from_secs(3600))?;
/// assert_eq!(client.cancel(reminder.id())?, Cancellation::Removed);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
///
/// # Methods by purpose
///
/// | To | Use |
/// |---|---|
/// | connect, or choose a queue | [`builder`](Self::builder), [`for_queue`](Self::for_queue) |
/// | dispatch a task | [`Task::dispatch`](crate::runner::Task::dispatch), or by name [`dispatch`](Self::dispatch), [`dispatch_after`](Self::dispatch_after), [`dispatch_many`](Self::dispatch_many), [`prepare`](Self::prepare) |
/// | cancel a task | [`cancel`](Self::cancel) |
/// | manage schedules | [`set_schedule`](Self::set_schedule), [`remove_schedule`](Self::remove_schedule), [`schedules`](Self::schedules), [`pause_schedule`](Self::pause_schedule) |
/// | retry without the backoff | [`failing`](Self::failing), [`retry_task`](Self::retry_task), [`retry_now`](Self::retry_now) |
/// | run dead letters again | [`dead_letters`](Self::dead_letters), [`requeue`](Self::requeue) |
/// | look into the queue | [`stats`](Self::stats), [`inspector`](Self::inspector) |
/// | run a task after many others | [`batch`](Self::batch), [`wait_for_batch`](Self::wait_for_batch) |
/// | dispatch with a database commit | [`relay`](Self::relay) |
///
/// # Connections and timeouts
///
/// Clones share their connections: up to [a limit](ClientBuilder::max_connections). Dispatches that find them busy go together.
///
/// Each Redis call ends within the [call limit](ClientBuilder::call_limit), by default 2 s. A method can make several calls, and so
/// take longer, as when it dispatches in bulk, searches for a task or reads a long list.
///
/// After a [fork](crate::guide::library#forks), both processes can use the client. The child opens its own connections.
#[doc(alias = "producer")]
#[derive(Clone)]
pub struct Client(Arc<ClientState>, Arc<Destination>, QueueChoice);

/// How a client has got its queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueChoice {
    Configured,
    /// By [`Client::for_queue`].
    Named,
}

/// What the clients of all queues share.
struct ClientState {
    group: String,
    main: Arc<Destination>,
    /// The runner's other queues, for their options.
    added_queues: Vec<Queue>,
    /// By the name that was asked for.
    others: Mutex<HashMap<String, Arc<Destination>>>,
    tasks: Arc<TasksByName<AnyTask>>,
    call_limit: Duration,
    hooks: DispatchHooks,
}

/// One queue of the group.
struct Destination {
    backend: Backend,
    queue: Queue,
    name: Arc<str>,
}

impl Destination {
    fn new(backend: Backend, queue: Queue, group: &str) -> Arc<Self> {
        Arc::new(Self { backend, name: queue.name_in(group).into(), queue })
    }
}

/// Configures a [`Client`]; see [`Client::builder`].
#[derive(Debug)]
#[must_use = "a builder does nothing before connect()"]
pub struct ClientBuilder {
    store: Result<RedisStore, election::Error>,
    group: String,
    settings: Settings,
    tasks: Vec<AnyTask>,
    hooks: DispatchHooks,
}

impl ClientBuilder {
    /// The main queue, which gets the tasks that name none. Defaults to the group's own, see [`Queue::default`].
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

    /// How long one Redis call waits for the server, including the time to connect. From 10 ms to an hour. A method of the
    /// client can make several calls.
    ///
    /// Defaults to 2 s.
    pub fn call_limit(mut self, limit: Duration) -> Self {
        self.settings.call_limit = limit;
        self
    }

    /// Demands that this many replicas have a task before its dispatch returns `Ok`. A dispatch always waits for the replicas
    /// that are in sync, but otherwise goes on without one that has been missing for 3 s.
    ///
    /// This covers single, bulk and delayed dispatch, batches, and setting or removing a [stored schedule](Client::set_schedule).
    /// On a cluster, moving a schedule waits only for its new queue, and a repeated removal only for the client's queue.
    ///
    /// If too few replicas confirm the task within most of the [call limit](Self::call_limit), or the server refuses `WAIT`, the
    /// error is [`Unknown`](ErrorKind::Unknown): the task will run unless a failover loses it.
    ///
    /// Defaults to 0.
    pub fn wait_for_replicas(mut self, replicas: u32) -> Self {
        self.settings.wait_for_replicas = replicas;
        self
    }

    /// How many connections the client and its clones open at most; on a cluster, to each node. Further calls wait
    /// their turn, within their [call limit](Self::call_limit). From 1 to 10,000.
    ///
    /// Defaults to 8.
    pub fn max_connections(mut self, connections: u32) -> Self {
        self.settings.max_connections = connections;
        self
    }

    /// Calls `hook` with the task's name and [headers](super::Dispatch::header) at every dispatch, on the dispatching
    /// thread. It can add headers such as `traceparent`. A bulk dispatch calls it once. Several hooks run in the order in
    /// which they were added. They do not see the tasks that a schedule adds.
    ///
    /// # Examples
    ///
    /// ```
    /// # fn current_traceparent() -> String { String::new() }
    /// let client = taskrunner::runner::Client::builder("redis://127.0.0.1/", "shop")
    ///     .on_dispatch(|_task, headers| {
    ///         headers.insert("traceparent".to_owned(), current_traceparent());
    ///     })
    ///     .connect()?;
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn on_dispatch(
        mut self,
        hook: impl Fn(&str, &mut BTreeMap<String, String>) + Send + Sync + 'static,
    ) -> Self {
        self.hooks.add(hook);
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
        self.settings.check_connections("max_connections")?;
        let store = Arc::new(QueueStore::new(self.store?, &self.group, &self.settings.queue)?);
        let tasks = Arc::new(by_name(self.tasks)?);
        Ok(Client::new(store, &self.settings, tasks, Arc::default()).with_hooks(self.hooks))
    }
}

/// # Connecting
impl Client {
    /// Configures a client of this group's queue. `store` is a Redis URL or a [`RedisStore`].
    ///
    /// Finish with [`connect`](ClientBuilder::connect).
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[doc(alias = "new", alias = "open")]
    pub fn builder<S>(store: S, group: impl Into<String>) -> ClientBuilder
    where
        S: TryInto<RedisStore>,
        S::Error: Into<election::Error>,
    {
        let store = store.try_into().map_err(Into::into);
        ClientBuilder {
            store,
            group: group.into(),
            settings: Settings::default(),
            tasks: Vec::new(),
            hooks: DispatchHooks::default(),
        }
    }

    /// A client for another [queue](Queue::named) of the group, to read its statistics, schedules and
    /// dead letters. Its calls by id look only in that queue. It shares this client's connections and options, and creating it does no I/O.
    ///
    /// A task that [names a queue](crate::runner::Task::queue) still goes there, whichever client dispatches it.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an invalid name.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Cancellation, Task, TestClient};
    ///
    /// let client = TestClient::new();
    /// let id = Task::<String>::new("mail").queue("urgent").dispatch(&client, "ada")?;
    /// assert_eq!(client.for_queue("urgent")?.cancel(&id)?, Cancellation::Removed);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn for_queue(&self, name: &str) -> Result<Self, Error> {
        let others = || locked(&self.0.others);
        if let Some(destination) = others().get(name) {
            return Ok(Self(Arc::clone(&self.0), Arc::clone(destination), QueueChoice::Named));
        }
        let (destination, mut others) = (self.destination(Queue::named(name))?, others());
        if others.len() >= MAX_REMEMBERED {
            others.clear();
        }
        others.insert(name.to_owned(), Arc::clone(&destination));
        Ok(Self(Arc::clone(&self.0), destination, QueueChoice::Named))
    }

    /// The [name](Queue::named) of this client's queue.
    #[must_use]
    pub fn queue_name(&self) -> &str {
        &self.1.name
    }

    pub(crate) fn new(
        store: Arc<QueueStore>,
        settings: &Settings,
        tasks: Arc<TasksByName<AnyTask>>,
        stop: Arc<StopSignal>,
    ) -> Self {
        let group = store.keys.group.clone();
        let backend = Backend::redis(RedisQueue::new(store, settings, stop));
        Self::with_backend(backend, group, settings, tasks)
    }

    /// For a client that has just been created.
    pub(crate) fn with_hooks(mut self, hooks: DispatchHooks) -> Self {
        Arc::get_mut(&mut self.0).expect("a new client has no clone").hooks = hooks;
        self
    }

    pub(super) fn hooks(&self) -> &DispatchHooks {
        &self.0.hooks
    }

    /// A client that keeps all tasks in memory.
    pub(super) fn for_test(
        queue: Arc<TestQueue>,
        group: &str,
        settings: &Settings,
        tasks: Arc<TasksByName<AnyTask>>,
    ) -> Self {
        let backend = Backend::test(queue, settings.queue.name_in(group));
        Self::with_backend(backend, group.to_owned(), settings, tasks)
    }

    fn with_backend(
        backend: Backend,
        group: String,
        settings: &Settings,
        tasks: Arc<TasksByName<AnyTask>>,
    ) -> Self {
        tasks.values().for_each(warn_of_replaced_functions);
        let main = Destination::new(backend, settings.queue.clone(), &group);
        let state = ClientState {
            group,
            main: Arc::clone(&main),
            added_queues: settings.added_queues.clone(),
            others: Mutex::default(),
            tasks,
            call_limit: settings.call_limit,
            hooks: DispatchHooks::default(),
        };
        Self(Arc::new(state), main, QueueChoice::Configured)
    }

    fn destination(&self, queue: Queue) -> Result<Arc<Destination>, Error> {
        let ClientState { group, main, added_queues, .. } = &*self.0;
        let name = queue.name_in(group);
        if name == *main.name {
            return Ok(Arc::clone(main));
        }

        let queue = added_queues.iter().find(|added| added.name_in(group) == name).cloned().unwrap_or(queue);
        let backend = main.backend.sibling(&queue, group)?;
        Ok(Destination::new(backend, queue, group))
    }

    /// The queues that its runner or its declared tasks name. `None` if the caller has chosen this queue.
    pub(super) fn other_known_queues(&self) -> Option<Vec<Queue>> {
        let ClientState { group, added_queues, tasks, .. } = &*self.0;
        let of_tasks = tasks.values().filter_map(AnyTask::queue).map(Queue::named);
        // No task can be in a queue whose name is invalid.
        let valid = added_queues.iter().cloned().chain(of_tasks).filter(|queue| queue.check(group).is_ok());
        (self.2 == QueueChoice::Configured).then(|| valid.collect())
    }

    pub(super) fn is_main_queue(&self) -> bool {
        Arc::ptr_eq(&self.0.main, &self.1)
    }

    pub(super) fn shared_queue_name(&self) -> &Arc<str> {
        &self.1.name
    }

    /// Looks up a task by its name.
    pub(super) fn task(&self, name: &str) -> Result<AnyTask, Error> {
        match self.0.tasks.get(name) {
            Some(task) => Ok(task.clone()),
            None => self.backend().undeclared_task(name),
        }
    }

    /// The task that was declared with this name, if any.
    pub(super) fn declared(&self, name: &str) -> Option<&AnyTask> {
        self.0.tasks.get(name)
    }

    pub(super) fn backend(&self) -> &Backend {
        &self.1.backend
    }

    pub(super) fn group(&self) -> &str {
        &self.0.group
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.1.queue
    }

    /// See [`Backend::store`].
    pub(super) fn store(&self) -> Result<&QueueStore, Error> {
        self.backend().store()
    }

    pub(super) fn with_session<T>(
        &self,
        body: impl FnOnce(&mut Session<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.backend().with_session(body)
    }

    /// Like [`with_session`](Self::with_session), for an order: each of its calls waits for the replicas.
    pub(super) fn order<T>(
        &self,
        body: impl FnOnce(&mut Session<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.backend().server()?.order(body)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClientState { group, tasks, call_limit, .. } = &*self.0;
        f.debug_struct("Client")
            .field("group", group)
            .field("queue", self.queue())
            .field("tasks", &tasks.len())
            .field("call_limit", call_limit)
            .finish_non_exhaustive()
    }
}
