//! A leader **renews** its [`OwnLease`]. Each renewal moves the deadline, and the term ends if that passes.
//!
//! A renewal that finds no server is repeated for one call limit, which outlasts a reconnect or a quick restart.

use std::time::Duration;

use super::own_lease::{OwnLease, Renewal};
use super::releasing::{Releasing, TermSummary};
use super::requests::RequestInFlight;
use super::{Effect, Input, Phase, Requests, Step};
use crate::base::Instant;
use crate::election::model::{Answer, Leader, Operation, Reason, RenewErrorPolicy, Timing};
use crate::redis::CallError;

/// A term in which this instance leads.
#[derive(Debug)]
pub(super) struct Leading {
    /// The term ends at its deadline. `SharedState` has the same one, and the last word: see [`Input::RenewedTooLate`].
    pub(super) lease: OwnLease,
    began_at: Instant,
    /// Why renewals fail. It is reported only if the term ends because of it.
    error: Option<CallError>,
    /// When the first of them was sent.
    failing_since: Option<Instant>,
    /// When the job counts as hanging, unless it gives a sign of life first. Never without a heartbeat.
    silent_at: Instant,
}

/// Renewing the lease.
impl Leading {
    /// Promotes this instance.
    pub(super) fn begin(lease: OwnLease, step: &mut Step<'_>) -> Self {
        let token = lease.token;
        step.emit(Effect::Promoted { token, sent_at: lease.renewed_at, deadline: lease.deadline() });
        step.set_leader(Some(Leader::new(step.id, Some(token))));
        let silent_at = heartbeat_deadline(step.now, step.timing);
        Self { lease, began_at: step.now, error: None, failing_since: None, silent_at }
    }

    /// When the next renewal is due, or the term's deadline or the job's heartbeat must be checked.
    pub(super) fn wake_at(&self, requests: &Requests) -> Instant {
        requests.if_idle(self.lease.due_at()).min(self.lease.deadline()).min(self.silent_at)
    }

    /// Ends the term if it was not renewed in time, or if its job has missed a heartbeat.
    pub(super) fn check_deadlines(mut self, step: &mut Step<'_>) -> Phase {
        // Each sign of life from the job moves its heartbeat deadline.
        self.silent_at = heartbeat_deadline(step.job.idle_since.unwrap_or(step.job.alive_at), step.timing);
        if step.now >= self.lease.deadline() {
            // With a short ttl, the deadline comes before the call limit.
            let has_failed = self.error.is_some() && step.timing.renew_error == RenewErrorPolicy::Demote;
            self.end(if has_failed { Reason::RenewError } else { Reason::Expired }, step)
        } else if step.now < self.silent_at {
            Phase::Leading(self)
        } else if step.job.idle_since.is_some() {
            self.end_without_job(step)
        } else {
            self.end(Reason::Silent, step)
        }
    }

    /// Sends a renewal or a restore, if one is due.
    pub(super) fn advance(mut self, step: &mut Step<'_>) -> Phase {
        if step.requests.is_idle() && step.now >= self.lease.due_at() {
            self.lease.renew(self.lease.deadline().min(self.timeout(step)), step);
        }
        Phase::Leading(self)
    }

    /// A renewal whose failure would end the term gets all the time that is left. Any other leaves time for a retry.
    fn timeout(&self, step: &Step<'_>) -> Instant {
        let is_early = step.now < self.lease.renew_at;
        if self.lease.must_restore() {
            step.now + step.timing.call_limit
        } else if is_early || step.timing.renew_error == RenewErrorPolicy::Retry {
            step.now + step.timing.retry_limit()
        } else {
            Instant::NEVER
        }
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
        match self.lease.answered(request, result, step) {
            Renewal::Extended { left, resign, was_restored } => {
                if was_restored {
                    step.emit(Effect::LeaseRestored);
                }
                self.error = None;
                self.failing_since = None;
                step.emit(Effect::Renewed { sent_at, deadline: self.lease.deadline(), left });
                if resign { self.end(Reason::Resigned, step) } else { Phase::Leading(self) }
            }
            Renewal::Missing => Phase::Leading(self),
            Renewal::Refused(answer) => {
                let no_pause = Duration::ZERO;
                let mut releasing = self.demote(Reason::Lost, no_pause, step);
                releasing.lease_was_lost(sent_at, answer, step);
                Phase::Releasing(releasing)
            }
            Renewal::Failed(error) => self.renewal_failed(sent_at, error, step),
        }
    }

