//! Starting a task runner: checking its options, building its state and spawning its threads.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use crossbeam_channel::bounded;
use serde_json::value::RawValue;

use super::Builder;
use crate::base::defer_on_this_thread;
use crate::election::{self, Elector, RedisStore};
use crate::runner::client::{Client, Registration, TaskScope, TestClient};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::leader::closures::ClosureThread;
use crate::runner::leader::term::Chores;
use crate::runner::model::{AnyTask, DeclaredSchedule, TasksByName, by_name};
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::timings::SharedReporter;
use crate::runner::shared::wakeups::{Wakeup, Wakeups};
use crate::runner::store::{BoundedConnection, QueueStore};
use crate::runner::task_runner::TaskRunner;
use crate::runner::threads::{StopSignal, Threads};
use crate::runner::worker::handler::Handler;
use crate::runner::worker::health::HealthState;
use crate::runner::worker::instance::{Instance, QueueSchedules, TaskCounters};
use crate::runner::worker::metrics::{QueueCounters, TaskMetricsByQueue};
use crate::runner::worker::pool::Pool;
use crate::runner::worker::queue::QueueState;
use crate::runner::worker::{fetch, heartbeat, keeper, listen, process, reclaim, settler};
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

impl Builder {
    /// Returns a [`TestClient`] with this builder's handlers, queues, middleware, `on_dispatch` and `on_dead_letter`, so that
    /// [`run_all`](TestClient::run_all) tests your real registration. It never connects to the server.
    ///
    /// Schedules are checked but do not fire. The other callbacks and the election's options are not used.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an option that [`start`](Self::start) would refuse.
    pub fn for_test(mut self) -> Result<TestClient, Error> {
        let tasks = self.check()?.tasks;
        let handlers = self.handlers.into_iter().map(|handler| (handler.task, handler.bare)).collect();
        let registration = Registration { group: self.group, settings: self.settings, tasks, handlers };
        Ok(TestClient::registered(registration, self.hooks, self.dispatch_hooks))
    }

    fn check(&mut self) -> Result<CheckedOptions, Error> {
        self.settings.check()?;
        self.settings.check_connections("max_client_connections")?;
        self.settings.check_queues(&self.group)?;
        let known = || self.handlers.iter().map(|handler| &handler.task).chain(&self.declared);
        let kept = known().map(|task| (task.name().to_string(), task.result_ms()));
        let results = BTreeMap::from_iter(kept.filter(|(_, ms)| *ms > 0));
        for queue in [&mut self.settings.queue].into_iter().chain(&mut self.settings.added_queues) {
            queue.results.clone_from(&results);
        }
        let redis = self.store.clone()?;
        let store = Arc::new(QueueStore::new(redis.clone(), &self.group, &self.settings.queue)?);
        let tasks = Arc::new(by_name(known().cloned())?);
        let stores = self.settings.queues().map(|queue| store.sibling(queue).map(Arc::new));
        let stores = stores.collect::<Result<Vec<_>, _>>()?;
        let schedules = declare(std::mem::take(&mut self.periodic), &tasks, &self.handlers, &stores)?;
        Ok(CheckedOptions { redis, store, stores, tasks, schedules })
    }

