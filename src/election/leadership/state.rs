//! The state of one election that its driver writes and the user's threads read.
//!
//! - The *driver* is the thread that runs the election's state machine.
//! - A *guard* is a [`ReleaseGuard`](super::ReleaseGuard). The lease is not released while one exists.
//! - The *job* is whatever holds a guard: leader work, a spawned job, `on_promote` or the user's own code. After its term,
//!   it has the grace period to *clean up*.
//! - A *run* is one call of the periodic job that the user gave to `every`.
//! - With the `heartbeat` option, a *watched* job loses its term if it gives no sign of life, such as `alive()`.
//! - An *overrun* is a job that still runs after its grace period. This instance does not contend meanwhile.
//! - A *failed clean-up* is a panic in an `on_demote` that the release waits for. The job may not have been stopped, so
//!   this holds the release back and shows as an overrun, until the grace period is over.
//! - An *obstacle* is an error that keeps this instance from leading until a person fixes it, such as a wrong password.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
#[cfg(not(loom))]
use std::sync::{Condvar, Mutex, MutexGuard};
use std::task::Waker;
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, never};
#[cfg(loom)]
use loom::sync::{Condvar, Mutex, MutexGuard};

use super::heartbeat::{Heartbeat, HeartbeatWarning};
use super::{CommonState, Leadership, Ownership};
use crate::base::{BlockingCalls, CallStage, Instant, MayKnowEnd, caught, log, process_id};
use crate::election::model::{
    Answer, Error, ErrorKind, Group, Hold, InstanceId, KnownCheckpoint, LeaseOperation, Measurements, Reason,
    Role, Status,
};
use crate::redis::CallError;

/// Has the driver send an operation over the election's connection. The answer goes to the sender.
type AskFunction = dyn Fn(Box<LeaseOperation>, Sender<Result<Answer, CallError>>) + Send + Sync;

/// Starts a thread with this name and body, which a stop waits for.
type SpawnFunction = dyn Fn(&str, Box<dyn FnOnce() + Send>) -> Result<(), Error> + Send + Sync;

/// What to do with a job's failure if its term has ended before the driver hears of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfEnded {
    Report,
    Ignore,
}

/// What a wait for a term does about an obstacle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnObstacle {
    Fail,
    KeepWaiting,
}

/// How the leader work's wait for `on_promote` has ended.
pub(crate) enum OnPromoteWait {
    Returned,
    TermEnded,
    TimedOut,
}

/// What the driver must hear after a guard is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardNews {
    None,
    /// The term lasts, but its leader work and all other jobs have returned.
    WorkReturned,
    /// The release was waiting for it.
    ReleaseMayBeDue,
}

/// Whether the user's code still needs the lease of the latest term.
#[derive(Clone, Copy, Default)]
pub(crate) enum LeaseUse {
    /// There has been no term.
    #[default]
    Unused,
    /// The term or its clean-up lasts.
    InUse,
    CleanedUpAt(Instant),
}

/// What the machine does about the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseState {
    Leading,
    /// The term has ended, and the lease is renewed for its clean-up.
    Kept,
    NotKept,
}

/// How the terms of an election reach its driver.
pub(crate) struct DriverLink {
    /// The keys that fenced writes check.
    pub(crate) group: Group,
    /// The lease's value while this instance holds it.
    pub(crate) id: InstanceId,
    pub(crate) ask: Box<AskFunction>,
    /// Reports that the job of the term with this token has failed.
    pub(crate) fail: Box<dyn Fn(u64, Error, IfEnded) + Send + Sync>,
    /// Reports that the leader work of the term with this token has returned, and that no other job runs.
    pub(crate) work_returned: Box<dyn Fn(u64) + Send + Sync>,
    /// Reports a fence's token. The driver ends the present term if its token is smaller.
    pub(crate) fence_ahead: Box<dyn Fn(u64) + Send + Sync>,
    /// Reports an error that does not end the term.
    pub(crate) report: Box<dyn Fn(Error) + Send + Sync>,
    pub(crate) renew_now: Box<dyn Fn() + Send + Sync>,
    pub(crate) spawn: Box<SpawnFunction>,
    pub(crate) common: Arc<CommonState>,
}

/// What the driver's thread and the user's threads share: the present term and its deadline, the status, and the outcome
/// of the elector.
///
/// The driver and every reader read the clock under the same lock. So after a reader has seen the deadline pass, no
/// renewal can extend the term. `loom_models` checks this, and the other rules here, in every interleaving of threads.
pub(crate) struct SharedState {
    state: Mutex<ElectorState>,
    changed: Condvar,
    /// A term made for a test has none.
    pub(super) link: Option<DriverLink>,
    /// Tells the driver that the user's code is done with the term with this token. The driver ends that term if it still
    /// lasts, and checks whether its release can go ahead.
    done_with_term: Box<dyn Fn(u64) + Send + Sync>,
}

// The state is behind a lock and `done_with_term` only sends a message, so a caught panic leaves nothing half done.
impl RefUnwindSafe for SharedState {}

