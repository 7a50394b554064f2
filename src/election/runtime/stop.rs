//! Stops an instance, and bounds every wait for a release.
//!
//! A caller waits for the job's clean-up for up to the grace period. The job itself may call `stop()` or `step_down()`,
//! so each wait first checks which thread is calling. `election/runtime.rs` defines guards and awaited callbacks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::Runtime;
use super::driver::PING_LIMIT;
use super::thread::{Thread, ThreadRole};
use crate::base::{Instant, defer_on_this_thread, locked, log};
use crate::election::leadership::LeaseUse;
use crate::election::model::{Error, ErrorKind};
use crate::redis::Lookups;

/// How much longer a call may take than the time limits that it adds up: a busy machine wakes threads late.
pub(crate) const SLACK: Duration = Duration::from_millis(500);
/// How long a thread that has nothing left to do may take to end.
const THREAD_END_LIMIT: Duration = Duration::from_millis(100);
/// A handle that is dropped this soon after its start was probably never kept.
const EARLY_DROP: Duration = Duration::from_millis(100);

/// Owns the threads of a runtime. Dropping it stops them.
pub(crate) struct Stopper {
    runtime: Arc<Runtime>,
    /// Those that are not joined yet, in the order of their starts.
    threads: Mutex<Vec<Thread>>,
    /// Counters of the DNS look-ups in flight. A stop waits for those look-ups, too.
    pub(crate) lookups: Vec<Lookups>,
    /// Tells the shards' coordinator to stop, and by when.
    pub(crate) on_stop: Option<Box<dyn Fn(Instant) + Send + Sync>>,
    /// When the instance started, if it did so as a candidate with leader work or an `on_promote`.
    pub(super) started_with_job: Option<Instant>,
    /// Whether the program has shown that it keeps its handle.
    is_kept: AtomicBool,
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
            started_with_job: None,
            is_kept: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_outcome_reported: AtomicBool::new(false),
            has_timed_out: AtomicBool::new(false),
        }
    }

    /// Starts a thread that a stop waits for. Returns a channel that disconnects when the thread has ended.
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

    /// Rules out the warning about an early drop. It is for calls after which no election may show that the handle was used.
    pub(crate) fn note_kept(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Stops the instance. Then waits briefly for queued log messages and wakers, since the program may be about to exit.
    pub(crate) fn stop(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        let outcome = log::flushing(|| self.stop_threads());
        self.runtime.common.checkpoint_sessions.close();
        self.runtime.common.wakers.flush();
        outcome
    }

    /// Ends all elections, waits for the threads, and returns how that went.
    fn stop_threads(&self) -> Result<(), Error> {
        let deadline = self.request_stop();
        if self.runtime.release_needs_caller() {
            // The caller cannot wait for itself, so it waits only until the terms have ended. The threads end after it
            // has returned.
            self.runtime.wait_for_demotion();
            return Ok(());
        }

        let still_running = self.join_threads(deadline);
        if !still_running.is_empty() {
            self.has_timed_out.store(true, Ordering::Relaxed);
        }

        // The caller gets the outcome, so the destructor need not log it.
        self.is_outcome_reported.store(true, Ordering::Relaxed);
        match self.runtime.outcome() {
            // A crash is returned as it is, even if threads are left.
            Err(error) if error.kind() == ErrorKind::Crashed => Err(error),
            outcome if still_running.is_empty() => outcome,
            outcome => Err(self.abandon_threads(&still_running, outcome.err())),
        }
    }

    /// Tells the threads to stop, and returns until when to wait for them.
    fn request_stop(&self) -> Instant {
        let runtime = &self.runtime;
        self.is_stopping.store(true, Ordering::Release);
        // A guard delays the release. `grace_period()` below allows only for guards that were taken before it is read,
        // so no new one may follow.
        for election in runtime.elections().values() {
            election.shared.refuse_guards();
        }

        let deadline = if self.has_timed_out.load(Ordering::Relaxed) {
            // The drop after a failed `stop()` must not wait as long again.
            Instant::now()
        } else {
            Instant::now() + runtime.grace_period() + runtime.timing.release_limit()
        };

        if let Some(stop_coordinator) = &self.on_stop {
            stop_coordinator(deadline);
        }
        // This only queues the request, and does not wait for the driver to end.
        let full_queue_timeout = PING_LIMIT;
        runtime.driver.stop(full_queue_timeout);
        deadline
    }

    /// Waits for all threads, and joins those that end in time. Returns a label for each thread that is still running,
    /// for the error of `stop()`.
    fn join_threads(&self, deadline: Instant) -> Vec<&'static str> {
        // The *engine* is the driver and the threads that talk to the store.
        let engine_left = wait_and_count_running(deadline + SLACK, &self.end_signals(ThreadRole::Engine));
        // Only the engine's threads start DNS look-ups, so no new one begins now. Those in flight get as long as one
        // Redis operation may take, counted from here because they keep running during the waits below.
        let lookup_deadline = deadline.min(Instant::now() + self.runtime.timing.call_limit);

        let deadline = deadline.min(self.runtime.time_to_exit());
        let callbacks_left = self.wait_for_callbacks(deadline);
        let work_left = self.join_leader_work(deadline);
        self.join_ended_threads();
        let lookups_left = self.lookups.iter().map(|lookups| lookups.wait(lookup_deadline)).sum();

        let mut still_running = vec!["the election"; engine_left];
        still_running.extend(vec!["a callback"; callbacks_left]);
        still_running.extend(vec!["the leader work"; work_left]);
        still_running.extend(vec!["the look-up of a name"; lookups_left]);
        still_running
    }

    /// Joins the engine and callback threads that have ended. The others stay listed for a later stop.
    fn join_ended_threads(&self) {
        for thread in locked(&self.threads).extract_if(.., |thread| thread.joinable.has_ended()) {
            thread.joinable.join();
        }
    }

    /// Waits for the threads that call the user's callbacks. Returns how many did not end in time.
    ///
    /// There are at most two: `tr-callbacks` calls `on_promote` and `on_demote`, and `tr-reports` calls `on_error`.
    fn wait_for_callbacks(&self, deadline: Instant) -> usize {
        if matches!(self.runtime.owner.role_of_caller(), Some(ThreadRole::Callback | ThreadRole::Reports)) {
            // A callback has called `stop()`, and would wait for itself.
            return 0;
        }
        let wait_for =
            |role| wait_and_count_running(at_least_a_moment_away(deadline), &self.end_signals(role));
        let calls_running = wait_for(ThreadRole::Callback);

        // `tr-reports` ends only when its queue closes, and a stuck `tr-callbacks` would keep that queue open. Closing it
        // any earlier would lose the errors of the last callbacks.
        self.runtime.reports.close();
        calls_running + wait_for(ThreadRole::Reports)
    }

    /// Joins the threads of leader work and spawned jobs. Returns how many did not end in time.
    fn join_leader_work(&self, deadline: Instant) -> usize {
        let elections = Vec::from_iter(self.runtime.elections().values().cloned());
        let deadline = at_least_a_moment_away(deadline);

        let mut still_running = 0;
        for election in elections {
            let threads = &election.leader_work.threads;
            still_running += wait_and_count_running(deadline, &threads.end_signals());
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

    /// Gives up waiting: marks all elections as ended, and returns the error that lists the threads that are still
    /// running. `cause` is the error with which an election has already ended, if any.
    fn abandon_threads(&self, still_running: &[&'static str], cause: Option<Error>) -> Error {
        if let Some(callback_queue) = &self.runtime.calls {
            callback_queue.log_unfinished();
        }

        let call = match &cause {
            // That error has described the call already.
            Some(cause) if cause.kind() == ErrorKind::Overrun => None,
            _ => self
                .runtime
                .elections()
                .values()
                .filter_map(|election| election.shared.any_call_stage())
                .max(),
        };
        let error =
            Error::threads_left(self.runtime.group.name(), still_running, cause).with_call_stage(call);
        // The driver itself may be stuck, so end the terms from here: `is_leader()` must be false after `stop()`.
        for election in self.runtime.elections().values() {
            election.shared.end_elector(Err(error.clone()));
        }
        error
    }

    /// Warns if an instance with a job is dropped right after its start, before the store has answered it.
    fn warn_if_never_kept(&self) {
        let is_early = self.started_with_job.is_some_and(|at| at.elapsed() < EARLY_DROP);
        if !is_early || self.is_stopping() || self.is_kept.load(Ordering::Relaxed) {
            return;
        }

        let has_contended = self.runtime.elections().values().any(|election| {
            let status = election.shared.status();
            status.leader.is_some() || status.counters.promotions > 0 || status.counters.errors > 0
        });
        if !has_contended {
            // The stop that follows flushes the log.
            let _defers = defer_on_this_thread();
            log::warn!(
                "group {:?}: this instance was dropped right after start(), which stops it, so it will not do its job; \
                 unless you meant that, keep it in a named variable, since `let _ =` drops it at once",
                self.runtime.group.name()
            );
        }
    }

    /// Fails all present terms, because a panic is dropping the elector or the shards. After a normal release, an
    /// instance that panics and restarts would look healthy to the others.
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
        // The child of a fork has no driver to report a failure to.
        if self.runtime.owner.check_process().is_ok() {
            if std::thread::panicking() {
                self.fail_terms_after_panic();
            } else {
                self.warn_if_never_kept();
            }
        }

        // Read first, because the `stop()` below sets the flag.
        let was_reported = self.is_outcome_reported.load(Ordering::Relaxed);
        if let Err(error) = self.stop()
            && !was_reported
        {
            let has_shards = self.on_stop.is_some();
            let what = if has_shards { "shards" } else { "an elector" };
            // The log is flushed because the program may be about to exit.
            log::flushing(|| log::warn!("dropping {what}: {error}"));
        }
    }
}

/// Waits until these threads have ended, or until the deadline. Returns how many are still running.
fn wait_and_count_running(deadline: Instant, end_signals: &[Receiver<()>]) -> usize {
    let mut still_running = 0;
    for signal in end_signals {
        // A thread's end disconnects its channel, so only a timeout means that it is still running.
        if signal.recv_timeout(deadline.time_left()) == Err(RecvTimeoutError::Timeout) {
            still_running += 1;
        }
    }
    still_running
}

/// The deadline for a thread that ends after the driver. It gets a moment even if the driver has used up all the time.
fn at_least_a_moment_away(deadline: Instant) -> Instant {
    deadline.max(Instant::now() + THREAD_END_LIMIT)
}

/// Waiting for a release.
impl Runtime {
    /// Waits for the driver's `answer` to a command that releases a lease, such as a step-down. The release is sent only
    /// after the job's clean-up, so `limit` counts from the end of the clean-up, or of the grace period if that comes
    /// first.
    ///
    /// If the release may be waiting for the calling thread, this waits only until the term has ended, and returns
    /// `Ok(None)`.
    pub(crate) fn wait_for_release<T>(
        &self,
        answer: &Receiver<T>,
        limit: Duration,
    ) -> Result<Option<T>, RecvTimeoutError> {
        if self.release_needs_caller() {
            self.wait_for_demotion();
            return Ok(None);
        }
        self.receive_after_clean_up(answer, limit).map(Some)
    }

    /// Waits for `answer` for at most `limit`, plus some slack for a busy machine. Time in which a job cleans up does
    /// not count, up to the grace period.
    fn receive_after_clean_up<T>(
        &self,
        answer: &Receiver<T>,
        limit: Duration,
    ) -> Result<T, RecvTimeoutError> {
        let asked_at = Instant::now();
        let mut deadline = asked_at + limit + SLACK;
        loop {
            match answer.recv_timeout(deadline.time_left()) {
                Err(RecvTimeoutError::Timeout) => {}
                outcome => return outcome,
            }

            // While a clean-up lasts, this is the present time, so each pass extends the deadline.
            let clean_up_end = self.cleaned_up_since(asked_at);
            // Read only now, because the term may have got its first guard after this call began.
            let grace_end = asked_at + self.grace_period();
            let extended = clean_up_end.min(grace_end) + limit + SLACK;
            if extended <= deadline {
                // The whole `limit` has passed since the clean-up or the grace period ended.
                return Err(RecvTimeoutError::Timeout);
            }
            deadline = extended;
        }
    }

    /// Returns when the last clean-up of any election ended, clamped between `since` and now. While a job still uses
    /// its lease, the result is now.
    ///
    /// A caller that requested releases at `since` counts its timeout from the result, so that clean-ups do not use it
    /// up.
    pub(crate) fn cleaned_up_since(&self, since: Instant) -> Instant {
        let mut last_end = since;
        for election in self.elections().values() {
            match election.shared.lease_use() {
                LeaseUse::Unused => {}
                LeaseUse::InUse => return Instant::now(),
                LeaseUse::CleanedUpAt(at) => last_end = last_end.max(at),
            }
        }
        last_end.min(Instant::now())
    }

    /// When a stop must return because it has given up on a job. The process can then exit before that job's lease expires.
    fn time_to_exit(&self) -> Instant {
        let elections = self.elections();
        let leases = elections.values().filter_map(|election| {
            let (token, _) = election.shared.status().overrun?;
            Some(election.shared.lease_remaining(token))
        });
        leases.min().map_or(Instant::NEVER, |left| Instant::now() + left / 2)
    }

    /// The first error with which an election has ended.
    fn outcome(&self) -> Result<(), Error> {
        self.check_crashed()?;
        self.elections().values().filter_map(|election| election.shared.outcome()).collect()
    }

    /// Whether the user has ever taken a guard.
    fn uses_guards(&self) -> bool {
        self.elections().values().any(|election| election.shared.uses_guards())
    }

    /// How long a release may have to wait for the user's code. Zero if the program has no code that a release waits for,
    /// so that its `stop()` has a shorter timeout.
    fn grace_period(&self) -> Duration {
        let has_work =
            self.work.is_some() || self.elections().values().any(|election| election.leader_work.is_used());
        let has_reader = self.elections().values().any(|election| election.shared.has_reader());
        let waits = has_work || has_reader || self.uses_guards() || self.awaits_callbacks();
        if waits { self.timing.grace_period } else { Duration::ZERO }
    }

    /// Whether a release may depend on the calling thread, which would then deadlock if it waited for that release.
    fn release_needs_caller(&self) -> bool {
        match self.owner.role_of_caller() {
            // The caller is not one of this instance's threads.
            None => false,
            // The engine's threads send the release, and only after the leader work has returned.
            Some(ThreadRole::Engine | ThreadRole::LeaderWork) => true,
            // The `on_demote` that the release waits for, or that would drop a guard, may be queued behind the caller.
            Some(ThreadRole::Callback) => self.awaits_callbacks() || self.uses_guards(),
            Some(ThreadRole::Reports) => self.uses_guards(),
        }
    }

    /// Waits until the driver has handled the caller's request to stop or step down. User code that cannot wait for the
    /// release thus still finds its term ended when its call returns.
    fn wait_for_demotion(&self) {
        // The caller may be the driver itself, which cannot answer its own ping.
        if self.owner.role_of_caller() != Some(ThreadRole::Engine) {
            self.driver.ping(PING_LIMIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::bounded;

    use super::*;
    use crate::election::MemoryStore;
    use crate::election::runtime::Settings;

    #[test]
    fn the_drop_after_a_stop_that_has_timed_out_does_not_wait_as_long_again() {
        let mut settings = Settings::new(Ok(Box::new(MemoryStore::new())), "group".into());
        settings.options.ttl = Duration::from_millis(200);
        let mut stopper = Runtime::start(settings).expect("valid options").stopper;
        let (unblock, blocked) = bounded::<()>(0);
        stopper.spawn(ThreadRole::Callback, "stuck", move || _ = blocked.recv()).expect("a thread");

        assert_eq!(stopper.stop().expect_err("a thread is stuck").kind(), ErrorKind::Overrun);
        let next_deadline = stopper.request_stop();
        drop(unblock);
        assert_eq!(next_deadline.time_left(), Duration::ZERO);
    }
}
