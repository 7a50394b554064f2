//! Stops an instance, and bounds every wait for a release.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::Runtime;
use super::callbacks::late::HAS_WAITED_FOR_RELEASE;
use super::callbacks::rules::CallbackWait;
use super::driver::PING_LIMIT;
use super::thread::{Thread, ThreadRole};
use crate::base::{Instant, locked, log};
use crate::election::model::{Error, ErrorKind};
use crate::redis::Lookups;

/// How much longer a call may take than the time limits that it adds up: a busy machine wakes threads late.
pub(crate) const SLACK: Duration = Duration::from_millis(500);
/// How long a thread that has nothing left to do may take to end.
const THREAD_END_LIMIT: Duration = Duration::from_millis(100);

/// Owns the threads of a runtime. Dropping it stops them.
pub(crate) struct Stopper {
    runtime: Arc<Runtime>,
    /// Those that are not joined yet, in the order of their starts.
    threads: Mutex<Vec<Thread>>,
    pub(crate) lookups: Vec<Lookups>,
    /// Tells the shards' coordinator to stop, and by when.
    pub(crate) on_stop: Option<Box<dyn Fn(Instant) + Send + Sync>>,
    is_stopping: AtomicBool,
    /// Whether `stop()` has returned its outcome to a caller.
    is_outcome_reported: AtomicBool,
    /// Whether `stop()` has timed out while threads were still running.
    has_timed_out: AtomicBool,
}

impl Stopper {
    pub(super) fn new(runtime: Arc<Runtime>, threads: Vec<Thread>, lookups: Lookups) -> Self {
        Self {
            runtime,
            threads: Mutex::new(threads),
            lookups: vec![lookups],
            on_stop: None,
            is_stopping: AtomicBool::new(false),
            is_outcome_reported: AtomicBool::new(false),
            has_timed_out: AtomicBool::new(false),
        }
    }

    /// Starts a thread that a stop waits for. The channel disconnects when it has ended.
    pub(crate) fn spawn(
        &mut self,
        role: ThreadRole,
        name: &str,
        body: impl FnOnce() + Send + 'static,
    ) -> Result<Receiver<()>, Error> {
        let thread = Thread::spawn(self.runtime.owner, role, name, body)?;
        let ended = thread.joinable.ended().clone();
        locked(&self.threads).push(thread);
        Ok(ended)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Stops the instance. Then waits briefly for queued log messages and wakers, since the program may be about to exit.
    pub(crate) fn stop(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        let outcome = log::flushing(|| self.stop_threads());
        self.runtime.common.wakers.flush();
        outcome
    }

    /// Ends all elections, waits for the threads, and returns how that went.
    fn stop_threads(&self) -> Result<(), Error> {
        let deadline = self.request_stop();
        if self.runtime.prepare_to_wait() == ReleaseWait::WouldDeadlock {
            return Ok(());
        }

        let still_running = self.join_threads(deadline);
        if !still_running.is_empty() {
            self.has_timed_out.store(true, Ordering::Relaxed);
        }

        self.is_outcome_reported.store(true, Ordering::Relaxed);
        match self.runtime.outcome() {
            Err(error) if error.kind() == ErrorKind::Crashed => Err(error),
            outcome if still_running.is_empty() => outcome,
            outcome => Err(self.abandon_threads(&still_running, outcome.err())),
        }
    }

    /// Tells the threads to stop, and returns until when to wait for them.
    fn request_stop(&self) -> Instant {
        let runtime = &self.runtime;
        self.is_stopping.store(true, Ordering::Release);
        // A new guard would need a grace period that the deadline below may not include.
        for election in runtime.elections().values() {
            election.shared.refuse_guards();
        }

        let deadline = if self.has_timed_out.load(Ordering::Relaxed) {
            // The drop after a failed `stop()` must not wait as long again.
            Instant::now()
        } else {
            Instant::now() + runtime.grace_period() + runtime.timing.release_limit()
        };

        if let Some(on_stop) = &self.on_stop {
            on_stop(deadline);
        }
        runtime.driver.stop(PING_LIMIT);
        deadline
    }

    /// Waits for all threads, and joins those that end. Returns what each of the others is doing.
    fn join_threads(&self, deadline: Instant) -> Vec<&'static str> {
        let engine_left = count_running_at(deadline + SLACK, &self.end_signals(ThreadRole::Engine));
        // Only those threads start DNS look-ups, so each look-up gets at most one call limit from here.
        let lookup_deadline = deadline.min(Instant::now() + self.runtime.timing.call_limit);

        let callbacks_left = self.wait_for_callbacks(deadline);
        let work_left = self.join_leader_work(deadline);
        for thread in locked(&self.threads).extract_if(.., |thread| thread.joinable.has_ended()) {
            thread.joinable.join();
        }
        let lookups_left = self.lookups.iter().map(|lookups| lookups.wait(lookup_deadline)).sum();

        let mut still_running = vec!["the election"; engine_left];
        still_running.extend(vec!["a callback"; callbacks_left]);
        still_running.extend(vec!["the leader work"; work_left]);
        still_running.extend(vec!["the look-up of a name"; lookups_left]);
        still_running
    }