/// The data behind the lock of [`SharedState`].
#[derive(Default)]
pub(super) struct ElectorState {
    /// The token of the present term, or of the last one.
    pub(super) last_token: Option<u64>,
    /// Whether that term has ended before its deadline. Only then may its clean-up make fenced writes.
    pub(super) has_ended_early: bool,
    /// Its signs of life, which also count during its clean-up.
    heartbeat: Option<Heartbeat>,
    /// The token of the last term in which a service's start has returned.
    pub(super) started_service: Option<u64>,
    /// The run of `every` that is in progress.
    pub(super) run: Option<RunInProgress>,
    /// Why the last term ended, if it did so during such a run.
    pub(super) run_interrupted_by: Option<Reason>,
    /// The calls of `interruptible` by their term's token. A stuck callback's call can outlast several terms.
    blocking_calls: BTreeMap<u64, Weak<BlockingCalls>>,
    /// The token of the last term whose end the driver has logged, with its cause.
    logged_end: Option<u64>,
    pub(super) guards: Guards,
    /// Until when the lease keeps other instances from leading, less the safety margin.
    pub(super) lease_until: Option<Instant>,
    lease_use: LeaseUse,
    /// Whether the driver still renews the lease.
    pub(super) keeps_lease: bool,
    /// When this instance last began to wait for a parked lease.
    parked_since: Option<Instant>,
    pub(super) checkpoint: KnownCheckpoint,
    /// When the last successful run of `every` started, by the store's clock in Unix µs.
    pub(super) period: Option<u64>,
    /// When the driver ended the latest term.
    pub(super) ended_at: Option<Instant>,
    /// For how long its clean-up has waited in calls for the checkpoint.
    pub(super) time_in_calls: Duration,
    /// The process in which the last term began. The child of a fork does not hold its lease.
    pub(super) process: u32,
    pub(super) term: Option<ProvenTerm>,
    /// How the elector ended, if it has.
    pub(super) outcome: Option<Result<(), Error>>,
    /// Why this instance cannot lead until somebody changes something.
    obstacle: Option<Error>,
    /// The error of the last operation on the lease that has failed.
    last_failed_operation: Option<Error>,
    /// Without the fields that depend on the clock, which [`SharedState::status`] adds.
    pub(super) status: Status,
    measurements: Measurements,
}

/// A term that the driver has begun and not yet ended. It is *valid* until its deadline, or until the user gives it up.
pub(super) struct ProvenTerm {
    pub(super) token: u64,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    /// The child of a fork does not lead, because it would not learn of the term's end.
    process: u32,
    /// When the user gave the term up. The driver ends it soon after.
    given_up_at: Option<Instant>,
    /// The leader work waits for this.
    has_on_promote_returned: bool,
    /// See [`Leadership::can_be_stopped`].
    pub(super) can_be_stopped: bool,
    /// The wakers of [`Leadership::ended`], by future. They are user code, so none is cloned, called or dropped under the lock.
    wakers: BTreeMap<u64, Waker>,
    /// Dropping the sender notifies [`Leadership::lost`]. The term must be invalid by then.
    pub(super) lost: (Sender<()>, Receiver<()>),
    /// Has a message if the lease was restored since the job last asked.
    restored: (Sender<()>, Receiver<()>),
}

/// A run of `every`. Its function may also ask about the term through another handle than its own.
pub(super) struct RunInProgress {
    pub(super) thread: ThreadId,
    pub(super) may_know_end: Arc<MayKnowEnd>,
}

/// The guards of one election. They all belong to its latest term, because no term begins while one exists.
#[derive(Debug, Default)]
pub(super) struct Guards {
    /// How many of each kind there are. No count is zero.
    counts: BTreeMap<Hold, usize>,
    /// Whether the program has asked for the channel of demotions.
    has_reader: bool,
    /// Whether that channel's reader may have started the latest term's job, and has yet to stop it.
    reader_may_work: bool,
    /// Whether an awaited `on_demote` has panicked. Its job may still run, so that counts as a guard for the grace period.
    has_failed_clean_up: bool,
    /// Whether the user's code has taken a guard in the latest term. If so, the guards tell us when its job ends.
    pub(super) covers_job: bool,
    /// Whether the latest term's leader work has returned. The term then ends with its last job.
    has_work_returned: bool,
    /// Whether the user's code has taken a guard in any term. If so, `stop()` must allow for the grace period.
    was_ever_taken: bool,
    /// The machine has ended the term and may have released its lease, so a new guard would protect nothing.
    has_term_ended: bool,
    /// `stop()` has fixed its deadline, which may leave no grace period for a new guard.
    is_stopping: bool,
}

impl Guards {
    /// The guard that says most about the job, if there is any.
    pub(super) fn hold(&self) -> Option<Hold> {
        self.counts.keys().next().copied().or(self.has_failed_clean_up.then_some(Hold::PanickedCallback))
    }

    /// A reader that has spawned its job, or has taken a guard, is known by that.
    pub(super) fn awaits_reader(&self) -> bool {
        self.has_reader && self.reader_may_work && !self.covers_job
    }
}

impl ProvenTerm {
    pub(super) fn new(token: u64, deadline: Instant) -> Self {
        let since = Instant::now();
        Self {
            token,
            since,
            deadline,
            process: process_id(),
            given_up_at: None,
            has_on_promote_returned: false,
            can_be_stopped: false,
            wakers: BTreeMap::new(),
            // This channel carries no message. It only disconnects.
            lost: bounded(0),
            restored: bounded(1),
        }
    }

