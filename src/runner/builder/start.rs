//! Starting a task runner: checking its options, building its state and starting its elector.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use crossbeam_channel::bounded;
use serde_json::value::RawValue;

use super::spawn::{CallbackThreads, ClosureBodies, ClosureBody, SettlerBody, spawn_threads};
use super::{Builder, ElectionOptions};
use crate::base::Instant;
use crate::base::os::machine_name;
use crate::election::{self, Elector, RedisStore};
use crate::runner::client::{Client, Hooks, Registration, TaskScope, TestClient};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::leader::closures::ClosureThread;
use crate::runner::leader::term::{CapacityPolicy, Chores};
use crate::runner::model::{
    AnyTask, DeclaredSchedule, FailedTaskCallback, TasksByName, by_name, list_setters,
};
use crate::runner::settings::{Queue, Settings};
use crate::runner::shared::callbacks::{CallbackQueue, EventCallbacks};
use crate::runner::shared::schedule_watch::ScheduleWatch;
use crate::runner::shared::timings::SharedReporter;
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::QueueStore;
use crate::runner::task_runner::TaskRunner;
use crate::runner::threads::StopSignal;
use crate::runner::worker::holding::pool::Pool;
use crate::runner::worker::instance::health::HealthState;
use crate::runner::worker::instance::poll_permit::PollPermit;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::instance::{Instance, QueueSchedules, TaskCounters};
use crate::runner::worker::intake::state::Fetchers;
use crate::runner::worker::running::handler::Handler;
use crate::runner::worker::running::metrics::{QueueCounters, TaskMetricsByQueue};
use crate::runner::worker::settling;
use crate::schedule::Schedule;

/// What the options stand for, once they are found to be valid.
struct CheckedOptions {
    redis: RedisStore,
    store: Arc<QueueStore>,
    /// Those of all configured queues, the main one first.
    stores: Vec<Arc<QueueStore>>,
    tasks: Arc<TasksByName<AnyTask>>,
    schedules: Vec<QueueSchedules>,
}

/// What the client, the leader's chores and the workers share.
struct SharedParts {
    store: Arc<QueueStore>,
    tasks: Arc<TasksByName<AnyTask>>,
    settings: Arc<Settings>,
    callbacks: CallbackQueue,
    exiting: Arc<StopSignal>,
    schedule_watch: ScheduleWatch,
    wakeups: Wakeups,
}

/// The queues that an instance serves.
struct ServedQueues {
    queues: Vec<QueueState>,
    /// By the index of the queue.
    settlers: Vec<SettlerBody>,
}

/// The leader's chores, and the threads to which they hand the user's closures.
struct LeaderParts {
    chores: Chores,
    closures: ClosureBodies,
}

/// What an instance runs and watches. [`Instance`] documents the fields.
struct Workload {
    queues: Vec<QueueState>,
    monitored: Vec<Arc<QueueStore>>,
    schedules: Vec<QueueSchedules>,
    handlers: TasksByName<Handler>,
    hooks: Hooks,
    failed_task_callback: Option<Box<FailedTaskCallback>>,
}

/// # Starting
impl Builder {
    /// Checks the options and starts the threads. It does no network I/O: if the server cannot be reached, the task
    /// runner reports that to [`on_error`](Self::on_error) and tries again.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an invalid option; [`System`](ErrorKind::System) if the
    /// system refuses a thread or a descriptor.
    ///
    /// # Examples
    ///
    /// See [`TaskRunner`](crate::runner::TaskRunner#examples).
    #[doc(alias = "build", alias = "run")]
    pub fn start(mut self) -> Result<TaskRunner, Error> {
        let CheckedOptions { redis, store, stores, tasks, schedules } = self.check()?;
        warn_of_rare_decisions(&self.settings);
        warn_of_unserved_tasks(&self.handlers, &stores)?;
        let handlers = with_metrics(self.handlers, &stores)?;
        let monitored = monitored_queues(&tasks, &stores)?;
        let ServedQueues { queues, settlers } = served_queues(stores, &self.settings);
        let Self { hooks, failed_task_callback, .. } = self;
        let workload = Workload { queues, monitored, schedules, handlers, hooks, failed_task_callback };

        let (callback_queue, events) = CallbackQueue::new();
        let shared = SharedParts::new(store, tasks, self.settings, callback_queue);
        let client = shared.client().with_hooks(self.dispatch_hooks);
        let LeaderParts { chores, closures } =
            shared.leader_parts(self.policy, &self.callbacks, &workload.schedules);

        let election = configure_election(redis, self.group, &shared.settings, self.election)?;
        let has_on_error = self.callbacks.error.is_some();
        let event_threads = self.callbacks.into_threads(&shared.callbacks, events);
        let elector = start_elector(election, chores)?;
        if has_on_error {
            elector.note_listener();
        }

        // If anything fails from here on, dropping the task runner ends what has started.
        let runner = TaskRunner::new(shared.into_instance(workload, elector, &client), client);
        let callback_threads = CallbackThreads { event_threads, closures };
        spawn_threads(&runner, callback_threads, settlers)?;
        Ok(runner)
    }

