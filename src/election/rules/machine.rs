//! The rules of one election, as a state machine without I/O, clock, thread, randomness or log.
//!
//! The driver gives it every [`Input`] together with the time. It answers with [`Effect`]s: requests to the store and
//! events for the user. All rules about time and order are here, so all of them are tested in virtual time.
//!
//! ```text
//!             won in time              step down, stop, lost, expired,
//!        ┌──────────────────┐          renewal error, the job failed or hangs
//!        │                  ▼              │
//!  ┌───────────┐       ┌─────────┐         │   ┌───────────┐  stopping   ┌─────────┐
//! ─▶ Following │       │ Leading │─────────┴──▶│ Releasing │────────────▶│ Stopped │
//!  └───────────┘       └─────────┘             └───────────┘             └─────────┘
//!     ▲     │  won too late, or while stopping    ▲    │
//!     │     └─────────────────────────────────────┘    │  leader work and guards have ended, and the lease
//!     └────────────────────────────────────────────────┘  is released, lost or left to expire
//! ```

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use super::succession::Ranking;
use crate::base::Instant;
use crate::election::model::{
    Action, Answer, HeldLease, InstanceId, Leader, Operation, Reason, RenewErrorPolicy, Strictness, Timing,
};
use crate::redis::{CallError, ErrorClass, Outcome};

/// The first backoff after a failed attempt. It doubles with each further failure, up to `wait`.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
/// The first pause before a failed release is sent again, and how long a follower that may not contend gives the others
/// to win a released lease before it looks who has it.
const SHORT_PAUSE: Duration = Duration::from_millis(25);
/// Later pauses between releases are this part of the time since the term ended: after an outage the release comes at
/// most half a percent of the outage late.
const RELEASE_PAUSE_PART: u32 = 200;
/// Redis deletes a lease one millisecond after its PTTL has reached 0. An earlier attempt loses.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// Successive terms do not explain a token that is this far ahead of the store's time.
const FAR_AHEAD: Duration = Duration::from_secs(24 * 60 * 60);
/// A shard that wants a lease asks for it at least this many times per ttl.
const SHARD_ATTEMPTS_PER_TTL: u32 = 5;
/// An early renewal is postponed by at most this part of ttl.
const EARLY_RENEWAL_PART: u32 = 10;
/// The token of no term. A release with it makes the store say under which token this instance holds the lease.
const UNKNOWN_TOKEN: u64 = 0;

/// The time of an input, and a random number for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    /// Uniform in 0..1. One is enough, since each input draws at most one random time.
    pub(crate) dice: f64,
}

/// What happens to an election.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    /// The time that [`Machine::wake_at`] named has come.
    Tick,
    /// The store has answered an operation, or the operation has failed.
    Answer { op: u64, result: Result<Answer, CallError> },
    /// A release notification: the term with this token has released the lease.
    ReleaseNotified { token: u64 },
    /// The lease is free after the term with this token, and this instance should have it.
    NamedSuccessor { token: u64 },
    /// The connection for release notifications was lost. Something may have happened to the store.
    NotificationsLost,
    /// Release notifications arrive from now on. Earlier ones were missed.
    NotificationsRestored,
    /// The lease seems to be gone, and an early renewal should find out.
    RenewNow,
    /// Leader work runs for this term.
    WorkStarted { token: u64 },
    /// The leader work of this term has returned. If it has failed, this instance steps down.
    WorkReturned { token: u64, has_failed: bool },
    /// The job of this term has failed. Its leader work and guards may still have to end.
    JobFailed { token: u64 },
    /// The clean-up of the last term will never finish. The term counts as failed, however it has ended.
    CleanUpFailed,
    /// The driver has carried out [`Effect::Renewed`] too late: the deadline before it had passed.
    RenewedTooLate,
    /// The user gives up leadership and does not contend for `pause`.
    StepDown { pause: Duration },
    /// The same because the job has failed. The pause may be shorter than `wait`.
    StepDownFailed { pause: Duration },
    /// Switches contention on or off. Switching it off ends the present term.
    SetCandidate(bool),
    /// A callback is stuck, or no longer is. Meanwhile this instance does not contend, but keeps a term that it has.
    SetBlocked(bool),
    /// The user ends the election.
    Stop,
}

/// What the driver must do after an input, in this order.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// Send this to the store. It is answered, or has failed, by `until`.
    Send { op: u64, action: Action, until: Instant },
    /// End the operation in flight by `until` at the latest.
    Shorten { op: u64, until: Instant },
    /// A term has begun. This instance leads until `deadline`, counted from `sent_at`.
    Promoted { token: u64, sent_at: Instant, deadline: Instant },
    /// The term was renewed. This instance leads until `deadline`, counted from `sent_at`. The lease had `left` to go.
    Renewed { sent_at: Instant, deadline: Instant, left: Duration },
    /// The term has ended.
    Demoted { token: u64, reason: Reason },
    /// Another instance is known to hold the lease, or this one, or nobody.
    LeaderChanged(Option<Leader>),
    /// An operation failed.
    Failed { operation: Operation, error: CallError },
    /// The lease has no expiry, so it never ends. No instance of ours writes such a lease.
    LeaseWithoutExpiry { operation: Operation, holder: InstanceId },
    /// The leader's strict settings are not safe beside this instance's.
    StrictMismatch { operation: Operation, holder: InstanceId, strict: Option<Strictness> },
    /// A token is this far ahead of the store's time.
    TokenFarAhead { token: u64, by: Duration },
    /// The leader work still runs at the end of its grace period, or a further `wait` later.
    WorkOverran { token: u64, ended_at: Instant },
    /// A lease changed hands without a release notification. The connection for them may be dead: open a new one.
    Resubscribe,
    /// After a term, this instance has released the lease, or has given that up.
    ReleaseFinished { unreleased: Option<UnreleasedLease> },
    /// The election has ended. No effect follows.
    Stopped,
}

/// A lease that this instance may still hold and has given up releasing. It expires.
#[derive(Clone, Debug)]
pub(crate) struct UnreleasedLease {
    /// `None` if an acquire was not answered, so that this instance may hold a lease or not.
    pub(crate) token: Option<u64>,
    /// The latest expiry, counted from when the last request was sent.
    pub(crate) expires_at: Instant,
    /// Whether leader work still runs after its grace period, so that no release was sent.
    pub(crate) work_runs: bool,
    /// Why the last release failed, if one was answered.
    pub(crate) error: Option<CallError>,
}