    fn ends_at(&self) -> Instant {
        if self.process == process_id() { self.given_up_at.unwrap_or(self.deadline) } else { self.since }
    }

    fn remaining(&self) -> Duration {
        self.ends_at().time_left()
    }
}

impl ElectorState {
    /// Makes this the present term, and forgets what was noted about the last one.
    pub(super) fn begin(&mut self, term: ProvenTerm) {
        self.last_token = Some(term.token);
        self.process = term.process;
        self.has_ended_early = false;
        self.ended_at = None;
        self.time_in_calls = Duration::ZERO;
        self.lease_until = Some(term.deadline);
        self.guards.covers_job = false;
        self.guards.has_work_returned = false;
        self.guards.reader_may_work = true;
        self.status.overrun = None;
        self.heartbeat = Some(Heartbeat::unwatched(term.since));
        self.run_interrupted_by = None;
        self.term = Some(term);
    }

    /// How long the lease still protects the term with this token. Zero unless that is the latest term.
    pub(super) fn lease_remaining(&self, token: u64) -> Duration {
        match self.lease_until {
            Some(until) if self.last_token == Some(token) => until.time_left(),
            _ => Duration::ZERO,
        }
    }

    /// Whether the job has outlived its grace period and no longer holds the lease, or the elector has ended.
    pub(super) fn has_given_up_on_job(&self) -> bool {
        (self.overrun().is_some() && !self.keeps_lease) || self.outcome.is_some()
    }

    /// The token and the end of a term whose clean-up overruns. That is over with its last guard.
    fn overrun(&self) -> Option<(u64, Instant)> {
        self.guards.hold().and(self.status.overrun)
    }

    /// The heartbeat of the term with this token, unless a later one has begun.
    pub(super) fn heartbeat_of(&mut self, token: u64) -> Option<&mut Heartbeat> {
        self.heartbeat.as_mut().filter(|_| self.last_token == Some(token))
    }

    /// Why the store keeps this instance from leading. `None` once that has passed.
    fn store_failure(&self) -> Option<Error> {
        match self.status.failing_since {
            Some(_) => self.last_failed_operation.clone(),
            None => self.obstacle.clone(),
        }
    }

    /// Fails if waiting for a term is pointless: the elector has ended, or an overrun keeps this instance from
    /// contending.
    fn check_can_lead(&self) -> Result<(), Error> {
        match &self.outcome {
            Some(Ok(())) => Err(Error::stopped()),
            Some(Err(error)) => Err(error.clone()),
            // Keep waiting for callbacks, which may only be slow. An error here would make `Elector::run` return, and
            // leave the next term without its work.
            None if self.guards.has_failed_clean_up
                || matches!(self.guards.hold(), Some(Hold::OnPromote | Hold::Callbacks)) =>
            {
                Ok(())
            }
            None => self.check_overrun(),
        }
    }

    /// Fails during an overrun, with an error that names its cause.
    fn check_overrun(&self) -> Result<(), Error> {
        let Some(((token, ended_at), hold)) = self.status.overrun.zip(self.guards.hold()) else {
            return Ok(());
        };
        if self.guards.has_failed_clean_up {
            return Err(Error::clean_up_unfinished(token));
        }
        Err(Error::overrun(token, ended_at.elapsed(), hold, self.keeps_lease, self.call_stage(token)))
    }

    /// How long the term with this token stays valid without a renewal. Zero once it has ended.
    pub(super) fn remaining(&self, token: u64) -> Duration {
        let term = self.term.as_ref().filter(|term| term.token == token);
        term.map_or(Duration::ZERO, ProvenTerm::remaining)
    }

    /// The term with this token, until the driver ends it. It may already be invalid.
    pub(super) fn term_with(&mut self, token: u64) -> Option<&mut ProvenTerm> {
        self.term.as_mut().filter(|term| term.token == token)
    }

    /// Notes that the calling thread may know of the term's end, if it is that of a run of `every`.
    pub(super) fn note_caller_may_know_end(&self) {
        if let Some(run) = self.run.as_ref().filter(|run| run.thread == thread::current().id()) {
            run.may_know_end.set(true);
        }
    }

    /// The valid term, for a caller that asks whether this instance leads. That may be a run of `every`.
    fn term_for_caller(&self) -> Option<&ProvenTerm> {
        let term = self.valid_term();
        if term.is_none() {
            self.note_caller_may_know_end();
        }
        term
    }

    /// The present term, if it is valid now. The clock decides, because the driver may be late in ending a term.
    fn valid_term(&self) -> Option<&ProvenTerm> {
        self.term.as_ref().filter(|term| Instant::now() < term.ends_at())
    }
}

