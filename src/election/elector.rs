//! The public handle of one instance.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};

use super::builder::Builder;
use super::driver::{
    Command, Commands, Driver, ElectorId, EventReceivers, LeaderWork, Reports, SUBSCRIPTION_CAPACITY,
    Subscriber, Thread, ThreadRole, WorkResult,
};
use super::error::{Error, ErrorKind};
use super::event::{Demotion, Event};
use super::key::{Group, InstanceId};
use super::leadership::{CommonState, Leadership, SharedState};
use super::options::Timing;
use super::status::{Inspection, Status};
use super::store::{IntoLeaseStore, Lookups};
use crate::clock::Instant;
use crate::log;
use crate::panics::locked;

/// How much longer a call may take than the time limits that it adds up: a busy machine wakes threads late.
pub(super) const SLACK: Duration = Duration::from_millis(500);
/// How long the elector's thread may take to answer that it goes on.
pub(super) const PING_LIMIT: Duration = Duration::from_secs(1);
/// How long a thread that has nothing left to do may take to end.
pub(super) const THREAD_END_LIMIT: Duration = Duration::from_millis(100);

/// One instance of a group. It tries to win the group's lease, and leads while it can prove that it holds the lease.
///
/// All methods may be called from any thread. The election goes on whether or not you call or read anything.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{Elector, MemoryStore};
///
/// let store = MemoryStore::new();
/// let one = Elector::builder(store.clone(), "demo").start()?;
/// one.wait_for_leadership(Duration::from_secs(1))?;
/// let two = Elector::builder(store, "demo").ttl(Duration::from_secs(1)).start()?;
/// assert!(one.is_leader() && !two.is_leader());
/// one.stop()?;
/// assert!(!one.is_leader());
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub struct Elector {
    pub(super) shared: Arc<SharedState>,
    pub(super) commands: Commands,
    pub(super) receivers: EventReceivers,
    pub(super) reports: Reports,
    pub(super) common: Arc<CommonState>,
    pub(super) group: Group,
    pub(super) id: InstanceId,
    pub(super) timing: Timing,
    pub(super) owner: ElectorId,
    pub(super) leader_work: LeaderWork,
    pub(super) waits_for_callbacks: bool,
    pub(super) threads: Mutex<ElectorThreads>,
    pub(super) lookups: Lookups,
    /// Whether `stop()` has returned its outcome to a caller.
    pub(super) is_outcome_reported: AtomicBool,
    /// Whether `stop()` has waited in vain for all threads to end.
    pub(super) has_waited_in_vain: AtomicBool,
}

/// The threads that are still to be joined.
pub(super) struct ElectorThreads {
    pub(super) driver: Option<Driver>,
    pub(super) callbacks: Vec<Thread>,
}

impl Elector {
    /// Configures an elector of this group.
    ///
    /// `store` is a Redis URL, a store, or a `redis::Client` or `redis::ConnectionInfo` whose settings are copied. If it
    /// is invalid, [`start`](Builder::start) returns the error.
    pub fn builder(store: impl IntoLeaseStore, group: impl Into<String>) -> Builder {
        Builder::new(store.into_store(), group.into())
    }

    /// The group, and this instance's id in it.
    #[cfg(feature = "runner")]
    pub(crate) fn identity(&self) -> (&Group, &InstanceId) {
        (&self.group, &self.id)
    }

    /// Whether the calling thread belongs to this elector, so that [`stop`](Self::stop) does not wait for it.
    #[cfg(feature = "runner")]
    pub(crate) fn is_called_within(&self) -> bool {
        self.owner.role_of_caller().is_some()
    }

    /// Ends the elector as if an I/O thread had panicked.
    #[cfg(all(test, feature = "runner"))]
    pub(crate) fn die(&self) {
        self.threads().driver.as_ref().expect("it has not stopped").lose_io();
    }

