//! What the user can ask for in any phase: to step down, to contend or not, and to stop.

use std::time::Duration;

use super::{Effect, Phase, Step};
use crate::election::model::Reason;

impl Phase {
    /// Ends the present term, if there is one, and does not contend for `pause`.
    ///
    /// The release has to wait for any request in flight, so this also shortens that request's timeout.
    pub(super) fn step_down(self, pause: Duration, step: &mut Step<'_>) -> Self {
        let mut phase = self.end_term(Reason::SteppedDown, step);
        step.candidacy.pause_until(step.now + pause);
        // The pause starts again after the job's clean-up. A long clean-up would otherwise use up the pause, and this
        // instance could win the lease straight back.
        if let Self::Releasing(releasing) = &mut phase {
            releasing.pause_after_clean_up(pause);
        }
        shorten_request_in_flight(step);
        phase
    }

    /// As [`step_down`](Self::step_down), but the term counts as failed, which lowers this instance's rank as a standby.
    pub(super) fn step_down_failed(mut self, pause: Duration, step: &mut Step<'_>) -> Self {
        if let Self::Leading(leading) = self {
            self = Self::Releasing(leading.demote(Reason::WorkFailed, pause, step));
        }
        // No term is left to end, so this only applies the pause and shortens the request in flight.
        self.step_down(pause, step)
    }

    /// Switches contention on or off. Switching it on prompts an attempt, and switching it off ends the present term.
    pub(super) fn set_candidate(self, is_candidate: bool, step: &mut Step<'_>) -> Self {
        if step.candidacy.is_candidate == is_candidate {
            return self;
        }
        step.candidacy.is_candidate = is_candidate;
        if is_candidate { self.resume(step) } else { self.step_down(Duration::ZERO, step) }
    }

    /// Notes that a callback is stuck, or has returned. Meanwhile this instance does not contend, because a new term's
    /// `on_promote` would have to wait. It keeps a term that it already has.
    pub(super) fn set_blocked(self, is_blocked: bool, step: &mut Step<'_>) -> Self {
        let was_blocked = step.candidacy.is_blocked;
        step.candidacy.is_blocked = is_blocked;
        if was_blocked && !is_blocked { self.resume(step) } else { self }
    }

    /// Begins to stop the election: ends the present term, and sets the deadline for its clean-up and release.
    ///
    /// The release has to wait for any request in flight, so this also shortens that request's timeout.
    pub(super) fn stop(self, step: &mut Step<'_>) -> Self {
        if step.candidacy.is_stopping() {
            return self;
        }
        let phase = self.end_term(Reason::Stopped, step);
        let clean_up_limit = match &phase {
            Self::Releasing(releasing) if releasing.is_cleaning_up() => step.timing.grace_period,
            _ => Duration::ZERO,
        };
        step.candidacy.stop_by = Some(step.now + clean_up_limit + step.timing.release_limit());
        shorten_request_in_flight(step);
        phase
    }

    /// Plans an early attempt for an instance that may contend again, without the backoff from its earlier failures.
    fn resume(mut self, step: &mut Step<'_>) -> Self {
        step.candidacy.reset_backoff();
        self.ask_again(step.short_jitter(), step);
        self
    }

    /// Ends the term, if this instance leads.
    fn end_term(self, reason: Reason, step: &mut Step<'_>) -> Self {
        match self {
            Self::Leading(leading) => leading.end(reason, step),
            other => other,
        }
    }
}

/// Gives the request in flight at most one more call limit, because a release has to wait for it.
fn shorten_request_in_flight(step: &mut Step<'_>) {
    if !step.requests.is_idle() {
        step.emit(Effect::Shorten { op: step.requests.last_op, until: step.now + step.timing.call_limit });
    }
}
