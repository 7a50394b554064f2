//! Judges the callback in progress by what waits for it. A backlog that moves is slow, but not stuck.
//!
//! | what has waited for longer than the grace period | verdict |
//! |---|---|
//! | a clean-up, if callbacks are awaited or there is an `on_promote` | an overrun: it is reported, `health()` fails, and the instance yields |
//! | any other clean-up | logged |
//! | the start of another shard | reported; the instance yields only once a heartbeat has passed, too |
//! | nothing | logged, once for the instance |

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::queue::{Callback, TermCall};
use super::rules::CallbackRules;
use crate::base::Instant;
use crate::election::model::Error;
use crate::election::runtime::handle::ElectionHandle;

/// How the callbacks keep up.
#[derive(Default)]
pub(crate) struct CallProgress {
    /// Whether the driver must check again soon.
    pub(crate) is_pending: bool,
    /// Whether the instance must yield to others.
    pub(crate) is_stuck: bool,
    /// An error that the driver must report, and the election that it concerns.
    pub(crate) report: Option<(Arc<ElectionHandle>, Error)>,
}

/// What cannot go on until the call in progress has returned.
pub(super) enum HeldUp {
    CleanUp(EndedTerm),
    /// The `on_promote` of another shard.
    Start {
        queued_at: Instant,
    },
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
    callback: Callback,
    since: Instant,
    /// The term whose clean-up it has held up for too long.
    pub(super) overrun: Option<EndedTerm>,
    /// Whether it was reported as slow without being an overrun.
    is_reported: bool,
}

impl RunningCall {
    pub(super) fn begin(term: &TermCall, callback: Callback) -> Self {
        Self { term: term.clone(), callback, since: Instant::now(), overrun: None, is_reported: false }
    }

    /// What is waiting for this call to return. `next` is the first call in the queue.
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

    /// Decides whether this call is stuck, and what to report, by the table at the top of this file.
    pub(super) fn judge(&mut self, held_up: HeldUp, rules: &CallbackRules) -> CallProgress {
        let error = match held_up {
            HeldUp::CleanUp(term) => self.check_clean_up(term, rules),
            HeldUp::Start { queued_at } => self.check_start(queued_at, rules),
        };
        CallProgress {
            is_pending: true,
            is_stuck: self.overrun.is_some() || self.has_missed_heartbeat(rules),
            report: error.map(|error| (Arc::clone(&self.term.election), error)),
        }
    }

    /// Warns if this `on_promote` has run for longer than the grace period, and returns whether it has.
    ///
    /// That is no error while nothing waits for it: it may be a job that returns when its term ends.
    pub(super) fn log_if_slow(&self, rules: &CallbackRules) -> bool {
        let took = self.since.elapsed();
        let is_slow = took > rules.stuck_after();
        if is_slow {
            self.term.election.log(&Error::callback_blocks("on_demote can be called", took));
        }
        is_slow
    }

    /// The error for `health()`, if this call is an overrun.
    pub(super) fn overrun_error(&self) -> Option<Error> {
        let term = self.overrun?;
        Some(Error::callback_stuck(self.callback.name(), term.token, term.ended_at.elapsed()))
    }

    /// Marks this call as an overrun once the term's clean-up has waited beyond the grace period. Returns the error to report.
    fn check_clean_up(&mut self, term: EndedTerm, rules: &CallbackRules) -> Option<Error> {
        let waited = self.excessive_wait(term.ended_at, rules)?;
        if !rules.can_overrun() {
            // Neither a release nor an `on_promote` depends on this call, so one warning is enough.
            if self.claim_report() {
                self.term.election.log(&Error::on_demote_blocks(waited));
            }
            return None;
        }

        self.overrun = Some(term);
        // Awaited callbacks hold a guard, and the machine reports the overrun of that.
        if rules.is_awaited() { None } else { self.overrun_error() }
    }

    /// Returns an error, once, if another shard's `on_promote` has waited for this call beyond the grace period.
    fn check_start(&mut self, queued_at: Instant, rules: &CallbackRules) -> Option<Error> {
        let waited = self.excessive_wait(queued_at, rules)?;
        if rules.can_overrun() && self.claim_report() {
            return Some(Error::callback_blocks("the other shards start", waited));
        }
        None
    }

    /// How long a call that was queued at `queued_at` has waited for this one, if that exceeds the grace period. `None` once
    /// this call is an overrun, since that is reported only once.
    fn excessive_wait(&self, queued_at: Instant, rules: &CallbackRules) -> Option<Duration> {
        if self.overrun.is_some() {
            return None;
        }
        let waited = self.since.max(queued_at).elapsed();
        (waited > rules.stuck_after()).then_some(waited)
    }

    /// Returns true only the first time, so that a slow call is reported once.
    fn claim_report(&mut self) -> bool {
        !mem::replace(&mut self.is_reported, true)
    }

    /// Whether this is an `on_promote` that holds up other shards, and has run for the grace period plus the heartbeat.
    /// Without a heartbeat, nothing says how long a start may take.
    fn has_missed_heartbeat(&self, rules: &CallbackRules) -> bool {
        let Some(max_silence) = rules.timing.max_silence else { return false };
        self.callback == Callback::OnPromote
            && self.is_reported
            && self.since.elapsed().saturating_sub(max_silence) > rules.stuck_after()
    }
}
