//! The public handle of a running task runner.
//!
//! `worker.rs` describes the threads that a task meets. Those that block on Redis have their own connections, and the others
//! share two. Fetching and reclaiming end when a stop begins. `tr-settle` ends when all tasks are acknowledged, or the stop
//! times out. These are the remaining threads:
//!
//! | Thread | Job | Ends |
//! |---|---|---|
//! | `tr-watch` | On a cluster with several queues: waits for the tasks of one | when the stop begins |
//! | `tr-assist` | With several queues on a distant server: keeps a second fetch in flight | when the stop begins |
//! | `tr-results` | In any client: wakes those who wait for one queue's results and batches | about 10 s after the last wait, or on stop |
//! | `tr-chores` | On the leader: does the chores of the queues other than the main one | with the term |
//! | `tr-call` | Takes one queue through a step of the stop, or on a cluster reads its metrics | with that step |
//! | `tr-snapshot` | In a `Monitor`: reads some of the groups | with the snapshot |
//! | `tr-spare` | Keeps room for other threads while the pool grows | once the pool has grown |
//! | `tr-stop` | Stops the elector, or returns the fetched tasks | with that step |
//! | `tr-closures`, `tr-policy`, `tr-events` | Call `unique_by` for the leader, the capacity policy, and the other callbacks | after the last call |
//! | `tr-measured` | Calls `on_measured` and `on_long_queue`, if there is also an `on_error` | after the last call |
//!
//! A panic in one of the runner's own threads is reported as a `System` error, and the other threads continue. Without
//! `tr-settle`, `tr-heartbeat`, `tr-records` or `tr-keeper`, the instance starts no more tasks.

// Rustdoc lists methods in the order of their modules.
mod stop;

mod dispatch;
mod health;
mod metrics;
pub(super) mod page;

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use crossbeam_channel::Receiver;

use self::stop::StopState;
use super::client::Client;
use super::error::Error;
#[cfg(doc)]
use super::error::ErrorKind;
use super::model::Stats;
use super::threads::Threads;
use super::worker::instance::Instance;
use crate::election::Elector;

/// Runs a group's tasks on a pool of worker threads.
///
/// Start one in each process that should do the work. The runners of a group share its tasks, and elect a leader that enqueues
/// the delayed and periodic ones. A process that only dispatches tasks needs just a [`Client`].
///
/// # Examples
///
/// This program has a task with retries, a schedule and a cancellation. It needs:
///
/// ```sh
/// cargo add --path ../taskrunner --features runner
/// cargo add ctrlc --features termination
/// ```
///
/// ```no_run
/// use std::sync::mpsc;
/// use std::time::Duration;
/// use taskrunner::runner::{Cancellation, Context, Schedule, Task, TaskResult, TaskRunner};
///
/// fn send_mail(context: &Context, to: String) -> TaskResult {
///     if context.attempt() == 1 {
///         return Err("the mail server is busy".into()); // It is retried after about 5 s.
///     }
///     println!("sent to {to}");
///     Ok(())
/// }
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let (signal, signals) = mpsc::channel();
///     ctrlc::set_handler(move || _ = signal.send(()))?;
///
///     let mail = Task::<String>::new("mail").retries(5).timeout(Duration::from_secs(60));
///     let runner = TaskRunner::builder("redis://127.0.0.1/", "shop")
///         .task(&mail, send_mail)
///         .periodic(&mail, "sales@example.com", Schedule::cron("0 8 * * MON", "Europe/Berlin"))
///         .on_error(|error| eprintln!("{error}"))
///         .start()?;
///
///     let client = runner.client();
///     mail.dispatch(client, "ada@example.com")?;
///     let reminder = mail.dispatch_after(client, "grace@example.com", Duration::from_secs(3600))?;
///     assert_eq!(client.cancel(reminder.id())?, Cancellation::Removed);
///
///     signals.recv()?; // Works until Ctrl-C or SIGTERM.
///     runner.stop(Duration::from_secs(30))?;
///     Ok(())
/// }
/// ```
///
/// A task can run more than once, for example after a crash, so make handlers safe to repeat. To test them without a
/// server, use [`Builder::for_test`](super::Builder::for_test).
///
/// # Methods by purpose
///
/// | To | Use |
/// |---|---|
/// | start and stop | [`builder`](Self::builder), [`stop`](Self::stop) |
/// | dispatch and cancel tasks | [`client`](Self::client), or shortcuts such as [`dispatch`](Self::dispatch) and [`cancel`](Self::cancel) |
/// | serve a liveness probe and metrics | [`health`](Self::health), [`metrics`](Self::metrics) |
/// | see what is going on | [`activity`](Self::activity), [`stats`](Self::stats), [`is_leader`](Self::is_leader) |
///
/// All methods can be called from any thread. Dropping the runner stops it without a grace period.
#[doc(alias = "worker", alias = "consumer", alias = "server")]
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
    pub(super) support: Arc<Threads>,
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
    /// How many calls of callbacks were dropped because the callbacks were too slow.
    pub missed: u64,
}

/// # The state of the instance and its group
impl TaskRunner {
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

    /// What this instance does now, and has done since its start. It makes no call to the server. For the whole group, use
    /// [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # let runner = taskrunner::runner::TaskRunner::builder("redis://127.0.0.1/", "shop").start()?;
    /// let here = runner.activity();
    /// println!("{} of this instance's {} workers are busy", here.busy, here.workers);
    /// let group = runner.stats()?;
    /// println!("{} tasks are waiting for {} instances", group.waiting, group.instances);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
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
            missed: callbacks.dropped(),
        }
    }

    /// Reads the state of the group and its queue from Redis: a shortcut for [`Client::stats`]. For this instance alone, use
    /// [`activity`](Self::activity).
    ///
    /// # Errors
    ///
    /// Those of [`Client::stats`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`activity`](Self::activity).
    pub fn stats(&self) -> Result<Stats, Error> {
        self.client.stats()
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

    /// This instance's name in consumers and records.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.instance.host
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
