//! How a release waits for the user's code.
//!
//! - The *job*, which is leader work or whatever holds a guard, gets the grace period. Meanwhile the lease is still renewed,
//!   so no other instance begins to work beside it. A job that takes longer is an *overrun*: it is reported, and the lease is
//!   left to expire.
//! - Callbacks without a guard get the safety margin, for which the lease needs no renewal. Then the release goes ahead.
//!
//! A *guard* is a `ReleaseGuard`, with which any user code can hold the release back. A *service* is leader work that
//! the user gives as two functions, `start` and `stop`.

use std::time::Duration;

use super::{OwnLease, Releasing, TermSummary};
use crate::base::Instant;
use crate::election::model::{Action, Answer, Operation, Reason, Timing};
use crate::election::rules::machine::{Effect, Input, Phase, Requests, Step, leading};
use crate::redis::CallError;

/// What holds a release back. By default, nothing does.
#[derive(Debug, Default)]
pub(super) struct CleanUpWait {
    /// Whether leader work runs.
    has_work: bool,
    /// When to report the next overrun. It is set for as long as the release waits for the job:
    ///
    /// - while the grace period is postponed, to its latest possible end;
    /// - during the grace period, to its end;
    /// - after an overrun, to when the report is repeated.
    overrun_at: Option<Instant>,
    /// Set while the release waits for callbacks: when it goes ahead anyway.
    callbacks_until: Option<Instant>,
    /// The job has missed a heartbeat or outlived its grace period, so the lease is no longer renewed for it.
    lets_expire: bool,
    /// The store may have lost the lease since the last renewal was sent.
    needs_verifying: bool,
    /// How long not to contend once the clean-up has ended.
    pause: Duration,
}

impl CleanUpWait {
    /// Notes which user code still runs at the end of a term, and until when the release waits for it.
    pub(super) fn begin(term: &TermSummary, step: &Step<'_>) -> Self {
        // A service cannot be stopped while it is starting. A step-down is voluntary, so it can postpone the grace
        // period, at most to `starting_until`. `cap_grace_period` shortens that once the start has returned.
        let grace_from = match step.job.starting_until {
            Some(until) if term.reason == Reason::SteppedDown => until.max(step.now),
            _ => step.now,
        };
        let job_runs = term.has_work || step.job.is_guarded;
        Self {
            has_work: term.has_work,
            overrun_at: job_runs.then_some(grace_from + step.timing.grace_period),
            callbacks_until: step.job.has_callbacks.then_some(step.now + step.timing.callback_limit()),
            // A job that has missed its heartbeat hangs, and renewals would only delay the takeover.
            lets_expire: term.reason == Reason::Silent,
            needs_verifying: term.needs_verifying,
            pause: term.pause,
        }
    }

    fn awaits_job(&self) -> bool {
        self.overrun_at.is_some()
    }

    fn awaits_callbacks(&self) -> bool {
        self.callbacks_until.is_some()
    }

    fn stop_awaiting_job(&mut self) {
        self.overrun_at = None;
    }

    fn stop_awaiting_callbacks(&mut self) {
        self.callbacks_until = None;
    }

    /// Whether the job still runs after a missed heartbeat, or after its grace period.
    pub(super) fn is_job_stuck(&self) -> bool {
        self.awaits_job() && self.lets_expire
    }
}

impl Releasing {
    pub(crate) fn is_cleaning_up(&self) -> bool {
        self.clean_up.awaits_job() || self.clean_up.awaits_callbacks()
    }

    /// Whether the lease is still being renewed, to protect a job in its grace period.
    pub(crate) fn renews_for_job(&self) -> bool {
        self.clean_up.awaits_job() && self.lease == OwnLease::MayBeHeld && !self.clean_up.lets_expire
    }

    /// How much time `stop()` must allow for the user's code that still runs.
    pub(crate) fn clean_up_limit(&self, timing: &Timing) -> Duration {
        if self.clean_up.awaits_job() {
            timing.grace_period
        } else if self.clean_up.awaits_callbacks() {
            timing.callback_limit()
        } else {
            Duration::ZERO
        }
    }