/// What an instance is doing about a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ElectionActivity {
    /// It is not a candidate, and holds nothing.
    #[default]
    Idle,
    Contending,
    /// It leads, or its term has ended and the lease is not released yet.
    Holding,
    /// The lease is gone, but the leader work still runs.
    Overrunning,
    /// It may not contend for now, after an error or a step-down.
    Paused,
    /// It may not contend for now, because its leader work has failed or hung.
    Failed,
}

/// One election of one instance.
#[derive(Debug)]
pub(crate) struct Machine {
    id: InstanceId,
    timing: Timing,
    phase: Phase,
    in_flight: Option<InFlight>,
    last_op: u64,
    /// Numbers this instance's acquires, so that the store can refuse one that a later one has overtaken.
    attempt: u64,
    /// The highest token that any answer had.
    highest_token: u64,
    /// The token of this instance's last win. Notifications up to it are outdated.
    last_won_token: u64,
    last_notified_token: u64,
    /// How many attempts have failed in a row. For a shard, that includes those that found the lease held.
    failures: u32,
    /// An acquire was not answered and may have won the lease.
    may_have_won: bool,
    /// The last answer stays the same until somebody changes something: a right is missing, or the lease has no expiry.
    /// Missed notifications are no reason to ask again before `wait` is over.
    needs_intervention: bool,
    /// A release notification arrived during the request in flight, so its answer may be outdated.
    notified_in_flight: bool,
    /// Notifications were restored during the request in flight, so its answer may be older than one that was missed.
    restored_in_flight: bool,
    /// After a term that ended by an error, this instance does not contend until then, or until another one releases.
    cooldown_until: Instant,
    /// This instance does not contend until then, whatever happens.
    pause_until: Instant,
    /// The end of the pause after its leader work has failed.
    failed_until: Instant,
    ranking: Ranking,
    is_candidate: bool,
    /// Whether a guard holds the release back.
    is_guarded: bool,
    /// Whether callbacks without a guard have yet to return for the latest term.
    has_callbacks: bool,
    /// See [`Machine::await_start`].
    awaits_start_until: Option<Instant>,
    /// See [`Input::SetBlocked`].
    is_blocked: bool,
    /// A shard gets no release notifications, and does not keep track of the leader while it may not contend.
    is_shard: bool,
    /// How many looks have found no lease since the leader last changed.
    vacant_looks: u32,
    leader: Option<Leader>,
    /// Set by a stop: the election ends by then.
    stop_by: Option<Instant>,
}

#[derive(Debug)]
enum Phase {
    /// It tries to win the lease at `next`, or looks who holds it while it may not contend.
    Following {
        next: Instant,
    },
    Leading(Leading),
    Releasing(Releasing),
    Stopped,
}

/// A term in which this instance leads.
#[derive(Debug)]
struct Leading {
    token: u64,
    /// When the last successful acquire or renew was sent.
    renewal_sent_at: Instant,
    /// `renewal_sent_at` + ttl - safety margin. `SharedState` has the same one, and the last word: see
    /// [`Input::RenewedTooLate`].
    deadline: Instant,
    /// When to send the next renewal.
    renew_at: Instant,
    /// When to send an early renewal, because the store may have lost the lease. Never if there is no doubt.
    verify_at: Instant,
    /// When the last early renewal was sent.
    early_sent_at: Option<Instant>,
    /// When the last request was sent that may have set the lease's expiry.
    last_sent_at: Instant,
    has_work: bool,
    /// When the job counts as hanging, unless it gives a sign of life first. Never without a heartbeat.
    silent_at: Instant,
    /// Why renewals fail under [`RenewErrorPolicy::Retry`]. It is reported only if the term expires because of it.
    error: Option<CallError>,
}

/// A term that has ended here, whose lease this instance may still hold.
///
/// While leader work runs or a guard exists, the lease is still renewed, for at most the grace period. So no other instance
/// begins to work beside it.
#[derive(Debug)]
struct Releasing {
    token: u64,
    ended_at: Instant,
    /// Why the term ended. `None` if no listener has heard of it.
    reason: Option<Reason>,
    /// The term has expired, and no error has said why. That of a renewal in flight may.
    expired_unexplained: bool,
    may_hold_lease: bool,
    /// The lease has vanished before its expiry. In strict mode the other instances wait until it would have expired,
    /// unless a release tells them that nobody leads.
    releases_vanished: bool,
    /// The latest expiry of the lease.
    expires_at: Instant,
    has_work: bool,
    /// While leader work runs or a guard exists, and only then: when to report the next overrun. The first is at the end
    /// of the grace period.
    overrun_at: Option<Instant>,
    /// While the release waits for callbacks without a guard: when it goes ahead anyway. The lease lasts until then
    /// without a renewal.
    callbacks_until: Option<Instant>,
    /// How long not to contend once the clean-up has ended. Set by a step-down or a failure.
    pause: Duration,
    /// The leader work hangs, or has outlived its grace period, so the lease is not renewed for it any more.
    lets_expire: bool,
    /// The store may have lost the lease since the last renewal was sent.
    needs_verifying: bool,
    /// When to send the next renewal (leader work runs) or release (it has returned).
    next: Instant,
    /// When to try to win the lease again: at the end of another's lease, if that is known.
    contend_at: Instant,
    error: Option<CallError>,
}

#[derive(Debug)]
struct InFlight {
    op: u64,
    action: Action,
    sent_at: Instant,
}

impl Machine {
    /// An election that begins with an attempt, within the jitter.
    pub(crate) fn new(id: InstanceId, timing: Timing, now: Moment) -> Self {
        Self {
            id,
            phase: Phase::Following { next: now.at + timing.jitter.mul_f64(now.dice) },
            in_flight: None,
            last_op: 0,
            attempt: 0,
            highest_token: 0,
            last_won_token: 0,
            last_notified_token: 0,
            failures: 0,
            may_have_won: false,
            needs_intervention: false,
            notified_in_flight: false,
            restored_in_flight: false,
            cooldown_until: now.at,
            pause_until: now.at,
            failed_until: now.at,
            ranking: Ranking::default(),
            is_candidate: true,
            is_guarded: false,
            has_callbacks: false,
            awaits_start_until: None,
            is_blocked: false,
            is_shard: false,
            vacant_looks: 0,
            leader: None,
            stop_by: None,
            timing,
        }
    }

    /// Sets whether a new election starts as a candidate.
    pub(crate) fn start_as_candidate(&mut self, is_candidate: bool) {
        self.is_candidate = is_candidate;
    }

