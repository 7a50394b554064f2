//! The state of one election that its driver writes and the user's threads read.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
#[cfg(not(loom))]
use std::sync::{Condvar, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
#[cfg(loom)]
use loom::sync::{Condvar, Mutex, MutexGuard};

use super::heartbeat::{Heartbeat, HeartbeatWarning};
use super::{CommonState, Leadership};
use crate::base::Instant;
use crate::base::caught;
use crate::base::log;
use crate::election::model::{Error, ErrorKind, Group, Inspection, Measurements, Reason, Role, Status};

/// Asks the driver who holds the lease. The answer goes to the sender.
type LookFunction = dyn Fn(Sender<Result<Inspection, Error>>) + Send + Sync;

/// Starts a thread with this name and body, which a stop waits for.
type SpawnFunction = dyn Fn(&str, Box<dyn FnOnce() + Send>) -> Result<(), Error> + Send + Sync;

/// What to do with a job's failure if its term has ended before the driver hears of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfEnded {
    Report,
    Ignore,
}

/// How the terms of an election reach its driver.
pub(crate) struct DriverLink {
    /// The keys that fenced writes check.
    pub(crate) group: Group,
    pub(crate) look: Box<LookFunction>,
    /// Reports that the job of the term with this token has failed.
    pub(crate) fail: Box<dyn Fn(u64, Error, IfEnded) + Send + Sync>,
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
    /// Tells the driver that the user is done with the term with this token: it steps down, or its last guard is gone.
    pub(super) step_down: Box<dyn Fn(u64) + Send + Sync>,
}

// The state is behind a lock and `step_down` only sends a message, so a caught panic leaves nothing half done.
impl RefUnwindSafe for SharedState {}

#[derive(Default)]
pub(super) struct ElectorState {
    /// The token of the present term, or of the last one.
    pub(super) last_token: Option<u64>,
    /// Whether that term has ended before its deadline.
    pub(super) has_ended_early: bool,
    /// Whether its leader work is running.
    pub(super) is_working: bool,
    /// The token of the last term in which a service's start has returned.
    pub(super) started_service: Option<u64>,
    /// Whether a run of `every` is in progress.
    pub(super) is_in_run: bool,
    /// Why the last term ended, if it did so during such a run.
    pub(super) run_interrupted_by: Option<Reason>,
    pub(super) guards: Guards,
    /// Until when the lease keeps other instances from leading, less the safety margin.
    lease_until: Option<Instant>,
    /// When the last clean-up ended. While a term or its clean-up lasts, this is `Instant::NEVER`.
    cleaned_up_at: Option<Instant>,
    pub(super) term: Option<ProvenTerm>,
    /// How the elector ended, if it has.
    pub(super) outcome: Option<Result<(), Error>>,
    /// Why this instance cannot lead until somebody changes something.
    obstacle: Option<Error>,
    /// Without the fields that depend on the clock, which [`SharedState::status`] adds.
    pub(super) status: Status,
    measurements: Measurements,
}

pub(super) struct ProvenTerm {
    pub(super) token: u64,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    /// When the user gave the term up. The driver ends it soon after.
    given_up_at: Option<Instant>,
    pub(super) heartbeat: Heartbeat,
    /// Whether `on_promote` has returned. The leader work waits for that.
    is_started: bool,
    /// See [`Leadership::can_be_stopped`].
    pub(super) can_be_stopped: bool,
    /// The wakers of [`Leadership::ended`], by future. They are user code, so none is cloned, called or dropped under the lock.
    wakers: BTreeMap<u64, Waker>,
    /// Dropping the sender notifies [`Leadership::lost`]. The term must be invalid by then.
    pub(super) lost: (Sender<()>, Receiver<()>),
}

/// The guards of one election. They all belong to its latest term, because no term begins while one exists.
#[derive(Debug, Default)]
pub(super) struct Guards {
    pub(super) count: usize,
    /// Whether an awaited `on_demote` has panicked. Its job may still run, so that counts as a guard for the grace period.
    has_failed_clean_up: bool,
    /// Whether the user's code has taken one in the latest term, so that we learn when its job ends.
    pub(super) covers_job: bool,
    /// Whether there has ever been one.
    is_used: bool,
    /// The machine has ended the term, and may have released its lease.
    has_term_ended: bool,
    /// `stop()` has fixed how long it waits.
    is_stopping: bool,
}