    /// Returns a [`TestClient`] with this builder's handlers, queues, middleware, `on_dispatch` and `on_dead_letter`, so that
    /// [`run_all`](TestClient::run_all) tests your real registration. It never connects to the server.
    ///
    /// Schedules are checked but do not fire. The other callbacks and the election's options are not used.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an option that [`start`](Self::start) would refuse.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn for_test(mut self) -> Result<TestClient, Error> {
        let tasks = self.check()?.tasks;
        let handlers = self.handlers.into_iter().map(|handler| (handler.task, handler.bare)).collect();
        let registration = Registration { group: self.group, settings: self.settings, tasks, handlers };
        Ok(TestClient::registered(registration, self.hooks, self.dispatch_hooks))
    }

    fn check(&mut self) -> Result<CheckedOptions, Error> {
        for warning in self.setters.warnings() {
            crate::base::log::warn!("group {:?}: {warning}", self.group);
        }
        if self.settings.autoscale.is_some() && self.policy.is_some() {
            return Err(Error::options(
                "autoscale and capacity both decide the number of workers; remove one of them",
            ));
        }
        self.settings.fit_to_autoscale()?;
        self.settings.check()?;
        self.settings.check_connections("max_client_connections")?;
        self.settings.check_queues(&self.group)?;
        self.define_bare_names();
        let known = || self.handlers.iter().map(|handler| &handler.task).chain(&self.declared);
        let kept = known().map(|task| (task.name().to_string(), task.result_ms()));
        let results = BTreeMap::from_iter(kept.filter(|(_, ms)| *ms > 0));
        for queue in [&mut self.settings.queue].into_iter().chain(&mut self.settings.added_queues) {
            queue.results.clone_from(&results);
            let name = queue.name_in(&self.group);
            let names_it = |it: &str| Queue::named(it).name_in(&self.group) == name;
            let tasks = known().filter(|task| task.queue().is_some_and(names_it));
            queue.tasks = Vec::from_iter(tasks.map(|task| task.name().to_string()));
        }
        let redis = self.store.clone()?;
        let store = Arc::new(QueueStore::new(redis.clone(), &self.group, &self.settings.queue)?);
        let tasks = Arc::new(by_name(known().cloned())?);
        let stores = self.settings.queues().map(|queue| store.sibling(queue).map(Arc::new));
        let stores = stores.collect::<Result<Vec<_>, _>>()?;
        if self.settings.added_queues.is_empty() && self.settings.queue.is_own(&self.group) {
            refuse_unserved_tasks(&self.handlers, &stores)?;
        }
        let schedules = declare(std::mem::take(&mut self.periodic), &tasks, &self.handlers, &stores)?;
        Ok(CheckedOptions { redis, store, stores, tasks, schedules })
    }

    /// Gives each task that was added or declared by a bare name the definition that this builder has elsewhere.
    fn define_bare_names(&mut self) {
        for handler in self.handlers.iter_mut().filter(|handler| handler.task.is_bare()) {
            let defines_it = |task: &AnyTask| task.name() == handler.task.name() && !task.is_bare();
            if let Some(position) = self.declared.iter().position(defines_it) {
                handler.task = self.declared.remove(position);
            }
        }
        for (given, ..) in &self.periodic {
            let known = self.handlers.iter_mut().map(|handler| &mut handler.task).chain(&mut self.declared);
            for task in known.filter(|task| task.name() == given.name() && task.is_bare()) {
                task.clone_from(given);
            }
        }
    }
}