    pub(crate) fn set_priority(&mut self, priority: i64) {
        self.ranking.priority = priority;
    }

    /// Makes a new election that of a shard, which sends nothing unless it is made a candidate.
    ///
    /// The instance may have had an earlier election for this shard, and the store refuses attempt numbers that do not
    /// grow. So they start at the instance's uptime in microseconds.
    pub(crate) fn start_as_shard(&mut self, uptime: Duration) {
        (self.is_candidate, self.is_shard) = (false, true);
        self.attempt = u64::try_from(uptime.as_micros()).unwrap_or(0);
    }

    /// Takes one input and appends the effects that follow from it.
    pub(crate) fn handle(&mut self, now: Moment, input: Input, out: &mut Vec<Effect>) {
        // The deadline comes first: an answer that arrives after it renews nothing.
        if matches!(&self.phase, Phase::Leading(term) if now.at >= term.deadline) {
            self.end_term(now, Reason::Expired, out);
        }
        if matches!(&self.phase, Phase::Leading(term) if now.at >= term.silent_at) {
            self.end_term(now, Reason::Silent, out);
        }
        match input {
            Input::Tick => {}
            Input::Answer { op, result } => {
                if let Some(in_flight) = self.in_flight.take_if(|it| it.op == op) {
                    self.answered(now, &in_flight, result, out);
                }
            }
            Input::ReleaseNotified { token } => self.release_notified(now, token),
            Input::NamedSuccessor { token } => self.named_successor(now, token),
            Input::NotificationsLost => self.notifications_lost(now),
            Input::NotificationsRestored => self.notifications_restored(now),
            Input::RenewNow => self.verify_lease(now, |_| None),
            Input::WorkStarted { token } => self.work_started(token),
            Input::WorkReturned { token, has_failed } => self.work_returned(now, token, has_failed, out),
            Input::JobFailed { token } => self.job_failed(now, token, out),
            Input::CleanUpFailed => self.clean_up_failed(now),
            Input::RenewedTooLate => self.end_term(now, Reason::Expired, out),
            Input::StepDown { pause } => self.step_down(now, pause, out),
            Input::StepDownFailed { pause } => {
                self.end_term_with_pause(now, Reason::WorkFailed, pause, out);
                self.step_down(now, pause, out);
            }
            Input::SetCandidate(is_candidate) => self.set_candidate(now, is_candidate, out),
            Input::SetBlocked(is_blocked) => self.set_blocked(now, is_blocked),
            Input::Stop => self.stop(now, out),
        }
        // Others forward requests to the leader. An instance that named itself without leading would make them loop.
        if !self.is_leading() && self.leader.as_ref().is_some_and(|leader| leader.id == self.id.as_str()) {
            self.set_leader(None, out);
        }
        self.advance(now, out);
    }

    /// When the next [`Input::Tick`] is due, if no other input comes before.
    pub(crate) fn wake_at(&self) -> Instant {
        let if_idle = |at| if self.in_flight.is_none() { at } else { Instant::NEVER };
        let next = match &self.phase {
            Phase::Following { next } => if_idle(*next),
            Phase::Leading(term) => {
                term.deadline.min(term.silent_at).min(if_idle(term.renew_at.min(term.verify_at)))
            }
            Phase::Releasing(term) => match term.overrun_at {
                Some(overrun_at) if !term.may_hold_lease => overrun_at,
                Some(overrun_at) if term.lets_expire => overrun_at.min(if_idle(term.expires_at)),
                Some(overrun_at) => overrun_at.min(if_idle(term.next)),
                None => term.callbacks_until.unwrap_or(if_idle(term.next.min(term.expires_at))),
            },
            Phase::Stopped => return Instant::NEVER,
        };
        self.stop_by.map_or(next, |by| by.min(next))
    }

    pub(crate) fn is_leading(&self) -> bool {
        matches!(self.phase, Phase::Leading(_))
    }

    /// Whether the user's code may still be running for the latest term, so that no release is due yet.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_leading() || matches!(&self.phase, Phase::Releasing(term) if term.is_cleaning_up())
    }

    /// Whether the user's code may be running under a lease that this instance still renews.
    pub(crate) fn relies_on_lease(&self) -> bool {
        match &self.phase {
            Phase::Releasing(term) => term.overrun_at.is_some() && term.may_hold_lease && !term.lets_expire,
            _ => self.is_leading(),
        }
    }

    /// Whether the last answer stays the same until somebody changes something.
    pub(crate) fn needs_intervention(&self) -> bool {
        self.needs_intervention
    }

    /// Whether this instance neither holds a lease nor has a request in flight that may win one.
    pub(crate) fn holds_no_lease(&self) -> bool {
        let may_win = self.in_flight.as_ref().is_some_and(|request| request.action != Action::Look);
        matches!(self.phase, Phase::Following { .. } | Phase::Stopped) && !may_win
    }

    pub(crate) fn activity(&self, now: Instant) -> ElectionActivity {
        match &self.phase {
            Phase::Releasing(term) if term.token == UNKNOWN_TOKEN => ElectionActivity::Contending,
            Phase::Releasing(term) if !term.may_hold_lease => ElectionActivity::Overrunning,
            Phase::Leading(_) | Phase::Releasing(_) => ElectionActivity::Holding,
            Phase::Stopped => ElectionActivity::Idle,
            Phase::Following { .. } if !self.holds_no_lease() => ElectionActivity::Contending,
            Phase::Following { .. } if now < self.failed_until => ElectionActivity::Failed,
            Phase::Following { .. } if now < self.resumes_at() => ElectionActivity::Paused,
            Phase::Following { .. } if self.is_candidate => ElectionActivity::Contending,
            Phase::Following { .. } => ElectionActivity::Idle,
        }
    }

    /// Whether a release notification with this token says nothing new: this instance sent it, or has led since.
    pub(crate) fn is_outdated(&self, token: u64) -> bool {
        token <= self.last_won_token
    }
}

/// What the user asks for, and what the leader work does.
impl Machine {
    /// Notes the job's last sign of life, or the present time if the job is not watched. Call this before
    /// [`handle`](Self::handle).
    pub(crate) fn work_was_alive(&mut self, at: Instant) {
        if let (Phase::Leading(term), Some(max_silence)) = (&mut self.phase, self.timing.max_silence) {
            term.silent_at = at + max_silence;
        }
    }