impl Guards {
    fn add(&mut self) {
        self.count += 1;
        self.is_used = true;
    }

    /// Whether the release of the lease must wait.
    fn hold_release(&self) -> bool {
        self.count > 0 || self.has_failed_clean_up
    }
}

impl ProvenTerm {
    pub(super) fn new(token: u64, deadline: Instant) -> Self {
        let since = Instant::now();
        Self {
            token,
            since,
            deadline,
            given_up_at: None,
            heartbeat: Heartbeat::new(since, false),
            is_started: false,
            can_be_stopped: false,
            wakers: BTreeMap::new(),
            lost: bounded(0),
        }
    }

    fn ends_at(&self) -> Instant {
        self.given_up_at.unwrap_or(self.deadline)
    }

    fn remaining(&self) -> Duration {
        self.ends_at().time_left()
    }
}

impl ElectorState {
    pub(super) fn begin(&mut self, term: ProvenTerm) {
        self.last_token = Some(term.token);
        self.has_ended_early = false;
        self.lease_until = Some(term.deadline);
        self.guards.covers_job = false;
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

    /// Whether the job has outlived its grace period, or the elector has ended.
    pub(super) fn has_given_up_on_job(&self) -> bool {
        self.status.overrun.is_some() || self.outcome.is_some()
    }

    /// Fails if waiting for a term is pointless: the elector has ended, or an earlier job outlives its grace period.
    fn check_can_lead(&self) -> Result<(), Error> {
        match &self.outcome {
            Some(Ok(())) => Err(Error::stopped()),
            Some(Err(error)) => Err(error.clone()),
            // A failed clean-up is over with the grace period, and a caller of `run()` must still be there for the next term.
            None if self.guards.has_failed_clean_up => Ok(()),
            None => self.check_overrun(),
        }
    }

    /// Fails while leader work or a guard outlives its grace period.
    fn check_overrun(&self) -> Result<(), Error> {
        let Some((token, ended_at)) = self.status.overrun else { return Ok(()) };
        if self.guards.has_failed_clean_up {
            return Err(Error::clean_up_unfinished(token));
        }
        let is_guarded = self.guards.count > 0;
        Err(self.with_advice_for_run(Error::overrun(token, ended_at.elapsed(), is_guarded)))
    }

    fn with_advice_for_run(&self, overrun: Error) -> Error {
        if self.run_interrupted_by != Some(Reason::RenewError) {
            return overrun;
        }
        let advice = "one failed renewal ended the term during a run of every(), \
                      so set renew_error(RenewErrorPolicy::Retry) if a run cannot stop in time";
        Error::new(overrun.kind(), format!("{overrun}; {advice}"))
    }

    pub(super) fn remaining(&self, token: u64) -> Duration {
        let term = self.term.as_ref().filter(|term| term.token == token);
        term.map_or(Duration::ZERO, ProvenTerm::remaining)
    }

    pub(super) fn term_with(&mut self, token: u64) -> Option<&mut ProvenTerm> {
        self.term.as_mut().filter(|term| term.token == token)
    }

    fn valid_term(&self) -> Option<&ProvenTerm> {
        self.term.as_ref().filter(|term| Instant::now() < term.ends_at())
    }
}

impl SharedState {
    pub(crate) fn new(step_down: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            state: Mutex::new(ElectorState::default()),
            changed: Condvar::new(),
            link: None,
            step_down: Box::new(step_down),
        }
    }

    pub(crate) fn with_link(self, link: DriverLink) -> Self {
        Self { link: Some(link), ..self }
    }

    pub(super) fn common(&self) -> Option<&CommonState> {
        self.link.as_ref().map(|link| &*link.common)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.lock().valid_term().is_some()
    }

    pub(crate) fn leadership(self: &Arc<Self>) -> Option<Leadership> {
        self.lock().valid_term().map(|term| self.leadership_of(term))
    }

    /// Waits until this instance leads, for at most `timeout`.
    pub(crate) fn wait(self: &Arc<Self>, timeout: Option<Duration>) -> Result<Leadership, Error> {
        self.wait_with(timeout, false)
    }

