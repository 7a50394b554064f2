//! A leader **renews** the lease every half ttl. Each renewal moves the deadline, and the term ends if that passes.
//!
//! If the store may have lost the lease, the leader *verifies* it with an early renewal, whose failure does not end the term.
//! If a renewal finds the lease gone, the leader *restores* it. The store lets nobody else win it meanwhile.

use std::mem;
use std::time::Duration;

use super::releasing::{Releasing, TermSummary};
use super::requests::RequestInFlight;
use super::{Effect, Input, Phase, Requests, Step};
use crate::base::Instant;
use crate::election::model::{Action, Answer, Leader, Operation, Reason, RenewErrorPolicy, Timing};
use crate::redis::CallError;

/// A flapping connection causes about this many early renewals per ttl at most.
const EARLY_RENEWALS_PER_TTL: u32 = 10;

/// A term in which this instance leads.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) token: u64,
    /// When the last successful acquire or renew was sent.
    renewed_at: Instant,
    /// When the term ends unless it is renewed. `SharedState` has the same deadline, and the last word: see
    /// [`Input::RenewedTooLate`].
    pub(super) deadline: Instant,
    /// The latest expiry of the lease. Even a renewal that was not answered may have moved it.
    expires_at: Instant,
    /// When to send the next renewal.
    renew_at: Instant,
    /// Why renewals fail under [`RenewErrorPolicy::Retry`]. It is reported only if the term expires because of it.
    error: Option<CallError>,

    /// When to send an early renewal. Never if there is no doubt about the lease.
    verify_at: Instant,
    /// When the last early renewal was sent.
    verified_at: Option<Instant>,
    /// A renewal has just found that the store lacks the lease or its record.
    must_restore: bool,

    /// When the job counts as hanging, unless it gives a sign of life first. Never without a heartbeat.
    silent_at: Instant,
}

/// Renewing the lease.
impl Leading {
    /// Promotes this instance, whose winning attempt was sent at `sent_at`.
    pub(super) fn begin(token: u64, sent_at: Instant, step: &mut Step<'_>) -> Self {
        let deadline = step.timing.deadline(sent_at);
        step.emit(Effect::Promoted { token, sent_at, deadline });
        step.set_leader(Some(Leader::new(step.id, Some(token))));
        Self {
            token,
            renewed_at: sent_at,
            deadline,
            expires_at: sent_at + step.timing.ttl,
            renew_at: next_renewal(sent_at, step),
            error: None,
            verify_at: Instant::NEVER,
            verified_at: None,
            must_restore: false,
            silent_at: heartbeat_deadline(step.now, step.timing),
        }
    }

    /// When the next renewal is due, or the term's deadline or the job's heartbeat must be checked.
    pub(super) fn wake_at(&self, requests: &Requests) -> Instant {
        let send_at = requests.if_idle(self.renew_at.min(self.verify_at));
        send_at.min(self.deadline).min(self.silent_at)
    }

    /// Ends the term if it was not renewed in time, or if its job has missed a heartbeat.
    pub(super) fn check_deadlines(mut self, step: &mut Step<'_>) -> Phase {
        // Each sign of life from the job moves its heartbeat deadline.
        self.silent_at = heartbeat_deadline(step.job.alive_at, step.timing);
        if step.now >= self.deadline {
            self.end(Reason::Expired, step)
        } else if step.now >= self.silent_at {
            self.end(Reason::Silent, step)
        } else {
            Phase::Leading(self)
        }
    }

    /// Sends a restore or a renewal, if one is due.
    pub(super) fn advance(mut self, step: &mut Step<'_>) -> Phase {
        if mem::take(&mut self.must_restore) {
            self.restore(step);
        } else if step.requests.is_idle() && step.now >= self.renew_at.min(self.verify_at) {
            self.renew(step);
        }
        Phase::Leading(self)
    }

