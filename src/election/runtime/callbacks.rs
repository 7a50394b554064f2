//! How the user hears of an election: callbacks and channels. Nothing here makes the driver wait.
//!
//! This file is `tr-callbacks`, which calls `on_promote` and `on_demote` in pairs and in order, for an elector or for all
//! shards of an instance. In `callbacks/`:
//!
//! - `channels.rs` has the three channels of `Elector::on_promote`, `on_demote` and `on_error`.
//! - `events.rs` sends each event to those, and to the subscriptions of `Elector::events`.
//! - `reports.rs` is `tr-reports`, which calls `on_error` and `on_new_leader`.
//! - `queue.rs` carries the calls from the driver to `tr-callbacks`.
//!
//! Callbacks are *awaited* unless the user has set `wait_for_callbacks(false)`: each term then has a guard, which holds its
//! lease until its last callback has returned.

pub(super) mod channels;
pub(super) mod events;
pub(super) mod queue;
pub(super) mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::queue::{Call, CallQueue, TermCall};
use super::work::clean_up::CleanUp;
use crate::base::{caught, log};
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Hold, Timing};

const SHORTEST_GRACE_PERIOD: Duration = Duration::from_millis(100);

/// Gets the shard's name.
type CallbackFunction<T> = Box<dyn FnMut(&str, T) + Send>;

/// The callbacks that a builder was given.
#[derive(Default)]
pub(crate) struct Callbacks {
    pub(crate) on_promote: Option<CallbackFunction<Leadership>>,
    pub(crate) on_demote: Option<CallbackFunction<Demotion>>,
    /// Set by `wait_for_callbacks(false)`.
    pub(crate) only_notify: bool,
}

/// What an instance may assume about its callbacks.
#[derive(Clone, Copy)]
pub(crate) struct CallbackRules {
    pub(crate) is_awaited: bool,
    pub(crate) has_on_promote: bool,
    timing: Timing,
}

impl CallbackRules {
    /// Whether `on_promote` must be assumed to start the job.
    pub(super) fn starts_job(&self) -> bool {
        self.has_on_promote && self.is_awaited
    }

    /// How long a shard's start may wait for another's callback. Only a heartbeat sets a limit.
    fn longest_start(&self) -> Option<Duration> {
        Some(self.timing.max_silence?.saturating_add(self.timing.grace_period))
    }
}

impl Callbacks {
    /// Gives awaited callbacks a moment, since even an empty one would overrun a grace period of zero.
    pub(crate) fn allow_for(&self, timing: Timing) -> Timing {
        let is_awaited = self.rules(timing).is_some_and(|rules| rules.is_awaited);
        let shortest = if is_awaited { SHORTEST_GRACE_PERIOD } else { Duration::ZERO };
        Timing { grace_period: timing.grace_period.max(shortest), ..timing }
    }

    /// The rules for these callbacks, or `None` if neither is set.
    pub(crate) fn rules(&self, timing: Timing) -> Option<CallbackRules> {
        let rules = CallbackRules {
            is_awaited: !self.only_notify,
            has_on_promote: self.on_promote.is_some(),
            timing,
        };
        (rules.has_on_promote || self.on_demote.is_some()).then_some(rules)
    }

    /// The loop of `tr-callbacks`. Makes the queued calls one at a time, until the queue is closed and empty.
    pub(crate) fn run(self, queue: &CallQueue) {
        let mut thread = CallbackThread { callbacks: self, queue, open_terms: BTreeMap::new() };
        while let Some(call) = queue.pop() {
            match call {
                Call::Promote(term, guard) => thread.promote(&term, guard),
                Call::Demote(term, demotion, clean_up) => thread.demote(&term, demotion, &clean_up),
                // `tr-reports` calls `on_new_leader`. The detour through this queue keeps that call behind the
                // promotion or demotion that led to it.
                Call::NewLeader(election, leader) => {
                    election.reports.new_leader(Arc::clone(&election), leader);
                }
            }
        }
    }
}

/// What the callbacks' thread owns.
struct CallbackThread<'a> {
    callbacks: Callbacks,
    queue: &'a CallQueue,
    /// The terms that are owed an `on_demote`, by their place in the queue. With awaited callbacks, each has a guard.
    open_terms: BTreeMap<u64, Option<ReleaseGuard>>,
}

