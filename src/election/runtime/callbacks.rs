//! How the user hears of an election: callbacks and channels. Nothing here makes the driver wait.
//!
//! This file is `tr-callbacks`, which calls `on_promote` and `on_demote` in pairs and in order, for an elector or for all
//! shards of an instance. In `callbacks/`:
//!
//! - `channels.rs` has the three channels of `Elector::on_promote`, `on_demote` and `on_error`.
//! - `events.rs` sends each event to those, and to the subscriptions of `Elector::events`.
//! - `reports.rs` is `tr-reports`, which calls `on_error` and `on_new_leader`.
//! - `queue.rs` carries the calls from the driver to `tr-callbacks`.
//! - `rules.rs` says how long a release waits for them.
//! - `stuck.rs` judges a call that does not return, and `late.rs` reports one that has returned too late.
//!
//! Callbacks are *awaited* under `wait_for_callbacks(true)`: each term then has a guard, which delays the release of its
//! lease.

pub(super) mod channels;
pub(super) mod events;
pub(super) mod late;
pub(super) mod queue;
pub(super) mod reports;
pub(super) mod rules;
mod standby;
mod stuck;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::late::LateCallbacks;
use self::queue::{Call, CallQueue, TermCall};
use self::rules::{CallbackRules, CallbackWait};
use super::commands::Command;
use super::work::clean_up::CleanUp;
use crate::base::{Instant, caught, log};
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Timing};

/// Gets the shard's name.
type CallbackFunction<T> = Box<dyn FnMut(&str, T) + Send>;

/// The callbacks that a builder was given.
#[derive(Default)]
pub(crate) struct Callbacks {
    pub(crate) on_promote: Option<CallbackFunction<Leadership>>,
    pub(crate) on_demote: Option<CallbackFunction<Demotion>>,
    pub(crate) wait: CallbackWait,
}

impl Callbacks {
    /// The rules for these callbacks, or `None` if neither is set.
    pub(crate) fn rules(&self, timing: Timing) -> Option<CallbackRules> {
        let rules = CallbackRules { wait: self.wait, has_on_promote: self.on_promote.is_some(), timing };
        (rules.has_on_promote || self.on_demote.is_some()).then_some(rules)
    }

    /// The loop of `tr-callbacks`. Makes the queued calls one at a time, until the queue is closed and empty.
    pub(crate) fn run(self, queue: &CallQueue) {
        let mut thread = CallbackThread {
            callbacks: self,
            queue,
            open_terms: BTreeMap::new(),
            late: LateCallbacks::default(),
        };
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

            // Shards that end together share one report of late callbacks, so it waits for their last demotion.
            if thread.late.needs_flush() && !queue.has_demotion() {
                thread.late.flush();
            }
        }
    }
}

/// What the callbacks' thread owns.
struct CallbackThread<'a> {
    callbacks: Callbacks,
    queue: &'a CallQueue,
    /// The terms between `promote` and `finish`, by their place in the queue. With awaited callbacks, each has a guard.
    open_terms: BTreeMap<u64, Option<ReleaseGuard>>,
    late: LateCallbacks,
}

impl CallbackThread<'_> {
    /// Calls `on_promote`, unless it is too late for that. Only awaited callbacks have a `guard`. It holds the release
    /// back until the term's last callback returns.
    fn promote(&mut self, term: &TermCall, guard: Option<ReleaseGuard>) {
        if self.must_skip(term) {
            return self.finish(term);
        }

        self.open_terms.insert(term.place, guard);
        self.call_on_promote(term);

        // Without `on_demote`, the release has nothing more to wait for. A term that has already ended is left to
        // `demote`, which checks whether `on_promote` has outlasted the lease.
        if self.callbacks.on_demote.is_none() && term.leadership.is_valid() {
            self.finish(term);
        }
    }

    /// Calls `on_demote`, notes whether it was late, and lets the release go ahead.
    fn demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        // `promote` has finished this term already: it skipped `on_promote`, or there is no `on_demote` to call.
        if !self.open_terms.contains_key(&term.place) {
            return;
        }

        let called_at = Instant::now();
        self.call_on_demote(term, demotion, clean_up);
        self.late.note(&term.election, clean_up, called_at.elapsed(), &self.queue.rules);
        self.finish(term);
    }

    /// Whether it is too late to let `on_promote` start this term's job.
    ///
    /// A term is *valid* until it ends. It stays *protected* after that, while its lease still keeps other instances
    /// out and its grace period lasts. So a term that has only just ended still gets its callbacks.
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
            && term.queued_at.elapsed() > rules.slow_after();
        // Without the protection of the lease, another instance may already run the job.
        has_ended_in_backlog || !term.leadership.is_protected()
    }

    /// Calls `on_promote`, and then lets the leader work begin. A panic fails the term.
    fn call_on_promote(&mut self, term: &TermCall) {
        let Some(on_promote) = &mut self.callbacks.on_promote else { return };
        let TermCall { election, leadership, .. } = term;
        log::wait_for_reasons(self.queue.rules.timing.log_limit());

        // If the `heartbeat` option is set, the job must give signs of life. It cannot while it is starting, so this call
        // gets the grace period before silence counts.
        let grace_period = self.queue.rules.timing.grace_period;
        leadership.with_heartbeat(|heartbeat| heartbeat.begin_start(grace_period));
        match caught(|| on_promote(&election.shard, leadership.clone())) {
            Ok(()) => leadership.set_started(),
            Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
        }
    }

    /// Calls `on_demote`, and reports a panic.
    ///
    /// An awaited `on_demote` is what stops the job, so after its panic the job may still run. The lease is then kept for
    /// the grace period, and `health()` fails.
    fn call_on_demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        let Some(on_demote) = &mut self.callbacks.on_demote else { return };
        term.leadership.wait_until_end_is_logged();
        let ended_at = demotion.at;
        let is_awaited = self.queue.rules.is_awaited();

        let call = || on_demote(&term.election.shard, demotion);
        let returned = if is_awaited {
            // `stop_job` runs `call`. If that panics, it records the panic for `health()` before `caught` catches it.
            caught(|| term.leadership.stop_job("on_demote", call))
        } else {
            caught(call)
        };
        let Err(panic) = returned else { return };

        if is_awaited {
            // The job may still run, so hold the release back even after `finish` has dropped the term's guard.
            term.election.shared.set_clean_up_failed(clean_up.token, ended_at);
            // The release now waits out the grace period, which must not be logged as a slow clean-up. A clean-up is
            // logged at most once, so claiming its warning here suppresses it.
            clean_up.claim_warning();
        }
        let panic = format!("{panic}; if it was to stop a job, that may still run");
        term.election.callback_panicked("on_demote", &panic);
    }

    /// Drops the term's guard, and tells the driver that its callbacks are done. The release can then go ahead.
    fn finish(&mut self, term: &TermCall) {
        self.queue.call_returned();
        self.open_terms.remove(&term.place);
        term.election.commands.send_surely(Command::CallbacksReturned { token: term.leadership.token() });
    }
}
