//! The public handle of a running task runner.
//!
//! `worker.rs` describes the threads that a task meets. Those that block on Redis have their own connections, and the others
//! share two. Fetching and reclaiming end when a stop begins. `tr-settle` ends when all tasks are acknowledged, or the stop
//! times out. These are the remaining threads:
//!
//! | Thread | Job | Ends |
//! |---|---|---|
//! | `tr-watch` | On a cluster with several queues: waits for the tasks of one | when the stop begins |
//! | `tr-results` | In any client: wakes those who wait for one queue's results and batches | about 10 s after the last wait, or on stop |
//! | `tr-chores` | On the leader: does the chores of the queues other than the main one | with the term |
//! | `tr-call` | On a cluster: makes one call for several queues in parallel | with that call |
//! | `tr-snapshot` | In a `Monitor`: reads some of the groups | with the snapshot |
//! | `tr-spare` | Keeps room for other threads while the pool grows | once the pool has grown |
//! | `tr-stop` | Stops the elector | with the elector |
//! | `tr-closures`, `tr-policy`, `tr-events` | Call `unique_by` for the leader, the capacity policy, and the other callbacks | after the last call |
//! | `tr-measured` | Calls `on_measured` and `on_long_queue`, if there is also an `on_error` | after the last call |
//!
//! A panic in one of the runner's own threads is reported as a `System` error, and the other threads continue. Without
//! `tr-settle`, `tr-heartbeat` or `tr-keeper`, the instance starts no more tasks.

mod health;
mod metrics;
pub(super) mod page;
mod stop;

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use crossbeam_channel::Receiver;
use serde::Serialize;

use self::stop::StopState;
use super::builder::Builder;
use super::client::{Client, DelayedTask};
use super::error::Error;
#[cfg(doc)]
use super::error::ErrorKind;
use super::model::{Cancellation, Stats};
use super::threads::Threads;
use super::worker::instance::Instance;
use crate::election::{self, Elector, RedisStore};

/// One instance of a group. It runs the tasks of the group's queue, and while it leads, it also does the group's
/// chores.
///
/// All methods can be called from any thread.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
/// use taskrunner::runner::{Context, TaskRunner};
///
/// let runner = TaskRunner::builder("redis://127.0.0.1/", "example")
///     .task("hello", |_: &Context, name: String| {
///         println!("hello {name}");
///         Ok::<(), std::io::Error>(())
///     })
///     .start()?;
/// runner.dispatch("hello", "world")?;
/// runner.stop(Duration::from_secs(30))?;
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
///
/// The compiler warns about a runner that is not kept, since it would stop at once:
///
/// ```compile_fail
/// # #![deny(unused_must_use)]
/// taskrunner::runner::TaskRunner::builder("redis://127.0.0.1/", "example").start()?;
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[must_use = "dropping the task runner stops it; keep it in a variable for as long as it should run tasks"]
pub struct TaskRunner {
    pub(super) instance: Arc<Instance>,
    pub(super) client: Client,
    pub(super) threads: RunnerThreads,
    stop: Mutex<StopState>,
    /// Disconnects when the first call of `stop` has ended.
    stopped: Receiver<()>,
}

/// The threads, in the order in which they end. The pool has those of the workers.
#[derive(Default)]
pub(super) struct RunnerThreads {
    pub(super) fetchers: Threads,
    /// Those of settling and upkeep, which must run for as long as any task does.
    pub(super) support: Threads,
    pub(super) callbacks: Threads,
}

/// What an instance does now, and has done since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Activity {
    /// How many workers this instance should have.
    pub workers: u32,
    /// How many run a task now. It can be more than `workers`, since others take the place of those whose tasks do not end
    /// [when they should](super::Task::timeout).
    pub busy: u32,
    /// How many runs of tasks succeeded.
    pub done: u64,
    /// How many runs failed, including entries that could not be run.
    pub failed: u64,
    /// How many tasks became dead letters.
    pub dead_letters: u64,
    #[doc(hidden)]
    #[deprecated = "use `dead_letters`"]
    pub dead: u64,
    /// How many calls of callbacks were dropped because the callbacks were too slow.
    pub missed: u64,
}

impl TaskRunner {
    /// Configures an instance of this group, on the server with this URL or in this store.
    pub fn builder<S>(store: S, group: impl Into<String>) -> Builder
    where
        S: TryInto<RedisStore>,
        S::Error: Into<election::Error>,
    {
        Builder::new(store.try_into().map_err(Into::into), group.into())
    }

    pub(super) fn new(instance: Instance, client: Client) -> Self {
        let (stop, stopped) = StopState::new();
        Self {
            instance: Arc::new(instance),
            client,
            threads: RunnerThreads::default(),
            stop: Mutex::new(stop),
            stopped,
        }
    }

    /// Whether this instance leads its group now. It compares a deadline with the clock.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.instance.elector.is_leader()
    }

    /// The task runner's elector. If you stop only the elector, this instance goes on as a follower and never leads
    /// again.
    pub fn elector(&self) -> &Elector {
        &self.instance.elector
    }

    /// A client of the same queue. It works until the task runner is stopped.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// This instance's name in consumers and records.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.instance.host
    }

    /// What this instance does now, and has done since its start. It makes no call to the server.
    #[must_use]
    pub fn activity(&self) -> Activity {
        let Instance { pool, counters, callbacks, handlers, .. } = &*self.instance;
        let dead_letters =
            counters.queues.iter().map(|queue| queue.dead_letters.load(Ordering::Relaxed)).sum();
        let tasks = handlers.values().flat_map(|handler| handler.metrics.iter());
        Activity {
            workers: pool.target(),
            busy: pool.busy(),
            done: tasks.map(|(_, metrics)| metrics.succeeded()).sum(),
            failed: counters.failed.load(Ordering::Relaxed),
            dead_letters,
            #[expect(deprecated)]
            dead: dead_letters,
            missed: callbacks.dropped(),
        }
    }

    /// Adds a task to the queue, like [`Client::dispatch`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch`]; [`Stopped`](ErrorKind::Stopped).
    pub fn dispatch(&self, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        self.client.dispatch(task, payload)
    }

    /// Adds a task that goes to the queue after this delay, like [`Client::dispatch_after`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_after`]; [`Stopped`](ErrorKind::Stopped).
    pub fn dispatch_after(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        self.client.dispatch_after(task, payload, delay)
    }

    /// Adds a task that goes to the queue at this time, like [`Client::dispatch_at`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_at`]; [`Stopped`](ErrorKind::Stopped).
    pub fn dispatch_at(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        self.client.dispatch_at(task, payload, time)
    }

    /// Cancels a task, like [`Client::cancel`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel`]; [`Stopped`](ErrorKind::Stopped).
    pub fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        self.client.cancel(id)
    }

    /// Cancels a delayed task, like [`Client::cancel_delayed`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel_delayed`]; [`Stopped`](ErrorKind::Stopped).
    pub fn cancel_delayed(&self, delayed: &DelayedTask) -> Result<bool, Error> {
        self.client.cancel_delayed(delayed)
    }

    /// Reads the state of the group and its queue, like [`Client::stats`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::stats`]; [`Stopped`](ErrorKind::Stopped).
    pub fn stats(&self) -> Result<Stats, Error> {
        self.client.stats()
    }
}

impl fmt::Debug for TaskRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskRunner")
            .field("group", &self.instance.store.keys.group)
            .field("host", &self.instance.host)
            .field("activity", &self.activity())
            .finish_non_exhaustive()
    }
}
