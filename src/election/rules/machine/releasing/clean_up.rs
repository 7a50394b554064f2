//! How a release waits for the user's code: **a job that is known to run holds the lease**, unless somebody has said that
//! another instance must take over.
//!
//! The lease is renewed while anything [holds](Hold) it, so no other instance begins to work beside it. What outlasts the
//! grace period is an *overrun*, which is reported. The lease is then left to expire in these cases:
//!
//! - The elector is stopping, the job has failed, an operator has asked for a resignation, or the user has set the grace period.
//! - The job has missed its heartbeat. If that has ended the term, this also holds within the grace period, for as long
//!   as the job stays silent.
//! - Only callbacks are left, which may have no job to stop.
//!
//! A reader of the three channels never overruns. It has the safety margin to take its demotion, and the grace period to
//! drop it. Then the release goes ahead.

use std::time::Duration;

use super::{LeaseFate, Releasing, TermSummary};
use crate::base::Instant;
use crate::election::model::{Action, Answer, Hold, Operation, Reason};
use crate::election::rules::machine::own_lease::{OwnLease, Renewal};
use crate::election::rules::machine::requests::RequestInFlight;
use crate::election::rules::machine::{Effect, Input, Phase, Requests, Step, leading};
use crate::redis::CallError;

/// How long a stop waits at least for a job that has already overrun.
const LAST_MOMENT: Duration = Duration::from_millis(100);

/// A release that the user's code holds back.
#[derive(Debug)]
pub(super) struct CleanUpWait {
    /// When to report the next overrun: at the end of the grace period, and then every `wait`. While the grace period is
    /// postponed, this is its latest possible end.
    overrun_at: Instant,
    has_overrun: bool,
    /// Whether even a running job holds the lease only for the grace period.
    is_limited: bool,
    /// Whether a limit has passed, so that the lease is not renewed.
    lets_expire: bool,
    /// When to look whether a reader has taken its demotion.
    read_by: Instant,
    /// When to offer the job's progress next, once the lease is gone. Never if there is nothing to offer.
    offer_at: Instant,
    /// How long not to contend once the clean-up has ended.
    pause: Duration,
}

impl CleanUpWait {
    /// Begins to wait at the end of a term. `None` if nothing holds the release back.
    pub(super) fn begin(term: &TermSummary, step: &Step<'_>) -> Option<Self> {
        step.job.hold?;
        // A service cannot be stopped while it is starting. A step-down is voluntary, so it can postpone the grace
        // period, at most to `starting_until`. `cap_grace_period` shortens that once the start has returned.
        let grace_from = match step.job.starting_until {
            Some(until) if term.reason == Reason::SteppedDown => until.max(step.now),
            _ => step.now,
        };
        let must_hand_over = term.reason.is_failure() || term.reason == Reason::Resigned;
        Some(Self {
            overrun_at: grace_from + step.timing.grace_period,
            has_overrun: false,
            is_limited: must_hand_over || step.timing.is_grace_period_set,
            lets_expire: false,
            read_by: Instant::NEVER,
            offer_at: Instant::NEVER,
            pause: term.pause,
        })
    }
}

/// When to send the first renewal after a term. A job gets a whole ttl at once. Callbacks and readers are usually quick,
/// and a renewal would only delay their release.
pub(super) fn first_renewal_at(lease: &OwnLease, step: &Step<'_>) -> Instant {
    match step.job.hold {
        Some(hold) if !hold.is_job() && !lease.is_in_doubt() => {
            lease.renew_at.min(step.now + step.timing.callback_limit())
        }
        _ => step.now,
    }
}

impl Releasing {
    pub(crate) fn is_cleaning_up(&self) -> bool {
        self.clean_up.is_some()
    }

    /// Whether the lease is still being renewed, to protect the user's code.
    pub(crate) fn renews_for_job(&self) -> bool {
        self.fate == LeaseFate::MayBeHeld && self.clean_up.as_ref().is_some_and(|wait| !wait.lets_expire)
    }

    /// Keeps this instance from contending for at least `pause` once the clean-up has ended.
    pub(crate) fn pause_after_clean_up(&mut self, pause: Duration) {
        if let Some(wait) = &mut self.clean_up {
            wait.pause = wait.pause.max(pause);
        }
    }