impl SharedParts {
    fn new(
        store: Arc<QueueStore>,
        tasks: Arc<TasksByName<AnyTask>>,
        settings: Settings,
        callbacks: CallbackQueue,
    ) -> Self {
        Self {
            store,
            tasks,
            settings: Arc::new(settings),
            callbacks,
            exiting: Arc::default(),
            schedule_watch: ScheduleWatch::default(),
            wakeups: Wakeups::default(),
        }
    }

    fn client(&self) -> Client {
        Client::new(
            Arc::clone(&self.store),
            &self.settings,
            Arc::clone(&self.tasks),
            Arc::clone(&self.exiting),
        )
    }

    fn leader_parts(
        &self,
        policy: Option<Box<CapacityPolicy>>,
        callbacks: &EventCallbacks,
        schedules: &[QueueSchedules],
    ) -> LeaderParts {
        let (key_thread, run_keys) = ClosureThread::new();
        let (policy_thread, run_policy) = ClosureThread::new();
        let run_policy: ClosureBody = Box::new(run_policy);
        let closures =
            ClosureBodies { keys: Box::new(run_keys), policy: policy.is_some().then_some(run_policy) };

        let chores = Chores {
            store: Arc::clone(&self.store),
            settings: Arc::clone(&self.settings),
            tasks: Arc::clone(&self.tasks),
            scheduled_queues: schedules.iter().map(|(store, _)| Arc::clone(&store.name)).collect(),
            started_at: Instant::now(),
            callbacks: self.callbacks.clone(),
            exiting: Arc::clone(&self.exiting),
            schedule_watch: self.schedule_watch.clone(),
            wakeups: self.wakeups.clone(),
            policy: policy.map(Arc::from),
            policy_thread,
            key_thread,
            has_measurement_callback: callbacks.measured.is_some() || callbacks.long_queue.is_some(),
            identity: Arc::new(OnceLock::new()),
        };
        LeaderParts { chores, closures }
    }

    fn into_instance(self, workload: Workload, elector: Arc<Elector>, client: &Client) -> Instance {
        let Workload { queues, monitored, schedules, handlers, hooks, failed_task_callback } = workload;
        let (_, id) = elector.identity();
        let id = id.as_str().to_owned();
        let host = self.settings.host.clone().unwrap_or_else(|| default_host(&id));

        let interrupting = Arc::default();
        let scope = |queue: &QueueState| TaskScope {
            queue: Arc::clone(&queue.store.name),
            client: client.clone(),
            elector: Some(Arc::clone(&elector)),
            interrupting: Arc::clone(&interrupting),
            interrupting_resumable: Arc::default(),
        };
        let scopes = queues.iter().map(scope).map(Arc::new).collect();
        let counters = TaskCounters {
            failed: 0.into(),
            queues: queues.iter().map(|_| QueueCounters::default()).collect(),
        };

        let weights = queues.iter().map(|queue| queue.store.options.weight).collect();
        let pool = Pool::new(weights, self.settings.is_strict);

        Instance {
            store: self.store,
            queues,
            scopes,
            monitored,
            schedules,
            fetchers: Fetchers::default(),
            settings: self.settings,
            handlers,
            hooks,
            failed_task_callback,
            callbacks: self.callbacks,
            elector,
            host,
            timing_reporter: SharedReporter::new(&id),
            poll_permit: PollPermit::new(),
            id,
            stopping: Arc::default(),
            interrupting,
            exiting: self.exiting,
            schedule_watch: self.schedule_watch,
            pool,
            suspects: Default::default(),
            wakeups: self.wakeups,
            counters,
            health: HealthState::default(),
        }
    }
}

