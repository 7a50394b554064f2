//! A follower tries to **acquire** the lease. If another instance holds it, the next attempt comes when that lease expires
//! or is released. While a follower may not contend, it only *looks* who leads.
//!
//! A follower may not contend if it is not a candidate, or during a *pause* or a *cooldown*: the waits after its own term
//! that give the other instances a chance. See [`Candidacy`](super::Candidacy).
//!
//! A former leader's requests *offer* its job's progress, until another term begins. They come often enough to be ahead of
//! any win after a loss of data, since that parks the lease.
//!
//! A *shard* is one of several leases that a *balancer* spreads over the instances. Each has its own election, and the
//! balancer decides when this instance is a candidate in it.

use std::mem;
use std::time::Duration;

use super::own_lease::OwnLease;
use super::requests::{RequestInFlight, Requests};
use super::{Effect, Input, Leading, Phase, Releasing, Step};
use crate::base::Instant;
use crate::election::model::{Action, Answer, HeldLease, Operation};
use crate::redis::{CallError, ErrorClass, Outcome};

/// How long a follower that may not contend gives the others to win a free lease, before it looks who has it.
const TIME_TO_WIN: Duration = Duration::from_millis(25);
/// Redis deletes a lease one millisecond after its PTTL has reached 0. An earlier attempt loses.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// Successive terms do not explain a token that is this far ahead of the store's time.
const FAR_AHEAD: Duration = Duration::from_secs(24 * 60 * 60);
/// A shard that wants a lease asks for it at least this many times per ttl.
const SHARD_ATTEMPTS_PER_TTL: u32 = 5;
/// An attempt that is this much later than the jitter and the clocks explain has hung on its way.
const LATE_ATTEMPT: Duration = Duration::from_millis(100);
/// A follower asks this many times per ttl while the lease is parked. It then soon sees a lease that was put
/// back, and a full cache does not evict the record that says how long to wait.
const PARKED_ATTEMPTS_PER_TTL: u32 = 8;

#[derive(Debug)]
pub(super) struct Following {
    /// When to send the next attempt or look.
    ask_at: Instant,
    /// An attempt was not answered, and may have won the lease.
    pub(super) may_have_won: bool,
    /// Whether the last answer has timed the next attempt for the lease's expiry.
    is_timed: bool,
    /// Whether a stop has sent its last offer.
    has_offered_at_stop: bool,
    /// The token of a lease that has expired in an outage. Its release replaces the next look, since the standbys would
    /// otherwise wait for a job that has ended.
    unreleased: Option<u64>,
    meanwhile: Meanwhile,
}

/// What has happened since the request in flight was sent. The store may have answered before that, so the answer may be
/// out of date when it arrives.
#[derive(Clone, Copy, Debug, Default)]
struct Meanwhile {
    /// The lease was released, or this instance was allowed to contend again.
    has_new_chance: bool,
    /// Notifications were restored, so one may have been missed.
    has_reconnected: bool,
}

/// Acquiring the lease.
impl Following {
    pub(super) fn new(ask_at: Instant) -> Self {
        Self {
            ask_at,
            may_have_won: false,
            is_timed: false,
            has_offered_at_stop: false,
            unreleased: None,
            meanwhile: Meanwhile::default(),
        }
    }

    /// When the next request is due. Never while one is in flight.
    pub(super) fn wake_at(&self, requests: &Requests) -> Instant {
        requests.if_idle(self.ask_at)
    }

    /// Sends the next request if it is due, or completes a stop. Begins a release instead if this instance may have won
    /// a lease that it no longer wants.
    pub(super) fn advance(mut self, step: &mut Step<'_>) -> Phase {
        // A stop waits, up to its deadline, while an attempt may have won a lease that must be released.
        let may_hold_lease = self.may_have_won || step.requests.is_acquiring();
        let is_ending = step.candidacy.is_stopping() && !may_hold_lease && !step.floor.is_being_raised();
        // So it does for a last offer. A request in flight carries one.
        self.has_offered_at_stop |= step.candidacy.is_stopping() && !step.requests.is_idle();
        let is_offering = step.has_offer() && !(self.has_offered_at_stop && step.requests.is_idle());
        let can_stop = is_ending && !is_offering;
        if can_stop || step.candidacy.is_stop_overdue(step.now) {
            return step.finish_stop(None);
        }
        if !step.requests.is_idle() {
            return Phase::Following(self);
        }
        if is_ending {
            self.has_offered_at_stop = true;
            step.send(Action::Look, step.candidacy.cap_at_stop(step.now + step.timing.look_limit()));
            return Phase::Following(self);
        }
        // An unanswered attempt may have won a lease, which would keep the others out until it expires.
        if self.may_have_won && !step.candidacy.wants_lease(step.now) {
            return Releasing::after_unanswered_attempt(step).advance(step);
        }

        if step.now >= self.ask_at {
            if step.now >= step.candidacy.contends_from() {
                self.acquire(step);
            } else {
                self.look_or_wait(step);
            }
        }
        Phase::Following(self)
    }