    /// When the clean-up next needs a tick: to report an overrun, to renew the lease, to notice its expiry, or to give
    /// up on a reader. `None` if the clean-up is over.
    pub(super) fn clean_up_wake_at(&self, requests: &Requests) -> Option<Instant> {
        let wait = self.clean_up.as_ref()?;
        let renewal_or_expiry = match self.fate {
            LeaseFate::MayBeHeld if wait.lets_expire => self.lease.expires_at,
            LeaseFate::MayBeHeld => self.lease.due_at(),
            // However the lease was lost, nothing is left to renew.
            LeaseFate::Vanished | LeaseFate::Expired | LeaseFate::Gone => wait.offer_at,
        };
        // A request in flight needs no timer, because its answer wakes the machine.
        Some(wait.overrun_at.min(wait.read_by).min(requests.if_idle(renewal_or_expiry)))
    }

    /// Makes the release due once nothing holds it back, or only a reader that has had its time.
    pub(super) fn update_clean_up(&mut self, step: &mut Step<'_>) {
        let Some(wait) = &mut self.clean_up else { return };
        let read_by = self.ended_at + step.timing.callback_limit();
        let is_held = match step.job.hold {
            None => false,
            Some(Hold::UnreadDemotion) => step.now < read_by,
            Some(Hold::Reader) => step.now < self.ended_at + step.timing.grace_period,
            Some(_) => true,
        };
        if is_held {
            let awaits_reader = step.job.hold.is_some_and(Hold::is_reader) && step.now < read_by;
            wait.read_by = if awaits_reader { read_by } else { Instant::NEVER };
        } else {
            let pause = wait.pause;
            self.clean_up_ended(pause, step);
        }
    }

    /// Makes the release due, and starts the pause in which this instance leaves the lease to others.
    fn clean_up_ended(&mut self, pause: Duration, step: &mut Step<'_>) {
        self.clean_up = None;
        self.send_at = step.now;

        // The deadline of a stop included time for the clean-up. Now it only needs to cover the release.
        if let Some(stop_by) = step.candidacy.stop_by {
            step.candidacy.stop_by = Some(stop_by.min(step.now + step.timing.release_limit()));
        }

        // The pause counts from now, because no other instance could win the lease during the clean-up.
        if self.has_term_failed() {
            // The same pause, except that the election reports its activity as `Failed` instead of `Paused`.
            step.candidacy.pause_after_failure(step.now + pause);
        } else {
            step.candidacy.pause_until(step.now + pause);
        }
    }

    /// Reports an overrun, and renews the lease until a limit has passed.
    pub(super) fn advance_clean_up(mut self, step: &mut Step<'_>) -> Phase {
        self.cap_grace_period(step);
        let Some(wait) = &mut self.clean_up else { return Phase::Releasing(self) };

        if step.now >= wait.overrun_at {
            wait.has_overrun = true;
            wait.overrun_at = step.now + step.timing.wait;
            step.emit(Effect::WorkOverran { token: self.lease.token, ended_at: self.ended_at });
            if step.candidacy.is_stopping() {
                self.note_expiry(step);
                return self.finish(step);
            }
        }

        let hangs = step.now >= leading::heartbeat_deadline(step.job.alive_at, step.timing);
        wait.lets_expire = if wait.has_overrun {
            wait.is_limited || hangs || !step.job.hold.is_some_and(Hold::is_job)
        } else {
            hangs && self.reason == Some(Reason::Silent)
        };

        if !self.renews_for_job() {
            self.note_expiry(step);
            self.offer_if_due(step);
        } else if step.requests.is_idle() && step.now >= self.lease.due_at() {
            self.renew(step);
        }
        Phase::Releasing(self)
    }

    /// Renews or restores the lease. The timeout leaves time for a retry.
    pub(super) fn renew(&mut self, step: &mut Step<'_>) {
        self.lease.renew(step.candidacy.cap_at_stop(step.now + step.timing.retry_limit()), step);
    }

    /// Offers the job's progress as a follower would, since a clean-up without a lease can take any time.
    fn offer_if_due(&mut self, step: &mut Step<'_>) {
        let Some(wait) = &mut self.clean_up else { return };
        if self.fate == LeaseFate::MayBeHeld || !step.has_offer() {
            wait.offer_at = Instant::NEVER;
        } else if step.requests.is_idle() && (wait.offer_at == Instant::NEVER || step.now >= wait.offer_at) {
            wait.offer_at = step.next_offer_at();
            step.send(Action::Look, step.candidacy.cap_at_stop(step.now + step.timing.look_limit()));
        }
    }