    /// Waits for the callbacks' threads, unless the caller is one of them. Returns how many did not end in time.
    fn wait_for_callbacks(&self, deadline: Instant) -> usize {
        if self.runtime.owner.role_of_caller() == Some(ThreadRole::Callback) {
            return 0;
        }

        let mut still_running = 0;
        for signal in self.end_signals(ThreadRole::Callback) {
            still_running += count_running_at(with_time_to_end(deadline), &[signal]);
            // The thread of `on_error` comes last. It must end even if a stuck thread keeps its queue open.
            self.runtime.reports.close();
        }
        still_running
    }

    /// Joins the threads of leader work and spawned jobs. Returns how many did not end in time.
    fn join_leader_work(&self, deadline: Instant) -> usize {
        let elections = Vec::from_iter(self.runtime.elections().values().cloned());
        let deadline = with_time_to_end(deadline);

        let mut still_running = 0;
        for election in elections {
            let threads = &election.leader_work.threads;
            still_running += count_running_at(deadline, &threads.ended());
            threads.join_ended();
        }
        still_running
    }

    /// For each thread with this role, a channel that disconnects when it has ended. Waiting on these needs no lock, so
    /// simultaneous stops all return in time.
    fn end_signals(&self, role: ThreadRole) -> Vec<Receiver<()>> {
        let threads = locked(&self.threads);
        threads
            .iter()
            .filter(|thread| thread.role == role)
            .map(|thread| thread.joinable.ended().clone())
            .collect()
    }