    /// Says whether a guard holds the release back. Call this before [`handle`](Self::handle).
    pub(crate) fn set_guarded(&mut self, is_guarded: bool) {
        self.is_guarded = is_guarded;
    }

    /// Says whether callbacks without a guard have yet to return. Call this before [`handle`](Self::handle).
    pub(crate) fn set_has_callbacks(&mut self, has_callbacks: bool) {
        self.has_callbacks = has_callbacks;
    }

    /// Postpones the grace period of a step-down while a service is starting, at most until then. A stop or the loss of the
    /// lease ends that wait. Call this before [`handle`](Self::handle).
    pub(crate) fn await_start(&mut self, until: Option<Instant>) {
        self.awaits_start_until = until;
    }

    fn work_started(&mut self, token: u64) {
        match &mut self.phase {
            Phase::Leading(term) if term.token == token => term.has_work = true,
            // The term ended just as the work was started.
            Phase::Releasing(term) if term.token == token => {
                term.has_work = true;
                term.overrun_at = Some(term.ended_at + self.timing.grace_period);
            }
            _ => {}
        }
    }

    fn job_failed(&mut self, now: Moment, token: u64, out: &mut Vec<Effect>) {
        if matches!(&self.phase, Phase::Leading(term) if term.token == token) {
            self.end_term(now, Reason::WorkFailed, out);
        }
    }

    fn work_returned(&mut self, now: Moment, token: u64, has_failed: bool, out: &mut Vec<Effect>) {
        if has_failed {
            self.job_failed(now, token, out);
        }
        if let Phase::Leading(term) = &mut self.phase
            && term.token == token
        {
            term.has_work = false;
        }
        if let Phase::Releasing(term) = &mut self.phase
            && term.token == token
        {
            term.has_work = false;
            // The lease was left to expire only because this work hung. A guard may still need it.
            if term.lets_expire && now.at < term.ended_at + self.timing.grace_period {
                (term.lets_expire, term.next) = (false, now.at);
            }
        }
    }

    fn clean_up_failed(&mut self, now: Moment) {
        let Phase::Releasing(term) = &mut self.phase else { return };
        term.pause = term.pause.max(self.timing.wait);
        if !term.reason.is_some_and(Reason::is_failure) {
            self.ranking.term_ended(now.at, true);
        }
    }

    fn step_down(&mut self, now: Moment, pause: Duration, out: &mut Vec<Effect>) {
        self.end_term(now, Reason::SteppedDown, out);
        self.pause_until = self.pause_until.max(now.at + pause);
        if let Phase::Releasing(term) = &mut self.phase {
            term.pause = term.pause.max(pause);
        }
        self.shorten_request(now, out);
    }

    fn set_candidate(&mut self, now: Moment, is_candidate: bool, out: &mut Vec<Effect>) {
        if mem::replace(&mut self.is_candidate, is_candidate) == is_candidate {
            return;
        }
        if is_candidate {
            self.resume(now);
        } else {
            self.step_down(now, Duration::ZERO, out);
        }
    }

    fn set_blocked(&mut self, now: Moment, is_blocked: bool) {
        if mem::replace(&mut self.is_blocked, is_blocked) && !is_blocked {
            self.resume(now);
        }
    }

    fn resume(&mut self, now: Moment) {
        self.failures = 0;
        self.ask_soon(now);
        // The answer to a look in flight must not postpone the first attempt.
        self.notified_in_flight = self.asks_as_follower();
    }

    fn stop(&mut self, now: Moment, out: &mut Vec<Effect>) {
        if self.stop_by.is_some() {
            return;
        }
        self.end_term(now, Reason::Stopped, out);
        let grace_period = match &self.phase {
            Phase::Releasing(term) if term.overrun_at.is_some() => self.timing.grace_period,
            Phase::Releasing(term) if term.callbacks_until.is_some() => self.timing.callback_limit(),
            _ => Duration::ZERO,
        };
        self.stop_by = Some(now.at + grace_period + self.timing.release_limit());
        self.shorten_request(now, out);
    }

    fn shorten_request(&self, now: Moment, out: &mut Vec<Effect>) {
        if let Some(request) = &self.in_flight {
            out.push(Effect::Shorten { op: request.op, until: now.at + self.timing.call_limit });
        }
    }

    /// Ends the present term, if this instance leads. The release follows.
    fn end_term(&mut self, now: Moment, reason: Reason, out: &mut Vec<Effect>) {
        self.end_term_with_pause(now, reason, self.timing.wait, out);
    }

    /// `wait` is how long not to contend if the reason calls for a pause.
    fn end_term_with_pause(&mut self, now: Moment, reason: Reason, wait: Duration, out: &mut Vec<Effect>) {
        let Phase::Leading(term) = &mut self.phase else { return };
        let (token, error) = (term.token, term.error.take());
        let grace_from = match self.awaits_start_until {
            Some(until) if reason == Reason::SteppedDown => until.max(now.at),
            _ => now.at,
        };
        self.phase = Phase::Releasing(Releasing {
            reason: Some(reason),
            expired_unexplained: reason == Reason::Expired && error.is_none(),
            needs_verifying: term.verify_at != Instant::NEVER,
            lets_expire: reason == Reason::Silent,
            has_work: term.has_work,
            pause: if reason.is_failure() { wait } else { Duration::ZERO },
            overrun_at: (term.has_work || self.is_guarded).then_some(grace_from + self.timing.grace_period),
            callbacks_until: self.has_callbacks.then_some(now.at + self.timing.callback_limit()),
            ..Releasing::new(token, now.at, term.last_sent_at + self.timing.ttl)
        });
        // Trouble with the store says nothing about the job.
        if !matches!(reason, Reason::Expired | Reason::RenewError | Reason::Lost) {
            self.ranking.term_ended(now.at, reason.is_failure());
        }
        let after_wait = now.at + wait;
        match reason {
            Reason::Lost | Reason::SteppedDown | Reason::Resigned | Reason::Stopped => {}
            // Its shorter cooldown counts from the release.
            Reason::Expired if self.timing.renew_error == RenewErrorPolicy::Retry => {}
            Reason::Expired | Reason::RenewError => self.cooldown_until = after_wait,
            Reason::WorkFailed | Reason::Silent => {
                (self.pause_until, self.failed_until) = (self.pause_until.max(after_wait), after_wait);
            }
        }
        out.push(Effect::Demoted { token, reason });
        if let Some(error) = error.filter(|_| reason == Reason::Expired) {
            out.push(failed(Operation::Renew, error));
        }
    }
}