    /// Keeps this instance from contending for at least `pause` once the clean-up has ended.
    pub(crate) fn pause_after_clean_up(&mut self, pause: Duration) {
        self.clean_up.pause = self.clean_up.pause.max(pause);
    }

    /// When the clean-up next needs a tick: to report an overrun, to renew the lease, or to notice its expiry. `None` if
    /// the clean-up is over.
    pub(super) fn clean_up_wake_at(&self, requests: &Requests) -> Option<Instant> {
        // The callbacks need a timer only without a job. A running job holds the release back anyway.
        let Some(overrun_at) = self.clean_up.overrun_at else { return self.clean_up.callbacks_until };
        let renewal_or_expiry = match self.lease {
            OwnLease::MayBeHeld if self.clean_up.lets_expire => self.expires_at,
            OwnLease::MayBeHeld => self.send_at,
            // However the lease was lost, nothing is left to renew.
            OwnLease::Vanished | OwnLease::Gone => Instant::NEVER,
        };
        // A request in flight needs no timer, because its answer wakes the machine.
        Some(overrun_at.min(requests.if_idle(renewal_or_expiry)))
    }

    /// Stops waiting for a job that has ended, and for callbacks that have returned or had their time. When nothing is
    /// left to wait for, the release becomes due.
    pub(super) fn update_clean_up(&mut self, step: &mut Step<'_>) {
        // `clean_up_ended` must run only once, or each input would put off this instance's next attempt again.
        if !self.is_cleaning_up() {
            return;
        }

        let job_runs = self.clean_up.has_work || step.job.is_guarded;
        if !job_runs {
            self.clean_up.stop_awaiting_job();
        }
        let are_callbacks_overdue = self.clean_up.callbacks_until.is_some_and(|until| step.now >= until);
        if !step.job.has_callbacks || are_callbacks_overdue {
            self.clean_up.stop_awaiting_callbacks();
        }

        if !self.is_cleaning_up() {
            self.clean_up_ended(step);
        }
    }

    /// Makes the release due, and starts the pause in which this instance leaves the lease to others.
    fn clean_up_ended(&mut self, step: &mut Step<'_>) {
        self.send_at = step.now;

        // The deadline of a stop included time for the clean-up. Now it only needs to cover the release.
        if let Some(stop_by) = step.candidacy.stop_by {
            step.candidacy.stop_by = Some(stop_by.min(step.now + step.timing.release_limit()));
        }

        // The pause counts from now, because no other instance could win the lease during the clean-up.
        let pause_end = step.now + self.clean_up.pause;
        if self.has_term_failed() {
            // The same pause, except that the election reports its activity as `Failed` instead of `Paused`.
            step.candidacy.pause_after_failure(pause_end);
        } else {
            step.candidacy.pause_until(pause_end);
        }
    }

    /// Renews the lease for the job during its grace period, and reports an overrun after it.
    pub(super) fn advance_clean_up(mut self, step: &mut Step<'_>) -> Phase {
        self.cap_grace_period(step);
        if self.clean_up.overrun_at.is_some_and(|overrun_at| step.now >= overrun_at) {
            return self.overrun(step);
        }
        if self.renews_for_job() && step.requests.is_idle() && step.now >= self.send_at {
            self.renew(step);
        }
        Phase::Releasing(self)
    }

    /// Leaves the job at most one grace period from now, unless that period is still postponed for a starting service.
    ///
    /// This runs on every input, but moves `overrun_at` only when a postponement ends early. A grace period that has
    /// already begun ends within the cap.
    fn cap_grace_period(&mut self, step: &Step<'_>) {
        let is_still_postponed = step.job.starting_until.is_some()
            && !step.candidacy.is_stopping()
            && self.lease == OwnLease::MayBeHeld;
        // A job is stuck after a missed heartbeat or an overrun. `overrun_at` is then its next report, and must stay.
        if is_still_postponed || self.clean_up.is_job_stuck() {
            return;
        }
        if let Some(overrun_at) = self.clean_up.overrun_at {
            self.clean_up.overrun_at = Some(overrun_at.min(step.now + step.timing.grace_period));
        }
    }