/// Creates the state of each queue whose weight is not 0, and its settler.
fn served_queues(stores: Vec<Arc<QueueStore>>, settings: &Settings) -> ServedQueues {
    let mut queues = Vec::new();
    let mut settlers = Vec::<SettlerBody>::new();
    for (index, store) in stores.into_iter().filter(|store| store.options.weight > 0).enumerate() {
        let (sender, receiver) = bounded(settling::MAX_UNRECEIVED);
        queues.push(QueueState::new(index, store, settings.largest_batch(), sender));
        settlers.push(Box::new(move |instance, connection| {
            settling::run(instance, &instance.queues[index], &receiver, connection);
        }));
    }
    ServedQueues { queues, settlers }
}

/// Names the instance after its host, applies the user's options, and checks that they add no leader work.
fn configure_election(
    redis: RedisStore,
    group: String,
    settings: &Settings,
    options: Option<Box<ElectionOptions>>,
) -> Result<election::Builder, Error> {
    let mut election = Elector::builder(redis, group).kind(election::GroupKind::Queue).ignore_late_work();

    let name = settings.host.clone().unwrap_or_else(machine_name);
    // Names that begin with `hold/` are reserved for parked leases.
    let is_usable = !matches!(name.split('/').next(), Some("" | "hold")) && !name.contains(char::is_control);
    if is_usable {
        election = election.name(name);
    }

    if let Some(options) = options {
        election = options(election);
    }
    if election.has_leader_work() {
        return Err(Error::options(
            "the task runner needs the leader work of its election for itself; use a task, or another elector",
        ));
    }
    Ok(election)
}

/// Starts the elector with the chores as its leader work, and gives them the identity that it has chosen.
fn start_elector(election: election::Builder, chores: Chores) -> Result<Arc<Elector>, Error> {
    let identity = Arc::clone(&chores.identity);
    let election = election.chores(move |leadership| {
        chores.run(&leadership);
        Ok(())
    });
    let elector = election.start()?;

    let (group, id) = elector.identity();
    // This cannot fail, since nothing else sets it.
    identity.set((group.clone(), id.clone())).ok();
    Ok(Arc::new(elector))
}

/// Checks the schedules of periodic tasks. Each name may be there once.
fn declare(
    periodic: Vec<(AnyTask, Result<Box<RawValue>, Error>, Schedule)>,
    tasks: &TasksByName<AnyTask>,
    handlers: &[Handler],
    stores: &[Arc<QueueStore>],
) -> Result<Vec<QueueSchedules>, Error> {
    let mut schedules = Vec::<QueueSchedules>::new();
    for (given, payload, schedule) in periodic {
        let name = given.name().to_string();
        let task = tasks.get(name.as_str()).ok_or_else(|| {
            Error::options(format!(
                "the periodic task {name:?} is not declared here; add it with task() or declare()"
            ))
        })?;
        let handler = handlers.iter().find(|handler| **handler.task.name() == *name);
        let mut ignored = given.schedule_options_lost_to(task, &stores[0].name);
        // If the task runs elsewhere, its workers may well have these options.
        if handler.is_some() {
            ignored.extend(given.worker_options_lost_to(task));
        }
        if let Some(options) = list_setters(&ignored) {
            return Err(Error::options(format!(
                "periodic() has got task {name:?} with another {options} than it has elsewhere; pass the same task, or only its name"
            )));
        }

        let payload = payload?;
        if let Some(handler) = handler {
            handler.check_payload(&payload).map_err(|error| {
                let what =
                    format!("the payload of the periodic task {name:?} is not of the type that it takes");
                Error::with(ErrorKind::Permanent, what, error)
            })?;
        }
        let schedule = DeclaredSchedule::new(&schedule, task, &payload, SystemTime::now())?;
        if schedules.iter().flat_map(|(_, others)| others).any(|other| other.name == schedule.name) {
            let name = &schedule.name;
            return Err(Error::options(format!(
                "there are two schedules {name:?}; name one of them with Schedule::name"
            )));
        }
        if let Some(warning) = &schedule.warning {
            crate::base::log::warn!("schedule {:?}: {warning}", schedule.name);
        }
        let store = store_of(task, stores)?;
        match schedules.iter_mut().find(|(other, _)| other.name == store.name) {
            Some((_, others)) => others.push(schedule),
            None => schedules.push((store, vec![schedule])),
        }
    }
    Ok(schedules)
}