/// What is due at a moment.
impl Machine {
    fn advance(&mut self, now: Moment, out: &mut Vec<Effect>) {
        self.end_clean_up(now);
        if let Some(by) = self.stop_by
            && !matches!(self.phase, Phase::Stopped)
            && (now.at >= by || self.holds_no_lease() && !self.may_have_won)
        {
            return self.finish_stop(now, out);
        }
        self.release_possible_win(now);
        // A release that is finished can lead right to the next attempt, so it comes first.
        self.advance_release(now, out);
        let (contends_from, resumes_at) = (self.contends_from(), self.resumes_at());
        match &mut self.phase {
            Phase::Following { next } if self.in_flight.is_none() && now.at >= *next => {
                if now.at >= contends_from {
                    self.attempt += 1;
                    let (floor, wait) = (self.highest_token, self.timing.wait);
                    let action = Action::Acquire {
                        attempt: self.attempt,
                        floor,
                        wait,
                        rank: self.ranking.rank(now.at),
                        after_outage: self.ranking.outage.is_recent(now.at),
                    };
                    self.send(now, action, now.at + self.timing.call_limit, out);
                } else if self.is_shard {
                    // The end of a pause changes the activity, so it needs a tick.
                    *next = if now.at < resumes_at { resumes_at } else { Instant::NEVER };
                } else if now.at + SHORT_PAUSE >= contends_from {
                    // The attempt will soon say who leads, so there is no need to look.
                    *next = contends_from;
                } else {
                    self.send(now, Action::Look, now.at + self.timing.look_limit(), out);
                }
            }
            Phase::Leading(term)
                if self.in_flight.is_none() && now.at >= term.renew_at.min(term.verify_at) =>
            {
                self.send_renewal(now, out);
            }
            _ => {}
        }
    }

    /// Lets the release go ahead once the leader work, the guards and the callbacks no longer hold it back.
    fn end_clean_up(&mut self, now: Moment) {
        let Phase::Releasing(term) = &mut self.phase else { return };
        let was_cleaning_up = term.is_cleaning_up();
        term.overrun_at.take_if(|_| !term.has_work && !self.is_guarded);
        term.callbacks_until.take_if(|until| !self.has_callbacks || now.at >= *until);
        if was_cleaning_up && !term.is_cleaning_up() {
            term.next = now.at;
            // The rest of the grace period is not for the release.
            self.stop_by = self.stop_by.map(|by| by.min(now.at + self.timing.release_limit()));
            // A pause that passed during the clean-up would give no other instance a chance.
            self.pause_until = self.pause_until.max(now.at + term.pause);
            if term.reason.is_some_and(Reason::is_failure) {
                self.failed_until = self.pause_until;
            }
        }
    }

    /// An instance that is not going to contend releases what an unanswered acquire may have won.
    fn release_possible_win(&mut self, now: Moment) {
        let is_idle = matches!(self.phase, Phase::Following { .. }) && self.in_flight.is_none();
        if is_idle && self.may_have_won && !self.wants_lease(now) {
            self.may_have_won = false;
            self.phase = Phase::Releasing(Releasing::new(UNKNOWN_TOKEN, now.at, now.at + self.timing.ttl));
        }
    }

    fn advance_release(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let is_idle = self.in_flight.is_none();
        let Phase::Releasing(term) = &mut self.phase else { return };
        if is_idle && now.at >= term.expires_at {
            term.may_hold_lease = false;
        }
        let awaits_start = self.awaits_start_until.is_some() && self.stop_by.is_none() && term.may_hold_lease;
        if !awaits_start && !term.lets_expire {
            // A grace period that was postponed begins now.
            term.overrun_at = term.overrun_at.map(|at| at.min(now.at + self.timing.grace_period));
        }
        let (token, ended_at) = (term.token, term.ended_at);
        if let Some(overrun_at) = term.overrun_at {
            if now.at >= overrun_at {
                term.lets_expire = true;
                term.overrun_at = Some(now.at + self.timing.wait);
                out.push(Effect::WorkOverran { token, ended_at });
                if self.stop_by.is_some() {
                    self.finish_stop(now, out);
                }
            } else if term.may_hold_lease && !term.lets_expire && is_idle && now.at >= term.next {
                term.expires_at = now.at + self.timing.ttl;
                term.needs_verifying = false;
                let until = self.before_stop(now.at + self.timing.retry_limit());
                self.send(now, Action::Renew { token }, until, out);
            }
            return;
        }
        if !is_idle || term.is_cleaning_up() {
            return;
        }
        let can_release = term.may_hold_lease;
        if mem::take(&mut term.releases_vanished) || can_release && now.at >= term.next {
            let until = self.before_stop(now.at + self.timing.call_limit);
            self.send(now, Action::Release { token }, until, out);
        } else if !can_release {
            self.finish_release(now, out);
        }
    }

    fn finish_release(&mut self, now: Moment, out: &mut Vec<Effect>) {
        if self.stop_by.is_some() {
            return self.finish_stop(now, out);
        }
        out.push(Effect::ReleaseFinished { unreleased: self.unreleased(now) });
        let Phase::Releasing(term) = &self.phase else { return };
        let contend_at = term.contend_at;
        // The pause counts from here, however long the work took to end: another instance must get the lease.
        if term.reason == Some(Reason::Resigned) {
            self.pause_until = self.pause_until.max(now.at + self.timing.wait);
        }
        // The others get the first try, since their connections may be better.
        if term.reason == Some(Reason::Expired) && self.timing.renew_error == RenewErrorPolicy::Retry {
            self.cooldown_until = now.at + self.timing.wait.min(self.timing.jitter + FIRST_BACKOFF);
        }
        let is_ahead = contend_at > now.at;
        let next = if is_ahead { contend_at + self.jitter(now) } else { self.soon_after_release(now) };
        self.follow(now, next);
    }

    fn finish_stop(&mut self, now: Moment, out: &mut Vec<Effect>) {
        out.push(Effect::ReleaseFinished { unreleased: self.unreleased(now) });
        out.push(Effect::Stopped);
        self.phase = Phase::Stopped;
        self.in_flight = None;
    }

    /// The lease that this instance leaves to expire.
    fn unreleased(&mut self, now: Moment) -> Option<UnreleasedLease> {
        let Phase::Releasing(term) = &mut self.phase else { return None };
        let is_left = term.may_hold_lease && now.at < term.expires_at;
        is_left.then(|| UnreleasedLease {
            token: (term.token != UNKNOWN_TOKEN).then_some(term.token),
            expires_at: term.expires_at,
            work_runs: term.lets_expire && term.overrun_at.is_some(),
            error: term.error.take(),
        })
    }