    /// Sends a renewal: the regular one, or an early one that verifies the lease.
    fn renew(&mut self, step: &mut Step<'_>) {
        // The store may extend the lease even if its answer never arrives.
        self.expires_at = step.now + step.timing.ttl;
        // Any renewal verifies the lease, so no early one is needed after it.
        self.verify_at = Instant::NEVER;
        let is_early = step.now < self.renew_at;
        if is_early {
            self.verified_at = Some(step.now);
        }

        // A renewal whose failure would end the term gets all the time that is left. Any other leaves time for a retry.
        let is_last_chance = !is_early && step.timing.renew_error == RenewErrorPolicy::Demote;
        let until = if is_last_chance {
            self.deadline
        } else {
            self.deadline.min(step.now + step.timing.retry_limit())
        };
        step.send(Action::Renew { token: self.token }, until);
    }

    /// Asks the store to put the lease back. If that fails, the term ends, because Go instances do not wait for a lost lease.
    fn restore(&mut self, step: &mut Step<'_>) {
        self.expires_at = step.now + step.timing.ttl;
        let action = step.restore_action(self.token, self.deadline);
        step.send(action, self.deadline.min(step.now + step.timing.call_limit));
    }

    /// Extends the term if the store has renewed or restored the lease, and ends it if the lease is lost for good. A
    /// successful renewal also delivers an operator's request to resign.
    pub(super) fn renewal_answered(
        mut self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        let sent_at = request.sent_at;
        let was_restore = matches!(request.action, Action::Restore { .. });
        match result {
            Ok(Answer::Renewed { left, resign, proved_at }) => {
                if was_restore {
                    step.emit(Effect::LeaseRestored);
                }
                self.renewed_at = sent_at;
                let counts_from = proved_at.map_or(sent_at, |proved_at| proved_at.min(sent_at));
                self.deadline = self.deadline.max(step.timing.deadline(counts_from));
                self.renew_at = next_renewal(sent_at, step);
                self.error = None;
                step.emit(Effect::Renewed { sent_at, deadline: self.deadline, left });
                if resign { self.end(Reason::Resigned, step) } else { Phase::Leading(self) }
            }
            // The store lacks the lease or its record.
            Ok(answer) if !was_restore && answer.lacks_term_of(step.id) => {
                self.must_restore = true;
                Phase::Leading(self)
            }
            // The lease has expired, or belongs to another term.
            Ok(answer) => {
                let no_pause = Duration::ZERO;
                let mut releasing = self.demote(Reason::Lost, no_pause, step);
                releasing.lease_was_lost(sent_at, answer, step);
                Phase::Releasing(releasing)
            }
            Err(error) if was_restore => {
                let phase = self.end(Reason::Lost, step);
                step.report(Operation::Renew, error);
                phase
            }
            Err(error) => self.renewal_failed(sent_at, error, step),
        }
    }

    /// Ends the term or plans a retry, as the user's policy says. An early renewal is only an extra check, so it is
    /// always retried.
    fn renewal_failed(mut self, sent_at: Instant, error: CallError, step: &mut Step<'_>) -> Phase {
        let was_early = sent_at < self.renew_at;
        if was_early {
            self.verify_after(sent_at, step.timing);
            return Phase::Leading(self);
        }

        match step.timing.renew_error {
            RenewErrorPolicy::Demote => {
                let phase = self.end(Reason::RenewError, step);
                step.report(Operation::Renew, error);
                phase
            }
            RenewErrorPolicy::Retry => {
                self.renew_at = step.now + step.timing.retry_pause();
                // Keep the error to report if the term expires. Shortly before the deadline, a renewal may fail only for
                // lack of time, and then an earlier error says more.
                let had_enough_time = sent_at + step.timing.retry_limit() <= self.deadline;
                if had_enough_time || self.error.is_none() {
                    self.error = Some(error);
                }
                Phase::Leading(self)
            }
        }
    }
}

/// Ending the term.
impl Leading {
    /// Ends the term. If its job has failed, this instance then leaves the lease to others for `wait`.
    pub(super) fn end(self, reason: Reason, step: &mut Step<'_>) -> Phase {
        let pause = if reason.is_failure() { step.timing.wait } else { Duration::ZERO };
        Phase::Releasing(self.demote(reason, pause, step))
    }

