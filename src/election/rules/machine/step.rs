//! What a phase works with while it handles one input.

use std::time::Duration;

use super::{
    Candidacy, Effect, Floor, KnownLeader, Machine, Moment, Phase, Ranking, Requests, UnreleasedLease,
    UserCodeState,
};
use crate::base::Instant;
use crate::election::model::{Action, InstanceId, Operation, Timing};
use crate::redis::{CallError, Outcome};

/// One call of [`Machine::handle`]: its arguments, and all of the machine except its phase.
pub(super) struct Step<'a> {
    pub(super) now: Instant,
    /// This input's random number, uniform in 0..1. The driver draws it, so that the machine stays deterministic.
    dice: f64,
    pub(super) job: UserCodeState,
    effects: &'a mut Vec<Effect>,

    pub(super) id: &'a InstanceId,
    pub(super) timing: &'a Timing,
    pub(super) is_shard: bool,
    pub(super) requests: &'a mut Requests,
    pub(super) candidacy: &'a mut Candidacy,
    pub(super) ranking: &'a mut Ranking,
    pub(super) leader: &'a mut KnownLeader,
    pub(super) floor: &'a mut Floor,
}

impl<'a> Step<'a> {
    pub(super) fn new(
        machine: &'a mut Machine,
        now: Moment,
        job: UserCodeState,
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        Self {
            now: now.at,
            dice: now.dice,
            job,
            effects,
            id: &machine.id,
            timing: &machine.timing,
            is_shard: machine.is_shard,
            requests: &mut machine.requests,
            candidacy: &mut machine.candidacy,
            ranking: &mut machine.ranking,
            leader: &mut machine.leader,
            floor: &mut machine.floor,
        }
    }

    pub(super) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Asks the driver to send a request to the store, and to give it up at `until`.
    pub(super) fn send(&mut self, action: Action, until: Instant) {
        let op = self.requests.begin(action, self.now);
        self.emit(Effect::Send { op, action, until });
    }

    /// Whether a request would offer the job's progress, which the store may have lost.
    pub(super) fn has_offer(&self) -> bool {
        self.job.knows_progress && self.requests.latest_term.is_some()
    }

    /// When an offer must be repeated, to be ahead of any win after a loss of data. A flush parks the lease for a ttl. After a
    /// slow restart, the standbys may wait for only a quarter of that.
    pub(super) fn next_offer_at(&self) -> Instant {
        let offers_per_ttl = if self.ranking.last_outage.is_recent(self.now) { 8 } else { 2 };
        self.now + self.timing.ttl / offers_per_ttl
    }

    /// Reports a failed request. One that was never sent counts as a failure to connect.
    pub(super) fn report(&mut self, operation: Operation, error: CallError) {
        let operation = if error.outcome() == Outcome::NotSent { Operation::Connect } else { operation };
        self.emit(Effect::Failed { operation, error });
    }

    /// Ends the election, without waiting for a request in flight. `unreleased` is a lease that is left to expire, which
    /// `stop()` returns as its error.
    pub(super) fn finish_stop(&mut self, unreleased: Option<UnreleasedLease>) -> Phase {
        self.requests.abandon();
        self.emit(Effect::ReleaseFinished { unreleased });
        self.emit(Effect::Stopped);
        Phase::Stopped
    }

    pub(super) fn random_up_to(&self, longest: Duration) -> Duration {
        longest.mul_f64(self.dice)
    }

    /// A random delay, so that instances do not all send at the same time.
    pub(super) fn jitter(&self) -> Duration {
        self.random_up_to(self.timing.jitter)
    }

    /// A jitter that tends to be short, for use while nobody leads. Squaring the random number puts half of the results
    /// into the first quarter of the range.
    pub(super) fn short_jitter(&self) -> Duration {
        self.timing.jitter.mul_f64(self.dice * self.dice)
    }
}
