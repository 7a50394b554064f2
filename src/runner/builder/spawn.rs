//! Spawning the threads of a task runner.

use std::sync::Arc;

use crate::base::defer_on_this_thread;
use crate::runner::error::Error;
use crate::runner::shared::callbacks::EventThread;
use crate::runner::store::{BoundedConnection, Subscriber};
use crate::runner::task_runner::TaskRunner;
use crate::runner::threads::{StopSignal, Threads};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::intake::fetch;
use crate::runner::worker::intake::reclaim;
use crate::runner::worker::intake::watch;
use crate::runner::worker::running;
use crate::runner::worker::upkeep;

/// What the threads that run the user's callbacks and closures own.
pub(super) struct CallbackThreads {
    pub(super) event_threads: Vec<EventThread>,
    pub(super) closures: ClosureBodies,
}

/// The bodies of the threads that run the user's closures for the leader.
pub(super) struct ClosureBodies {
    pub(super) keys: ClosureBody,
    /// `None` if there is no capacity policy.
    pub(super) policy: Option<ClosureBody>,
}

pub(super) type ClosureBody = Box<dyn FnOnce(&StopSignal) + Send>;

/// The body of a queue's settler. It owns the receiver of that queue's settlements.
pub(super) type SettlerBody = Box<dyn FnOnce(&Arc<Instance>, &mut BoundedConnection) + Send>;

/// Spawns all threads but the elector's. `settlers` has one for each queue that the instance serves.
///
/// If this fails, it drops the settlers that have not started. That must happen before the runner is dropped, because
/// its stop would otherwise wait for them.
pub(super) fn spawn_threads(
    runner: &TaskRunner,
    callback_threads: CallbackThreads,
    settlers: Vec<SettlerBody>,
) -> Result<(), Error> {
    let TaskRunner { instance, threads, .. } = runner;
    spawn_callbacks(instance, &threads.callbacks, callback_threads)?;
    running::resize_pool(instance, instance.settings.workers)?;
    spawn_support(instance, &threads.support, settlers)?;
    spawn_fetchers(instance, &threads.fetchers)
}

/// Spawns the threads that run the user's callbacks and closures.
fn spawn_callbacks(
    instance: &Instance,
    threads: &Threads,
    callback_threads: CallbackThreads,
) -> Result<(), Error> {
    let CallbackThreads { event_threads, closures } = callback_threads;
    let log_limit = instance.elector.log_limit();
    for EventThread { name, callbacks, events } in event_threads {
        threads.spawn(name, move || callbacks.run(&events, log_limit))?;
    }

    let run_keys = closures.keys;
    let exiting = Arc::clone(&instance.exiting);
    threads.spawn("tr-closures", move || run_keys(&exiting))?;

    if let Some(run_policy) = closures.policy {
        let exiting = Arc::clone(&instance.exiting);
        threads.spawn("tr-policy", move || run_policy(&exiting))?;
    }
    Ok(())
}

/// Spawns the threads that must run for as long as any task does.
fn spawn_support(
    instance: &Arc<Instance>,
    threads: &Arc<Threads>,
    settlers: Vec<SettlerBody>,
) -> Result<(), Error> {
    for (index, settler) in settlers.into_iter().enumerate() {
        spawn_connected(instance, threads, "tr-settle", true, settler)?;
        spawn_connected(instance, threads, "tr-heartbeat", true, move |instance, connection| {
            upkeep::queue_chores::run(instance, &instance.queues[index], connection);
        })?;
    }
    let later_threads = Arc::clone(threads);
    spawn_connected(instance, threads, "tr-keeper", true, move |instance, connection| {
        upkeep::run(instance, connection, &|index| spawn_records(instance, &later_threads, index));
    })?;

    let mut subscriber = Subscriber::to_topics(&instance.store, &instance.stores())?;
    spawn(instance, threads, "tr-listen", false, move |instance| {
        upkeep::listen(instance, &mut subscriber);
    })
}

/// Spawns the thread for the records of the queue with this index.
fn spawn_records(instance: &Arc<Instance>, threads: &Threads, index: usize) -> Result<(), Error> {
    spawn_connected(instance, threads, "tr-records", true, move |instance, connection| {
        upkeep::records::run(instance, &instance.queues[index], connection);
    })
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
                watch::watch(instance, &instance.queues[index], &consumer, connection);
            })?;
        }
    }

    if instance.has_assistant() {
        let consumer = consumers[1].clone();
        spawn_connected(instance, threads, "tr-assist", false, move |instance, connection| {
            fetch::assist(instance, &consumer, connection);
        })?;
    }
    for (number, consumer) in consumers.into_iter().enumerate().skip(1) {
        let name = format!("tr-fetch-{number}");
        spawn_connected(instance, threads, &name, false, move |instance, connection| {
            fetch::fetch(instance, &consumer, connection);
        })?;
    }
    Ok(())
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