    fn before_stop(&self, until: Instant) -> Instant {
        self.stop_by.map_or(until, |by| by.min(until))
    }

    fn wants_lease(&self, now: Moment) -> bool {
        self.is_candidate && !self.is_blocked && self.stop_by.is_none() && now.at >= self.pause_until
    }

    fn contends_from(&self) -> Instant {
        if self.is_candidate { self.resumes_at() } else { Instant::NEVER }
    }

    fn resumes_at(&self) -> Instant {
        if self.is_blocked { Instant::NEVER } else { self.cooldown_until.max(self.pause_until) }
    }

    /// Follows, and asks the store next at `next`: no later than when this instance may contend again.
    fn follow(&mut self, now: Moment, next: Instant) {
        let contends_from = self.contends_from();
        let next = if now.at < contends_from { next.min(contends_from + self.jitter(now)) } else { next };
        self.phase = Phase::Following { next };
    }

    fn jitter(&self, now: Moment) -> Duration {
        self.timing.jitter.mul_f64(now.dice)
    }

    fn send_renewal(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let Phase::Leading(term) = &mut self.phase else { return };
        term.last_sent_at = now.at;
        term.verify_at = Instant::NEVER;
        let is_early = now.at < term.renew_at;
        if is_early {
            term.early_sent_at = Some(now.at);
        }
        let until = match self.timing.renew_error {
            RenewErrorPolicy::Demote if !is_early => term.deadline,
            _ => term.deadline.min(now.at + self.timing.retry_limit()),
        };
        let action = Action::Renew { token: term.token };
        self.send(now, action, until, out);
    }

    fn send(&mut self, now: Moment, action: Action, until: Instant, out: &mut Vec<Effect>) {
        self.last_op += 1;
        // A term's deadline counts from here, before anything is sent.
        self.in_flight = Some(InFlight { op: self.last_op, action, sent_at: now.at });
        out.push(Effect::Send { op: self.last_op, action, until });
    }
}

/// The answers of the store.
impl Machine {
    /// Takes the answer to a request. The phase may have changed since it was sent.
    fn answered(
        &mut self,
        now: Moment,
        in_flight: &InFlight,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        if let Ok(Answer::Held(holding)) = &result {
            self.highest_token = self.highest_token.max(holding.token.unwrap_or(0));
        }
        match result {
            Ok(_) => self.ranking.outage.call_succeeded(now.at),
            Err(_) => self.ranking.outage.call_failed(in_flight.sent_at, &self.timing),
        }
        self.needs_intervention = match &result {
            Ok(Answer::Held(holding)) => holding.remaining.is_none(),
            Ok(_) => false,
            Err(error) => error.class() == ErrorClass::Permanent,
        };
        match in_flight.action {
            Action::Acquire { .. } => self.acquire_answered(now, in_flight.sent_at, result, out),
            Action::Renew { .. } => self.renew_answered(now, in_flight.sent_at, result, out),
            Action::Release { .. } => self.release_answered(now, result, out),
            Action::Look => self.look_answered(now, in_flight.sent_at, result, out),
            // The machine never sends these.
            _ => {}
        }
    }

    fn acquire_answered(
        &mut self,
        now: Moment,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        let has_reconnected = self.restored_in_flight;
        let may_be_outdated = self.take_may_be_outdated();
        let error = match result {
            Ok(Answer::Won { token, ahead }) => {
                self.won(now, sent_at, token, ahead, out);
                if has_reconnected {
                    self.verify_lease(now, |_| Some(sent_at));
                }
                return;
            }
            Ok(Answer::Held(holding)) => {
                self.may_have_won = false;
                let mut next = if may_be_outdated { now.at } else { self.expiry(now, sent_at, &holding) };
                if self.is_shard && !self.needs_intervention {
                    // A shard contends only for a lease that no member claims. Its holder usually gives it up within
                    // moments, and nothing announces that.
                    next = next.min(now.at + self.next_backoff());
                } else {
                    self.failures = 0;
                }
                self.follow(now, next + self.jitter(now));
                return self.note_holder(Operation::Acquire, Answer::Held(holding), out);
            }
            Ok(answer) => {
                let message = match answer {
                    Answer::Outdated => "the store has answered a later attempt of this instance already",
                    _ => "the store's answer does not fit an acquire",
                };
                CallError::new(Outcome::Refused, ErrorClass::Transient, message)
            }
            Err(error) => error,
        };
        self.may_have_won |= error.outcome() == Outcome::Unknown;
        self.back_off(now, &error);
        out.push(failed(Operation::Acquire, error));
    }

    fn won(&mut self, now: Moment, sent_at: Instant, token: u64, ahead: Duration, out: &mut Vec<Effect>) {
        self.may_have_won = false;
        self.failures = 0;
        self.highest_token = self.highest_token.max(token);
        self.last_won_token = token;
        if ahead > FAR_AHEAD {
            out.push(Effect::TokenFarAhead { token, by: ahead });
        }
        let deadline = self.deadline(sent_at);
        if now.at >= deadline || !self.wants_lease(now) {
            // Won too late, or no longer wanted: the lease is released, and no listener hears of it.
            self.phase = Phase::Releasing(Releasing::new(token, now.at, sent_at + self.timing.ttl));
            return;
        }
        self.phase = Phase::Leading(Leading {
            token,
            renewal_sent_at: sent_at,
            deadline,
            renew_at: self.next_renewal(now, sent_at),
            verify_at: Instant::NEVER,
            early_sent_at: None,
            last_sent_at: sent_at,
            has_work: false,
            silent_at: self.timing.max_silence.map_or(Instant::NEVER, |max_silence| now.at + max_silence),
            error: None,
        });
        out.push(Effect::Promoted { token, sent_at, deadline });
        self.set_leader(Some(Leader::new(&self.id, Some(token))), out);
    }

    fn look_answered(
        &mut self,
        now: Moment,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        let may_be_outdated = self.take_may_be_outdated();
        match result {
            Ok(answer) => {
                let next = match &answer {
                    _ if may_be_outdated => self.soon_after_release(now),
                    Answer::Held(holding) => self.expiry(now, sent_at, holding) + self.jitter(now),
                    _ if !self.is_candidate => now.at + self.pause_while_vacant(),
                    // The pause has ended during the look.
                    _ if now.at >= self.contends_from() => now.at,
                    _ => now.at + self.timing.wait,
                };
                self.failures = 0;
                self.follow(now, next);
                self.note_holder(Operation::Look, answer, out);
            }
            Err(error) => {
                self.back_off(now, &error);
                out.push(failed(Operation::Look, error));
            }
        }
    }

