//! After its term, an instance waits for the user's code to [`clean_up`], and then **releases** the lease. A failed release
//! is repeated until the lease has expired.

mod clean_up;

use std::time::Duration;

use super::candidacy::FIRST_BACKOFF;
use super::own_lease::OwnLease;
use super::requests::{RequestInFlight, Requests};
use super::{Effect, ElectionActivity, Following, Phase, Step, UnreleasedLease, following};
use crate::base::Instant;
use crate::election::model::{Action, Answer, Operation, Reason, RenewErrorPolicy};
use crate::redis::CallError;
use clean_up::CleanUpWait;

/// The shortest delay before a failed release is sent again.
const SHORTEST_RETRY_DELAY: Duration = Duration::from_millis(25);
/// Later delays are the time since the term ended, divided by this. So a release comes at most 0.5 % of an outage late.
const RETRY_DELAY_DIVISOR: u32 = 200;
/// The token of no term. A release with it makes the store say under which token this instance holds the lease.
const UNKNOWN_TOKEN: u64 = 0;

/// This instance does not lead, but may still hold the lease.
#[derive(Debug)]
pub(super) struct Releasing {
    lease: OwnLease,
    fate: LeaseFate,
    ended_at: Instant,
    /// Why the term ended. `None` if it never began.
    reason: Option<Reason>,
    /// See [`TermSummary::is_unexplained`].
    is_unexplained: bool,
    /// `None` once nothing holds the release back.
    clean_up: Option<CleanUpWait>,
    /// When to send the release, once the clean-up has ended.
    send_at: Instant,
    /// Why the last release failed.
    error: Option<CallError>,
    /// When to try to win the lease again: at the end of another instance's lease, if that is known.
    contend_at: Instant,
}

/// What has become of this instance's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseFate {
    MayBeHeld,
    /// It has vanished before its expiry. The other instances wait until it would have expired, unless a
    /// release tells them that nobody leads.
    Vanished,
    /// Its time has passed without a release.
    Expired,
    Gone,
}

/// What a term passes on to its release.
pub(super) struct TermSummary {
    pub(super) reason: Reason,
    /// How long not to contend after the clean-up.
    pub(super) pause: Duration,
    /// The term has expired, and no error has said why. A renewal that is still in flight may.
    pub(super) is_unexplained: bool,
}

/// Releasing the lease.
impl Releasing {
    /// Begins the release after a term. It first waits for whatever user code still runs.
    pub(super) fn after_term(mut lease: OwnLease, term: &TermSummary, step: &Step<'_>) -> Self {
        lease.retry_at(clean_up::first_renewal_at(&lease, step));
        Self {
            reason: Some(term.reason),
            is_unexplained: term.is_unexplained,
            clean_up: CleanUpWait::begin(term, step),
            ..Self::without_term(lease, step.now)
        }
    }

    /// Begins the release of a lease under which no term has begun. Nothing needs to clean up, so the release is due at
    /// once. `after_term` takes its defaults from here.
    pub(super) fn without_term(lease: OwnLease, now: Instant) -> Self {
        Self {
            lease,
            fate: LeaseFate::MayBeHeld,
            ended_at: now,
            reason: None,
            is_unexplained: false,
            clean_up: None,
            send_at: now,
            error: None,
            contend_at: now,
        }
    }

    /// When the clean-up next needs a tick. After the clean-up: when the release is due, or the lease has expired anyway.
    pub(super) fn wake_at(&self, requests: &Requests) -> Instant {
        let release_or_expiry = requests.if_idle(self.send_at.min(self.lease.expires_at));
        self.clean_up_wake_at(requests).unwrap_or(release_or_expiry)
    }

    /// Waits for the clean-up, then sends the release, and finishes once the lease is gone.
    pub(super) fn advance(mut self, step: &mut Step<'_>) -> Phase {
        // The user's code may have ended since the last input, which makes the release due.
        self.update_clean_up(step);

        // A stop that has run out of time leaves the lease to expire.
        if step.candidacy.is_stop_overdue(step.now) {
            return self.finish(step);
        }

        if self.is_cleaning_up() {
            return self.advance_clean_up(step);
        }
        self.note_expiry(step);
        if step.requests.is_idle() { self.release_or_finish(step) } else { Phase::Releasing(self) }
    }