    /// Waits until this instance leads, or cannot lead until somebody changes something.
    pub(crate) fn wait_until_obstacle(self: &Arc<Self>) -> Result<Leadership, Error> {
        self.wait_with(None, true)
    }

    fn wait_with(
        self: &Arc<Self>,
        timeout: Option<Duration>,
        until_obstacle: bool,
    ) -> Result<Leadership, Error> {
        let deadline = timeout.map_or(Instant::NEVER, |timeout| Instant::now() + timeout);
        let mut state = self.lock();
        loop {
            if let Some(term) = state.valid_term() {
                return Ok(self.leadership_of(term));
            }
            state.check_can_lead()?;
            if until_obstacle && let Some(error) = &state.obstacle {
                return Err(error.clone());
            }
            let left = deadline.time_left();
            if left.is_zero() {
                return Err(Error::timeout(timeout.unwrap_or_default()));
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

    /// Begins a term, unless the elector has ended: `stop()` does not wait for ever for a driver that is held up, so the
    /// driver can come here late.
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

        // Once a job of this instance has called `alive()`, every term is watched from its start.
        let is_watched = self.common().is_some_and(|it| it.sends_heartbeats.load(Ordering::Relaxed));
        let term = ProvenTerm {
            heartbeat: Heartbeat::new(Instant::now(), is_watched),
            ..ProvenTerm::new(token, deadline)
        };
        let leadership = self.leadership_of(&term);
        state.begin(term);
        self.changed.notify_all();
        Some(leadership)
    }

    /// Moves the term's deadline. Returns false if the present deadline has passed, because then the term has ended.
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

    /// Notes that the lease was renewed after its term, or with `None` that it no longer protects anything.
    pub(crate) fn set_lease_until(&self, until: Option<Instant>) {
        self.lock().lease_until = until;
    }

    pub(crate) fn set_cleaned_up_at(&self, at: Instant) {
        self.lock().cleaned_up_at = Some(at);
    }

    /// When the clean-up of the latest term ended, if there was a term. `Instant::NEVER` if it has not ended yet.
    pub(crate) fn cleaned_up_at(&self) -> Option<Instant> {
        self.lock().cleaned_up_at
    }

    /// See [`Leadership::lease_remaining`].
    pub(crate) fn lease_remaining(&self, token: u64) -> Duration {
        self.lock().lease_remaining(token)
    }

    /// When the present term ends if it is not renewed.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.lock().term.as_ref().map(|term| term.deadline)
    }

    /// Makes a term invalid on every thread. The driver must already have been asked to end it.
    pub(super) fn give_up(&self, token: u64) {
        let mut state = self.lock();
        let now = Instant::now();
        let Some(term) = state.term_with(token).filter(|term| now < term.ends_at()) else { return };
        term.given_up_at = Some(now);
        // Disconnects the channel that the job holds.
        term.lost = bounded(0);
        state.has_ended_early = true;
        state.status.role = Role::Releasing;
    }

    /// Does the driver's part for a term that was made for a test: ends it, and gives up its lease once no guard is left.
    pub(super) fn step_down_without_driver(&self) {
        if self.is_leader() {
            self.end_term();
        }
        let still_leads = false;
        let is_guarded = self.decide(|_| still_leads);
        if !is_guarded {
            self.set_lease_until(None);
        }
    }

    /// Notes why the term is about to end, if that interrupts a run of `every`.
    pub(crate) fn note_demotion(&self, reason: Reason) {
        let mut state = self.lock();
        state.run_interrupted_by = state.is_in_run.then_some(reason);
    }

    /// Adds the remedy to an overrun's message, if a failed renewal has interrupted a run of `every`.
    pub(crate) fn with_advice_for_run(&self, overrun: Error) -> Error {
        self.lock().with_advice_for_run(overrun)
    }

    /// Ends the term, and then notifies [`Leadership::lost`]. Returns since when this instance has not led.
    pub(crate) fn end_term(&self) -> Instant {
        let mut state = self.lock();
        state.has_ended_early |= state.valid_term().is_some();
        let now = Instant::now();
        state.status.counters.demotions += 1;
        state.status.role = Role::Releasing;
        let term = state.term.take();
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

    /// The metrics of this group, as text.
    pub(crate) fn metrics(&self, group: &str, dropped_errors: u64) -> String {
        let status = self.status();
        let measurements = self.lock().measurements.clone();
        measurements.render(group, &status, dropped_errors)
    }

    /// Fails if this instance cannot lead until its process is started again, or until its leader work returns.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        let state = self.lock();
        if let Some(Err(error)) = &state.outcome
            && matches!(error.kind(), ErrorKind::Crashed | ErrorKind::Overrun)
        {
            return Err(error.clone());
        }
        state.check_overrun()
    }

    /// The status that the driver has stored, brought up to date with the clock.
    pub(crate) fn status(&self) -> Status {
        let state = self.lock();
        let mut status = state.status.clone();
        // During an overrun this instance sends no requests, so none are failing.
        if status.overrun.is_some() {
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
        if leader_token.is_some() && leader_token == state.last_token {
            status.leader = None;
        }
        if state.outcome.is_some() {
            status.role = Role::Stopped;
        }
        status
    }

    /// Ends the term and all waiting. The first outcome stays.
    pub(crate) fn end_elector(&self, outcome: Result<(), Error>) {
        let mut state = self.lock();
        let term = state.term.take();
        state.outcome.get_or_insert(outcome);
        self.changed.notify_all();
        drop(state);
        self.announce_end(term);
    }

    /// Whether the start of the latest term's service has returned.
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

    pub(super) fn leadership_of(self: &Arc<Self>, term: &ProvenTerm) -> Leadership {
        let (_, lost) = &term.lost;
        Leadership {
            shared: Arc::clone(self),
            token: term.token,
            since: term.since,
            lost: lost.clone(),
            start_checks: None,
            run: None,
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ElectorState> {
        // Nothing panics under this lock, so a poisoned one holds consistent data.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The leader work's wait for `on_promote`.
impl Leadership {
    /// Notes that `on_promote` has returned.
    pub(crate) fn set_started(&self) {
        if let Some(term) = self.shared.lock().term_with(self.token) {
            term.is_started = true;
            term.heartbeat.end_start();
            self.shared.changed.notify_all();
        }
    }

    /// Waits for `on_promote`. Returns `true` once it has returned, `false` if the term ends, and `None` on a timeout.
    pub(crate) fn wait_until_started(&self, until: Instant) -> Option<bool> {
        let mut state = self.shared.lock();
        loop {
            let Some(term) = state.valid_term().filter(|term| term.token == self.token) else {
                return Some(false);
            };
            if term.is_started {
                return Some(true);
            }
            let left = until.time_left();
            if left.is_zero() {
                return None;
            }
            state = self.shared.wait_for_change(state, left);
        }
    }
}

/// The heartbeat.
impl SharedState {
    /// Notes a sign of life, and watches the job from now on.
    pub(super) fn set_alive(&self, token: u64) {
        let mut state = self.lock();
        let Some(term) = state.term_with(token) else { return };
        let begins_watch = term.heartbeat.alive();
        if begins_watch && let Some(common) = self.common() {
            common.sends_heartbeats.store(true, Ordering::Relaxed);
        }
    }

    /// The job's last sign of life, if this instance leads and the job is watched.
    pub(crate) fn alive_at(&self) -> Option<Instant> {
        self.lock().term.as_ref()?.heartbeat.alive_at()
    }

    /// What to log about the heartbeat of the present term, unless this instance has logged that before.
    pub(crate) fn take_heartbeat_warning(
        &self,
        max_silence: Duration,
        has_leader_work: bool,
    ) -> Option<HeartbeatWarning> {
        let common = self.common()?;
        let state = self.lock();
        let term = state.term.as_ref()?;
        let unwatched_silence = term.heartbeat.unwatched_silence();

        // Early in a term, a job may not have called `alive()` yet, or may only be a short preparation.
        let is_past_start = term.since.elapsed() >= max_silence;

        let warning = if term.heartbeat.has_job_between_runs() && is_past_start {
            HeartbeatWarning::OnlyRunsWatched
        } else if term.heartbeat.is_covered_by_sleep(max_silence) {
            HeartbeatWarning::CoveredBySleep
        } else if has_leader_work {
            // The remaining warnings are about unwatched jobs, and leader work is always watched.
            return None;
        } else if unwatched_silence > max_silence {
            HeartbeatWarning::SlowStart(unwatched_silence)
        } else if !common.sends_heartbeats.load(Ordering::Relaxed) && is_past_start {
            HeartbeatWarning::NeverCalled
        } else {
            return None;
        };
        common.heartbeat_warnings.is_first(warning.name()).then_some(warning)
    }
}

/// Those who wait for the end of a term.
impl SharedState {
    /// Sets or removes the waker of a future, unless its term has ended.
    pub(crate) fn set_waker(&self, token: u64, future: u64, waker: Option<Waker>) {
        let mut state = self.lock();
        let unused = match (state.term_with(token), waker) {
            (Some(term), Some(waker)) => term.wakers.insert(future, waker),
            (Some(term), None) => term.wakers.remove(&future),
            (None, waker) => waker,
        };
        // Dropping a waker runs the user's code, which must not happen under the lock.
        drop(state);
        drop(unused);
    }

    /// Notifies [`Leadership::lost`] and [`Leadership::ended`]. The lock must not be held.
    fn announce_end(&self, term: Option<ProvenTerm>) {
        let Some(ProvenTerm { lost, wakers, .. }) = term else { return };
        // This disconnects the channel.
        drop(lost);
        if wakers.is_empty() {
            return;
        }

        let wake = move || {
            for waker in wakers.into_values() {
                // The program's panic hook shows a panic, which must not keep the other futures waiting.
                caught(|| waker.wake()).ok();
            }
        };
        // Wakers are user code, so another thread calls them. A term made for a test has no such thread.
        let Some(common) = self.common() else { return wake() };
        if !common.wakers.push(0, wake) {
            log::error!(
                "could not wake the futures of a term that has ended, because an earlier waker blocks"
            );
        }
    }
}

/// Guards. Each one is either refused, or counted before the machine decides to release the lease.
impl SharedState {
    /// Runs a step of the machine under the lock, so that no guard is added meanwhile. Returns whether a guard exists.
    ///
    /// `step` is told whether one exists, and returns whether the machine still leads. It must not wait.
    pub(crate) fn decide(&self, step: impl FnOnce(bool) -> bool) -> bool {
        let mut state = self.lock();
        let is_guarded = state.guards.hold_release();
        let still_leads = step(is_guarded);
        state.guards.has_term_ended = !still_leads;
        is_guarded
    }

    /// Counts a guard that the user's code takes. Returns false if the term has ended or the elector is stopping.
    pub(crate) fn try_add_guard(&self, token: u64) -> bool {
        let mut state = self.lock();
        if state.guards.has_term_ended || state.guards.is_stopping || state.remaining(token).is_zero() {
            return false;
        }
        state.guards.add();
        state.guards.covers_job = true;
        true
    }

    pub(crate) fn add_guard(&self) {
        self.lock().guards.add();
    }

    /// Counts one guard fewer. Returns whether it was the last one of an ended term, which a running driver waits for.
    pub(super) fn remove_guard(&self) -> bool {
        let mut state = self.lock();
        state.guards.count -= 1;
        state.guards.count == 0 && state.guards.has_term_ended && state.outcome.is_none()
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

    /// Stops waiting for a failed clean-up. The overrun ends too, unless a guard or the leader work remains.
    pub(crate) fn clear_failed_clean_up(&self) {
        let mut state = self.lock();
        state.guards.has_failed_clean_up = false;
        if state.guards.count == 0 && !state.is_working {
            state.status.overrun = None;
        }
    }

    /// Refuses all further guards, so that [`uses_guards`](Self::uses_guards) is final.
    pub(crate) fn refuse_guards(&self) {
        self.lock().guards.is_stopping = true;
    }

    pub(crate) fn uses_guards(&self) -> bool {
        self.lock().guards.is_used
    }

    /// Whether a guard holds the release back now.
    pub(crate) fn is_guarded(&self) -> bool {
        self.lock().guards.hold_release()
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
