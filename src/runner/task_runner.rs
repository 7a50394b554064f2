//! The public handle of a running task runner, and its stop.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded};
use serde::Serialize;

use super::backoff::LONGEST_PAUSE;
use super::builder::Builder;
use super::client::{Client, DelayedTask};
use super::error::{Error, ErrorKind, counted};
use super::model::{Cancellation, Stats};
use super::store::BoundedConnection;
use super::threads::{GracePeriod, Threads, run_in_parallel};
use super::worker::instance::Instance;
use super::worker::queue::{QueueState, all_of};
use super::worker::{keeper, returns};
use crate::clock::Instant;
use crate::election::{self, Elector, RedisStore};
use crate::log;

/// How long a thread with nothing left to do takes to end, on a busy machine.
const THREAD_END: Duration = Duration::from_millis(500);
/// How much of the grace period is left, at least, when tasks are asked to end.
const TIME_TO_RETURN: Duration = Duration::from_secs(1);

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
pub struct TaskRunner {
    pub(super) instance: Arc<Instance>,
    pub(super) client: Client,
    pub(super) threads: RunnerThreads,
    stop: Mutex<StopState>,
    /// Disconnects when the first call of `stop` has ended.
    stopped: Receiver<()>,
}

/// The first call of `stop`, for which later ones wait.
struct StopState {
    /// How long the call waits for tasks, once it has begun.
    periods: Option<Arc<StopPeriods>>,
    /// The call takes it when it begins, and drops it at its end.
    is_running: Option<Sender<()>>,
    result: Option<Result<(), Error>>,
}

/// The two waits of a stop, which both begin with it.
struct StopPeriods {
    /// Until the running tasks are asked to end.
    undisturbed: GracePeriod,
    grace: GracePeriod,
}