    /// Checks the options and starts the threads. It does no network I/O: if the server cannot be reached, the task
    /// runner reports that to [`on_error`](Self::on_error) and tries again.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an invalid option; [`System`](ErrorKind::System) if the
    /// system refuses a thread or a descriptor.
    pub fn start(mut self) -> Result<TaskRunner, Error> {
        let CheckedOptions { redis, store, stores, tasks, schedules } = self.check()?;
        let settings = Arc::new(self.settings);
        warn_of_unserved_tasks(&self.handlers, &stores)?;
        let handlers = with_metrics(self.handlers, &stores)?;
        let monitored = monitored_queues(&tasks, &stores)?;

        let (callbacks, events) = CallbackQueue::new();
        let (stopping, exiting) = (Arc::<StopSignal>::default(), Arc::<StopSignal>::default());
        let wakeups = Wakeups::default();
        let served = stores.into_iter().filter(|store| store.options.weight > 0).enumerate();
        let (queues, settlements_received): (Vec<_>, Vec<_>) = served
            .map(|(index, store)| {
                let (settlements, received) = bounded(settler::MAX_UNRECEIVED);
                (QueueState::new(index, store, settings.largest_batch(), settlements), received)
            })
            .unzip();
        let ((key_thread, run_keys), (policy_thread, run_policy)) =
            (ClosureThread::new(), ClosureThread::new());
        let has_policy = self.policy.is_some();
        let identity = Arc::new(OnceLock::new());
        let chores = Chores {
            store: Arc::clone(&store),
            settings: Arc::clone(&settings),
            tasks: Arc::clone(&tasks),
            callbacks: callbacks.clone(),
            exiting: Arc::clone(&exiting),
            wakeups: wakeups.clone(),
            policy: self.policy.map(Arc::from),
            policy_thread,
            key_thread,
            has_measurement_callback: self.callbacks.measured.is_some()
                || self.callbacks.long_queue.is_some(),
            identity: Arc::clone(&identity),
        };
        let client = Client::new(Arc::clone(&store), &settings, tasks, Arc::clone(&exiting))
            .with_hooks(self.dispatch_hooks);

        let elector = Elector::builder(redis, self.group).kind(election::GroupKind::Queue).ignore_late_work();
        let name = settings.host.clone().unwrap_or_else(machine_name);
        // Names that begin with `hold/` are reserved for parked leases.
        let is_usable =
            !matches!(name.split('/').next(), Some("" | "hold")) && !name.contains(char::is_control);
        let elector = if is_usable { elector.name(name) } else { elector };
        let elector = match self.election {
            Some(options) => options(elector),
            None => elector,
        };
        if elector.has_leader_work() {
            return Err(Error::options(
                "the task runner needs the leader work of its election for itself; use a task, or another elector",
            ));
        }
        let elector = Arc::new(
            elector
                .lead(move |leadership| {
                    chores.run(&leadership);
                    Ok(())
                })
                .start()?,
        );
        let (group, id) = elector.identity();
        identity.set((group.clone(), id.clone())).ok();
        let id = id.as_str().to_owned();
        let host = settings.host.clone().unwrap_or_else(|| default_host(&id));
        let interrupting = Arc::default();
        let scope = |queue: &QueueState| TaskScope {
            queue: Arc::clone(&queue.store.name),
            client: client.clone(),
            elector: Some(Arc::clone(&elector)),
            stopping: Arc::clone(&interrupting),
        };
        let scopes = queues.iter().map(scope).map(Arc::new).collect();
        let counters = TaskCounters {
            failed: 0.into(),
            queues: queues.iter().map(|_| QueueCounters::default()).collect(),
        };

        // If anything fails from here on, dropping the task runner ends what has started.
        let runner = TaskRunner::new(
            Instance {
                store,
                queues,
                scopes,
                monitored,
                schedules,
                wake_fetcher: Wakeup::default(),
                settings,
                handlers,
                hooks: self.hooks,
                failed_task_callback: self.failed_task_callback,
                callbacks,
                elector,
                host,
                timing_reporter: SharedReporter::new(&id),
                id,
                stopping,
                interrupting,
                exiting,
                pool: Pool::default(),
                suspects: Default::default(),
                wakeups,
                counters,
                health: HealthState::default(),
            },
            client,
        );
        // Bound again, to be dropped before `runner` if this function fails: its stop would otherwise wait for the settler.
        let settlements_received = settlements_received;
        let instance = &runner.instance;
        let callbacks = self.callbacks;
        runner.threads.callbacks.spawn("tr-events", move || callbacks.run(&events))?;
        let exiting = Arc::clone(&instance.exiting);
        runner.threads.callbacks.spawn("tr-closures", move || run_keys(&exiting))?;
        if has_policy {
            let exiting = Arc::clone(&instance.exiting);
            runner.threads.callbacks.spawn("tr-policy", move || run_policy(&exiting))?;
        }
        process::resize_pool(instance, instance.settings.workers)?;

        let keepers = &runner.threads.keepers;
        for (index, received) in settlements_received.into_iter().enumerate() {
            spawn_connected(instance, keepers, "tr-settle", true, move |instance, connection| {
                settler::run(instance, &instance.queues[index], &received, connection);
            })?;
            spawn_connected(instance, keepers, "tr-heartbeat", true, move |instance, connection| {
                heartbeat::keep_alive(instance, &instance.queues[index], connection);
            })?;
        }
        spawn_connected(instance, keepers, "tr-keeper", true, keeper::keep)?;
        let mut subscriber = instance.store.subscriber(&instance.stores())?;
        spawn(instance, keepers, "tr-listen", false, move |instance| {
            listen::listen(instance, &mut subscriber);
        })?;
        spawn_fetchers(instance, &runner.threads.fetchers)?;
        Ok(runner)
    }
}