    /// Reports that the job has outlived its grace period, and stops renewing the lease for it. The report is repeated
    /// every `wait`. If the elector is stopping, it gives up on the job and ends now.
    fn overrun(mut self, step: &mut Step<'_>) -> Phase {
        self.clean_up.lets_expire = true;
        self.clean_up.overrun_at = Some(step.now + step.timing.wait);
        step.emit(Effect::WorkOverran { token: self.token, ended_at: self.ended_at });
        if step.candidacy.is_stopping() { self.finish(step) } else { Phase::Releasing(self) }
    }

    /// Sends a renewal, so that no other instance leads while the job cleans up. Its timeout leaves time for a retry.
    fn renew(&mut self, step: &mut Step<'_>) {
        // The store may extend the lease even if its answer never arrives.
        self.expires_at = step.now + step.timing.ttl;
        self.clean_up.needs_verifying = false;
        let until = step.candidacy.cap_at_stop(step.now + step.timing.retry_limit());
        step.send(Action::Renew { token: self.token }, until);
    }

    /// Handles the answer to a renewal that arrives after the term, and plans the next request. While the job cleans up,
    /// that is another renewal. Otherwise it is the release, which is due at once.
    pub(super) fn renewal_answered(
        mut self,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        let job_runs = self.clean_up.awaits_job();
        match result {
            Ok(Answer::Renewed { .. }) => {
                // A doubt about the lease that arose after this renewal was sent needs another renewal at once.
                let can_wait = job_runs && !self.clean_up.needs_verifying;
                self.send_at = if can_wait { leading::next_renewal(sent_at, step) } else { step.now };
            }
            // The store has refused, so there is nothing left to renew.
            Ok(answer) => {
                self.lease = if answer == Answer::Vacant { OwnLease::Vanished } else { OwnLease::Gone };
                step.note_holder(Operation::Renew, answer);
            }
            Err(error) => {
                self.send_at = if job_runs { step.now + step.timing.retry_pause() } else { step.now };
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

    /// Tracks the leader work that the release waits for, and verifies the lease if the store may have lost it.
    pub(crate) fn handle(mut self, input: &Input, step: &mut Step<'_>) -> Phase {
        match *input {
            // The term ended just as the work was started, so the release must wait for that work after all.
            Input::WorkStarted { token } if token == self.token => {
                self.clean_up.has_work = true;
                self.clean_up.overrun_at = Some(self.ended_at + step.timing.grace_period);
            }
            Input::WorkReturned { token, .. } if token == self.token => self.work_returned(step),
            Input::CleanUpFailed => self.clean_up_failed(step),
            // A broken connection for notifications can mean that the store has lost its data. The job still relies on
            // the lease, so a renewal verifies it at once.
            Input::RenewNow | Input::NotificationsLost | Input::NotificationsRestored
                if self.clean_up.awaits_job() =>
            {
                self.clean_up.needs_verifying = true;
                self.send_at = step.now;
            }
            // The remaining inputs concern another term, or no longer matter now that this term has ended.
            _ => {}
        }
        Phase::Releasing(self)
    }

    /// Notes that the leader work has returned. Guards may still hold the release back.
    fn work_returned(&mut self, step: &Step<'_>) {
        self.clean_up.has_work = false;

        // If the renewals stopped within the grace period, the work had missed a heartbeat. It no longer hangs, so
        // renew again: a guard may still need the lease.
        let is_in_grace_period = step.now < self.ended_at + step.timing.grace_period;
        if self.clean_up.lets_expire && is_in_grace_period {
            self.clean_up.lets_expire = false;
            self.send_at = step.now;
        }
    }

    /// Treats a clean-up that has panicked like a failed job: this instance pauses, and ranks lower among the standbys. A
    /// term that had already failed does not lower the rank again.
    fn clean_up_failed(&mut self, step: &mut Step<'_>) {
        self.pause_after_clean_up(step.timing.wait);
        if !self.has_term_failed() {
            step.ranking.term_failed(step.now);
        }
    }

    fn has_term_failed(&self) -> bool {
        self.reason.is_some_and(Reason::is_failure)
    }
}
