//! Checks that an instance does what it is asked to: give up its term, leave the lease to others, or verify it.

use std::time::Duration;

use super::super::chance::Chance;
use super::World;
use crate::election::model::Reason;
use crate::election::rules::machine::Input;

impl<C: Chance> World<'_, C> {
    /// Notes what this input asks of the instance from now on.
    pub(super) fn note_command(&mut self, who: usize, input: &Input) {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        let duties = &mut it.duties;
        match *input {
            Input::StepDown { pause } | Input::StepDownFailed { pause } => {
                duties.paused_until = duties.paused_until.max(Some(now + pause));
            }
            Input::CleanUpFailed => {
                duties.paused_until = duties.paused_until.max(Some(now + it.settings.timing.wait));
            }
            Input::SetCandidate(is_candidate) => duties.is_drained = !is_candidate,
            Input::SetBlocked(is_blocked) => duties.is_blocked = is_blocked,
            Input::RenewNow => duties.must_renew = it.proof.is_some(),
            _ => {}
        }
    }

    /// Notes the pause that an instance has announced after its jobs had returned.
    pub(super) fn note_pause(&mut self, who: usize, pause: Duration) {
        let it = &mut self.instances[who];
        it.duties.paused_until = it.duties.paused_until.max(Some(it.local(self.now) + pause));
    }

    /// An instance that must yield to others neither sends an attempt nor begins a term.
    pub(super) fn check_may_contend(&mut self, who: usize) {
        let it = &self.instances[who];
        let is_paused = it.duties.paused_until.is_some_and(|until| it.local(self.now) < until);
        for (must_yield, when) in [
            (is_paused, "during its pause"),
            (it.duties.is_drained, "while it is no candidate"),
            (it.duties.is_blocked, "while a callback is stuck"),
        ] {
            self.checker.holds(self.now, !must_yield, || format!("instance {who} contends {when}"));
        }
    }

    /// Giving up takes effect at once, and a failure is not passed off as a plain step-down.
    pub(super) fn check_gave_up(&mut self, who: usize, input: &Input) {
        let it = &self.instances[who];
        let has_failed = matches!(input, Input::StepDownFailed { .. });
        if has_failed || matches!(input, Input::StepDown { .. } | Input::SetCandidate(false)) {
            self.checker
                .holds(self.now, it.proof.is_none(), || format!("instance {who} leads on after giving up"));
        }
        // An idle term may have run out just before the failure.
        let is_plain = it.last_demotion.is_some_and(|demotion| demotion.reason == Reason::SteppedDown);
        if has_failed && is_plain && it.jobless_term.is_none() {
            self.checker.broken(self.now, format!("instance {who} hides the failure of its job"));
        }
    }

    /// A leader that doubts its lease renews it as soon as no request is in flight.
    pub(super) fn check_verifies(&mut self, who: usize) {
        let it = &self.instances[who];
        self.checker.holds(self.now, !it.duties.must_renew || it.awaits_answer, || {
            format!("instance {who} does not verify a lease that seems to be gone")
        });
    }
}