    /// Ends the elections without the threads that are still running, and returns the error that lists those.
    fn abandon_threads(&self, still_running: &[&'static str], cause: Option<Error>) -> Error {
        if let Some(calls) = &self.runtime.calls {
            calls.log_unfinished();
        }

        let error = Error::threads_left(self.runtime.group.name(), still_running, cause);
        // The driver may be one of them. This instance does not lead any more, whatever the driver does later.
        for election in self.runtime.elections().values() {
            election.shared.end_elector(Err(error.clone()));
        }
        error
    }

    /// Fails all present terms. Otherwise an instance that panics and restarts would look healthy to the others.
    fn fail_terms_after_panic(&self) {
        let terms = Vec::from_iter(
            self.runtime.elections().values().filter_map(|election| election.shared.leadership()),
        );
        for term in &terms {
            term.report_failure(Error::dropped_by_panic());
        }
    }
}

impl Drop for Stopper {
    /// Stops, and logs an error that no caller has seen.
    fn drop(&mut self) {
        if std::thread::panicking() && self.runtime.owner.check_process().is_ok() {
            self.fail_terms_after_panic();
        }

        let was_reported = self.is_outcome_reported.load(Ordering::Relaxed);
        if let Err(error) = self.stop()
            && !was_reported
        {
            let has_shards = self.on_stop.is_some();
            let what = if has_shards { "shards" } else { "an elector" };
            log::flushing(|| log::warn!("dropping {what}: {error}"));
        }
    }
}

/// Waits until these threads have ended, or until the deadline. Returns how many are still running.
fn count_running_at(deadline: Instant, end_signals: &[Receiver<()>]) -> usize {
    let mut still_running = 0;
    for signal in end_signals {
        if signal.recv_timeout(deadline.time_left()) == Err(RecvTimeoutError::Timeout) {
            still_running += 1;
        }
    }
    still_running
}

/// The deadline for a thread that ends after the driver. It gets a moment even if the driver has used up all the time.
fn with_time_to_end(deadline: Instant) -> Instant {
    deadline.max(Instant::now() + THREAD_END_LIMIT)
}

/// Whether the calling thread may wait for a release.
#[derive(PartialEq, Eq)]
enum ReleaseWait {
    Allowed,
    /// The release may be waiting for this very thread.
    WouldDeadlock,
}

/// Waiting for a release.
impl Runtime {
    /// Waits for the answer that follows a release. `limit` counts from the end of the user's clean-up, which may take up
    /// to the grace period.
    ///
    /// Returns `Ok(None)` without waiting if the calling thread may be part of that clean-up.
    pub(crate) fn wait_for_release<T>(
        &self,
        answer: &Receiver<T>,
        limit: Duration,
    ) -> Result<Option<T>, RecvTimeoutError> {
        if self.prepare_to_wait() == ReleaseWait::WouldDeadlock {
            return Ok(None);
        }

        let asked_at = Instant::now();
        let mut deadline = asked_at + limit + SLACK;
        loop {
            match answer.recv_timeout(deadline.time_left()) {
                Err(RecvTimeoutError::Timeout) => {}
                outcome => return outcome.map(Some),
            }

            // Extend the deadline by the time that the clean-up has taken so far. The grace period is read only now,
            // because the term may have got its first guard after this call began.
            let cleaned_up_at = self.cleaned_up_since(asked_at).min(asked_at + self.grace_period());
            let extended = cleaned_up_at + limit + SLACK;
            if extended <= deadline {
                return Err(RecvTimeoutError::Timeout);
            }
            deadline = extended;
        }
    }

    /// When the last clean-up ended, but no earlier than `since`. While one is still running, this is the present time.
    pub(crate) fn cleaned_up_since(&self, since: Instant) -> Instant {
        let elections = self.elections();
        let last_end = elections.values().filter_map(|election| election.shared.cleaned_up_at()).max();
        // A running clean-up has the end `Instant::NEVER`.
        last_end.unwrap_or(since).max(since).min(Instant::now())
    }

    /// The first error with which an election has ended.
    fn outcome(&self) -> Result<(), Error> {
        self.check_crashed()?;
        self.elections().values().filter_map(|election| election.shared.outcome()).collect()
    }

    /// Whether the user has ever taken a guard, or the callbacks are awaited and so hold one.
    fn uses_guards(&self) -> bool {
        self.callback_wait() == CallbackWait::GracePeriod
            || self.elections().values().any(|election| election.shared.uses_guards())
    }

    /// How long the end of a term can wait for the user's code.
    fn grace_period(&self) -> Duration {
        let has_work =
            self.work.is_some() || self.elections().values().any(|election| election.leader_work.is_used());
        let waits = has_work || self.uses_guards() || self.callback_wait() != CallbackWait::Never;
        if waits { self.timing.grace_period } else { Duration::ZERO }
    }

    /// Finds out whether the calling thread may wait for the release that it has just asked for.
    ///
    /// User code that may not still waits here for the driver, so that its term has ended when its call returns.
    fn prepare_to_wait(&self) -> ReleaseWait {
        match self.owner.role_of_caller() {
            None => ReleaseWait::Allowed,
            Some(ThreadRole::Engine) => ReleaseWait::WouldDeadlock,
            // Without guards, the release waits for a callback only for the safety margin.
            Some(ThreadRole::Callback) if !self.uses_guards() => {
                HAS_WAITED_FOR_RELEASE.set(true);
                ReleaseWait::Allowed
            }
            // The release waits for leader work, and for guards, which `on_demote` may have to drop.
            Some(ThreadRole::LeaderWork | ThreadRole::Callback) => {
                self.driver.ping(PING_LIMIT);
                ReleaseWait::WouldDeadlock
            }
        }
    }
}