    /// Nothing announces a win, and a successor usually wins within moments. So looks are frequent at first.
    fn pause_while_vacant(&mut self) -> Duration {
        let doubled = SHORT_PAUSE.saturating_mul(1 << self.vacant_looks.min(30));
        self.vacant_looks = self.vacant_looks.saturating_add(1);
        doubled.min(self.timing.wait).min(self.timing.renewal_interval())
    }

    fn back_off(&mut self, now: Moment, error: &CallError) {
        let backoff = self.next_backoff();
        let pause = match error.class() {
            ErrorClass::Permanent => self.timing.wait,
            ErrorClass::Transient | ErrorClass::WrongNode => backoff.mul_f64(now.dice),
        };
        self.follow(now, now.at + pause);
    }

    /// Counts a failed attempt, and returns the backoff after it.
    fn next_backoff(&mut self) -> Duration {
        let doubled = FIRST_BACKOFF.saturating_mul(1 << self.failures.min(30));
        self.failures = self.failures.saturating_add(1);
        doubled.min(self.longest_pause())
    }

    /// The longest time between two attempts, unless somebody has to change a setting.
    fn longest_pause(&self) -> Duration {
        match self.is_shard && !self.needs_intervention {
            true => self.timing.wait.min(self.timing.ttl / SHARD_ATTEMPTS_PER_TTL),
            false => self.timing.wait,
        }
    }

    fn renew_answered(
        &mut self,
        now: Moment,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        match self.phase {
            Phase::Releasing(_) => self.late_renewal_answered(now, sent_at, result, out),
            _ => self.leader_renewal_answered(now, sent_at, result, out),
        }
    }

    fn leader_renewal_answered(
        &mut self,
        now: Moment,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        let (deadline, renew_at) = (self.deadline(sent_at), self.next_renewal(now, sent_at));
        let Phase::Leading(term) = &mut self.phase else { return };
        match result {
            Ok(Answer::Renewed { left, resign }) => {
                (term.renewal_sent_at, term.deadline, term.renew_at) = (sent_at, deadline, renew_at);
                term.error = None;
                out.push(Effect::Renewed { sent_at, deadline, left });
                if resign {
                    self.end_term(now, Reason::Resigned, out);
                }
            }
            Ok(answer) => {
                let contend_at = match &answer {
                    // A lease with this instance's own id can be won at once.
                    Answer::Held(holding) if holding.holder != self.id => self.expiry(now, sent_at, holding),
                    _ => now.at,
                };
                self.end_term(now, Reason::Lost, out);
                if let Phase::Releasing(term) = &mut self.phase {
                    term.contend_at = contend_at;
                    term.releases_vanished = self.timing.strict.is_some() && answer == Answer::Vacant;
                }
                self.note_holder(Operation::Renew, answer, out);
            }
            // It was sent early, so its failure does not end the term, and the doubt remains.
            Err(_) if sent_at < term.renew_at => self.verify_lease(now, |_| Some(sent_at)),
            Err(error) => match self.timing.renew_error {
                RenewErrorPolicy::Demote => {
                    self.end_term(now, Reason::RenewError, out);
                    out.push(failed(Operation::Renew, error));
                }
                RenewErrorPolicy::Retry => {
                    term.renew_at = now.at + self.timing.retry_pause();
                    // Shortly before the deadline, a renewal may fail only for lack of time. Then an earlier error says more.
                    if term.error.is_none() || sent_at + self.timing.retry_limit() <= term.deadline {
                        term.error = Some(error);
                    }
                }
            },
        }
    }

    /// The term has ended here, or leader work still runs in its grace period.
    fn late_renewal_answered(
        &mut self,
        now: Moment,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        out: &mut Vec<Effect>,
    ) {
        let next_renewal = self.next_renewal(now, sent_at);
        let Phase::Releasing(term) = &mut self.phase else { return };
        let works = term.overrun_at.is_some();
        match result {
            Ok(Answer::Renewed { .. }) => {
                term.next = if works && !term.needs_verifying { next_renewal } else { now.at }
            }
            Ok(answer) => self.note_holder(Operation::Renew, answer, out),
            Err(error) => {
                term.next = if works { now.at + self.timing.retry_pause() } else { now.at };
                // Only a renewal from before the deadline says why the term expired. Later failures change nothing.
                if term.expired_unexplained && sent_at < term.ended_at {
                    out.push(failed(Operation::Renew, error));
                }
            }
        }
    }

    fn release_answered(&mut self, now: Moment, result: Result<Answer, CallError>, out: &mut Vec<Effect>) {
        let Phase::Releasing(term) = &mut self.phase else { return };
        match result {
            Ok(Answer::Held(HeldLease { holder, token: Some(token), .. }))
                if (self.stop_by.is_some() || term.token == UNKNOWN_TOKEN)
                    && holder == self.id
                    && token != term.token =>
            {
                // An unanswered acquire of this instance has won. Release that term, too.
                term.token = token;
                term.next = now.at;
            }
            Ok(answer) => {
                self.note_holder(Operation::Release, answer, out);
                self.finish_release(now, out);
            }
            Err(error) => {
                let is_permanent = error.class() == ErrorClass::Permanent;
                term.error = Some(error);
                let pause = now.at.saturating_duration_since(term.ended_at) / RELEASE_PAUSE_PART;
                term.next = now.at + pause.max(SHORT_PAUSE);
                if is_permanent {
                    // The lease expires before anybody changes what is wrong.
                    self.finish_release(now, out);
                }
            }
        }
    }

    /// Notes who holds the lease, if anybody does. It is not this term.
    fn note_holder(&mut self, operation: Operation, answer: Answer, out: &mut Vec<Effect>) {
        if let Phase::Releasing(term) = &mut self.phase {
            term.may_hold_lease = false;
        }
        let Answer::Held(holding) = answer else { return self.set_leader(None, out) };
        if holding.remaining.is_none() {
            out.push(Effect::LeaseWithoutExpiry { operation, holder: holding.holder.clone() });
        }
        if holding.is_parked() || holding.holder == self.id {
            return self.set_leader(None, out);
        }
        let leader = holding.leader();
        let is_new = self.leader.as_ref() != Some(&leader);
        if is_new && self.is_candidate && holding.token.is_some() && !self.is_compatible(&holding) {
            let (holder, strict) = (holding.holder, holding.strict.map(|other| other.settings));
            out.push(Effect::StrictMismatch { operation, holder, strict });
        }
        self.set_leader(Some(leader), out);
    }

