//! Stopping a task runner.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::{RunnerThreads, TaskRunner};
use crate::base::text::counted;
use crate::base::{Instant, defer_on_this_thread, locked, log, millis, named_thread};
use crate::runner::backoff::LONGEST_PAUSE;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::BoundedConnection;
use crate::runner::threads::{GracePeriod, map_in_parallel, run_in_parallel};
use crate::runner::worker::holding::returns;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::instance::{Instance, QueueSchedules};
use crate::runner::worker::upkeep;
use crate::runner::worker::upkeep::history;

/// How long a thread with nothing left to do takes to end, on a busy machine.
const THREAD_END: Duration = Duration::from_millis(500);
/// How much of the grace period is left, at least, when tasks are asked to end.
const TIME_TO_RETURN: Duration = Duration::from_secs(1);
/// For how long tasks go on undisturbed at most, by default.
const LONGEST_UNDISTURBED: Duration = Duration::from_secs(30);
/// For how long a stop waits for a server that is away, however long its grace period is.
const LONGEST_OUTAGE: Duration = Duration::from_mins(5);

/// The first call of `stop`, for which later ones wait.
pub(super) struct StopState {
    /// How long the call waits for tasks, once it has begun.
    periods: Option<Arc<StopPeriods>>,
    /// The call takes it when it begins, and drops it at its end.
    is_running: Option<Sender<()>>,
    result: Option<Result<(), Error>>,
}

impl StopState {
    /// Also returns a channel that disconnects when the call has ended.
    pub(super) fn new() -> (Self, Receiver<()>) {
        let (is_running, stopped) = bounded(0);
        (Self { periods: None, is_running: Some(is_running), result: None }, stopped)
    }
}

/// The two waits of a stop, which both begin with it.
struct StopPeriods {
    /// Until the running tasks are asked to end.
    undisturbed: GracePeriod,
    grace: GracePeriod,
}

