//! The thread that calls `on_promote` and `on_demote`, for an elector or for all shards of an instance.
//!
//! Calls come in pairs, and in order. `stuck.rs` judges a call that does not return, and `late.rs` reports one
//! that has returned too late.

pub(super) mod events;
pub(super) mod late;
pub(super) mod queue;
pub(super) mod reports;
pub(super) mod rules;
pub(super) mod stuck;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::late::LateCallbacks;
use self::queue::{Call, CallQueue, TermCall};
use self::rules::{CallbackRules, CallbackWait};
use super::commands::Command;
use super::work::clean_up::CleanUp;
use crate::base::{Instant, caught};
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
    /// `None` if there is no callback.
    pub(crate) fn rules(&self, timing: Timing) -> Option<CallbackRules> {
        let rules = CallbackRules { wait: self.wait, has_on_promote: self.on_promote.is_some(), timing };
        (rules.has_on_promote || self.on_demote.is_some()).then_some(rules)
    }

    /// Calls the callbacks until the queue is closed and empty.
    pub(crate) fn run(self, queue: &CallQueue) {
        let mut caller =
            Caller { callbacks: self, queue, started: BTreeMap::new(), late: LateCallbacks::default() };
        while let Some(call) = queue.pop() {
            match call {
                Call::Promote(term, guard) => caller.promote(&term, guard),
                Call::Demote(term, demotion, clean_up) => caller.demote(&term, demotion, &clean_up),
                Call::NewLeader(election, leader) => {
                    election.reports.new_leader(Arc::clone(&election), leader);
                }
            }

            if caller.late.is_pending() && !queue.has_demotion() {
                caller.late.report();
            }
        }
    }
}

struct Caller<'a> {
    callbacks: Callbacks,
    queue: &'a CallQueue,
    /// The terms whose clean-up has not finished, by their place in the queue.
    started: BTreeMap<u64, Option<ReleaseGuard>>,
    late: LateCallbacks,
}

impl Caller<'_> {
    fn promote(&mut self, term: &TermCall, guard: Option<ReleaseGuard>) {
        if self.must_skip(term) {
            return self.finish(term);
        }

        self.started.insert(term.place, guard);
        self.call_on_promote(term);

        // Without `on_demote`, the release has nothing more to wait for.
        if self.callbacks.on_demote.is_none() && term.leadership.is_valid() {
            self.finish(term);
        }
    }

    fn demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        // Calls come in pairs, and this term's promotion was skipped.
        if !self.started.contains_key(&term.place) {
            return;
        }

        let called_at = Instant::now();
        self.call_on_demote(term, demotion, clean_up);
        self.late.note(&term.election, clean_up, called_at.elapsed(), &self.queue.rules);
        self.finish(term);
    }

    /// Whether the job would start only to be stopped, or while another instance may already run it.
    fn must_skip(&self, term: &TermCall) -> bool {
        let rules = &self.queue.rules;
        // Its term ended before the calls ahead of it had turned out to be slow.
        let is_outdated = term.election.group.is_shard()
            && !term.leadership.is_valid()
            && term.queued_at.elapsed() > rules.slow_after();
        rules.starts_job() && (is_outdated || !term.leadership.is_protected())
    }

    /// A panic fails the term.
    fn call_on_promote(&mut self, term: &TermCall) {
        let Some(on_promote) = &mut self.callbacks.on_promote else { return };
        let TermCall { election, leadership, .. } = term;

        let grace_period = self.queue.rules.timing.grace_period;
        leadership.with_heartbeat(|heartbeat| heartbeat.begin_start(grace_period));
        match caught(|| on_promote(&election.shard, leadership.clone())) {
            Ok(()) => leadership.set_started(),
            Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
        }
    }

    /// A panic is reported. If the call is awaited, it also holds back the release and fails `health()`.
    fn call_on_demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        let Some(on_demote) = &mut self.callbacks.on_demote else { return };
        let ended_at = demotion.at;
        let is_awaited = self.queue.rules.is_awaited();
        let call = || on_demote(&term.election.shard, demotion);
        let returned =
            caught(|| if is_awaited { term.leadership.stop_job("on_demote", call) } else { call() });
        let Err(panic) = returned else { return };

        if is_awaited {
            term.election.shared.set_clean_up_failed(clean_up.token, ended_at);
            // The release now waits out the grace period, which must not be logged as a slow clean-up.
            clean_up.take_turn_to_log();
        }
        let panic = format!("{panic}; if it was to stop a job, that may still run");
        term.election.callback_panicked("on_demote", &panic);
    }

    /// Lets the term's release go ahead.
    fn finish(&mut self, term: &TermCall) {
        self.queue.call_returned();
        self.started.remove(&term.place);
        term.election.commands.send_surely(Command::CallbacksReturned { token: term.leadership.token() });
    }
}