    /// Whether the holder's strict settings are safe beside this instance's.
    fn is_compatible(&self, holding: &HeldLease) -> bool {
        match (self.timing.strict, holding.strict) {
            (Some(own), Some(other)) => own.is_compatible(other.settings, self.timing.ttl.max(other.ttl)),
            (own, other) => own.is_none() && other.is_none(),
        }
    }

    fn set_leader(&mut self, leader: Option<Leader>, out: &mut Vec<Effect>) {
        if self.leader == leader {
            return;
        }
        // Another instance's lease ended, and no notification came: that instance crashed, or the connection is dead.
        // A Go instance has no token, and never sends a notification. One for a later term also shows a live connection.
        let last = self.leader.as_ref().filter(|last| last.id != self.id.as_str());
        let was_missed =
            last.and_then(|last| last.token).is_some_and(|token| token > self.last_notified_token);
        if was_missed && !self.is_shard {
            out.push(Effect::Resubscribe);
        }
        self.vacant_looks = 0;
        self.leader.clone_from(&leader);
        out.push(Effect::LeaderChanged(leader));
    }

    /// When another's lease expires, but no later than the longest pause after the question, and not before now.
    ///
    /// The store counted what remains when the question arrived. Counted from when it was sent, the next question
    /// arrives right at the lease's end, if it takes as long.
    fn expiry(&self, now: Moment, sent_at: Instant, holding: &HeldLease) -> Instant {
        let remaining = holding.remaining.unwrap_or(Duration::MAX).saturating_add(EXPIRY_STEP);
        (sent_at + remaining.min(self.longest_pause())).max(now.at)
    }

    fn deadline(&self, sent_at: Instant) -> Instant {
        sent_at + (self.timing.ttl - self.timing.safety_margin)
    }

    /// When to renew a lease again that was renewed by a request sent at `sent_at`.
    fn next_renewal(&self, now: Moment, sent_at: Instant) -> Instant {
        sent_at + self.timing.renewal_interval() + self.jitter(now)
    }
}

/// Release notifications.
impl Machine {
    fn release_notified(&mut self, now: Moment, token: u64) {
        self.last_notified_token = token;
        if !self.is_outdated(token) {
            self.lease_is_free(now);
        }
    }

    /// A successor needs no jitter. The token can look outdated, because a Go leader has none of its own.
    fn named_successor(&mut self, now: Moment, token: u64) {
        self.last_notified_token = token;
        self.lease_is_free(Moment { dice: 0.0, ..now });
    }

    fn lease_is_free(&mut self, now: Moment) {
        self.cooldown_until = now.at;
        self.ask_soon(now);
        self.notified_in_flight = self.asks_as_follower();
    }

    /// The primary may have moved, and the new one may lack the last renewal. So however recent that was, a leader renews
    /// at once, unless it has just done so for the same reason.
    fn notifications_lost(&mut self, now: Moment) {
        self.verify_lease(now, |term| term.early_sent_at);
    }

    fn notifications_restored(&mut self, now: Moment) {
        self.verify_lease(now, |term| Some(term.renewal_sent_at));
        if !self.needs_intervention {
            self.ask_soon(now);
        }
        self.restored_in_flight = self.asks_as_follower();
    }

    /// Plans an early renewal, to find out whether this instance still holds the lease. It is postponed while the renewal
    /// that `previous` names is recent, so that a flapping connection cannot flood the store.
    fn verify_lease(&mut self, now: Moment, previous: impl Fn(&Leading) -> Option<Instant>) {
        match &mut self.phase {
            Phase::Leading(term) => {
                let at =
                    previous(term).map_or(now.at, |sent_at| sent_at + self.timing.ttl / EARLY_RENEWAL_PART);
                term.verify_at = term.verify_at.min(at);
            }
            // The lease still protects leader work in its grace period.
            Phase::Releasing(term) if term.overrun_at.is_some() => {
                (term.next, term.needs_verifying) = (now.at, true);
            }
            _ => {}
        }
    }

    /// Whether the answer that has just come may be older than a release.
    fn take_may_be_outdated(&mut self) -> bool {
        let notified = mem::take(&mut self.notified_in_flight);
        let restored = mem::take(&mut self.restored_in_flight);
        notified || restored && !self.needs_intervention
    }

    fn asks_as_follower(&self) -> bool {
        matches!(self.phase, Phase::Following { .. }) && self.in_flight.is_some()
    }

    /// Brings the next attempt forward.
    fn ask_soon(&mut self, now: Moment) {
        let soon = self.soon_after_release(now);
        if let Phase::Following { next } = &mut self.phase {
            *next = (*next).min(soon);
        }
    }

    /// When to ask the store after a release: at once, or, while this instance may not contend, once another one has had
    /// time to win.
    ///
    /// The square of the random number puts half of the attempts into the first quarter of the jitter: nobody leads
    /// meanwhile, and the first of any number of followers wins.
    fn soon_after_release(&self, now: Moment) -> Instant {
        let pause = if now.at < self.contends_from() { SHORT_PAUSE } else { Duration::ZERO };
        now.at + pause + self.timing.jitter.mul_f64(now.dice * now.dice)
    }
}

impl Releasing {
    fn is_cleaning_up(&self) -> bool {
        self.overrun_at.is_some() || self.callbacks_until.is_some()
    }

    /// The release of a lease that no listener has heard of.
    fn new(token: u64, ended_at: Instant, expires_at: Instant) -> Self {
        Self {
            token,
            ended_at,
            reason: None,
            expired_unexplained: false,
            may_hold_lease: true,
            releases_vanished: false,
            expires_at,
            has_work: false,
            overrun_at: None,
            callbacks_until: None,
            pause: Duration::ZERO,
            lets_expire: false,
            needs_verifying: false,
            next: ended_at,
            contend_at: ended_at,
            error: None,
        }
    }
}

/// An operation that was not sent has failed at connecting.
fn failed(operation: Operation, error: CallError) -> Effect {
    let operation = if error.outcome() == Outcome::NotSent { Operation::Connect } else { operation };
    Effect::Failed { operation, error }
}