    /// Sends an attempt to win the lease, with a token above `floor`.
    ///
    /// If the attempt loses, the store records this instance as a standby that asks again within `wait`. `rank` and
    /// `after_outage` let the store keep a free lease for a better standby, which may still be reconnecting.
    fn acquire(&self, step: &mut Step<'_>) {
        let drift = step.timing.ttl.min(step.timing.wait) / 50;
        let action = Action::Acquire {
            attempt: step.requests.next_attempt(),
            floor: step.requests.highest_token,
            wait: step.timing.wait,
            rank: step.ranking.rank(step.now),
            after_outage: step.ranking.last_outage.is_recent(step.now),
            seen_ttl: step.requests.seen_ttl,
            late_after: self.is_timed.then_some(step.timing.jitter + drift + LATE_ATTEMPT),
        };
        step.send(action, step.now + step.timing.call_limit);
    }

    /// Handles the answer to an attempt or a look. Unless the lease was won, this plans the next request.
    pub(super) fn answered(
        mut self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        let sent_at = request.sent_at;
        let meanwhile = mem::take(&mut self.meanwhile);
        // A shard's attempts end when the balancer says so, and not with the lease.
        self.is_timed = !step.is_shard && matches!(&result, Ok(Answer::Held(lease)) if !lease.is_parked());
        if !result.as_ref().is_err_and(CallError::found_no_server) {
            self.unreleased = None;
        }
        if !matches!(request.action, Action::Acquire { .. }) {
            self.look_answered(sent_at, result, meanwhile, step);
            return Phase::Following(self);
        }

        match result {
            Ok(Answer::Won { token, ahead }) => {
                // Tokens follow the store's clock, and `ahead` is how far this one is ahead of it. A large gap shows
                // that a clock was once wrong. It is only logged.
                if ahead > FAR_AHEAD {
                    step.emit(Effect::TokenFarAhead { token, by: ahead });
                }
                return Self::won(sent_at, token, meanwhile, step);
            }
            Ok(Answer::Held(lease)) => self.found_held(sent_at, lease, meanwhile, step),
            Ok(answer) => self.attempt_failed(unexpected(&answer), step),
            Err(error) => self.attempt_failed(error, step),
        }
        Phase::Following(self)
    }

    /// Begins a term. A win that comes too late, or is no longer wanted, is released without telling any listener.
    fn won(sent_at: Instant, token: u64, meanwhile: Meanwhile, step: &mut Step<'_>) -> Phase {
        step.requests.note_win(token);
        step.candidacy.reset_backoff();

        let mut lease = OwnLease::won(token, sent_at, step);
        let is_too_late = step.now >= lease.deadline();
        let is_above_floor = step.floor.admit_win(token);
        if is_too_late || !is_above_floor || !step.candidacy.wants_lease(step.now) {
            return Phase::Releasing(Releasing::without_term(lease, step.now));
        }

        step.floor.note_term(token);
        // A reconnect can mean a failover, and the new primary may lack this win. An early renewal finds out.
        if meanwhile.has_reconnected {
            lease.verify_after(sent_at, step.timing);
        }
        Phase::Leading(Leading::begin(lease, step))
    }

    /// Handles an attempt that found the lease held, and notes who leads. Plans the next attempt for the lease's
    /// expiry, or sooner if the lease may be free before that. For example, `meanwhile` may say that the lease was
    /// released while this attempt was in flight.
    fn found_held(&mut self, sent_at: Instant, lease: HeldLease, meanwhile: Meanwhile, step: &mut Step<'_>) {
        // An attempt also wins if this instance already holds the lease, so no earlier attempt has left it one.
        self.may_have_won = false;

        let mut retry_at =
            if meanwhile.outdates_answer(step) { step.now } else { retry_time(&lease, sent_at, step) };
        if lease.is_lost() {
            retry_at = retry_at.min(sent_at + step.timing.ttl / PARKED_ATTEMPTS_PER_TTL);
        }
        if must_poll(step) {
            // No notification announces the release of a shard, so ask at growing intervals.
            retry_at = retry_at.min(step.now + grow_backoff(step));
        } else {
            step.candidacy.reset_backoff();
        }
        self.plan_request(retry_at + step.jitter(), step);
        step.note_holder(Operation::Acquire, Answer::Held(lease));
    }

