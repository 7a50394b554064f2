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

    /// What this call holds up, if `next` is the first call in the queue. `on_demote` holds up its own clean-up.
    pub(super) fn holds_up(&self, next: Option<(&TermCall, Callback)>) -> Option<HeldUp> {
        let (term, callback) = match self.callback {
            Callback::OnDemote => (&self.term, Callback::OnDemote),
            Callback::OnPromote => next?,
        };
        Some(match callback {
            Callback::OnDemote => {
                HeldUp::CleanUp(EndedTerm { token: term.leadership.token(), ended_at: term.queued_at })
            }
            Callback::OnPromote => HeldUp::Start { queued_at: term.queued_at },
        })
    }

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

    /// Logs an `on_promote` that holds up nothing yet, if it is slow, and returns whether it is. It may be a job that
    /// returns when its term ends, so this is no error.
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

    /// Returns an error to report.
    fn check_clean_up(&mut self, term: EndedTerm, rules: &CallbackRules) -> Option<Error> {
        let waited = self.newly_stuck_for(term.ended_at, rules)?;
        if !rules.can_overrun() {
            if self.take_turn_to_report() {
                self.term.election.log(&Error::on_demote_blocks(waited));
            }
            return None;
        }

        self.overrun = Some(term);
        // Awaited callbacks hold a guard, and the machine reports the overrun of that.
        if rules.is_awaited() { None } else { self.overrun_error() }
    }

    /// Returns an error to report.
    fn check_start(&mut self, queued_at: Instant, rules: &CallbackRules) -> Option<Error> {
        let waited = self.newly_stuck_for(queued_at, rules)?;
        if rules.can_overrun() && self.take_turn_to_report() {
            return Some(Error::callback_blocks("the other shards start", waited));
        }
        None
    }

    /// How long something that was queued at this time has waited for this call. `None` if that is within the grace period,
    /// or the call is an overrun already.
    fn newly_stuck_for(&self, queued_at: Instant, rules: &CallbackRules) -> Option<Duration> {
        let waited = self.since.max(queued_at).elapsed();
        (waited > rules.stuck_after() && self.overrun.is_none()).then_some(waited)
    }

    /// True only the first time.
    fn take_turn_to_report(&mut self) -> bool {
        !mem::replace(&mut self.is_reported, true)
    }

    /// Whether this call of `on_promote` has held up other shards for too long. Only a heartbeat says how long that is.
    fn has_missed_heartbeat(&self, rules: &CallbackRules) -> bool {
        let Some(max_silence) = rules.timing.max_silence else { return false };
        self.callback == Callback::OnPromote
            && self.is_reported
            && self.since.elapsed().saturating_sub(max_silence) > rules.stuck_after()
    }
}