/// # Stopping
impl TaskRunner {
    /// Stops the task runner, and waits up to `grace` for the tasks that are running. Call it on SIGTERM.
    ///
    /// It fetches no more tasks, gives up leadership, and returns fetched tasks that have not begun, for other instances to run
    /// at once. Running tasks are acknowledged as they end. **It does not empty the queue**: waiting tasks stay in Redis.
    ///
    /// It returns as soon as the running tasks have ended. After half the grace, or 30 s if that is less, it
    /// [asks them to end](crate::runner::Context::is_cancelled). A run that has saved a checkpoint is asked at once. To choose another time, set
    /// [`interrupt_after`](crate::runner::Builder::interrupt_after).
    ///
    /// If a task has noticed that request, or returns an error during the stop,
    /// another instance runs it at once. One that outlives the grace keeps its thread, and runs again elsewhere after the reclaim delay. Neither uses an
    /// attempt. After the return, nothing is sent for this instance.
    ///
    /// It blocks for the grace, if running tasks and storing their outcomes take that long, or for the elector's
    /// [stop](crate::election::Elector::stop), whichever is longer; and then for at most five
    /// [call limits](crate::runner::Builder::call_limit) and two seconds. If the server cannot be reached, it keeps trying
    /// to acknowledge what is done until the grace has ended, for at most five minutes, and then once more.
    ///
    /// A stop stores the outcome of every finished task, for as long as Redis accepts them and the grace period lasts. To keep
    /// that short, a runner pauses fetching from a queue while 2,500 outcomes of one kind, such as dead letters, wait to be stored.
    /// Other queues get its share meanwhile, unless strict priority puts them below it. If Redis keeps refusing dead letters or
    /// retries, fetching resumes.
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
    ///
    /// [`System`](ErrorKind::System) in a forked child, where it does nothing: the tasks still belong to the parent.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::sync::mpsc;
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, TaskRunner};
    ///
    /// let (done, finished) = mpsc::channel();
    /// let runner = TaskRunner::builder("redis://127.0.0.1/", "example")
    ///     .task("double", move |_: &Context, number: u32| done.send(2 * number))
    ///     .start()?;
    /// runner.dispatch("double", &21)?;
    /// // Without this wait, the runner could stop before the task has begun.
    /// assert_eq!(finished.recv_timeout(Duration::from_secs(10))?, 42);
    /// runner.stop(Duration::from_secs(30))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "shutdown", alias = "close")]
    pub fn stop(&self, grace: Duration) -> Result<(), Error> {
        let end = Instant::now() + grace;
        let undisturbed = time_undisturbed(self.instance.settings.interrupt_after, grace);
        let begun = {
            let mut stop = self.stop_state();
            if let Some(result) = &stop.result {
                return result.clone();
            }
            self.instance.elector.check_process()?;
            match &stop.periods {
                Some(periods) => {
                    periods.undisturbed.shorten(Instant::now() + undisturbed);
                    periods.grace.shorten(end);
                    None
                }
                None => {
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
        let result = log::flushing(|| self.stop_once(&periods));
        self.stop_state().result = Some(result.clone());
        result
    }

    fn stop_state(&self) -> MutexGuard<'_, StopState> {
        locked(&self.stop)
    }

    /// Waits for another call of `stop`.
    fn wait_for_stop(&self) -> Result<(), Error> {
        let RunnerThreads { fetchers, support, callbacks } = &self.threads;
        let Instance { pool, elector, .. } = &*self.instance;
        let is_own_thread = elector.is_called_within()
            || [fetchers, &**support, callbacks].iter().any(|threads| threads.has_current())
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
        let Instance { stopping, exiting, pool, settings, elector, .. } = &*self.instance;
        let from = Instant::now();
        stopping.set();
        self.instance.store.stop_sharing_errors();
        self.instance.queues.iter().for_each(|queue| queue.fetched.withdraw_all());
        self.instance.close_pool();
        if periods.undisturbed.end() <= Instant::now() {
            self.instance.interrupt_tasks();
        } else if settings.interrupt_after.is_none() {
            self.instance.interrupt_resumable_tasks();
        }
        let mut errors = Vec::new();
        let mut stop_tasks = || {
            let hand_back = || {
                // A logger that blocks must not hold up the stop.
                let _defers = defer_on_this_thread();
                // One that still waits for the server, as during a failover, ends with the other threads.
                self.threads.fetchers.join(&GracePeriod::of(settings.call_limit));
                self.return_entries()
            };
            let interrupt_in_time = || {
                pool.join(&periods.undisturbed);
                self.instance.interrupt_tasks();
            };
            // Other instances can begin those entries meanwhile, and a server that hangs does not delay the request to end.
            let returned = if self.instance.interrupting.is_set() {
                hand_back()
            } else {
                let (returned, ()) = run_in_parallel(named_thread("tr-stop"), hand_back, interrupt_in_time);
                returned.unwrap_or_else(|_| {
                    Err(Error::new(ErrorKind::System, "returning fetched tasks panicked"))
                })
            };
            let mut running = pool.join(&periods.grace);
            let waited = Instant::now().saturating_duration_since(from);
            let is_worker = pool.has_current();
            if pool.busy() <= u32::from(is_worker) {
                // They run no task, and end as soon as the system lets them.
                running = pool.join(&GracePeriod::of(settings.call_limit));
            }
            if let Some(error) = overrun(running, pool.busy(), is_worker, waited) {
                errors.push(Error::new(error.kind(), format!("{error}{}", self.explain_blocking_calls())));
            }
            errors.extend(self.store_outcomes(&periods.grace));
            errors.extend(returned.err());
        };
        let stopped = if elector.is_called_within() {
            // On this thread, because the elector then knows that it must not wait for it.
            let stopped = elector.stop();
            stop_tasks();
            Ok(stopped)
        } else {
            run_in_parallel(named_thread("tr-stop"), || elector.stop(), stop_tasks).0
        };
        match stopped {
            Ok(stopped) => errors.extend(stopped.err().map(Error::from)),
            Err(_) => errors.push(Error::new(ErrorKind::System, "stopping the elector panicked")),
        }
        let deadline = Instant::now() + settings.call_limit;
        errors.extend(self.leave(deadline).err());
        exiting.set();
        self.instance.store.close_connections();
        self.instance.callbacks.close();
        // Our own threads end as soon as the system lets them, so they also get the time that leaving has not used.
        let period = GracePeriod::until(deadline.max(Instant::now() + THREAD_END));
        let left = self.threads.fetchers.join(&period)
            + self.threads.support.join(&period)
            + self.threads.callbacks.join(&GracePeriod::of(THREAD_END));
        if left > 0 {
            let threads = counted(left, "thread");
            let what = format!("stopped, but {threads} of the task runner did not end in time");
            errors.push(Error::new(ErrorKind::Overrun, what));
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Waits for the settlers while the grace period lasts, and then for one more attempt. It does not wait for calls that the
    /// server refuses for good. Returns an error for each queue that still has outcomes to store.
    fn store_outcomes(&self, grace: &GracePeriod) -> Vec<Error> {
        let Instance { queues, settings, .. } = &*self.instance;
        let began = Instant::now();
        let deadline = |queue: &QueueState| {
            // A queue may have to wait for the flush of another.
            let last_success = queues.iter().map(|it| it.settler.last_success()).fold(began, Instant::max);
            let last_try =
                if queue.settler.is_refused() { last_success } else { last_success + LONGEST_OUTAGE };
            last_try.min(grace.end()).max(began) + settings.call_limit + LONGEST_PAUSE
        };

        let flush = |queue: &QueueState| {
            (!queue.settler.flush(|| deadline(queue))).then(|| Self::not_acknowledged(queue))
        };
        map_in_parallel(queues, &flush).into_iter().flatten().collect()
    }

    /// The error for tasks that have ended and could not be acknowledged.
    fn not_acknowledged(queue: &QueueState) -> Error {
        let what = format!(
            "stopped, but the end of {} could not be acknowledged in the stream {:?}; what is not acknowledged stays pending \
             there, and will be done again",
            match queue.settler.unsettled() {
                0 => "the last tasks".to_owned(),
                count => counted(count, "task"),
            },
            queue.store.keys.stream,
        );
        Error::new(ErrorKind::Transient, what)
    }

    fn return_entries(&self) -> Result<(), Error> {
        let (instance, consumers) = (&self.instance, self.instance.consumers());
        let deadline = Instant::now() + instance.settings.call_limit;
        Result::from_iter(map_in_parallel(&instance.queues, &|queue| {
            returns::return_all(instance, queue, &mut self.connection(deadline), &consumers)
        }))
    }

    /// Returns entries that came late, deletes the consumers, and reports for the last time.
    fn leave(&self, deadline: Instant) -> Result<(), Error> {
        let (instance, consumers) = (&self.instance, self.instance.consumers());
        let connect = || self.connection(deadline);
        // Each queue gets a thread. On a server their calls then share round trips, and on a cluster a hung node holds up no other.
        let leave_queue = |queue: &QueueState| {
            let connection = &mut connect();
            returns::return_all(instance, queue, connection, &consumers)
                .and(returns::return_running(instance, queue, connection))
                .and(returns::delete_consumers(queue, connection, &consumers))
        };
        let withdraw =
            |(store, _): &QueueSchedules| store.session(&mut connect()).schedules().withdraw(&instance.id);
        let remove_record = || {
            let mut connection = connect();
            // A poll that hangs must leave time for the remaining calls.
            instance.poll_permit.revoke(connection.remaining() / 4);
            instance.store.session(&mut connection).instances().remove(&instance.id, &instance.host)
        };
        // All of them are tried, even if the first one fails.
        let steps: [&(dyn Fn() -> Result<(), Error> + Sync); 5] = [
            &|| Result::from_iter(map_in_parallel(&instance.queues, &leave_queue)),
            &|| upkeep::report_timings(instance, &mut connect()),
            &remove_record,
            &|| Result::from_iter(map_in_parallel(&instance.schedules, &withdraw)),
            &|| {
                // A few runs missing from a chart do not make the stop a failure.
                history::record_runs(instance, &mut connect())
                    .unwrap_or_else(|error| instance.callbacks.report(error));
                Ok(())
            },
        ];
        Result::from_iter(instance.call_in_isolation(&steps, &|step| step())).inspect(|()| {
            let strand_retries = map_in_parallel(&instance.queues, &|queue| {
                let connection = &mut connect();
                let strands_retries = Self::strands_retries(queue, connection);
                self.report_stranded_outbox(queue, connection);
                returns::return_late(instance, queue, connection);
                strands_retries
            });
            if strand_retries.contains(&true) {
                log::warn!(
                    "group {:?}: the last Rust instance has stopped while failed tasks wait for a retry; they wait until one \
                     starts again, because Go instances cannot see them; to go back to Go, follow \"Going back to Go\" in the guide",
                    instance.store.keys.group,
                );
            }
        })
    }

    fn connection(&self, deadline: Instant) -> BoundedConnection {
        let Instance { store, exiting, settings, .. } = &*self.instance;
        let mut connection = store.connection(exiting, settings.call_limit);
        connection.set_deadline(deadline);
        connection
    }

    /// Reports an outbox that no instance is left to forward. The stop has succeeded even if these calls fail.
    fn report_stranded_outbox(&self, queue: &QueueState, connection: &mut BoundedConnection) {
        let mut session = queue.store.session(connection);
        if queue.upkeep.may_have_records()
            && session.outbox().has_messages().unwrap_or(false)
            && session.instances().count().is_ok_and(|instances| instances.count == 0)
        {
            let what = format!(
                "the last instance has stopped while follow-ups or batch counts are in the outbox of queue {:?}; they wait \
                 until one starts again, and `taskrunner queue stats` counts them",
                queue.store.name,
            );
            self.instance.callbacks.report(Error::new(ErrorKind::Transient, what));
        }
    }

    /// Whether Go instances may go on working on the queue while nobody moves its retries. They always name their queue.
    /// The stop has succeeded even if these calls fail.
    fn strands_retries(queue: &QueueState, connection: &mut BoundedConnection) -> bool {
        let mut session = queue.store.session(connection);
        queue.store.options.has_prefix()
            && session.retries().exist().unwrap_or(false)
            && session.instances().count().is_ok_and(|instances| instances.count == 0)
    }
}

/// For how long a stop lets the running tasks go on before it asks them to end.
fn time_undisturbed(interrupt_after: Option<Duration>, grace: Duration) -> Duration {
    match interrupt_after {
        Some(time) => time.min(grace - TIME_TO_RETURN.min(grace / 2)),
        None => LONGEST_UNDISTURBED.min(grace / 2),
    }
}

/// The error if threads still run after a stop has waited for tasks. `is_worker` is whether one of them has called
/// `stop`.
fn overrun(threads: usize, busy: u32, is_worker: bool, waited: Duration) -> Option<Error> {
    let waited = Duration::from_millis(millis(waited));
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
        // An earlier call has returned its error already.
        let was_stopped = self.stop_state().result.is_some();
        if !was_stopped && let Err(error) = self.stop(Duration::ZERO) {
            log::flushing(|| log::warn!("a task runner was dropped and could not stop cleanly: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use servers::{CAP, Server};

    #[test]
    fn tasks_get_half_the_grace_and_at_most_30_s_unless_the_user_has_chosen() {
        let seconds = Duration::from_secs;
        assert_eq!(time_undisturbed(None, seconds(30)), seconds(15));
        assert_eq!(time_undisturbed(None, Duration::MAX), seconds(30));
        assert_eq!(time_undisturbed(Some(seconds(40)), seconds(60)), seconds(40));
        assert_eq!(time_undisturbed(Some(Duration::MAX), seconds(60)), seconds(59));
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_thread_that_the_system_holds_up_does_not_fail_the_stop() {
        let server = Server::start();
        let succeed = |_: &crate::runner::Context, (): ()| Ok::<_, String>(());
        let builder = TaskRunner::builder(server.url(), "group").call_limit(CAP);
        let runner = builder.task("note", succeed).start().expect("it starts");
        let exiting = Arc::clone(&runner.instance.exiting);
        let end_late = move || {
            exiting.wait(CAP);
            std::thread::sleep(2 * THREAD_END);
        };
        runner.threads.support.spawn("tr-late", end_late).expect("a thread");

        runner.stop(CAP).expect("it stops");
    }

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