/// The threads, in the order in which they end. The pool has those of the workers.
#[derive(Default)]
pub(super) struct RunnerThreads {
    pub(super) fetchers: Threads,
    pub(super) keepers: Threads,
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
        let (is_running, stopped) = bounded(0);
        let stop = StopState { periods: None, is_running: Some(is_running), result: None };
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
    #[must_use]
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
        let Instance { pool, counters, callbacks, .. } = &*self.instance;
        let dead_letters = counters.dead_letters.load(Ordering::Relaxed);
        Activity {
            workers: pool.target(),
            busy: pool.busy(),
            done: counters.done.load(Ordering::Relaxed),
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

    /// Stops the task runner: it fetches no more tasks, gives up leadership, returns fetched tasks that have not begun
    /// for other instances to run at once, waits up to `grace` for running tasks, and acknowledges them.
    ///
    /// Tasks notice the stop by [`Context::is_cancelled`](super::Context::is_cancelled), at once or
    /// [after a while](Builder::interrupt_after). If one then returns an error, another instance runs it at once. One
    /// that outlives the grace keeps its thread, and runs again elsewhere after the reclaim delay. Neither uses an
    /// attempt. After the return, nothing is sent for this instance.
    ///
    /// It blocks for the grace, if tasks run that long, or for the elector's [stop](Elector::stop), whichever is
    /// longer; and then for at most five [call limits](Builder::call_limit) and two seconds. If the server cannot be
    /// reached, there is one last attempt to acknowledge what is done.
    ///
    /// If it is called again, the second call shortens the grace of the first one to its own, waits for the first one,
    /// and returns the same result. A call from a task waits for all other tasks but not for its own, which is run
    /// again. A call from a callback or the capacity policy does not wait for that one. A second call from any of these
    /// does not wait at all.
    ///
    /// # Errors
    ///
    /// [`Overrun`](ErrorKind::Overrun) if tasks or other threads still run. Otherwise the first error in a call to the
    /// server, or in the release of the lease: then other instances take over later, and nothing is lost.
    pub fn stop(&self, grace: Duration) -> Result<(), Error> {
        let end = Instant::now() + grace;
        let undisturbed = self.instance.settings.interrupt_after.min(grace - TIME_TO_RETURN.min(grace / 2));
        let begun = {
            let mut stop = self.stop_state();
            match (&stop.result, &stop.periods) {
                (Some(result), _) => return result.clone(),
                (None, Some(periods)) => {
                    periods.undisturbed.shorten(Instant::now() + undisturbed);
                    periods.grace.shorten(end);
                    None
                }
                (None, None) => {
                    let periods = Arc::new(StopPeriods {
                        undisturbed: GracePeriod::of(undisturbed),
                        grace: GracePeriod::until(end),
                    });
                    stop.periods = Some(Arc::clone(&periods));
                    Some((periods, stop.is_running.take()))
                }
            }
        };
        let Some((periods, _is_running)) = begun else { return self.wait_for_stop() };
        let result = self.stop_once(&periods);
        self.stop_state().result = Some(result.clone());
        result
    }

    fn stop_state(&self) -> MutexGuard<'_, StopState> {
        self.stop.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for another call of `stop`.
    fn wait_for_stop(&self) -> Result<(), Error> {
        let RunnerThreads { fetchers, keepers, callbacks } = &self.threads;
        let Instance { pool, elector, .. } = &*self.instance;
        let is_own_thread = elector.is_called_within()
            || [fetchers, keepers, callbacks].iter().any(|threads| threads.has_current())
            || pool.has_current();
        if is_own_thread {
            // The other call may be waiting for this thread.
            let what = "another call is stopping the task runner; one from a task or a callback does not wait for it";
            return Err(Error::new(ErrorKind::Overrun, what));
        }
        // The other call is bounded, and so is this wait.
        self.stopped.recv().ok();
        self.stop_state().result.clone().unwrap_or_else(|| {
            Err(Error::new(ErrorKind::System, "the call that stopped the task runner has panicked"))
        })
    }

    fn stop_once(&self, periods: &StopPeriods) -> Result<(), Error> {
        let Instance { stopping, ending, pool, settings, elector, .. } = &*self.instance;
        let from = Instant::now();
        stopping.set();
        self.instance.queues.iter().for_each(|queue| queue.held.withdraw_all());
        self.instance.close_pool();
        if settings.interrupt_after.is_zero() {
            self.instance.interrupt_tasks();
        }
        let mut errors = Vec::new();
        let mut connection = self.instance.store.connection(ending, settings.call_limit);
        let mut stop_tasks = || {
            let fetching = self.threads.fetchers.join(&GracePeriod::of(settings.call_limit));
            // Before the wait for running tasks, so that other instances can begin these.
            let returned = self.return_entries(&mut connection);
            pool.join(&periods.undisturbed);
            self.instance.interrupt_tasks();
            let mut running = pool.join(&periods.grace);
            let waited = Instant::now().saturating_duration_since(from);
            let is_worker = pool.has_current();
            if pool.busy() <= u32::from(is_worker) {
                // They run no task, and end as soon as the system lets them.
                running = pool.join(&GracePeriod::of(settings.call_limit));
            }
            errors.extend(overrun(fetching + running, pool.busy(), is_worker, waited));
            // One more attempt, whatever is left of the grace period, which is for running tasks only.
            let deadline = Instant::now() + settings.call_limit + LONGEST_PAUSE;
            errors.extend(
                self.instance
                    .queues
                    .iter()
                    .filter(|queue| !queue.flush_settlements(deadline))
                    .map(Self::not_acknowledged),
            );
            errors.extend(returned.err());
        };
        let stopped = if elector.is_called_within() {
            // On this thread, because the elector then knows that it must not wait for it.
            let stopped = elector.stop();
            stop_tasks();
            Ok(stopped)
        } else {
            let thread = std::thread::Builder::new().name("tr-stop".to_owned());
            run_in_parallel(thread, || elector.stop(), stop_tasks).0
        };
        match stopped {
            Ok(stopped) => errors.extend(stopped.err().map(Error::from)),
            Err(_) => errors.push(Error::new(ErrorKind::System, "stopping the elector panicked")),
        }
        errors.extend(self.leave(&mut connection).err());
        ending.set();
        self.instance.store.close_connections();
        self.instance.callbacks.close();
        let left = self.threads.keepers.join(&GracePeriod::of(THREAD_END))
            + self.threads.callbacks.join(&GracePeriod::of(THREAD_END));
        if left > 0 {
            let threads = counted(left, "thread");
            let what = format!("stopped, but {threads} of the task runner did not end in time");
            errors.push(Error::new(ErrorKind::Overrun, what));
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// The error for tasks that have ended and could not be acknowledged.
    fn not_acknowledged(queue: &QueueState) -> Error {
        let what = format!(
            "stopped, but the end of {} could not be acknowledged in the stream {:?}; what is not acknowledged stays pending \
             there, and will be done again",
            counted(queue.unsettled(), "task"),
            queue.store.keys.stream,
        );
        Error::new(ErrorKind::Transient, what)
    }

    fn return_entries(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        connection.set_deadline(Instant::now() + self.instance.settings.call_limit);
        let (instance, consumers) = (&self.instance, self.instance.consumers());
        all_of(&instance.queues, |queue| returns::return_all(instance, queue, connection, &consumers))
    }

    /// Returns entries that came late, deletes the consumers, and reports for the last time.
    fn leave(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        connection.set_deadline(Instant::now() + self.instance.settings.call_limit);
        let (instance, consumers) = (&self.instance, self.instance.consumers());
        // All of them are tried, even if the first one fails.
        let results = [
            all_of(&instance.queues, |queue| returns::return_all(instance, queue, connection, &consumers)),
            all_of(&instance.queues, |queue| returns::return_running(instance, queue, connection)),
            all_of(&instance.queues, |queue| returns::delete_consumers(queue, connection, &consumers)),
            keeper::report_timings(instance, connection),
            instance.store.record_instance(connection, &instance.id, &instance.host, 0, &[]),
            all_of(&instance.schedules, |(store, _)| store.withdraw_schedules(connection, &instance.id)),
        ];
        results.into_iter().collect::<Result<(), _>>().inspect(|()| self.warn_of_stranded_retries(connection))
    }

    /// Warns if Go instances may go on working on the queue while nobody moves its retries. They always name their queue.
    fn warn_of_stranded_retries(&self, connection: &mut BoundedConnection) {
        let store = &self.instance.store;
        // The stop has succeeded even if these calls fail.
        if self
            .instance
            .stores()
            .iter()
            .any(|store| store.options.has_prefix() && store.has_retries(connection).unwrap_or(false))
            && store.count_instances(connection).is_ok_and(|instances| instances.count == 0)
        {
            log::warn!(
                "group {:?}: the last Rust instance has stopped while failed tasks wait for a retry; they wait until one \
                 starts again, because Go instances cannot see them; to go back to Go, follow \"Going back to Go\" in the guide",
                store.keys.group,
            );
        }
    }
}

/// The error if threads still run after a stop has waited for tasks. `is_worker` is whether one of them has called
/// `stop`.
fn overrun(threads: usize, busy: u32, is_worker: bool, waited: Duration) -> Option<Error> {
    let waited = Duration::from_millis(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
    let others = busy.saturating_sub(u32::from(is_worker));
    let run = if others == 1 { "runs" } else { "run" };
    let tasks = format!("{} still {run} after {waited:?}", counted(others, "task"));
    let what = match (is_worker, others, threads) {
        (false, 0, 0) => return None,
        (false, 0, _) => format!("{} did not end in time", counted(threads, "thread")),
        (false, ..) => format!("{tasks}; what runs will be done again"),
        (true, 0, _) => "the task that has stopped it still runs, and will be done again".to_owned(),
        (true, ..) => {
            format!("the task that has stopped it still runs, and {tasks}; what runs will be done again")
        }
    };
    Some(Error::new(ErrorKind::Overrun, format!("stopped, but {what}")))
}

impl Drop for TaskRunner {
    /// Stops without a grace period, and logs an error.
    fn drop(&mut self) {
        if let Err(error) = self.stop(Duration::ZERO) {
            log::warn!("a task runner was dropped and could not stop cleanly: {error}");
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_still_runs_is_counted_with_and_without_the_task_that_stops() {
        let of = |threads, busy, is_worker| {
            let error = overrun(threads, busy, is_worker, Duration::from_micros(50_700));
            error.map(|error| error.to_string().replace("stopped, but ", ""))
        };
        assert_eq!(of(0, 0, false), None);
        let cases = [
            ((1, 0, false), "1 thread did not end in time"),
            ((2, 0, false), "2 threads did not end in time"),
            ((1, 1, false), "1 task still runs after 50ms; what runs will be done again"),
            ((3, 2, false), "2 tasks still run after 50ms; what runs will be done again"),
            ((0, 1, true), "the task that has stopped it still runs, and will be done again"),
            (
                (1, 2, true),
                "the task that has stopped it still runs, and 1 task still runs after 50ms; what runs will be done again",
            ),
        ];
        for ((threads, busy, is_worker), expected) in cases {
            assert_eq!(of(threads, busy, is_worker).as_deref(), Some(expected));
        }
    }
}