    /// Whether this instance leads now. Every call compares the term's deadline with the clock.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.shared.is_leader()
    }

    /// The present term, if this instance leads now. Never blocks.
    #[must_use]
    pub fn leadership(&self) -> Option<Leadership> {
        self.shared.leadership()
    }

    /// Waits until this instance leads.
    ///
    /// # Errors
    ///
    /// - [`Timeout`](ErrorKind::Timeout) after the timeout.
    /// - [`Stopped`](ErrorKind::Stopped) if the elector was stopped cleanly, else the error that [`stop`](Self::stop)
    ///   returned.
    /// - [`Crashed`](ErrorKind::Crashed) if a thread of the elector has panicked.
    /// - [`Overrun`](ErrorKind::Overrun) while the leader work of an earlier term runs after its grace period. Until it
    ///   returns, this instance does not contend.
    /// - [`Permanent`](ErrorKind::Permanent), only without a timeout: the store refuses this instance, for example because the
    ///   password is wrong. The elector goes on trying, in case somebody repairs it.
    pub fn wait_for_leadership(&self, timeout: impl Into<Option<Duration>>) -> Result<Leadership, Error> {
        self.owner.check_process()?;
        match timeout.into() {
            Some(timeout) => self.shared.wait(Some(timeout)),
            None => self.shared.wait_until_obstacle(),
        }
    }

    /// Subscribes to all events. The subscription begins with the present state: `Promoted` if this instance leads, and
    /// `LeaderChanged`.
    ///
    /// It holds 256 events. A receiver that falls behind gets [`Event::Missed`] in place of the dropped events, and then
    /// the present state. After [`Event::Stopped`] the channel disconnects. If a thread of the elector has panicked, it
    /// disconnects without that event.
    #[must_use]
    pub fn events(&self) -> Receiver<Event> {
        let (sender, receiver) = bounded(SUBSCRIPTION_CAPACITY);
        let subscriber = Subscriber::new(sender, Arc::clone(&self.shared));
        self.commands.send(Command::Subscribe(subscriber));
        receiver
    }

    /// A channel that holds the last promotion, until it is received or the term ends.
    ///
    /// All receivers of one elector share the channel, so each promotion is received once. Use
    /// [`events`](Self::events) for several listeners.
    #[must_use]
    pub fn on_promote(&self) -> Receiver<Leadership> {
        self.receivers.promote.clone()
    }

    /// A channel that holds the last demotion, until it is received or the next term begins. Receivers share it, as with
    /// [`on_promote`](Self::on_promote).
    #[must_use]
    pub fn on_demote(&self) -> Receiver<Demotion> {
        self.receivers.demote.clone()
    }

    /// A channel that holds the last 16 errors. Receivers share it, as with [`on_promote`](Self::on_promote).
    #[must_use]
    pub fn on_error(&self) -> Receiver<Error> {
        self.receivers.error.clone()
    }

    /// Runs leader work on the calling thread whenever this instance leads, until the elector is stopped.
    ///
    /// The work must return when its term ends: use [`Leadership::lost`] or [`Leadership::check`]. The elector waits for
    /// it as described at [`Builder::lead`]. If it returns `Ok(())` earlier, it runs again in the next term. If it returns an
    /// error, that is reported, and this instance steps down and does not contend for one `wait`. If it panics, the same
    /// happens, and the panic goes on to the caller. Until `run` is called again, each term of this instance then fails at
    /// once, so that it keeps no lease without working.
    ///
    /// # Errors
    ///
    /// Returns `Ok(())` if the elector was stopped cleanly, else the error that [`stop`](Self::stop) returned.
    ///
    /// - [`Permanent`](ErrorKind::Permanent) if other leader work runs already.
    /// - [`Overrun`](ErrorKind::Overrun) and [`Crashed`](ErrorKind::Crashed) as from
    ///   [`wait_for_leadership`](Self::wait_for_leadership).
    pub fn run(&self, mut work: impl FnMut(Leadership) -> WorkResult) -> Result<(), Error> {
        self.owner.check_process()?;
        self.leader_work.set_used();
        loop {
            let leadership = match self.shared.wait(None) {
                Ok(leadership) => leadership,
                Err(error) if error.kind() == ErrorKind::Stopped => return Ok(()),
                Err(error) => return Err(error),
            };
            match self.leader_work.run_here(leadership.clone(), &mut work) {
                Err(error) if error.kind() != ErrorKind::NotLeading => return Err(error),
                // The work has returned, or its term had ended before it could start. The channel disconnects when the term ends.
                _ => _ = leadership.lost().recv(),
            }
        }
    }

    /// The present state of this instance. Never blocks.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Whether this process should go on, for a liveness probe. Blocks for at most two seconds, usually for microseconds.
    ///
    /// That the store cannot be reached is no failure: every process would be started again in the middle of the outage.
    /// [`Status::failing_since`] says that.
    ///
    /// # Errors
    ///
    /// - [`Crashed`](ErrorKind::Crashed) if a thread that decides or talks to the store has panicked, or the process has
    ///   forked since the start.
    /// - [`Timeout`](ErrorKind::Timeout) if the thread that decides does not respond.
    /// - [`Overrun`](ErrorKind::Overrun) if leader work still runs after its grace period, or did so at the end of
    ///   [`stop`](Self::stop).
    pub fn health(&self) -> Result<(), Error> {
        self.owner.check_process()?;
        if !self.ping() && self.shared.outcome().is_none() {
            return Err(Error::hangs(self.group.name()));
        }
        self.shared.check_health()
    }

    /// Metrics in the text format of Prometheus, for an endpoint of your own. Never blocks.
    ///
    /// All of them exist from the start, on followers, too. `leader_election_master_status` is the gauge that client-go has.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.shared.metrics(self.group.name(), self.reports.dropped_errors())
    }

    /// Asks the store who leads. Blocks for about one round trip, and for at most two call limits (4 s or less).
    ///
    /// While this instance still holds the lease of a term that has ended, the answer names no leader.
    ///
    /// # Errors
    ///
    /// Why the store did not answer, or:
    ///
    /// - [`Timeout`](ErrorKind::Timeout) if the elector's own threads do not answer in time.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if the elector has ended.
    pub fn current_leader(&self) -> Result<Inspection, Error> {
        self.owner.check_process()?;
        let (done, answer) = bounded(1);
        self.commands.send(Command::Look { done });
        match answer.recv_timeout(self.timing.call_limit * 2 + SLACK) {
            Ok(outcome) => outcome.map(|mut found| {
                found.leader.take_if(|leader| leader.id == self.id() && !self.is_leader());
                found
            }),
            Err(RecvTimeoutError::Disconnected) => Err(self.end_error()),
            Err(RecvTimeoutError::Timeout) => {
                let message =
                    format!("could not look up the leader of group {:?} in time", self.group.name());
                Err(Error::new(ErrorKind::Timeout, message))
            }
        }
    }

    /// Gives up leadership, if this instance leads, and does not contend for `pause`. The pause starts when
    /// any leader work, guards and awaited callbacks have ended.
    ///
    /// After `Ok(())` this instance does not lead and has released the lease. The call blocks until then: for at most two
    /// call limits (4 s or less), and before that for the grace period of leader work, [guards](Leadership::hold_release)
    /// and [callbacks](Builder::wait_for_callbacks). If the leader work or such a callback calls it, it returns without
    /// waiting, because the release comes only after they have returned.
    ///
    /// # Errors
    ///
    /// In every case this instance does not lead.
    ///
    /// - Why the lease could not be released. It expires within ttl.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if the elector has ended.
    pub fn step_down(&self, pause: Duration) -> Result<(), Error> {
        self.step_down_after(None, pause)
    }

    /// For the command line: as [`step_down`](Self::step_down), and with a `failure` the term is recorded as failed.
    #[doc(hidden)]
    pub fn step_down_after(&self, failure: Option<&str>, pause: Duration) -> Result<(), Error> {
        let failure = failure.map(|message| Error::new(ErrorKind::Failed, message));
        self.owner.check_process()?;
        let (done, answer) = bounded(1);
        self.commands.send(Command::StepDown { pause, failure, done });
        self.wait_for_release(&answer)
    }

    /// Drains this instance, or makes it a candidate again.
    ///
    /// With `false`, it hands over as by [`step_down`](Self::step_down), blocking for as long, and does not contend until
    /// this is called with `true`. Meanwhile it keeps track of the leader. With `true`, the call does not wait for the
    /// store, and never takes the lease from a leader.
    ///
    /// # Errors
    ///
    /// As [`step_down`](Self::step_down). The instance is drained even if its lease could not be released.
    pub fn set_candidate(&self, is_candidate: bool) -> Result<(), Error> {
        self.owner.check_process()?;
        let (done, answer) = bounded(1);
        self.commands.send(Command::SetCandidate { is_candidate, done: Some(done) });
        self.wait_for_release(&answer)
    }

    fn wait_for_release(&self, answer: &Receiver<Result<(), Error>>) -> Result<(), Error> {
        if self.would_wait_for_itself() {
            return Ok(());
        }
        // The term may get its first guard until the driver has ended it, so the grace period is looked up last.
        let answered = answer.recv_timeout(self.timing.release_limit() + SLACK);
        match answered.or_else(|_| answer.recv_timeout(self.grace_period())) {
            Ok(outcome) => outcome,
            Err(RecvTimeoutError::Disconnected) => Err(self.end_error()),
            Err(RecvTimeoutError::Timeout) => {
                let message = format!(
                    "stepped down, but the lease of group {:?} is not released yet; it expires within {:?}",
                    self.group.name(),
                    self.timing.ttl,
                );
                Err(Error::new(ErrorKind::Timeout, message))
            }
        }
    }

    /// Ends the election: this instance gives up leadership, releases its lease and ends its threads. After the call it
    /// sends nothing more to the store.
    ///
    /// The call blocks for at most two call limits (4 s or less), and before that for the grace period of leader work,
    /// [guards](Leadership::hold_release) and [callbacks](Builder::wait_for_callbacks). In this time it also waits for a
    /// callback that is running. If the store answers, the call takes one or two round trips after the work has returned.
    /// On a very busy machine it can take 0.7 s longer, and a slow logger or waker can add 250 ms each.
    ///
    /// It may be called from any thread, several times and at the same time. Later calls return the same outcome, except
    /// that more threads may have ended. After a call that has waited in vain, they hardly wait. From the leader work it
    /// returns at once, before anything has ended. From a callback it waits for everything except the callbacks; if the
    /// elector uses guards or waits for its callbacks, it only ends the term.
    ///
    /// # Errors
    ///
    /// - Why the lease could not be released. It expires within ttl.
    /// - [`Overrun`](ErrorKind::Overrun) if threads still run, or a guard has outlived its grace period.
    /// - [`Crashed`](ErrorKind::Crashed) if a thread of the elector has panicked.
    pub fn stop(&self) -> Result<(), Error> {
        self.owner.check_process()?;
        self.shared.refuse_guards();
        self.commands.send(Command::Stop);
        if self.would_wait_for_itself() {
            return Ok(());
        }
        // If an earlier call has waited in vain, a drop must not wait as long again.
        let has_waited = self.has_waited_in_vain.load(Ordering::Relaxed);
        let limit =
            if has_waited { Duration::ZERO } else { self.grace_period() + self.timing.release_limit() };
        let is_callback = self.owner.role_of_caller() == Some(ThreadRole::Callback);
        let running = log::flushing(|| self.join(Instant::now() + limit, is_callback));
        self.common.wakers.flush();
        if !running.is_empty() {
            self.has_waited_in_vain.store(true, Ordering::Relaxed);
        }
        self.is_outcome_reported.store(true, Ordering::Relaxed);
        match self.shared.outcome() {
            Some(Err(error)) if running.is_empty() || error.kind() == ErrorKind::Crashed => Err(error),
            Some(Ok(())) if running.is_empty() => Ok(()),
            outcome => {
                let error = Error::threads_left(self.group.name(), &running, outcome.and_then(Result::err));
                // The driver may be held up. This instance does not lead any more, whatever the driver does later.
                self.shared.end_elector(Err(error.clone()));
                Err(error)
            }
        }
    }

    /// Waits for the elector's threads to end, and joins them. Returns what those that still run after that are doing.
    fn join(&self, until: Instant, is_called_by_callback: bool) -> Vec<&'static str> {
        let has_ended = |ended: Receiver<()>, until: Instant| {
            let left = until.saturating_duration_since(Instant::now());
            ended.recv_timeout(left) != Err(RecvTimeoutError::Timeout)
        };
        // The lock is not held while waiting, so that simultaneous calls all return in time.
        let driver = self.threads().driver.as_ref().map(Driver::ended);
        let is_driver_left = driver.is_some_and(|driver| !has_ended(driver, until + SLACK));
        let driver_left =
            self.threads().driver.as_ref().filter(|_| is_driver_left).map_or(0, Driver::threads);
        if !is_driver_left && let Some(driver) = self.threads().driver.take() {
            driver.join();
        }
        let lookups_until: Instant = until.min(Instant::now() + self.timing.call_limit);
        // The callbacks' threads end after the driver. They get time for that even if the driver has used up all of it.
        let until = || until.max(Instant::now() + THREAD_END_LIMIT);
        let callbacks: Vec<_> =
            self.threads().callbacks.iter().filter(|_| !is_called_by_callback).map(Thread::ended).collect();
        let mut callbacks_left = 0;
        for ended in callbacks.into_iter().rev() {
            callbacks_left += usize::from(!has_ended(ended, until()));
            // If the thread that closes the reports is stuck, theirs can still end.
            self.reports.close();
        }
        self.threads().callbacks.extract_if(.., |thread| thread.has_ended()).for_each(Thread::join);
        let works = self.leader_work.ended();
        let works_left = works.into_iter().filter(|work| !has_ended(work.clone(), until())).count();
        self.leader_work.join_ended();
        let left = [
            ("the election", driver_left),
            ("a callback", callbacks_left),
            ("the leader work", works_left),
            ("the look-up of a name", self.lookups.wait(lookups_until)),
        ];
        left.into_iter().flat_map(|(what, threads)| vec![what; threads]).collect()
    }

    fn threads(&self) -> MutexGuard<'_, ElectorThreads> {
        locked(&self.threads)
    }

    /// The id of this instance. It is the lease's value while this instance holds the lease.
    #[must_use]
    pub fn id(&self) -> &str {
        self.id.as_str()
    }

    /// The name of the group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.group.name()
    }

    /// The lease key of the group.
    #[must_use]
    pub fn key(&self) -> &str {
        self.group.lease()
    }

    /// Whether the driver has handled all earlier commands within a second.
    fn ping(&self) -> bool {
        let (done, answer) = bounded(1);
        self.commands.send(Command::Ping { done });
        answer.recv_timeout(PING_LIMIT).is_ok()
    }

    fn uses_guards(&self) -> bool {
        self.waits_for_callbacks || self.shared.uses_guards()
    }

    /// How long a release can wait for the user's code.
    fn grace_period(&self) -> Duration {
        if self.leader_work.is_used() || self.uses_guards() {
            self.timing.grace_period
        } else {
            Duration::ZERO
        }
    }

    /// Whether the release may wait for the calling thread, which therefore must not wait for it. For a callback, this
    /// first waits until the driver has ended the term.
    fn would_wait_for_itself(&self) -> bool {
        match self.owner.role_of_caller() {
            Some(ThreadRole::Engine | ThreadRole::LeaderWork) => true,
            // `on_demote` may be what drops a guard.
            Some(ThreadRole::Callback) if self.uses_guards() => {
                self.ping();
                true
            }
            _ => false,
        }
    }

    fn end_error(&self) -> Error {
        if self.shared.has_stopped() { Error::stopped() } else { Error::crashed() }
    }
}

impl Drop for Elector {
    /// Calls [`stop`](Elector::stop). If no caller has had the outcome before, an error is logged.
    fn drop(&mut self) {
        let is_reported = self.is_outcome_reported.load(Ordering::Relaxed);
        if let Err(error) = self.stop()
            && !is_reported
        {
            log::flushing(|| log::warn!("dropping an elector: {error}"));
        }
    }
}

impl fmt::Debug for Elector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Elector")
            .field("group", &self.group.name())
            .field("id", &self.id)
            .field("shared", &self.shared)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::MemoryStore;

    #[test]
    fn after_a_fork_every_call_that_would_wait_names_the_fork() {
        let mut elector = Elector::builder(MemoryStore::new(), "group").start().expect("it starts");
        elector.owner.process += 1;
        let errors = [
            elector.health().err(),
            elector.wait_for_leadership(None).err(),
            elector.current_leader().err(),
            elector.step_down(Duration::ZERO).err(),
            elector.set_candidate(true).err(),
            elector.stop().err(),
            elector.run(|_| Ok(())).err(),
        ];
        elector.owner.process -= 1;
        assert!(
            errors.iter().all(|it| it.as_ref().is_some_and(|it| it.to_string().contains("forked"))),
            "{errors:?}"
        );
    }
}
