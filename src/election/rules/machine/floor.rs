//! A fence must not shut the present leader out.
//!
//! The *floor* is the highest token that, as far as this instance knows, may have reached a fence. A leader's token can be
//! below it after two instances have led on two servers, or after the store has lost its data while its clock is behind.
//!
//! When a fence or the store's answer shows that, this instance *raises* the floor in the store. The store then asks a leader
//! with a smaller token to resign, and gives the next term a larger one, whichever instance wins it.

use std::time::Duration;

use super::{Effect, Phase, Step};
use crate::base::Instant;
use crate::election::model::{Action, Answer, HIGHEST_FLOOR, HeldLease, Operation};
use crate::redis::CallError;

#[derive(Debug, Default)]
pub(super) struct Floor {
    token: u64,
    raise: RaiseState,
    /// A strict win that may yet be withdrawn: its token, and the expiry beyond which it counts as renewed.
    unproven_win: Option<(u64, Instant)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RaiseState {
    #[default]
    NotNeeded,
    Due,
    InFlight,
    /// It is repeated before a release, or when an answer shows a leader below the floor. An attempt carries it anyway.
    Failed,
}

impl Floor {
    /// Notes that an instance has led with this token.
    pub(super) fn note_term(&mut self, token: u64) {
        if token <= HIGHEST_FLOOR {
            self.token = self.token.max(token);
        }
    }

    /// Whether a raise is due or in flight. A stop waits for it.
    pub(super) fn is_being_raised(&self) -> bool {
        matches!(self.raise, RaiseState::Due | RaiseState::InFlight)
    }

    pub(super) fn has_raise_failed(&self) -> bool {
        self.raise == RaiseState::Failed
    }

    /// Whether a term may begin with the token of a win. A fence can raise the floor while the attempt is in flight.
    pub(super) fn admit_win(&mut self, token: u64) -> bool {
        if token > self.token {
            self.raise = RaiseState::NotNeeded;
        }
        self.raise == RaiseState::NotNeeded
    }

    /// Whether the holder of this lease has begun a term. A strict win is withdrawn if too few replicas acknowledge it, as
    /// on an old primary, and must not cost the real leader its term. So it counts only once it has been renewed.
    ///
    /// A failover to a server whose clock is behind prolongs a lease, too. That looks the same, and can cost one handover.
    fn watch_for_term(&mut self, token: u64, lease: &HeldLease, sent_at: Instant, now: Instant) -> bool {
        let needs_replicas = lease.strict.is_some_and(|strict| strict.replicas > 0);
        let Some(ttl) = lease.ttl.filter(|_| needs_replicas) else { return true };
        let Some(remaining) = lease.remaining else { return false };
        match self.unproven_win {
            Some((seen, expiry)) if seen == token => sent_at + remaining > expiry,
            _ => {
                // A renewal adds half a ttl, and the drift of a clock far less than a quarter.
                self.unproven_win = Some((token, now + remaining + ttl / 4));
                false
            }
        }
    }
}

impl Step<'_> {
    /// Learns from another instance's lease, and plans a raise if its token is below the floor.
    pub(super) fn compare_with_floor(&mut self, lease: &HeldLease, sent_at: Instant) {
        // A parked lease has no token, and neither has that of a Go instance.
        let Some(token) = lease.token.filter(|_| lease.holder != *self.id) else { return };
        if token < self.floor.token {
            self.floor.raise = RaiseState::Due;
            self.requests.expect_release_of(token);
            self.emit(Effect::LeaderBelowFloor { token, floor: self.floor.token });
            return;
        }
        // An instance that only watches must never write, so it learns no floor.
        if self.candidacy.is_candidate && self.floor.watch_for_term(token, lease, sent_at, self.now) {
            self.floor.note_term(token);
        }
    }

    /// Sends the floor to the store.
    pub(super) fn raise_floor(&mut self, limit: Duration) {
        self.floor.raise = RaiseState::InFlight;
        let until = self.candidacy.cap_at_stop(self.now + limit);
        self.send(Action::RaiseFloor { floor: self.floor.token }, until);
    }
}

impl Phase {
    /// Handles a token with which a fence has rejected one of this instance's terms. That term may have ended long ago, so the
    /// present one ends only if its token is smaller too.
    pub(super) fn fence_ahead(self, highest: u64, step: &mut Step<'_>) -> Self {
        let is_leading_above = matches!(&self, Self::Leading(leading) if leading.lease.token >= highest);
        if is_leading_above {
            return self;
        }
        if highest > step.floor.token {
            step.floor.note_term(highest);
            step.floor.raise = RaiseState::Due;
        }
        step.requests.highest_token = step.requests.highest_token.max(highest);

        // Without the pause, two groups that share a fence would reject each other's terms as fast as they can.
        if matches!(self, Self::Leading(_)) { self.step_down(step.timing.wait, step) } else { self }
    }

    /// Sends a raise that is due, ahead of any other request. It does not wait for a clean-up, which may never end.
    pub(super) fn raise_floor_if_due(&self, step: &mut Step<'_>) {
        let can_send = step.requests.is_idle() && !step.candidacy.is_stop_overdue(step.now);
        if step.floor.raise != RaiseState::Due || !can_send {
            return;
        }
        match self {
            // A renewal waits behind it.
            Self::Releasing(releasing) if releasing.renews_for_job() => {
                step.raise_floor(step.timing.look_limit());
            }
            Self::Releasing(_) | Self::Following(_) => step.raise_floor(step.timing.call_limit),
            Self::Leading(_) | Self::Stopped => {}
        }
    }

    /// Handles the answer to a raise. A permanent error or a refused login is not retried, so it cannot hold a release back.
    pub(super) fn raise_answered(self, result: Result<Answer, CallError>, step: &mut Step<'_>) -> Self {
        let can_retry = result.as_ref().is_err_and(|error| !error.needs_long_pause());
        // Otherwise the floor has risen again meanwhile.
        if step.floor.raise == RaiseState::InFlight {
            step.floor.raise = if can_retry { RaiseState::Failed } else { RaiseState::NotNeeded };
        }

        match (self, result) {
            (phase, Ok(_)) => phase,
            (Self::Releasing(releasing), Err(error)) if can_retry && releasing.may_hold_lease() => {
                releasing.release_failed(error, step)
            }
            (phase, Err(error)) => {
                step.report(Operation::Resign, error);
                phase
            }
        }
    }
}