    /// Plans a retry, or ends the term. An early renewal is only an extra check, so it is always retried.
    fn renewal_failed(mut self, sent_at: Instant, error: CallError, step: &mut Step<'_>) -> Phase {
        let is_restore = self.lease.must_restore();
        if sent_at < self.lease.renew_at && !is_restore {
            self.lease.verify_after(sent_at, step.timing);
            return Phase::Leading(self);
        }

        // Go instances do not wait for a lost lease, so no policy lets a restore take until the deadline.
        let mut retry_at = step.now + step.timing.retry_pause();
        if is_restore || step.timing.renew_error == RenewErrorPolicy::Demote {
            let give_up_at = *self.failing_since.get_or_insert(sent_at) + step.timing.call_limit;
            retry_at = retry_at.min(give_up_at);
            if !error.found_no_server() || step.now >= give_up_at || retry_at >= self.lease.deadline() {
                self.error = None;
                let phase = self.end(if is_restore { Reason::Lost } else { Reason::RenewError }, step);
                step.report(Operation::Renew, error);
                return phase;
            }
        }

        self.lease.renew_at = retry_at;
        // Shortly before the deadline, a renewal may fail only for lack of time, and then an earlier error says more.
        let had_enough_time = sent_at + step.timing.retry_limit() <= self.lease.deadline();
        if had_enough_time || self.error.is_none() {
            self.error = Some(error);
        }
        Phase::Leading(self)
    }
}

/// Ending the term.
impl Leading {
    /// Ends the term. If its job has failed, this instance then leaves the lease to others for `wait`.
    pub(super) fn end(self, reason: Reason, step: &mut Step<'_>) -> Phase {
        let pause = if reason.is_failure() { step.timing.wait } else { Duration::ZERO };
        Phase::Releasing(self.demote(reason, pause, step))
    }

    /// Steps down, because the term's jobs have returned. Nobody would do the work if it went on.
    fn end_without_job(self, step: &mut Step<'_>) -> Phase {
        let lasted = step.now.saturating_duration_since(self.began_at);
        let pause = step.candidacy.pause_after_return(lasted, step.timing.wait);
        step.emit(Effect::JobsReturned { lasted, pause });
        Phase::Leading(self).step_down(pause, step)
    }

    /// Announces the end of the term, and begins its release. `pause` is how long not to contend after a failed job.
    pub(super) fn demote(self, reason: Reason, pause: Duration, step: &mut Step<'_>) -> Releasing {
        step.emit(Effect::Demoted { token: self.lease.token, reason });
        Self::update_candidacy(reason, pause, step);

        // Tell the user why the term has expired. If no renewal has failed yet, the one in flight may still fail, and the
        // releasing phase reports that.
        let is_unexplained = reason == Reason::Expired && self.error.is_none();
        if matches!(reason, Reason::Expired | Reason::RenewError)
            && let Some(error) = self.error
        {
            step.report(Operation::Renew, error);
        }

        let term = TermSummary { reason, pause, is_unexplained };
        Releasing::after_term(self.lease, &term, step)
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
    /// Ends the term if its job has failed or returned, and plans an early renewal if the lease is in doubt.
    pub(super) fn handle(mut self, input: &Input, step: &mut Step<'_>) -> Phase {
        match *input {
            Input::JobFailed { token } if token == self.lease.token => {
                return self.end(Reason::WorkFailed, step);
            }
            Input::WorkReturned { token } if token == self.lease.token => return self.end_without_job(step),
            // The old deadline passed before the driver could apply the renewal.
            Input::RenewedTooLate => return self.end(Reason::Expired, step),

            Input::RenewNow => self.lease.verify_by(step.now),
            // The connection for release notifications broke. That can mean a failover, and the new primary may lack
            // even the latest renewal. So verify at once, unless an early renewal has just been sent.
            Input::NotificationsLost => match self.lease.verified_at {
                Some(verified_at) => self.lease.verify_after(verified_at, step.timing),
                None => self.lease.verify_by(step.now),
            },
            // The store is back, perhaps without its data.
            Input::NotificationsRestored => self.lease.verify_after_reconnect(step.timing),
            // News of an earlier term, or an input that `Phase::handle` takes itself.
            _ => {}
        }
        Phase::Leading(self)
    }
}

/// When a job that was last alive at this time counts as hanging.
pub(super) fn heartbeat_deadline(alive_at: Instant, timing: &Timing) -> Instant {
    timing.max_silence.map_or(Instant::NEVER, |max_silence| alive_at + max_silence)
}