    /// Reports a failed attempt, and plans the next one.
    fn attempt_failed(&mut self, error: CallError, step: &mut Step<'_>) {
        // The store may have run the attempt, with only its reply lost.
        if error.outcome() == Outcome::Unknown {
            self.may_have_won = true;
        }
        self.back_off(&error, step);
        step.report(Operation::Acquire, error);
    }

    /// Plans the next request after a failed one. A permanent error or a refused login is retried only
    /// after `wait`, the longest time between two attempts.
    fn back_off(&mut self, error: &CallError, step: &mut Step<'_>) {
        let backoff = grow_backoff(step);
        let delay = if error.needs_long_pause() { step.timing.wait } else { step.random_up_to(backoff) };
        self.plan_request(step.now + delay, step);
    }

    /// Plans the next request for `at`, unless it is needed sooner.
    fn plan_request(&mut self, at: Instant, step: &Step<'_>) {
        self.ask_at = cap_request_time(at, step);
    }
}

/// Reacting to a release.
impl Following {
    /// Follows again after this instance's own release, and plans the first request.
    ///
    /// A `retry_at` in the future means that another instance holds the lease, and says when to ask again. Any other
    /// `retry_at` means that the lease is presumably free.
    pub(super) fn after_release(retry_at: Instant, unreleased: Option<u64>, step: &Step<'_>) -> Self {
        let is_held_by_another = retry_at > step.now;
        let ask_at = if is_held_by_another {
            retry_at + step.jitter()
        } else if step.is_shard && step.now >= step.candidacy.contends_from() {
            // The shard is still assigned to this instance, so there is no rival to avoid, and a run may be waiting.
            step.now
        } else {
            earliest_request(step) + step.short_jitter()
        };
        Self { unreleased, ..Self::new(cap_request_time(ask_at, step)) }
    }

    /// Brings the next request forward, because the lease was released or this instance may contend again.
    pub(super) fn ask_again(&mut self, jitter: Duration, step: &Step<'_>) {
        self.ask_at = self.ask_at.min(earliest_request(step) + jitter);
        // A request in flight may still answer "held", which must not put the next one off until that lease's expiry.
        if !step.requests.is_idle() {
            self.meanwhile.has_new_chance = true;
        }
    }

    /// Once notifications are restored, a follower asks the store, since it may have missed a release. No other input
    /// that gets here concerns a follower.
    pub(super) fn handle(mut self, input: &Input, step: &Step<'_>) -> Phase {
        if matches!(input, Input::NotificationsRestored) {
            // Asking early is pointless while a person has to fix something, such as a missing permission.
            if !step.requests.needs_intervention() {
                self.ask_at = self.ask_at.min(earliest_request(step) + step.short_jitter());
            }
            // The answer to a request in flight may be older than the missed release.
            if !step.requests.is_idle() {
                self.meanwhile.has_reconnected = true;
            }
        }
        Phase::Following(self)
    }
}

/// Keeping track of the leader while this instance may not contend.
impl Following {
    /// Asks the store who leads, so that an instance that may not contend can still tell its user. If the answer would be
    /// of no use, only sets the time of the next tick.
    fn look_or_wait(&mut self, step: &mut Step<'_>) {
        let contends_from = step.candidacy.contends_from();
        if step.is_shard && !step.has_offer() && self.unreleased.is_none() {
            self.ask_at = end_of_shards_pause(step);
        } else if step.now + TIME_TO_WIN >= contends_from {
            // This instance may contend within moments, and the answer to that attempt will say who leads.
            self.ask_at = contends_from;
        } else {
            let action = self.unreleased.map_or(Action::Look, |token| Action::Release { token });
            step.send(action, step.now + step.timing.look_limit());
        }
    }

    /// Handles the answer to a *look*, which only asks who leads. Notes the leader, and plans the next request for when
    /// the leader may have changed. `meanwhile` says what has happened while the look was in flight.
    fn look_answered(
        &mut self,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        meanwhile: Meanwhile,
        step: &mut Step<'_>,
    ) {
        // A shard looks only for the sake of its offer or its release. Its holder is the balancer's business.
        if step.is_shard {
            let is_due = meanwhile.outdates_answer(step) || step.now >= step.candidacy.contends_from();
            let next_look = step.next_offer_at();
            self.ask_at = if is_due { step.now } else { next_look.min(end_of_shards_pause(step)) };
            return;
        }

        let answer = match result {
            Ok(answer) => answer,
            // Expired credentials are being replaced, which can outlast a look's timeout. That is not worth a report.
            Err(error) if error.is_during_refresh() => return self.back_off(&error, step),
            Err(error) => {
                self.back_off(&error, step);
                return step.report(Operation::Look, error);
            }
        };

        let ask_at = if meanwhile.outdates_answer(step) {
            // The lease may have been released while the look was in flight.
            earliest_request(step) + step.short_jitter()
        } else if let Answer::Held(lease) = &answer
            // Its leader may put a lost lease back at any moment.
            && !lease.is_lost()
        {
            retry_time(lease, sent_at, step) + step.jitter()
        } else if !step.candidacy.is_candidate {
            // The lease is free, and this instance only watches for the next leader.
            step.now + Self::grow_vacancy_delay(step)
        } else if step.now >= step.candidacy.contends_from() {
            // The lease is free, and this candidate's pause is over.
            step.now
        } else {
            // The lease is free, but this candidate must wait. `plan_request` caps this at the end of its pause.
            step.now + step.timing.wait
        };
        step.candidacy.reset_backoff();
        self.plan_request(ask_at, step);
        step.note_holder(Operation::Look, answer);
    }

