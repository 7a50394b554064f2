//! The rules of one election, as a state machine without I/O, clock, thread, randomness or log.
//!
//! The driver gives it every [`Input`] together with the time and the [`UserCodeState`]. It answers with [`Effect`]s: requests to
//! the store and events for the user. All rules about time and order are here, so all of them are tested in virtual time.
//!
//! ```text
//!             won in time              step down, stop, lost, expired,
//!        ┌──────────────────┐          renewal error, the job returned, failed or hangs
//!        │                  ▼              │
//!  ┌───────────┐       ┌─────────┐         │   ┌───────────┐  stopping   ┌─────────┐
//! ─▶ Following │       │ Leading │─────────┴──▶│ Releasing │────────────▶│ Stopped │
//!  └───────────┘       └─────────┘             └───────────┘             └─────────┘
//!     ▲     │  won too late, or while stopping    ▲    │
//!     │     └─────────────────────────────────────┘    │  the last guard is dropped, and the lease
//!     └────────────────────────────────────────────────┘  is released, lost or left to expire
//! ```
//!
//! Each phase has a file, which reads from top to bottom:
//!
//! - [`following`] **acquires** the lease.
//! - [`leading`] **renews** it.
//! - [`releasing`] **releases** it.
//!
//! The last two share the lease, with its deadline and its renewal, in [`own_lease`].
//!
//! A method that can end its phase takes it by value, and returns the next [`Phase`]. Everything else is in the [`Step`].
//!
//! You can skip the other files at first. [`messages`] declares the inputs and effects, and [`commands`] carries out a
//! step-down or a stop. [`requests`], [`candidacy`], [`known_leader`] and [`floor`] have the state that outlasts a phase.

mod candidacy;
mod commands;
mod floor;
mod following;
mod known_leader;
mod leading;
mod messages;
mod own_lease;
#[cfg(test)]
mod properties;
mod releasing;
mod requests;
mod step;
#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use super::succession::Ranking;
use crate::base::Instant;
use crate::election::model::{Action, Answer, InstanceId, Timing};
use crate::redis::CallError;
use candidacy::Candidacy;
use floor::Floor;
use following::Following;
use known_leader::KnownLeader;
use leading::Leading;
pub(crate) use messages::{
    Effect, ElectionActivity, Input, Moment, Participant, UnreleasedLease, UserCodeState,
};
use releasing::Releasing;
use requests::Requests;
use step::Step;

/// One election of one instance.
#[derive(Debug)]
pub(crate) struct Machine {
    id: InstanceId,
    timing: Timing,
    is_shard: bool,
    phase: Phase,
    requests: Requests,
    candidacy: Candidacy,
    ranking: Ranking,
    leader: KnownLeader,
    floor: Floor,
}

#[derive(Debug)]
enum Phase {
    Following(Following),
    Leading(Leading),
    Releasing(Releasing),
    Stopped,
}

impl Machine {
    /// A new election, in which this instance follows. Its first request is delayed by a random part of the jitter.
    pub(crate) fn new(id: InstanceId, timing: Timing, participant: Participant, now: Moment) -> Self {
        let random_fraction = now.dice;
        let first_request_at = now.at + timing.jitter.mul_f64(random_fraction);
        Self {
            id,
            timing,
            is_shard: matches!(participant, Participant::Shard { .. }),
            phase: Phase::Following(Following::new(first_request_at)),
            // The store refuses attempt numbers that do not grow, and a shard may have had an earlier election.
            requests: Requests::new(participant.last_attempt()),
            candidacy: Candidacy::new(participant.starts_as_candidate(), now.at),
            ranking: Ranking::new(participant.priority()),
            leader: KnownLeader::default(),
            floor: Floor::default(),
        }
    }