impl CallbackThread<'_> {
    /// Calls `on_promote`, unless it is too late for that. Only awaited callbacks have a `guard`.
    fn promote(&mut self, term: &TermCall, guard: Option<ReleaseGuard>) {
        let is_skipped = self.must_skip(term);
        if !is_skipped {
            self.call_on_promote(term, guard.as_ref());
        }

        self.queue.call_returned();
        if !is_skipped && self.callbacks.on_demote.is_some() {
            self.open_terms.insert(term.place, guard);
        }
    }

    /// Calls `on_demote`, and then lets the release go ahead.
    fn demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        let Some(guard) = self.open_terms.remove(&term.place) else { return };
        self.call_on_demote(term, demotion, clean_up);
        self.queue.call_returned();
        drop(guard);
    }

    /// Whether it is too late to let `on_promote` start this term's job.
    ///
    /// A term is *valid* until it ends. It stays *protected* after that, while its lease still keeps other instances
    /// out. So a term that has only just ended still gets its callbacks.
    fn must_skip(&self, term: &TermCall) -> bool {
        let rules = &self.queue.rules;
        if !rules.starts_job() {
            // There is no `on_promote`, or `wait_for_callbacks(false)` says that it only notifies and so may be late.
            return false;
        }

        // All shards share this thread. If a shard's term has ended during a long wait in the queue, its job would
        // start only to be stopped, and would delay the other shards even more.
        let has_ended_in_backlog = term.election.group.is_shard()
            && !term.leadership.is_valid()
            && term.queued_at.elapsed() > rules.timing.slow_after();
        // Without the protection of the lease, another instance may already run the job.
        has_ended_in_backlog || !term.leadership.is_protected()
    }

    /// Calls `on_promote`, and then lets the leader work begin. A panic fails the term.
    ///
    /// An awaited call may be the job itself. So it holds the lease as one, and the heartbeat watches it.
    fn call_on_promote(&mut self, term: &TermCall, guard: Option<&ReleaseGuard>) {
        let Some(on_promote) = &mut self.callbacks.on_promote else { return };
        let TermCall { election, leadership, .. } = term;
        log::wait_for_reasons(self.queue.rules.timing.log_limit());

        let job = guard.map(|guard| guard.with(Hold::OnPromote));
        let watch = |is_running: bool| {
            if job.is_some() {
                leadership.with_heartbeat(|heartbeat| heartbeat.set_in_on_promote(is_running));
            }
        };
        let given = if job.is_some() { leadership.for_job() } else { leadership.clone() };

        watch(true);
        let returned = caught(|| on_promote(&election.shard, given));
        watch(false);
        match returned {
            Ok(()) => leadership.set_started(),
            Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
        }
    }

    /// Calls `on_demote`, and reports a panic.
    ///
    /// An awaited `on_demote` may be what stops the job, so after its panic the job may still run. The lease is then kept for
    /// the grace period, and `health()` fails.
    fn call_on_demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        let Some(on_demote) = &mut self.callbacks.on_demote else { return };
        term.leadership.wait_until_end_is_logged();
        let ended_at = demotion.at;
        let is_awaited = self.queue.rules.is_awaited;
        // We know when leader work ends, whatever this callback does.
        let job_is_leader_work = term.election.leader_work.is_users();

        let call = || on_demote(&term.election.shard, demotion);
        let returned = if is_awaited && !job_is_leader_work {
            // `stop_job` runs `call`. If that panics, it records the panic for `health()` before `caught` catches it.
            caught(|| term.leadership.stop_job("on_demote", call))
        } else {
            caught(call)
        };
        let Err(panic) = returned else { return };

        if is_awaited {
            // The job may still run, so hold the release back even after the term's guard is dropped.
            term.election.shared.set_clean_up_failed(clean_up.token, ended_at);
            // The release now waits out the grace period, which must not be logged as a slow clean-up.
            clean_up.mute();
        }
        let panic = format!("{panic}; if it was to stop a job, that may still run");
        term.election.callback_panicked("on_demote", &panic);
    }
}
