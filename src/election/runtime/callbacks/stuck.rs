//! Judges the callback in progress by what waits for it. A backlog that moves is slow, but not stuck.
//!
//! | what has waited for longer than the grace period | verdict |
//! |---|---|
//! | a clean-up, if callbacks are awaited or `on_promote` may start the job | an overrun: it is reported, `health()` fails, and the instance yields |
//! | any other clean-up | logged |
//! | a later term's leader work, if callbacks only notify | the instance yields as `rules/held_up.rs` says, and stays healthy |
//! | the start of another shard | reported; the instance yields only once a heartbeat has passed, too |
//! | nothing | logged, once for the instance |
//!
//! One thread makes all calls, so a call that does not return holds up every later one. A *clean-up* here is an ended
//! term's `on_demote`. *Reported* means logged and passed to `on_error`. An instance that *yields* stops contending, and
//! gives up the terms whose job has not started. While it yields or a job waits, the log repeats why.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::queue::{Callback, TermCall};
use super::rules::CallbackRules;
use crate::base::{Backoff, Instant};
use crate::election::model::Error;
use crate::election::rules::held_up::{HELD_UP_AFTER, Replacement, gives_up_at};
use crate::election::runtime::commands::{Command, ElectionId};
use crate::election::runtime::handle::ElectionHandle;

/// The pauses between the repeated warnings about one call. They double from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// How the callbacks keep up.
#[derive(Default)]
pub(crate) struct CallProgress {
    /// Whether the driver must check again soon.
    pub(crate) needs_polling: bool,
    /// Whether the instance must yield to others.
    pub(crate) is_stuck: bool,
    /// An error that the driver must report, and the election that it concerns.
    pub(crate) report: Option<(Arc<ElectionHandle>, Error)>,
    /// A question that the driver must send to the store.
    pub(crate) question: Option<(ElectionId, Command)>,
}

/// What cannot go on until the call in progress has returned.
pub(super) enum HeldUp {
    CleanUp(EndedTerm),
    /// The `on_promote` of another shard.
    Start {
        queued_at: Instant,
    },
}

/// Why the log keeps warning of a call.
#[derive(Clone, Copy)]
pub(super) enum Consequence {
    Yields,
    /// The call is an `on_promote`, and the leader work of its term waits for it.
    OwnWorkWaits,
    /// The `on_promote` of another term waits, and that term still lasts.
    PromotionWaits,
}

#[derive(Clone, Copy)]
pub(super) struct EndedTerm {
    pub(super) token: u64,
    pub(super) ended_at: Instant,
}

impl EndedTerm {
    /// The term of a demotion, which was queued when that term ended.
    fn of(demotion: &TermCall) -> Self {
        Self { token: demotion.leadership.token(), ended_at: demotion.queued_at }
    }
}

/// The call of `on_promote` or `on_demote` that is in progress.
pub(super) struct RunningCall {
    pub(super) term: TermCall,
    pub(super) callback: Callback,
    since: Instant,
    /// The term whose clean-up it has held up for too long.
    pub(super) overrun: Option<EndedTerm>,
    /// Whether it was reported as slow without being an overrun.
    is_reported: bool,
    /// When the next repeated warning is due.
    remind_at: Instant,
    pauses: Backoff,
}

impl RunningCall {
    pub(super) fn begin(term: &TermCall, callback: Callback) -> Self {
        let since = Instant::now();
        let mut pauses = Backoff::doubling(FIRST_PAUSE, LONGEST_PAUSE);
        let remind_at = since + pauses.next();
        Self { term: term.clone(), callback, since, overrun: None, is_reported: false, remind_at, pauses }
    }

    /// Whether it has run long enough to hold a job up. Until then, the driver need not search the queue for one.
    pub(super) fn is_long(&self) -> bool {
        self.since.elapsed() >= HELD_UP_AFTER
    }

    /// Whether this call belongs to an ended term, and has held up the work of the `waiting` term for too long.
    pub(super) fn costs_term(
        &self,
        waiting: &TermCall,
        replacement: Replacement,
        rules: &CallbackRules,
    ) -> bool {
        let waiting_since = self.since.max(waiting.queued_at);
        !self.term.leadership.is_valid()
            && Instant::now() >= gives_up_at(waiting_since, replacement, &rules.timing)
    }

    /// Warns of this call again, unless the last warning is recent.
    pub(super) fn remind_if_due(&mut self, consequence: Consequence) {
        let now = Instant::now();
        if now >= self.remind_at {
            self.remind_at = now + self.pauses.next();
            self.log(consequence);
        }
    }

    /// Warns that this call still runs, with what follows from that and the remedy.
    pub(super) fn log(&self, consequence: Consequence) {
        let rest = match consequence {
            Consequence::Yields => {
                "this instance leaves the job to others until it returns; restart this process if it hangs"
            }
            Consequence::OwnWorkWaits => {
                "nobody does the job until it returns; \
                 set heartbeat and call alive() in on_promote, so that another instance takes over if it hangs"
            }
            Consequence::PromotionWaits => {
                "a later on_promote waits for it, as does any job that begins there or after it; \
                 restart this process if it hangs"
            }
        };
        let callback = self.callback.name();
        let took = self.since.elapsed();
        self.term.election.log(&format_args!("{callback} is still running after {took:.0?}, and {rest}"));
    }