    /// Takes one input, and appends the effects that follow from it. Nothing else changes the machine.
    ///
    /// `job` says what the user's code is doing at this moment.
    pub(crate) fn handle(
        &mut self,
        now: Moment,
        job: UserCodeState,
        input: Input,
        effects: &mut Vec<Effect>,
    ) {
        // `Stopped` is only a placeholder, so that the phase can be passed by value.
        let mut phase = mem::replace(&mut self.phase, Phase::Stopped);
        let step = &mut Step::new(self, now, job, effects);

        // The deadline comes first: an answer that arrives after it renews nothing.
        if let Phase::Leading(leading) = phase {
            phase = leading.check_deadlines(step);
        }

        phase = phase.handle(input, step);
        // Checked here, so that it covers every way in which a term can end.
        if !matches!(phase, Phase::Leading(_)) {
            step.stop_naming_self_as_leader();
        }

        // Any input may have made a request due.
        phase.raise_floor_if_due(step);
        self.phase = phase.advance(step);
    }

    /// When the next [`Input::Tick`] is due, if no other input comes before. During a stop, that is no later than the
    /// stop's deadline.
    pub(crate) fn wake_at(&self) -> Instant {
        let due_at = match &self.phase {
            Phase::Following(following) => following.wake_at(&self.requests),
            Phase::Leading(leading) => leading.wake_at(&self.requests),
            Phase::Releasing(releasing) => releasing.wake_at(&self.requests),
            Phase::Stopped => return Instant::NEVER,
        };
        self.candidacy.cap_at_stop(due_at)
    }

    pub(crate) fn is_leading(&self) -> bool {
        matches!(self.phase, Phase::Leading(_))
    }

    /// Whether the user's code may still be running for the latest term, so that no release is due yet.
    pub(crate) fn is_in_use(&self) -> bool {
        match &self.phase {
            Phase::Leading(_) => true,
            Phase::Releasing(releasing) => releasing.is_cleaning_up(),
            Phase::Following(_) | Phase::Stopped => false,
        }
    }

    /// Whether the user's code may be running under a lease that this instance still renews. If so, the driver treats an
    /// outage as urgent: the store may return without the lease.
    pub(crate) fn relies_on_lease(&self) -> bool {
        match &self.phase {
            Phase::Leading(_) => true,
            Phase::Releasing(releasing) => releasing.renews_for_job(),
            Phase::Following(_) | Phase::Stopped => false,
        }
    }

    /// Whether this instance neither holds a lease nor has a request in flight that may win one. A step-down is complete
    /// only then.
    pub(crate) fn holds_no_lease(&self) -> bool {
        matches!(self.phase, Phase::Following(_) | Phase::Stopped) && !self.requests.is_acquiring()
    }

    /// Whether the last answer stays the same until a person acts: a permission is missing, or the lease has no expiry.
    pub(crate) fn needs_intervention(&self) -> bool {
        self.requests.needs_intervention()
    }

    /// What this instance is doing about the lease. Shards are balanced by it.
    pub(crate) fn activity(&self, now: Instant) -> ElectionActivity {
        match &self.phase {
            Phase::Following(_) if self.requests.is_acquiring() => ElectionActivity::Contending,
            // A release may still be due, so the balancer must not forget this shard yet.
            Phase::Following(following) if following.may_have_won => ElectionActivity::Contending,
            Phase::Following(_) => self.candidacy.activity(now),
            Phase::Leading(_) => ElectionActivity::Holding,
            Phase::Releasing(releasing) => releasing.activity(),
            Phase::Stopped => ElectionActivity::Idle,
        }
    }

    /// The token of this instance's last win, until another term has begun. That long, its requests carry the job's progress.
    pub(crate) fn latest_term(&self) -> Option<u64> {
        self.requests.latest_term
    }

    /// Whether a release notification with this token says nothing new: this instance sent it, or has led since.
    pub(crate) fn is_outdated(&self, token: u64) -> bool {
        self.requests.has_won_since(token)
    }
}