    /// An expired lease needs no release. But a request in flight gets to say first what has become of the lease.
    fn note_expiry(&mut self, step: &Step<'_>) {
        let is_known_expired = step.requests.is_idle() && step.now >= self.lease.expires_at;
        if is_known_expired && self.fate == LeaseFate::MayBeHeld {
            self.fate = LeaseFate::Expired;
        }
    }

    /// The step after the clean-up: sends the release if it is due, or leaves this phase if the lease is gone.
    fn release_or_finish(mut self, step: &mut Step<'_>) -> Phase {
        match self.fate {
            // The store must have the floor before another instance can win.
            LeaseFate::MayBeHeld if step.now >= self.send_at && step.floor.has_raise_failed() => {
                step.raise_floor(step.timing.call_limit);
            }
            // A release cannot end a parking, since it may be the repeat of one that has let another instance win.
            LeaseFate::MayBeHeld if self.lease.can_end_parking(step.now) => self.renew(step),
            LeaseFate::MayBeHeld if step.now >= self.send_at => self.release(step),
            // A release has failed, and its retry is not due yet.
            LeaseFate::MayBeHeld => {}
            // The store has lost the lease, so there is nothing to delete. But the other instances wait until it
            // would have expired, and one release ends that wait.
            LeaseFate::Vanished => {
                self.release(step);
                self.fate = LeaseFate::Gone;
            }
            // The next attempt may be due at once.
            LeaseFate::Expired | LeaseFate::Gone => return self.finish(step).advance(step),
        }
        Phase::Releasing(self)
    }

    /// Sends the release, with a timeout that does not outlast a stop.
    fn release(&self, step: &mut Step<'_>) {
        let until = step.candidacy.cap_at_stop(step.now + step.timing.call_limit);
        step.send(Action::Release { token: self.lease.token }, until);
    }

    /// Takes the answer to a release, or to a renewal that came before it.
    pub(super) fn answered(
        self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        if matches!(request.action, Action::Renew { .. } | Action::Restore { .. }) {
            return self.renewal_answered(request, result, step);
        }
        match result {
            // It has only carried an offer.
            _ if request.action == Action::Look => Phase::Releasing(self),
            Ok(answer) => self.release_answered(answer, step),
            Err(error) => self.release_failed(error, step),
        }
    }

    /// Finishes the release. If the answer shows that an unanswered attempt has won the lease under another token, the
    /// release is repeated with that token instead.
    fn release_answered(mut self, answer: Answer, step: &mut Step<'_>) -> Phase {
        if let Some(token) = self.unnoticed_win(&answer, step) {
            self.lease.token = token;
            self.send_at = step.now;
            return Phase::Releasing(self);
        }
        self.fate = LeaseFate::Gone;
        step.note_holder(Operation::Release, answer);
        if step.floor.is_being_raised() { Phase::Releasing(self) } else { self.finish(step) }
    }

    /// Plans a retry. After a permanent error or a refused login it gives up, since the lease expires before the cause passes.
    pub(super) fn release_failed(mut self, error: CallError, step: &mut Step<'_>) -> Phase {
        let gives_up = error.needs_long_pause();
        self.error = Some(error);
        if gives_up {
            return self.finish(step);
        }

        // The delay grows with the outage: a short one ends with a prompt release, and a long one causes few requests.
        let delay = step.now.saturating_duration_since(self.ended_at) / RETRY_DELAY_DIVISOR;
        self.send_at = step.now + delay.max(SHORTEST_RETRY_DELAY);
        Phase::Releasing(self)
    }

    /// Reports how the release has ended. This instance then stops, or follows again.
    fn finish(self, step: &mut Step<'_>) -> Phase {
        let unreleased = self.unreleased(step.now);
        if step.candidacy.is_stopping() {
            return step.finish_stop(unreleased);
        }
        step.emit(Effect::ReleaseFinished { unreleased });

        self.give_others_a_head_start(step);
        let has_expired_in_outage = self.fate == LeaseFate::Expired
            && self.reason.is_some()
            && step.ranking.last_outage.is_recent(step.now);
        let unreleased = has_expired_in_outage.then_some(self.lease.token);
        Phase::Following(Following::after_release(self.contend_at, unreleased, step))
    }