/// The store of a task's queue. `stores` has those that are configured here, the main one first.
fn store_of(task: &AnyTask, stores: &[Arc<QueueStore>]) -> Result<Arc<QueueStore>, Error> {
    let Some(name) = task.queue() else { return Ok(Arc::clone(&stores[0])) };
    let store = stores[0].sibling(&name.into())?;
    Ok(stores.iter().find(|other| other.name == store.name).cloned().unwrap_or_else(|| Arc::new(store)))
}

/// Gives each handler its own queue, and its metrics for the queues that are served.
fn with_metrics(handlers: Vec<Handler>, stores: &[Arc<QueueStore>]) -> Result<TasksByName<Handler>, Error> {
    let named = handlers.into_iter().map(|mut handler| {
        let own = store_of(&handler.task, stores)?;
        let served = stores.iter().filter(|store| store.options.weight > 0);
        handler.metrics = TaskMetricsByQueue::new(served.map(|store| store.name == own.name));
        handler.queue = Arc::clone(&own.name);
        Ok((Arc::clone(handler.task.name()), handler))
    });
    named.collect()
}

/// The configured queues, and any other that a task names: nobody may be serving it.
fn monitored_queues(
    tasks: &TasksByName<AnyTask>,
    stores: &[Arc<QueueStore>],
) -> Result<Vec<Arc<QueueStore>>, Error> {
    let mut monitored = stores.to_vec();
    for task in tasks.values() {
        let store = store_of(task, stores)?;
        if monitored.iter().all(|other| other.name != store.name) {
            monitored.push(store);
        }
    }
    Ok(monitored)
}

/// Each handler whose queue is not configured here, by its task's name and with that queue's.
fn unserved_tasks<'a>(
    handlers: &'a [Handler],
    stores: &[Arc<QueueStore>],
) -> Result<Vec<(&'a str, Arc<str>)>, Error> {
    let mut unserved = Vec::new();
    for Handler { task, .. } in handlers {
        let queue = Arc::clone(&store_of(task, stores)?.name);
        if stores.iter().all(|store| store.name != queue) {
            unserved.push((&**task.name(), queue));
        }
    }
    Ok(unserved)
}

/// For a runner that names no queue, and so has not chosen to leave any to other instances.
fn refuse_unserved_tasks(handlers: &[Handler], stores: &[Arc<QueueStore>]) -> Result<(), Error> {
    let Some((task, queue)) = unserved_tasks(handlers, stores)?.into_iter().next() else { return Ok(()) };
    Err(Error::options(format!(
        "task {task:?} goes to queue {queue:?}, which this runner does not serve; add .add_queue({queue:?}) to its builder, or \
         .add_queue(Queue::named({queue:?}).weight(0)) if only other instances should serve it"
    )))
}

/// For a runner that has chosen its queues. It may be a typo or a missing `add_queue`.
fn warn_of_unserved_tasks(handlers: &[Handler], stores: &[Arc<QueueStore>]) -> Result<(), Error> {
    for (task, queue) in unserved_tasks(handlers, stores)? {
        crate::base::log::warn!(
            "task {task:?} goes to queue {queue:?}, which this instance does not serve; add it with add_queue(), with \
             weight 0 if only other instances should serve it"
        );
    }
    Ok(())
}

/// Warns if a task can miss the target of `autoscale` before the leader notices it.
fn warn_of_rare_decisions(settings: &Settings) {
    if let Some(autoscale) = &settings.autoscale
        && autoscale.target_wait < settings.decide_every
    {
        crate::base::log::warn!(
            "autoscale's target wait ({:?}) is shorter than decide_every ({:?}); set decide_every to half the target",
            autoscale.target_wait,
            settings.decide_every,
        );
    }
}

/// The machine's name and the beginning of the instance's id, since instances on one machine need different names.
fn default_host(id: &str) -> String {
    const ID_CHARS: usize = 12;
    let random = id.rsplit('/').next().unwrap_or(id);
    format!("{}-{}", machine_name(), &random[..random.len().min(ID_CHARS)])
}
