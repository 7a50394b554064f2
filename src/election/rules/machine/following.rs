//! A follower tries to **acquire** the lease. If another instance holds it, the next attempt comes when that lease expires
//! or is released. While a follower may not contend, it only *looks* who leads.

use std::mem;
use std::time::Duration;

use super::requests::{Requests, SentRequest};
use super::{Effect, Input, Leading, Phase, Releasing, Step, leading};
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

#[derive(Debug)]
pub(super) struct Following {
    /// When to send the next attempt or look.
    ask_at: Instant,
    /// An attempt was not answered, and may have won the lease.
    may_have_won: bool,
    meanwhile: Meanwhile,
}

/// What has happened since the request in flight was sent.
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
        Self { ask_at, may_have_won: false, meanwhile: Meanwhile::default() }
    }

    pub(super) fn wake_at(&self, requests: &Requests) -> Instant {
        requests.if_idle(self.ask_at)
    }

    /// Sends the next request if it is due, or completes a stop.
    pub(super) fn advance(mut self, step: &mut Step<'_>) -> Phase {
        let may_hold_lease = self.may_have_won || step.requests.is_acquiring();
        let can_stop = step.candidacy.is_stopping() && !may_hold_lease;
        if can_stop || step.candidacy.is_stop_overdue(step.now) {
            return step.finish_stop(None);
        }
        if !step.requests.is_idle() {
            return Phase::Following(self);
        }
        // An unanswered attempt may have won a lease, which would keep the others out until it expires.
        if self.may_have_won && !step.candidacy.wants_lease(step.now) {
            return Releasing::after_unanswered_attempt(step).advance(step);
        }

        if step.now >= self.ask_at {
            if step.now >= step.candidacy.contends_from() {
                Self::acquire(step);
            } else {
                self.look_or_wait(step);
            }
        }
        Phase::Following(self)
    }

    fn acquire(step: &mut Step<'_>) {
        let action = Action::Acquire {
            attempt: step.requests.next_attempt(),
            floor: step.requests.highest_token,
            wait: step.timing.wait,
            rank: step.ranking.rank(step.now),
            after_outage: step.ranking.last_outage.is_recent(step.now),
        };
        step.send(action, step.now + step.timing.call_limit);
    }

    /// Takes the answer to an attempt or a look.
    pub(super) fn answered(
        mut self,
        request: &SentRequest,
        result: Result<Answer, CallError>,
        step: &mut Step<'_>,
    ) -> Phase {
        let sent_at = request.sent_at;
        let meanwhile = mem::take(&mut self.meanwhile);
        match result {
            _ if request.action == Action::Look => self.look_answered(sent_at, result, meanwhile, step),
            Ok(Answer::Won { token, ahead }) => {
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

        let is_too_late = step.now >= leading::deadline(sent_at, step.timing);
        if is_too_late || !step.candidacy.wants_lease(step.now) {
            return Phase::Releasing(Releasing::without_term(token, step.now, sent_at + step.timing.ttl));
        }

        let mut leading = Leading::begin(token, sent_at, step);
        // The win may have come from a primary that has been replaced since.
        if meanwhile.has_reconnected {
            leading.verify_after(sent_at, step.timing);
        }
        Phase::Leading(leading)
    }

    /// Somebody else holds the lease. Plans the next attempt for its expiry.
    fn found_held(&mut self, sent_at: Instant, lease: HeldLease, meanwhile: Meanwhile, step: &mut Step<'_>) {
        self.may_have_won = false;

        let mut retry_at =
            if meanwhile.outdates_answer(step) { step.now } else { retry_time(&lease, sent_at, step) };
        if must_poll(step) {
            retry_at = retry_at.min(step.now + next_backoff(step));
        } else {
            step.candidacy.reset_backoff();
        }
        self.plan_request(retry_at + step.jitter(), step);
        step.note_holder(Operation::Acquire, Answer::Held(lease));
    }

    fn attempt_failed(&mut self, error: CallError, step: &mut Step<'_>) {
        if error.outcome() == Outcome::Unknown {
            self.may_have_won = true;
        }
        self.back_off(&error, step);
        step.report(Operation::Acquire, error);
    }

    /// Plans the next request after a failed one.
    fn back_off(&mut self, error: &CallError, step: &mut Step<'_>) {
        let backoff = next_backoff(step);
        let delay = match error.class() {
            ErrorClass::Permanent => step.timing.wait,
            ErrorClass::Transient | ErrorClass::WrongNode => step.random_up_to(backoff),
        };
        self.plan_request(step.now + delay, step);
    }

    /// Plans the next request for `at`, or for the end of a pause or cooldown if that comes first.
    fn plan_request(&mut self, at: Instant, step: &Step<'_>) {
        let contends_from = step.candidacy.contends_from();
        self.ask_at = if step.now < contends_from { at.min(contends_from + step.jitter()) } else { at };
    }
}

/// Reacting to a release.
impl Following {
    /// Follows again after this instance's own release. If another instance has the lease, `retry_at` is in the future.
    pub(super) fn after_release(retry_at: Instant, step: &Step<'_>) -> Self {
        let ask_at = if retry_at > step.now {
            retry_at + step.jitter()
        } else {
            earliest_request(step) + step.short_jitter()
        };
        let mut following = Self::new(ask_at);
        following.plan_request(ask_at, step);
        following
    }

    /// Brings the next request forward. The answer to one that is in flight will not postpone it again.
    pub(super) fn ask_again(&mut self, jitter: Duration, step: &Step<'_>) {
        self.ask_at = self.ask_at.min(earliest_request(step) + jitter);
        self.meanwhile.has_new_chance = !step.requests.is_idle();
    }

    /// Once notifications are restored, a follower asks the store, since it may have missed a release.
    pub(super) fn handle(mut self, input: &Input, step: &Step<'_>) -> Phase {
        if matches!(input, Input::NotificationsRestored) {
            if !step.requests.needs_intervention() {
                self.ask_at = self.ask_at.min(earliest_request(step) + step.short_jitter());
            }
            self.meanwhile.has_reconnected = !step.requests.is_idle();
        }
        Phase::Following(self)
    }
}

/// Keeping track of the leader while this instance may not contend.
impl Following {
    /// Looks who leads, unless that would be of no use.
    fn look_or_wait(&mut self, step: &mut Step<'_>) {
        let contends_from = step.candidacy.contends_from();
        if step.is_shard {
            // A shard never looks. It still needs a tick at the end of its pause, to report its new activity.
            let resumes_at = step.candidacy.resumes_at();
            self.ask_at = if step.now < resumes_at { resumes_at } else { Instant::NEVER };
        } else if step.now + TIME_TO_WIN >= contends_from {
            // The next attempt will soon say who leads.
            self.ask_at = contends_from;
        } else {
            step.send(Action::Look, step.now + step.timing.look_limit());
        }
    }

    /// Notes who leads, and plans the next request.
    fn look_answered(
        &mut self,
        sent_at: Instant,
        result: Result<Answer, CallError>,
        meanwhile: Meanwhile,
        step: &mut Step<'_>,
    ) {
        let answer = match result {
            Ok(answer) => answer,
            Err(error) => {
                self.back_off(&error, step);
                return step.report(Operation::Look, error);
            }
        };

        let ask_at = if meanwhile.outdates_answer(step) {
            earliest_request(step) + step.short_jitter()
        } else if let Answer::Held(lease) = &answer {
            retry_time(lease, sent_at, step) + step.jitter()
        } else {
            step.now + Self::delay_after_vacant_look(step)
        };
        step.candidacy.reset_backoff();
        self.plan_request(ask_at, step);
        step.note_holder(Operation::Look, answer);
    }

    /// How long to wait after a look has found that nobody leads.
    fn delay_after_vacant_look(step: &mut Step<'_>) -> Duration {
        if step.candidacy.is_candidate {
            let has_pause_ended = step.now >= step.candidacy.contends_from();
            return if has_pause_ended { Duration::ZERO } else { step.timing.wait };
        }

        // Nothing announces a win, and a successor usually wins within moments. So the delay starts short, and doubles.
        let delay = TIME_TO_WIN.saturating_mul(1 << step.leader.vacant_looks.min(30));
        step.leader.vacant_looks = step.leader.vacant_looks.saturating_add(1);
        delay.min(step.timing.wait).min(step.timing.renewal_interval())
    }
}

impl Meanwhile {
    /// Whether asking again at once may get a better answer than the one that has just come.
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

/// When to ask about a free lease: now if this instance may contend, and otherwise once another has had time to win.
fn earliest_request(step: &Step<'_>) -> Instant {
    if step.now >= step.candidacy.contends_from() { step.now } else { step.now + TIME_TO_WIN }
}

/// Counts a failed attempt, and returns the backoff after it.
fn next_backoff(step: &mut Step<'_>) -> Duration {
    step.candidacy.next_backoff().min(longest_delay(step))
}

/// The longest time between two attempts.
fn longest_delay(step: &Step<'_>) -> Duration {
    let timing = step.timing;
    if must_poll(step) { timing.wait.min(timing.ttl / SHARD_ATTEMPTS_PER_TTL) } else { timing.wait }
}

/// Whether to ask often, instead of waiting for the lease to expire. A shard must, because its last holder usually gives it
/// up within moments, and no notification says so.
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