/// Checks the schedules of periodic tasks. Each name may be there once.
fn declare(
    periodic: Vec<(String, Result<Box<RawValue>, Error>, Schedule)>,
    tasks: &TasksByName<AnyTask>,
    handlers: &[Handler],
    stores: &[Arc<QueueStore>],
) -> Result<Vec<QueueSchedules>, Error> {
    let mut schedules = Vec::<QueueSchedules>::new();
    for (name, payload, schedule) in periodic {
        let task = tasks.get(name.as_str()).ok_or_else(|| {
            Error::options(format!(
                "the periodic task {name:?} is not declared here; add it with task() or declare()"
            ))
        })?;
        let payload = payload?;
        if let Some(handler) = handlers.iter().find(|handler| **handler.task.name() == *name) {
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

/// Warns of handlers whose queue is not configured here, which is usually a typo or a missing `add_queue`.
fn warn_of_unserved_tasks(handlers: &[Handler], stores: &[Arc<QueueStore>]) -> Result<(), Error> {
    for Handler { task, .. } in handlers {
        let queue = &store_of(task, stores)?.name;
        if stores.iter().all(|store| store.name != *queue) {
            crate::base::log::warn!(
                "task {:?} goes to queue {queue:?}, which this instance does not serve; add it with add_queue(), with \
                 weight 0 if only other instances should serve it",
                task.name(),
            );
        }
    }
    Ok(())
}

/// Spawns the threads that take entries from the queues.
fn spawn_fetchers(instance: &Arc<Instance>, threads: &Threads) -> Result<(), Error> {
    let mut consumers = instance.consumers();
    let watcher = consumers.pop_if(|_| instance.has_watchers());
    for index in 0..instance.queues.len() {
        spawn_connected(instance, threads, "tr-reclaim", false, move |instance, connection| {
            reclaim::reclaim(instance, &instance.queues[index], connection);
        })?;
        if let Some(consumer) = watcher.clone() {
            spawn_connected(instance, threads, "tr-watch", false, move |instance, connection| {
                fetch::watch(instance, &instance.queues[index], &consumer, connection);
            })?;
        }
    }
    consumers.into_iter().enumerate().skip(1).try_for_each(|(number, consumer)| {
        spawn_connected(
            instance,
            threads,
            &format!("tr-fetch-{number}"),
            false,
            move |instance, connection| {
                fetch::fetch(instance, &consumer, connection);
            },
        )
    })
}

/// Spawns a thread that calls the server.
fn spawn_connected(
    instance: &Arc<Instance>,
    threads: &Threads,
    name: &str,
    is_vital: bool,
    body: impl FnOnce(&Arc<Instance>, &mut BoundedConnection) + Send + 'static,
) -> Result<(), Error> {
    let call_limit = instance.settings.call_limit;
    let mut connection = instance.store.connection(&instance.exiting, call_limit);
    spawn(instance, threads, name, is_vital, move |instance| body(instance, &mut connection))
}

/// Spawns a thread whose panic is reported.
fn spawn(
    instance: &Arc<Instance>,
    threads: &Threads,
    name: &str,
    is_vital: bool,
    body: impl FnOnce(&Arc<Instance>) + Send + 'static,
) -> Result<(), Error> {
    let guard = PanicReport { instance: Arc::clone(instance), name: name.to_owned(), is_vital };
    threads.spawn(name, move || {
        let _defers = defer_on_this_thread();
        let guard = guard;
        body(&guard.instance);
    })
}

/// Reports the panic of the thread that drops it.
struct PanicReport {
    instance: Arc<Instance>,
    name: String,
    /// See [`Instance::report_thread_panic`].
    is_vital: bool,
}

impl Drop for PanicReport {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.instance.report_thread_panic(&self.name, self.is_vital);
        }
    }
}

/// The machine's name and the beginning of the instance's id, since instances on one machine need different names.
fn default_host(id: &str) -> String {
    const ID_CHARS: usize = 12;
    let random = id.rsplit('/').next().unwrap_or(id);
    format!("{}-{}", machine_name(), &random[..random.len().min(ID_CHARS)])
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
