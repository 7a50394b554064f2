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
    /// Whether `stop()` has waited in vain for all threads to end.
    has_waited_in_vain: AtomicBool,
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
            has_waited_in_vain: AtomicBool::new(false),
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

    pub(crate) fn stop(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        let outcome = log::flushing(|| self.stop_threads());
        self.runtime.common.wakers.flush();
        outcome
    }

    fn stop_threads(&self) -> Result<(), Error> {
        let runtime = &*self.runtime;
        self.is_stopping.store(true, Ordering::Release);
        runtime.elections().values().for_each(|it| it.shared.refuse_guards());
        // If an earlier call has waited in vain, a drop must not wait as long again.
        let until = match self.has_waited_in_vain.load(Ordering::Relaxed) {
            true => Instant::now(),
            false => Instant::now() + runtime.grace_period() + runtime.timing.release_limit(),
        };
        self.on_stop.iter().for_each(|on_stop| on_stop(until));
        runtime.driver.stop(PING_LIMIT);
        if runtime.would_wait_for_itself() {
            return Ok(());
        }
        let running = self.join(until);
        self.has_waited_in_vain.fetch_or(!running.is_empty(), Ordering::Relaxed);
        self.is_outcome_reported.store(true, Ordering::Relaxed);
        match runtime.outcome() {
            Err(error) if error.kind() == ErrorKind::Crashed => Err(error),
            outcome if running.is_empty() => outcome,
            outcome => {
                runtime.calls.iter().for_each(|calls| calls.log_unfinished());
                let error = Error::threads_left(runtime.group.name(), &running, outcome.err());
                // The driver may be held up. This instance does not lead any more, whatever the driver does later.
                runtime.elections().values().for_each(|it| it.shared.end_elector(Err(error.clone())));
                Err(error)
            }
        }
    }

    /// Waits for the threads to end, and joins them. Returns what those that are left are doing.
    fn join(&self, until: Instant) -> Vec<&'static str> {
        let (runtime, mut running) = (&*self.runtime, Vec::new());
        let mut wait = |what, ended: Receiver<()>, until: Instant| {
            if ended.recv_timeout(until.time_left()) == Err(RecvTimeoutError::Timeout) {
                running.push(what);
            }
        };
        // No lock is held while waiting, so that simultaneous calls all return in time.
        let ended = |role| {
            Vec::from_iter(
                locked(&self.threads)
                    .iter()
                    .filter(|it| it.role == role)
                    .map(|thread| thread.joinable.ended().clone()),
            )
        };
        ended(ThreadRole::Engine).into_iter().for_each(|ended| wait("the election", ended, until + SLACK));
        let lookups_until = until.min(Instant::now() + runtime.timing.call_limit);
        // The other threads end after the driver. They get time for that even if the driver has used up all of it.
        let soon = || until.max(Instant::now() + THREAD_END_LIMIT);
        if runtime.owner.role_of_caller() != Some(ThreadRole::Callback) {
            for ended in ended(ThreadRole::Callback) {
                wait("a callback", ended, soon());
                // If a thread that keeps the reports open is stuck, theirs can still end.
                runtime.reports.close();
            }
        }
        let (elections, until) = (Vec::from_iter(runtime.elections().values().cloned()), soon());
        for election in elections {
            let threads = &election.leader_work.threads;
            threads.ended().into_iter().for_each(|ended| wait("the leader work", ended, until));
            threads.join_ended();
        }
        locked(&self.threads)
            .extract_if(.., |thread| thread.joinable.has_ended())
            .for_each(|thread| thread.joinable.join());
        let lookups = self.lookups.iter().map(|lookups| lookups.wait(lookups_until)).sum();
        running.extend(vec!["the look-up of a name"; lookups]);
        running
    }
}

impl Drop for Stopper {
    /// Stops, and logs an error that no caller has seen.
    fn drop(&mut self) {
        // Otherwise an instance that panics and restarts would look healthy to the others.
        if std::thread::panicking() && self.runtime.owner.check_process().is_ok() {
            let terms =
                Vec::from_iter(self.runtime.elections().values().filter_map(|it| it.shared.leadership()));
            terms.iter().for_each(|term| term.report_failure(Error::dropped_by_panic()));
        }
        let is_reported = self.is_outcome_reported.load(Ordering::Relaxed);
        if let Err(error) = self.stop()
            && !is_reported
        {
            let what = if self.on_stop.is_some() { "shards" } else { "an elector" };
            log::flushing(|| log::warn!("dropping {what}: {error}"));
        }
    }
}

impl Runtime {
    /// Waits for the answer that follows a release: for the clean-up, up to the grace period, and then for `limit`. Returns
    /// `Ok(None)` if the release may wait for the caller.
    pub(crate) fn wait_for_release<T>(
        &self,
        answer: &Receiver<T>,
        limit: Duration,
    ) -> Result<Option<T>, RecvTimeoutError> {
        if self.would_wait_for_itself() {
            return Ok(None);
        }

        let asked_at = Instant::now();
        let mut release_from = asked_at;
        loop {
            let left = (release_from + limit + SLACK).time_left();
            match answer.recv_timeout(left) {
                Err(RecvTimeoutError::Timeout) => {}
                outcome => return outcome.map(Some),
            }

            // A term may get its first guard until the driver has ended it, so the grace period is looked up late.
            let cleaned_up_at = self.cleaned_up_since(asked_at).min(asked_at + self.grace_period());
            if cleaned_up_at <= release_from {
                return Err(RecvTimeoutError::Timeout);
            }
            release_from = cleaned_up_at;
        }
    }

    /// When the last clean-up ended, but no earlier than `since`. The present time while one lasts.
    pub(crate) fn cleaned_up_since(&self, since: Instant) -> Instant {
        let elections = self.elections();
        let ends = elections.values().filter_map(|election| election.shared.cleaned_up_at());
        ends.fold(since, Instant::max).min(Instant::now())
    }

    /// The first error with which an election has ended.
    fn outcome(&self) -> Result<(), Error> {
        self.check_crashed()?;
        self.elections().values().filter_map(|it| it.shared.outcome()).collect()
    }

    fn uses_guards(&self) -> bool {
        self.callback_wait() == CallbackWait::GracePeriod
            || self.elections().values().any(|it| it.shared.uses_guards())
    }

    /// How long the end of a term can wait for the user's code.
    fn grace_period(&self) -> Duration {
        let has_work = self.work.is_some() || self.elections().values().any(|it| it.leader_work.is_used());
        let waits = has_work || self.uses_guards() || self.callback_wait() != CallbackWait::Never;
        if waits { self.timing.grace_period } else { Duration::ZERO }
    }

    /// Whether a release may wait for the calling thread, which therefore must not wait for it. User code still waits
    /// here until the driver has ended the term.
    ///
    /// A callback without a guard can wait, because its release goes ahead after the safety margin.
    fn would_wait_for_itself(&self) -> bool {
        let holds_release = match self.owner.role_of_caller() {
            Some(ThreadRole::Engine) => return true,
            Some(ThreadRole::LeaderWork) => true,
            // `on_demote` may be what drops a guard.
            Some(ThreadRole::Callback) if self.uses_guards() => true,
            Some(ThreadRole::Callback) => {
                HAS_WAITED_FOR_RELEASE.set(true);
                false
            }
            None => false,
        };
        if holds_release {
            self.driver.ping(PING_LIMIT);
        }
        holds_release
    }
}