    /// Delays this instance's next attempt, if the way its term ended makes another leader preferable.
    ///
    /// A *pause* always lasts its full time. A *cooldown* ends early if another instance releases the lease.
    fn give_others_a_head_start(&self, step: &mut Step<'_>) {
        let timing = step.timing;
        match self.reason {
            // An operator has asked this leader to resign. The pause counts from the release, since the clean-up could
            // otherwise use it up.
            Some(Reason::Resigned) => step.candidacy.pause_until(step.now + timing.wait),
            // No renewal got through in time, and the others' connections may be better. Allow for their random delay
            // and one retry, but not for more than `wait`, the longest time between attempts.
            Some(Reason::Expired) if timing.renew_error == RenewErrorPolicy::Retry => {
                let head_start = timing.jitter + FIRST_BACKOFF;
                step.candidacy.cool_down_until(step.now + head_start.min(timing.wait));
            }
            // Any other pause or cooldown has already begun, at the end of the term or of its clean-up. That includes
            // the cooldown after an expiry under `RenewErrorPolicy::Demote`.
            _ => {}
        }
    }

    /// Describes the lease that this instance leaves to expire, for the error that the user gets. Returns `None` if the
    /// lease is already gone.
    fn unreleased(&self, now: Instant) -> Option<UnreleasedLease> {
        if self.fate != LeaseFate::MayBeHeld || now >= self.lease.expires_at {
            return None;
        }
        Some(UnreleasedLease {
            // The token is unknown if the answer to the attempt never arrived.
            token: (self.lease.token != UNKNOWN_TOKEN).then_some(self.lease.token),
            expires_at: self.lease.expires_at,
            work_runs: self.is_cleaning_up(),
            error: self.error.clone(),
        })
    }

    pub(super) fn may_hold_lease(&self) -> bool {
        self.fate == LeaseFate::MayBeHeld
    }

    /// What this phase reports to the shards' balancer.
    pub(super) fn activity(&self) -> ElectionActivity {
        if self.lease.token == UNKNOWN_TOKEN {
            // This release is only a precaution after an unanswered attempt. No term has begun.
            ElectionActivity::Contending
        } else if self.fate == LeaseFate::MayBeHeld {
            ElectionActivity::Holding
        } else {
            // The lease is gone, but the user's code may still be running.
            ElectionActivity::Overrunning
        }
    }
}

/// A lease that was lost, or that was won without this instance's knowledge.
impl Releasing {
    /// Handles the refused renewal that has just ended the term. Its answer says whether a release is still of use, and
    /// when to contend again.
    pub(super) fn lease_was_lost(&mut self, sent_at: Instant, answer: Answer, step: &mut Step<'_>) {
        self.fate = LeaseFate::Gone;

        // Only another instance's lease is a reason to wait. One with this instance's id can be won at once.
        if let Answer::Held(lease) = &answer
            && lease.holder != *step.id
        {
            self.contend_at = following::retry_time(lease, sent_at, step);
        }
        step.note_holder(Operation::Renew, answer);
    }

    /// Releases whatever an unanswered attempt may have won. Its token is unknown, so the first release only finds that
    /// out, and a second one deletes the lease.
    pub(super) fn after_unanswered_attempt(step: &Step<'_>) -> Self {
        Self::without_term(OwnLease::won(UNKNOWN_TOKEN, step.now, step), step.now)
    }

    /// Returns the token of an unnoticed win, if the answer to a release shows one and it must be released too.
    ///
    /// A win is *unnoticed* if the answer to its attempt was lost. The lease then has this instance's id but another
    /// token, and keeps the others out until it expires.
    fn unnoticed_win(&self, answer: &Answer, step: &Step<'_>) -> Option<u64> {
        let Answer::Held(lease) = answer else { return None };
        let token = lease.token?;
        let is_unnoticed_win = lease.holder == *step.id && token != self.lease.token;

        // A release with `UNKNOWN_TOKEN` only asks for the real token, so the real release must follow. Otherwise only
        // a stop needs one: an instance that goes on contending takes the lease over with its next attempt.
        let was_asking_for_token = self.lease.token == UNKNOWN_TOKEN;
        let must_release = step.candidacy.is_stopping() || was_asking_for_token;
        (is_unnoticed_win && must_release).then_some(token)
    }
}