impl Phase {
    /// Reacts to an input, and returns the next phase. It sends no request: [`advance`](Self::advance) does that next.
    fn handle(self, input: Input, step: &mut Step<'_>) -> Self {
        match input {
            Input::Tick => self,
            Input::Answer { op, result } => self.answered(op, result, step),
            Input::ReleaseNotified { token } => self.release_notified(token, step),
            Input::NamedSuccessor { token } => self.named_successor(token, step),
            Input::StepDown { pause } => self.step_down(pause, step),
            Input::StepDownFailed { pause } => self.step_down_failed(pause, step),
            Input::SetCandidate(is_candidate) => self.set_candidate(is_candidate, step),
            Input::SetBlocked(is_blocked) => self.set_blocked(is_blocked, step),
            Input::FenceAhead { highest } => self.fence_ahead(highest, step),
            Input::Stop => self.stop(step),
            Input::OutageEnded => {
                step.ranking.last_outage.ended(step.now, step.timing);
                self
            }
            // The other inputs concern only the present phase.
            input => match self {
                Self::Following(following) => following.handle(&input, step),
                Self::Leading(leading) => leading.handle(&input, step),
                Self::Releasing(releasing) => releasing.handle(&input, step),
                Self::Stopped => Self::Stopped,
            },
        }
    }

    /// Does whatever is due now, such as sending the next request.
    fn advance(self, step: &mut Step<'_>) -> Self {
        match self {
            Self::Following(following) => following.advance(step),
            Self::Leading(leading) => leading.advance(step),
            Self::Releasing(releasing) => releasing.advance(step),
            Self::Stopped => Self::Stopped,
        }
    }

    /// Passes the result of request number `op` to the present phase. Ignores it if that request is not in flight.
    fn answered(self, op: u64, result: Result<Answer, CallError>, step: &mut Step<'_>) -> Self {
        let Some(request) = step.requests.finish(op, &result) else { return self };
        // Track outages, because an instance that returns from one waits for standbys with a higher priority.
        match result {
            Ok(_) => step.ranking.last_outage.call_succeeded(step.now),
            Err(_) => step.ranking.last_outage.call_failed(request.sent_at, step.timing),
        }

        if matches!(request.action, Action::RaiseFloor { .. }) {
            return self.raise_answered(result, step);
        }
        // A renewal that finds an earlier term's lease is followed by a restore, which may replace that.
        if let Ok(Answer::Held(lease)) = &result
            && !matches!(request.action, Action::Renew { .. })
        {
            step.compare_with_floor(lease, request.sent_at);
            if lease.holder != *step.id {
                step.requests.note_other_holder(request.action, lease.token);
            }
        }

        match self {
            Self::Following(following) => following.answered(&request, result, step),
            // A leader only renews and restores.
            Self::Leading(leading) => leading.renewal_answered(&request, result, step),
            Self::Releasing(releasing) => releasing.answered(&request, result, step),
            Self::Stopped => Self::Stopped,
        }
    }

    /// Handles the notification that the term with this token has released the lease: a follower tries to win it.
    fn release_notified(mut self, token: u64, step: &mut Step<'_>) -> Self {
        step.leader.note_release(token);

        // After trouble with the store, this instance waits out a *cooldown* to let another instance lead first. Only
        // the release of a later term shows that one has.
        let is_own_or_older_term = step.requests.has_won_since(token);
        if !is_own_or_older_term {
            step.candidacy.end_cooldown(step.now);
            self.ask_again(step.short_jitter(), step);
        }
        self
    }

    /// Handles the notification that the lease is free, and that the store has chosen this instance to lead next. It
    /// tries without jitter, to get ahead of the other followers.
    ///
    /// An old token does not make this notification outdated: the last leader may have run the Go version, whose terms
    /// have no token of their own.
    fn named_successor(mut self, token: u64, step: &mut Step<'_>) -> Self {
        step.leader.note_release(token);
        step.candidacy.end_cooldown(step.now);
        self.ask_again(Duration::ZERO, step);
        self
    }

    /// Brings a follower's next request forward, because it may now be able to win. Does nothing in other phases.
    fn ask_again(&mut self, jitter: Duration, step: &Step<'_>) {
        if let Self::Following(following) = self {
            following.ask_again(jitter, step);
        }
    }
}