    /// What is waiting for this call to return, if anything. `next` is the first call in the queue.
    pub(super) fn holds_up(&self, next: Option<(&TermCall, Callback)>) -> Option<HeldUp> {
        // A running `on_demote` is itself the clean-up of its term.
        if self.callback == Callback::OnDemote {
            return Some(HeldUp::CleanUp(EndedTerm::of(&self.term)));
        }
        match next? {
            (term, Callback::OnDemote) => Some(HeldUp::CleanUp(EndedTerm::of(term))),
            (term, Callback::OnPromote) => Some(HeldUp::Start { queued_at: term.queued_at }),
        }
    }

    /// Tells the driver what to do about this call, given what waits for it: whether to yield, and which error to report.
    /// Each error is returned only once: `overrun` remembers a delayed clean-up, and `is_reported` a delayed start.
    pub(super) fn judge(&mut self, held_up: HeldUp, rules: &CallbackRules) -> CallProgress {
        let error = match held_up {
            HeldUp::CleanUp(term) => self.mark_overrun_if_due(term, rules),
            HeldUp::Start { queued_at } => self.claim_delayed_start_error(queued_at, rules),
        };
        CallProgress {
            // The driver must keep polling, to notice when the call becomes stuck or returns.
            needs_polling: true,
            // The instance yields after an overrun, or if an `on_promote` has held up other shards for longer than the
            // `heartbeat` option allows.
            is_stuck: self.overrun.is_some() || self.has_missed_heartbeat(rules),
            question: None,
            report: error.map(|error| (Arc::clone(&self.term.election), error)),
        }
    }

    /// Warns if this call has outlasted the grace period. Returns whether it has, so that the instance warns only once.
    ///
    /// This is for a call that holds nothing up, which can only be an `on_promote`. The warning is not passed to
    /// `on_error`, because the callback may be the job itself, and return when its term ends.
    pub(super) fn log_if_slow(&self, rules: &CallbackRules) -> bool {
        let took = self.since.elapsed();
        let is_slow = took > rules.stuck_after();
        if is_slow {
            let once_it_returns = "on_demote can be called";
            self.term.election.log(&Error::callback_blocks(once_it_returns, took));
        }
        is_slow
    }

    /// The error for `health()`, if this call is an overrun.
    pub(super) fn overrun_error(&self) -> Option<Error> {
        let term = self.overrun?;
        let error = Error::callback_stuck(self.callback.name(), term.token, term.ended_at.elapsed());
        Some(error.with_call_stage(self.term.election.shared.call_stage(self.term.leadership.token())))
    }

    /// Marks this call as an overrun once it has held up the clean-up of `term` beyond the grace period. The delay is
    /// only logged if the callbacks merely notify: they neither hold the release back nor start the next job.
    ///
    /// Returns an error if the overrun is new and the driver must report it.
    fn mark_overrun_if_due(&mut self, term: EndedTerm, rules: &CallbackRules) -> Option<Error> {
        let waited = self.excessive_wait(term.ended_at, rules)?;
        if !rules.can_overrun() {
            if self.claim_report() {
                self.term.election.log(&match self.callback {
                    Callback::OnPromote => Error::on_promote_outlasts_term(waited),
                    Callback::OnDemote => Error::on_demote_blocks(waited),
                });
            }
            return None;
        }

        self.overrun = Some(term);
        // With `wait_for_callbacks(true)`, the state machine delays the release for this call and reports the overrun
        // itself, so an error from here would be a duplicate.
        if rules.is_awaited() { None } else { self.overrun_error() }
    }

    /// Returns an error, once, if another shard's `on_promote` has waited for this call beyond the grace period.
    fn claim_delayed_start_error(&mut self, queued_at: Instant, rules: &CallbackRules) -> Option<Error> {
        let waited = self.excessive_wait(queued_at, rules)?;
        if rules.can_overrun() && self.claim_report() {
            return Some(Error::callback_blocks("the other shards start", waited));
        }
        None
    }

    /// How long this call has held up a clean-up or a start that has been due since `queued_at`.
    ///
    /// Returns `None` within the grace period. Also returns `None` if this call is already an overrun, so that it is
    /// not reported twice.
    fn excessive_wait(&self, queued_at: Instant, rules: &CallbackRules) -> Option<Duration> {
        if self.overrun.is_some() {
            return None;
        }
        // Time spent behind earlier calls does not count, or a backlog that moves would look stuck.
        let waited = self.since.max(queued_at).elapsed();
        (waited > rules.stuck_after()).then_some(waited)
    }

    /// Returns true only the first time, so that a slow call is reported once.
    fn claim_report(&mut self) -> bool {
        !mem::replace(&mut self.is_reported, true)
    }

    /// Whether this `on_promote` holds up other shards and counts as hanging. It gets the grace period to start its job,
    /// and then the silence that the `heartbeat` option allows. Without that option, nothing says how long a start may
    /// take.
    fn has_missed_heartbeat(&self, rules: &CallbackRules) -> bool {
        let Some(max_silence) = rules.timing.max_silence else { return false };
        // An `on_promote` is marked as reported once another shard's start has waited too long for it.
        let holds_up_shards = self.callback == Callback::OnPromote && self.is_reported;
        let allowed = rules.stuck_after().saturating_add(max_silence);
        holds_up_shards && self.since.elapsed() > allowed
    }
}

#[cfg(test)]
impl RunningCall {
    pub(super) fn backdate(&mut self, time: Duration) {
        for at in [&mut self.term.queued_at, &mut self.since, &mut self.remind_at] {
            *at = at.saturating_sub(time);
        }
    }
}