    /// Announces the end of the term, and begins its release. `pause` is how long not to contend after a failed job.
    pub(super) fn demote(self, reason: Reason, pause: Duration, step: &mut Step<'_>) -> Releasing {
        step.emit(Effect::Demoted { token: self.token, reason });
        Self::update_candidacy(reason, pause, step);

        // Tell the user why the term has expired. If no renewal has failed yet, the one in flight may still fail, and the
        // releasing phase reports that.
        let has_expired = reason == Reason::Expired;
        let is_unexplained = has_expired && self.error.is_none();
        if has_expired && let Some(error) = self.error {
            step.report(Operation::Renew, error);
        }

        let term = TermSummary {
            token: self.token,
            reason,
            pause,
            expires_at: self.expires_at,
            is_unexplained,
            deadline: self.deadline,
            renew_at: self.renew_at,
            needs_verifying: self.verify_at != Instant::NEVER,
        };
        Releasing::after_term(&term, step)
    }

    /// Sets this instance's chances of leading again, according to why its term has ended.
    ///
    /// - After a failed job, this instance does not contend for `pause`. It also drops in the ranking by which a
    ///   release chooses its successor. A term that ends in good order restores its rank.
    /// - Trouble with the store says nothing about the job. It only delays the next attempt, by a *cooldown*.
    fn update_candidacy(reason: Reason, pause: Duration, step: &mut Step<'_>) {
        match reason {
            Reason::SteppedDown | Reason::Resigned | Reason::Stopped => step.ranking.term_succeeded(),
            Reason::WorkFailed | Reason::Silent => {
                step.ranking.term_failed(step.now);
                step.candidacy.pause_after_failure(step.now + pause);
            }
            // This case's cooldown counts from the release, so `Releasing::give_others_a_head_start` begins it.
            Reason::Expired if step.timing.renew_error == RenewErrorPolicy::Retry => {}
            Reason::Expired | Reason::RenewError => {
                step.candidacy.cool_down_until(step.now + step.timing.wait);
            }
            // Neither the job nor the connection has failed: the store has answered.
            Reason::Lost => {}
        }
    }
}

/// News of the job, and doubts about the lease.
impl Leading {
    /// Ends the term if its job has failed, and plans an early renewal if the lease is in doubt.
    pub(super) fn handle(mut self, input: &Input, step: &mut Step<'_>) -> Phase {
        match *input {
            Input::JobFailed { token } if token == self.token => return self.end(Reason::WorkFailed, step),
            // The old deadline passed before the driver could apply the renewal.
            Input::RenewedTooLate => return self.end(Reason::Expired, step),

            Input::RenewNow => self.verify_by(step.now),
            // The connection for release notifications broke. That can mean a failover, and the new primary may lack
            // even the latest renewal. So verify at once, unless an early renewal has just been sent.
            Input::NotificationsLost => match self.verified_at {
                Some(verified_at) => self.verify_after(verified_at, step.timing),
                None => self.verify_by(step.now),
            },
            // The store is back, perhaps without its data. A recent renewal postpones the check but does not replace
            // it, because that renewal was sent before the reconnect.
            Input::NotificationsRestored => self.verify_after(self.renewed_at, step.timing),
            // News of an earlier term, or an input that `Phase::handle` takes itself.
            _ => {}
        }
        Phase::Leading(self)
    }

    /// Plans an early renewal, but not right after the request sent at `previous`. So a flapping connection cannot flood the
    /// store.
    pub(super) fn verify_after(&mut self, previous: Instant, timing: &Timing) {
        self.verify_by(previous + timing.ttl / EARLY_RENEWALS_PER_TTL);
    }

    /// Plans an early renewal for `at`, unless one is planned sooner.
    fn verify_by(&mut self, at: Instant) {
        self.verify_at = self.verify_at.min(at);
    }
}

/// When the next renewal is due after a successful acquire or renew.
pub(super) fn next_renewal(sent_at: Instant, step: &Step<'_>) -> Instant {
    sent_at + step.timing.renewal_interval() + step.jitter()
}

/// When a job that was last alive at this time counts as hanging.
pub(super) fn heartbeat_deadline(alive_at: Instant, timing: &Timing) -> Instant {
    timing.max_silence.map_or(Instant::NEVER, |max_silence| alive_at + max_silence)
}