    /// Counts a look that has found no leader, and returns how long to wait before the next one.
    ///
    /// Nothing announces a win, and a successor usually wins within moments. So the delay starts short, and doubles.
    fn grow_vacancy_delay(step: &mut Step<'_>) -> Duration {
        // The limit of 30 only keeps the shift from overflowing.
        let delay = TIME_TO_WIN.saturating_mul(1 << step.leader.vacant_looks.min(30));
        step.leader.vacant_looks = step.leader.vacant_looks.saturating_add(1);
        delay.min(step.timing.wait).min(step.timing.renewal_interval())
    }
}

impl Meanwhile {
    /// Whether asking again at once may get a better answer than the one that has just come. A reconnect alone does not
    /// help with a problem that a person has to fix.
    fn outdates_answer(self, step: &Step<'_>) -> bool {
        self.has_new_chance || (self.has_reconnected && !step.requests.needs_intervention())
    }
}

/// When to ask again about another instance's lease: at its expiry, or after the longest delay if that is earlier.
///
/// The remaining time counts from when the last request was sent. So if the next one travels as fast, it reaches the store
/// just as the lease ends.
pub(super) fn retry_time(lease: &HeldLease, sent_at: Instant, step: &Step<'_>) -> Instant {
    let remaining = lease.remaining.unwrap_or(Duration::MAX).saturating_add(EXPIRY_STEP);
    let retry_at = sent_at + remaining.min(longest_delay(step));
    retry_at.max(step.now)
}

/// Returns `ask_at`, or an earlier time if an offer is due, or a pause or cooldown ends so that this instance may contend.
fn cap_request_time(mut ask_at: Instant, step: &Step<'_>) -> Instant {
    if step.has_offer() && !step.requests.needs_intervention() {
        ask_at = ask_at.min(step.next_offer_at());
    }
    let contends_from = step.candidacy.contends_from();
    if step.now < contends_from { ask_at.min(contends_from + step.jitter()) } else { ask_at }
}

/// When a shard needs a tick, to tell the balancer that its pause is over. That holds for a non-candidate too, which then
/// waits for `ask_again`.
fn end_of_shards_pause(step: &Step<'_>) -> Instant {
    let resumes_at = step.candidacy.resumes_at();
    if step.now < resumes_at { resumes_at } else { Instant::NEVER }
}

/// When to ask about a free lease: now if this instance may contend, and otherwise once another has had time to win.
fn earliest_request(step: &Step<'_>) -> Instant {
    if step.now >= step.candidacy.contends_from() { step.now } else { step.now + TIME_TO_WIN }
}

/// Counts an unsuccessful request, and returns how long to wait before the next one. The wait doubles with each call, up
/// to the longest time between two attempts.
fn grow_backoff(step: &mut Step<'_>) -> Duration {
    step.candidacy.grow_backoff().min(longest_delay(step))
}

/// The longest time between two attempts: the user's `wait`, or less for a shard that polls for a release.
fn longest_delay(step: &Step<'_>) -> Duration {
    let timing = step.timing;
    if must_poll(step) { timing.wait.min(timing.ttl / SHARD_ATTEMPTS_PER_TTL) } else { timing.wait }
}

/// Whether to ask often, instead of waiting for the lease to expire. A shard must, because its last holder usually gives
/// it up within moments, and no notification says so. Polling stops while a person has to fix something, such as a
/// missing permission.
fn must_poll(step: &Step<'_>) -> bool {
    step.is_shard && !step.requests.needs_intervention()
}

/// The error for an answer to an acquire that says neither "won" nor "held".
fn unexpected(answer: &Answer) -> CallError {
    let message = match answer {
        Answer::Outdated => "the store has answered a later attempt of this instance already",
        _ => "the store's answer does not fit an acquire",
    };
    CallError::new(Outcome::Refused, ErrorClass::Transient, message)
}