impl SharedState {
    /// The state before the first term. A real election then calls `with_link`; a term made for a test does not.
    pub(crate) fn new(done_with_term: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            state: Mutex::new(ElectorState::default()),
            changed: Condvar::new(),
            link: None,
            done_with_term: Box::new(done_with_term),
        }
    }

    pub(crate) fn with_link(self, link: DriverLink) -> Self {
        Self { link: Some(link), ..self }
    }

    /// Asks the driver to end this term and release its lease. Does not wait for either.
    pub(super) fn request_step_down(&self, token: u64) {
        (self.done_with_term)(token);
    }

    /// Wakes the driver, because user code that the release was waiting for has finished. The term must have ended.
    pub(super) fn wake_driver_after_term(&self, token: u64) {
        (self.done_with_term)(token);
    }

    /// What this instance's elections share. `None` for a term that was made for a test.
    pub(super) fn common(&self) -> Option<&CommonState> {
        self.link.as_ref().map(|link| &*link.common)
    }

    pub(crate) fn note_parking(&self) {
        self.lock().parked_since = Some(Instant::now());
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.lock().term_for_caller().is_some()
    }

    pub(crate) fn leadership(self: &Arc<Self>) -> Option<Leadership> {
        self.lock().term_for_caller().map(|term| self.leadership_of(term))
    }

    /// Waits until this instance leads, for at most `timeout`.
    pub(crate) fn wait(self: &Arc<Self>, timeout: Option<Duration>) -> Result<Leadership, Error> {
        self.wait_for_term(timeout, OnObstacle::KeepWaiting)
    }

    /// Waits without a timeout until this instance leads. Fails on an obstacle, which could otherwise block the caller
    /// for ever.
    pub(crate) fn wait_until_obstacle(self: &Arc<Self>) -> Result<Leadership, Error> {
        self.wait_for_term(None, OnObstacle::Fail)
    }

    /// Blocks until this instance leads, and returns its term. Fails after the timeout, if there is one, and as soon as
    /// the elector has ended or an earlier job has outlived its grace period.
    ///
    /// An *obstacle* is an error that keeps this instance from leading until a person fixes its cause. `on_obstacle`
    /// says whether the wait fails with that error, too.
    fn wait_for_term(
        self: &Arc<Self>,
        timeout: Option<Duration>,
        on_obstacle: OnObstacle,
    ) -> Result<Leadership, Error> {
        let deadline = timeout.map_or(Instant::NEVER, |timeout| Instant::now() + timeout);
        let mut state = self.lock();
        loop {
            if let Some(term) = state.valid_term() {
                return Ok(self.leadership_of(term));
            }
            state.check_can_lead()?;
            if on_obstacle == OnObstacle::Fail
                && let Some(error) = &state.obstacle
            {
                return Err(error.clone());
            }
            let left = deadline.time_left();
            if left.is_zero() {
                return Err(
                    Error::timeout(timeout.unwrap_or_default()).with_optional_source(state.store_failure())
                );
            }
            state = self.wait_for_change(state, left);
        }
    }

    /// Releases the lock until the state changes, or for at most `limit`.
    fn wait_for_change<'a>(
        &self,
        state: MutexGuard<'a, ElectorState>,
        limit: Duration,
    ) -> MutexGuard<'a, ElectorState> {
        let (state, _) = self.changed.wait_timeout(state, limit).unwrap_or_else(PoisonError::into_inner);
        state
    }

    /// Begins a term whose winning attempt was sent at `sent_at`, and wakes the threads that wait for it.
    ///
    /// Returns `None` if the elector has ended. That happens if `stop()` has timed out waiting for a slow driver. This
    /// instance must not become the leader after `stop()` has returned.
    pub(crate) fn begin_term(
        self: &Arc<Self>,
        token: u64,
        sent_at: Instant,
        deadline: Instant,
    ) -> Option<Leadership> {
        let mut state = self.lock();
        if state.outcome.is_some() {
            return None;
        }
        state.status.counters.promotions += 1;
        state.status.renewed_at = Some(sent_at);

        // Once a job of this instance has called `alive()`, the heartbeat watches every term from its start. So it also
        // notices a job that hangs before its first call.
        let is_watched = self.common().is_some_and(|common| common.sends_heartbeats.load(Ordering::Relaxed));
        let term = ProvenTerm::new(token, deadline);
        let leadership = self.leadership_of(&term);
        state.begin(term);
        if is_watched {
            state.heartbeat = Some(Heartbeat::watched(leadership.since));
        }
        self.changed.notify_all();
        Some(leadership)
    }

    /// Moves the term's deadline after a successful renewal that was sent at `sent_at`. Returns false if the old
    /// deadline has passed, because a term that has ended must not become valid again.
    pub(crate) fn renew_term(&self, sent_at: Instant, deadline: Instant) -> bool {
        let mut state = self.lock();
        let now = Instant::now();
        let Some(term) = state.term.as_mut().filter(|term| now < term.deadline) else { return false };
        term.deadline = deadline;
        state.lease_until = Some(deadline);
        state.status.counters.renewals += 1;
        state.status.renewed_at = Some(sent_at);
        true
    }

    pub(crate) fn note_restore(&self) {
        if let Some(term) = &self.lock().term {
            term.restored.0.try_send(()).ok();
        }
    }

    /// Gets a message when this term's lease is restored.
    pub(super) fn restores(&self, token: u64) -> Receiver<()> {
        self.lock().term_with(token).map_or_else(never, |term| term.restored.1.clone())
    }

    /// Sets until when the lease protects the clean-up, for [`Leadership::lease_remaining`]. `None` if it is released or
    /// lost.
    pub(crate) fn set_lease_until(&self, until: Option<Instant>) {
        self.lock().lease_until = until;
    }

    /// Notes that a term has begun, or that its clean-up has ended. A wait for the release counts its timeout from that end.
    pub(crate) fn set_lease_use(&self, lease_use: LeaseUse) {
        self.lock().lease_use = lease_use;
    }

    pub(crate) fn lease_use(&self) -> LeaseUse {
        self.lock().lease_use
    }

    /// See [`Leadership::lease_remaining`].
    pub(crate) fn lease_remaining(&self, token: u64) -> Duration {
        self.lock().lease_remaining(token)
    }

    /// When the present term ends if it is not renewed.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.lock().term.as_ref().map(|term| term.deadline)
    }

    /// Makes a term invalid on every thread at once, so that `step_down()` and `fail()` need not wait for the driver. The
    /// caller must already have asked the driver to end the term and release its lease.
    pub(super) fn give_up(&self, token: u64) {
        let mut state = self.lock();
        let now = Instant::now();
        let Some(term) = state.term_with(token).filter(|term| now < term.ends_at()) else { return };
        term.given_up_at = Some(now);
        // Replacing the channel drops its sender, which wakes the threads that wait on `Leadership::lost`.
        term.lost = bounded(0);
        // This flag lets the clean-up make fenced writes, since the lease still lasts.
        state.has_ended_early = true;
        state.status.role = Role::Releasing;
    }

    /// Ends a term that was made for a test, as the driver would. The lease counts as released once no guard is left.
    ///
    /// This is such a term's `done_with_term`, so it runs on a step-down, and again when the last guard is dropped.
    pub(super) fn step_down_without_driver(&self) {
        if self.is_leader() {
            self.end_term();
        }

        let mut state = self.lock();
        // `remove_guard` asks for that second call only if this flag is set.
        state.guards.has_term_ended = true;
        let is_guarded = state.guards.hold().is_some();
        drop(state);
        if !is_guarded {
            // This stands in for the release: `Leadership::lease_remaining` is zero from now on.
            self.set_lease_until(None);
        }
    }

    /// Notes why the term is about to end, if that interrupts a run of `every`. The reason decides how the run is
    /// recorded.
    pub(crate) fn note_demotion(&self, reason: Reason) {
        let mut state = self.lock();
        state.run_interrupted_by = state.run.is_some().then_some(reason);
    }

    /// Ends the term, and then notifies [`Leadership::lost`]. Returns the time at which the term became invalid.
    pub(crate) fn end_term(&self) -> Instant {
        let mut state = self.lock();
        if state.valid_term().is_some() {
            // This flag lets the clean-up make fenced writes. For a term that the user gave up, `give_up` has set it.
            state.has_ended_early = true;
        }
        let now = Instant::now();
        state.ended_at = Some(now);
        state.status.counters.demotions += 1;
        state.status.role = Role::Releasing;
        let term = state.term.take();
        if let Some(heartbeat) = &mut state.heartbeat {
            heartbeat.term_ended();
        }
        self.changed.notify_all();
        drop(state);

        // The term may have expired, or been given up, before the driver got here.
        let ended_at = term.as_ref().map_or(now, |term| term.ends_at().min(now));
        self.announce_end(term);
        ended_at
    }

    /// Sets or clears the permanent error that keeps this instance from leading. An error wakes those who wait for a term.
    pub(crate) fn set_obstacle(&self, obstacle: Option<Error>) {
        let mut state = self.lock();
        if obstacle.is_some() {
            self.changed.notify_all();
        }
        state.obstacle = obstacle;
    }

    pub(crate) fn obstacle(&self) -> Option<Error> {
        self.lock().obstacle.clone()
    }

    /// Keeps the error for waits that time out. The status will not do, since its last error may be a job's.
    pub(crate) fn set_last_failed_operation(&self, error: Error) {
        self.lock().last_failed_operation = Some(error);
    }

    /// The source for the error of a wait that has timed out.
    pub(crate) fn store_failure(&self) -> Option<Error> {
        self.lock().store_failure()
    }

    /// Changes the status. Wakes the waiting threads if an overrun has begun or ended.
    pub(crate) fn update_status(&self, update: impl FnOnce(&mut Status)) {
        let mut state = self.lock();
        let old_overrun = state.status.overrun;
        // Dropping an error can run the user's code, so this clone keeps it alive until the lock is released.
        let old_error = state.status.last_error.clone();

        update(&mut state.status);
        if state.status.overrun != old_overrun {
            self.changed.notify_all();
        }
        drop(state);
        drop(old_error);
    }

    pub(crate) fn measure(&self, measure: impl FnOnce(&mut Measurements)) {
        measure(&mut self.lock().measurements);
    }

    /// The metrics of this group, as text. `dropped_errors` counts the errors that a slow `on_error` has missed.
    pub(crate) fn metrics(&self, group: &str, dropped_errors: u64) -> String {
        let status = self.status();
        let measurements = self.lock().measurements.clone();
        measurements.render(group, &status, dropped_errors)
    }

    /// Fails after a crash, or if the user's code has outlived its grace period. Errors of the store do not count, since
    /// restarting the process would not fix them.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        let state = self.lock();
        if let Some(Err(error)) = &state.outcome
            && matches!(error.kind(), ErrorKind::Crashed | ErrorKind::Overrun)
        {
            return Err(error.clone());
        }
        state.check_overrun()
    }

    /// The status that the driver has stored, corrected for an overrun, the term's validity and the elector's end.
    ///
    /// The roles `Leader` and `Stopped` are never stored, but derived here. So an expired term does not show as
    /// leading, even if the driver is late in ending it.
    pub(crate) fn status(&self) -> Status {
        let state = self.lock();
        let mut status = Status { overrun: state.overrun(), ..state.status.clone() };
        // An instance that lets its lease expire during an overrun sends no requests, so none are failing.
        if status.overrun.is_some() && !state.keeps_lease {
            status.failing_since = None;
        }

        if let Some(term) = &state.term {
            // One reading of the clock decides both the role and the remaining time.
            let remaining = term.remaining();
            if !remaining.is_zero() {
                return Status { role: Role::Leader, token: Some(term.token), remaining, ..status };
            }
        }

        // The driver may not have noticed yet that the term is over, and still name this instance as the leader.
        let leader_token = status.leader.as_ref().and_then(|leader| leader.token);
        let names_own_ended_term = leader_token.is_some() && leader_token == state.last_token;
        if names_own_ended_term {
            status.leader = None;
        }
        if state.outcome.is_some() {
            status.role = Role::Stopped;
        }
        status
    }

    /// Marks the elector as ended, ends its term, and wakes the threads that wait for one.
    ///
    /// The first outcome stays. The driver's destructor relies on that: it reports a crash, which counts only if no stop
    /// came first.
    pub(crate) fn end_elector(&self, outcome: Result<(), Error>) {
        let mut state = self.lock();
        let term = state.term.take();
        state.outcome.get_or_insert(outcome);
        self.changed.notify_all();
        drop(state);
        self.announce_end(term);
    }

    /// Whether the user's function that starts a service has returned in the latest term. Until then, a shard that is
    /// being rebalanced postpones its grace period.
    pub(crate) fn has_service_started(&self) -> bool {
        let state = self.lock();
        state.started_service == state.last_token
    }

    /// Whether the elector has ended without a crash.
    pub(crate) fn has_stopped(&self) -> bool {
        match self.outcome() {
            None => false,
            Some(Ok(())) => true,
            Some(Err(error)) => error.kind() != ErrorKind::Crashed,
        }
    }

    /// How the elector ended, if it has.
    pub(crate) fn outcome(&self) -> Option<Result<(), Error>> {
        self.lock().outcome.clone()
    }

    /// Makes the user's handle for a term. A service's start and a run of `every` add their own state to a clone of it.
    pub(super) fn leadership_of(self: &Arc<Self>, term: &ProvenTerm) -> Leadership {
        let (_, lost) = &term.lost;
        Leadership {
            shared: Arc::clone(self),
            token: term.token,
            since: term.since,
            lost: lost.clone(),
            start_checks: None,
            run: None,
            ownership: Ownership::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ElectorState> {
        // Nothing panics under this lock, so a poisoned one holds consistent data.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Leadership {
    /// How long ago this instance began to wait for a parked lease, if it has since the last call.
    #[cfg(feature = "cli")]
    pub(crate) fn take_parking(&self) -> Option<Duration> {
        self.shared.lock().parked_since.take().map(Instant::elapsed)
    }
}

/// The leader work's wait for `on_promote`.
impl Leadership {
    /// Notes that `on_promote` has returned: the leader work may begin.
    pub(crate) fn set_started(&self) {
        if let Some(term) = self.shared.lock().term_with(self.token) {
            term.has_on_promote_returned = true;
            self.shared.changed.notify_all();
        }
    }

    /// Waits until this term's `on_promote` callback has returned, because the leader work starts only after that.
    /// Returns early if the term ends or `until` passes.
    pub(crate) fn wait_for_on_promote(&self, until: Instant) -> OnPromoteWait {
        let mut state = self.shared.lock();
        loop {
            let Some(term) = state.valid_term().filter(|term| term.token == self.token) else {
                return OnPromoteWait::TermEnded;
            };
            if term.has_on_promote_returned {
                return OnPromoteWait::Returned;
            }
            let left = until.time_left();
            if left.is_zero() {
                return OnPromoteWait::TimedOut;
            }
            state = self.shared.wait_for_change(state, left);
        }
    }
}

/// The heartbeat.
impl SharedState {
    /// Notes a call of `alive()`, and watches the job from now on. If this call begins the watch, all later terms of
    /// this instance are watched, too.
    pub(super) fn set_alive(&self, token: u64) {
        let mut state = self.lock();
        let Some(heartbeat) = state.heartbeat_of(token) else { return };
        let begins_watch = heartbeat.alive();
        // This program uses the heartbeat, so `begin_term` watches its later terms from their start.
        if begins_watch && let Some(common) = self.common() {
            common.sends_heartbeats.store(true, Ordering::Relaxed);
        }
    }

    /// The job's last sign of life, if it is watched. Whatever overruns is, even a guard whose holder has never called
    /// `alive()`. `may_overrun` says that the machine is about to decide that.
    pub(crate) fn alive_at(&self, may_overrun: bool) -> Option<Instant> {
        let state = self.lock();
        let heartbeat = state.heartbeat.as_ref()?;
        if may_overrun || state.overrun().is_some() {
            Some(heartbeat.latest_sign())
        } else {
            heartbeat.alive_at()
        }
    }

    /// See [`Heartbeat::idle_since`].
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        self.lock().heartbeat.as_ref()?.idle_since()
    }

    /// Looks for a use of the heartbeat that would hide a hang, and returns the warning to log. Marks that warning as
    /// logged. `max_silence` is the user's `heartbeat` option.
    pub(crate) fn take_heartbeat_warning(
        &self,
        max_silence: Duration,
        has_leader_work: bool,
    ) -> Option<HeartbeatWarning> {
        let common = self.common()?;
        let state = self.lock();
        let (term, heartbeat) = state.term.as_ref().zip(state.heartbeat.as_ref())?;
        // Early in a term, a job may not have reached its first `alive()` yet, or may only be preparing for `every`.
        let is_past_start = term.since.elapsed() >= max_silence;

        let (warning, kind) = if heartbeat.has_job_between_runs() && is_past_start {
            (HeartbeatWarning::OnlyRunsWatched, "only runs watched")
        } else if heartbeat.is_covered_by_sleep(max_silence) {
            (HeartbeatWarning::CoveredBySleep, "covered by sleep")
        } else if heartbeat.is_unused() && !has_leader_work && is_past_start {
            (HeartbeatWarning::NeverCalled, "never called")
        } else {
            return None;
        };
        common.heartbeat_warnings.is_first(kind).then_some(warning)
    }
}

/// Those who wait for the end of a term.
impl SharedState {
    /// Registers the waker to call when this term ends, or removes it with `None`. `future_id` identifies a future from
    /// [`Leadership::ended`]. Does nothing once the term has ended.
    pub(crate) fn set_waker(&self, token: u64, future_id: u64, waker: Option<Waker>) {
        let mut state = self.lock();
        let discarded_waker = match (state.term_with(token), waker) {
            (Some(term), Some(waker)) => term.wakers.insert(future_id, waker),
            (Some(term), None) => term.wakers.remove(&future_id),
            (None, waker) => waker,
        };
        // Dropping a waker runs the user's code, which must not happen under the lock.
        drop(state);
        drop(discarded_waker);
    }

    /// Notifies [`Leadership::lost`] and [`Leadership::ended`]. The lock must not be held.
    fn announce_end(&self, term: Option<ProvenTerm>) {
        let Some(ProvenTerm { lost, wakers, .. }) = term else { return };
        // This disconnects the channel.
        drop(lost);
        if !wakers.is_empty() {
            self.wake_futures(wakers);
        }
    }

    /// Wakes the futures of [`Leadership::ended`]. Wakers are user code and could block the driver, so another thread
    /// calls them.
    fn wake_futures(&self, wakers: BTreeMap<u64, Waker>) {
        let wake = move || {
            for waker in wakers.into_values() {
                // The program's panic hook shows a panic, which must not keep the other futures waiting.
                caught(|| waker.wake()).ok();
            }
        };
        // A term made for a test has neither a driver nor that thread.
        let Some(common) = self.common() else { return wake() };

        // `common.wakers` is that thread's bounded queue. Even a call without a payload takes up room in it.
        let payload_bytes = 0;
        let is_queued = common.wakers.push(payload_bytes, wake);
        if !is_queued {
            log::error!(
                "could not wake the futures of a term that has ended, because an earlier waker blocks"
            );
        }
    }
}

/// Guards. Each one is either refused, or counted before the machine decides to release the lease.
impl SharedState {
    /// Runs the state machine under the lock. Otherwise a thread could take a guard just after the machine has found none
    /// and decided to release the lease.
    ///
    /// `run_machine` gets what holds the release back, and must not block. That is also the result of this function.
    pub(crate) fn decide(&self, run_machine: impl FnOnce(Option<Hold>) -> LeaseState) -> Option<Hold> {
        let mut state = self.lock();
        let hold = state.guards.hold().or(state.guards.awaits_reader().then_some(Hold::Reader));
        let lease = run_machine(hold);
        state.guards.has_term_ended = lease != LeaseState::Leading;
        state.keeps_lease = lease != LeaseState::NotKept;
        hold
    }

    /// Counts a guard that another thread than the driver takes. Fails if the term has ended or the elector is stopping.
    pub(super) fn try_add_guard(&self, token: u64, hold: Hold) -> Result<(), Error> {
        let mut state = self.lock();
        // `has_term_ended` is the driver's decision, and `remaining` asks the clock. Either can show the end first.
        if state.guards.has_term_ended || state.guards.is_stopping || state.remaining(token).is_zero() {
            return Err(Error::not_leading(token));
        }
        if hold == Hold::Guard {
            // From now on, the guards tell us when this term's job ends. `Leadership::stop_job` relies on that.
            state.guards.covers_job = true;
            state.guards.was_ever_taken = true;
        }
        *state.guards.counts.entry(hold).or_default() += 1;
        Ok(())
    }

    /// Counts a guard without any check, because the term is just beginning or another guard exists.
    pub(crate) fn add_guard(&self, hold: Hold) {
        *self.lock().guards.counts.entry(hold).or_default() += 1;
    }

    /// Counts one guard fewer.
    pub(super) fn remove_guard(&self, hold: Hold) -> GuardNews {
        let mut state = self.lock();
        let count = state.guards.counts.entry(hold).or_insert(1);
        *count -= 1;
        if *count > 0 {
            return GuardNews::None;
        }
        state.guards.counts.remove(&hold);

        let was_last_job = hold.is_job() && !state.guards.hold().is_some_and(Hold::is_job);
        if state.outcome.is_some() {
            GuardNews::None
        } else if state.guards.has_term_ended {
            GuardNews::ReleaseMayBeDue
        } else if was_last_job && state.guards.has_work_returned && !state.guards.is_stopping {
            GuardNews::WorkReturned
        } else {
            GuardNews::None
        }
    }

    /// Notes that the leader work has returned. Its guard must still exist.
    pub(crate) fn note_work_returned(&self) {
        self.lock().guards.has_work_returned = true;
    }

    /// Notes that the program reads the channel of demotions, so that releases wait for it.
    pub(crate) fn expect_reader(&self) {
        self.lock().guards.has_reader = true;
    }

    pub(crate) fn has_reader(&self) -> bool {
        self.lock().guards.has_reader
    }

    /// Stops waiting for the reader in the term with this token. Returns whether the driver must be woken.
    pub(super) fn dismiss_reader(&self, token: u64) -> bool {
        let mut state = self.lock();
        if state.last_token != Some(token) {
            return false;
        }
        let was_awaited = state.guards.awaits_reader();
        state.guards.reader_may_work = false;
        was_awaited && state.outcome.is_none()
    }

    /// Whether a clean-up has outlasted its grace period, and still runs.
    pub(crate) fn is_overrun(&self) -> bool {
        self.lock().overrun().is_some()
    }

    /// Holds the release back and fails the health check, until [`clear_failed_clean_up`](Self::clear_failed_clean_up).
    pub(crate) fn set_clean_up_failed(&self, token: u64, ended_at: Instant) {
        let mut state = self.lock();
        state.guards.has_failed_clean_up = true;
        state.status.overrun = Some((token, ended_at));
    }

    pub(crate) fn has_failed_clean_up(&self) -> bool {
        self.lock().guards.has_failed_clean_up
    }

    /// Stops waiting for a failed clean-up. The overrun ends too, unless a guard remains.
    pub(crate) fn clear_failed_clean_up(&self) {
        self.lock().guards.has_failed_clean_up = false;
    }

    /// Refuses all further guards. `stop()` calls this before it fixes its deadline, which may leave no grace period for
    /// a new guard.
    pub(crate) fn refuse_guards(&self) {
        self.lock().guards.is_stopping = true;
    }

    /// Whether the user's code has taken a guard in any term, so that a wait for the release must allow for the grace period.
    pub(crate) fn uses_guards(&self) -> bool {
        self.lock().guards.was_ever_taken
    }

    /// Whether a guard of this kind exists.
    pub(crate) fn has_guard(&self, hold: Hold) -> bool {
        self.lock().guards.counts.contains_key(&hold)
    }
}

/// The user's code that handles the end of a term may exit, so the log gets the reason first.
impl Leadership {
    /// Waits briefly until the logger has the reason why this term has ended. The end takes effect before the
    /// driver logs it, so this first waits for the driver.
    pub(crate) fn wait_until_end_is_logged(&self) {
        let Some(common) = self.shared.common().filter(|_| log::is_on()) else { return };
        let until = Instant::now() + common.log_limit;

        let mut state = self.shared.lock();
        while state.logged_end < Some(self.token) && state.outcome.is_none() && Instant::now() < until {
            state = self.shared.wait_for_change(state, until.time_left());
        }
        drop(state);
        log::wait_for_reasons(until.time_left());
    }
}

impl SharedState {
    /// Notes that the driver has queued all messages about the end of this term.
    pub(crate) fn set_end_logged(&self, token: u64) {
        self.lock().logged_end = Some(token);
        self.changed.notify_all();
    }
}

/// The calls that wait in `interruptible`.
impl SharedState {
    /// The list for a call in this term. It exists for as long as a call holds it.
    pub(super) fn blocking_calls(&self, token: u64) -> Arc<BlockingCalls> {
        let lists = &mut self.lock().blocking_calls;
        lists.retain(|_, calls| calls.strong_count() > 0);
        let calls = lists.get(&token).and_then(Weak::upgrade).unwrap_or_default();
        lists.insert(token, Arc::downgrade(&calls));
        calls
    }

    /// How far this term's call has come, if it has one.
    pub(crate) fn call_stage(&self, token: u64) -> Option<CallStage> {
        self.lock().call_stage(token)
    }

    /// The same for a call of any term.
    pub(crate) fn any_call_stage(&self) -> Option<CallStage> {
        self.lock().blocking_calls.values().filter_map(|calls| calls.upgrade()?.stage()).max()
    }
}

impl ElectorState {
    fn call_stage(&self, token: u64) -> Option<CallStage> {
        self.blocking_calls.get(&token)?.upgrade()?.stage()
    }
}

impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The formatter may be slow, or call is_leader(), so the lock is released before it is used.
        let (token, outcome) = {
            let state = self.lock();
            (state.term.as_ref().map(|term| term.token), state.outcome.clone())
        };
        f.debug_struct("SharedState").field("token", &token).field("outcome", &outcome).finish()
    }
}