    /// Leaves the job at most one grace period from now, unless that period is still postponed for a starting service.
    ///
    /// This runs on every input, but moves `overrun_at` only when a postponement ends early, or a stop follows an overrun.
    fn cap_grace_period(&mut self, step: &Step<'_>) {
        let keeps_lease = self.renews_for_job();
        let Some(wait) = &mut self.clean_up else { return };
        let is_stopping = step.candidacy.is_stopping();
        let grace_end = step.now + step.timing.grace_period;
        let is_still_postponed = step.job.starting_until.is_some() && self.fate == LeaseFate::MayBeHeld;

        match (wait.has_overrun, is_stopping) {
            // A stop gives the job a grace period of its own.
            (true, true) if keeps_lease => {
                wait.has_overrun = false;
                wait.overrun_at = grace_end;
            }
            // The process should exit before the lease expires. A job that is just returning still gets a moment.
            (true, true) => {
                let half_of_rest = self.lease.deadline().saturating_duration_since(step.now) / 2;
                let limit = half_of_rest.min(step.timing.grace_period).max(LAST_MOMENT);
                wait.overrun_at = wait.overrun_at.min(step.now + limit);
            }
            (true, false) => {}
            (false, false) if is_still_postponed => {}
            (false, _) => wait.overrun_at = wait.overrun_at.min(grace_end),
        }
    }

    /// Handles the answer to a renewal or a restore that arrives after the term, and plans the next request. During the
    /// clean-up, that keeps the lease. Otherwise it is the release, which is due at once.
    pub(super) fn renewal_answered(
        mut self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        let sent_at = request.sent_at;
        self.send_at = step.now;
        match self.lease.answered(request, result, step) {
            Renewal::Extended { resign, .. } => {
                step.emit(Effect::LeaseKept { sent_at, deadline: self.lease.deadline() });
                if let Some(wait) = &mut self.clean_up {
                    wait.is_limited |= resign;
                }
            }
            // The restore is sent only for a clean-up, and otherwise the release.
            Renewal::Missing => {}
            Renewal::Refused(answer) => {
                self.fate = if answer == Answer::Vacant { LeaseFate::Vanished } else { LeaseFate::Gone };
                step.note_holder(Operation::Renew, answer);
            }
            Renewal::Failed(error) => {
                self.lease.retry_at(step.now + step.timing.retry_pause());
                // If the term expired before any renewal had failed, the user has yet to learn the cause.
                // Only a renewal from before the deadline says why the term expired.
                let was_sent_during_term = sent_at < self.ended_at;
                if self.is_unexplained && was_sent_during_term {
                    step.report(Operation::Renew, error);
                }
            }
        }
        Phase::Releasing(self)
    }

    /// Notes a failure during the clean-up, and verifies the lease if the store may have lost it.
    pub(crate) fn handle(mut self, input: &Input, step: &mut Step<'_>) -> Phase {
        let has_term_failed = self.has_term_failed();
        let Some(wait) = &mut self.clean_up else { return Phase::Releasing(self) };
        match *input {
            Input::JobFailed { token } if token == self.lease.token => wait.is_limited = true,
            // A clean-up that has panicked is like a failed job: this instance pauses, and ranks lower among the
            // standbys. A term that had already failed does not lower the rank again.
            Input::CleanUpFailed => {
                wait.is_limited = true;
                wait.pause = wait.pause.max(step.timing.wait);
                if !has_term_failed {
                    step.ranking.term_failed(step.now);
                }
            }
            // A broken connection for notifications can mean that the store has lost its data. The job still relies on
            // the lease, so a renewal verifies it at once.
            Input::RenewNow | Input::NotificationsLost | Input::NotificationsRestored => {
                self.lease.verify_by(step.now);
            }
            // The remaining inputs concern another term, or no longer matter now that this term has ended.
            _ => {}
        }
        Phase::Releasing(self)
    }

    fn has_term_failed(&self) -> bool {
        self.reason.is_some_and(Reason::is_failure)
    }
}
