//! The thread that calls `on_promote` and `on_demote`, for an elector or for all shards of an instance.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::calls::{Call, CallQueue, CallbackRules, CallbackWait, TermCall};
use super::clean_up::{CleanUp, Cleaner};
use super::commands::Command;
use super::handle::ElectionHandle;
use crate::clock::Instant;
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Timing};
use crate::panics::caught;

thread_local! {
    /// Whether a callback on this thread has waited for a release, which in turn waited for the callback.
    pub(crate) static HAS_WAITED_FOR_RELEASE: Cell<bool> = const { Cell::new(false) };
}

/// Gets the shard's name.
type Callback<T> = Box<dyn FnMut(&str, T) + Send>;

/// The callbacks that a builder was given.
#[derive(Default)]
pub(crate) struct Callbacks {
    pub(crate) on_promote: Option<Callback<Leadership>>,
    pub(crate) on_demote: Option<Callback<Demotion>>,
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
        let mut caller = Caller { callbacks: self, queue, started: BTreeMap::new(), slowest: None };
        while let Some(call) = queue.pop() {
            match call {
                Call::Promote(term, guard) => caller.promote(&term, guard),
                Call::Demote(term, demotion, clean_up) => caller.demote(&term, demotion, &clean_up),
                Call::NewLeader(election, leader) => {
                    election.reports.new_leader(Arc::clone(&election), leader);
                }
            }
            // Shards that end together get one report, with the time that covers them all.
            let is_pending = caller.slowest.is_some() || HAS_WAITED_FOR_RELEASE.get();
            if is_pending && !queue.has_demotion() {
                HAS_WAITED_FOR_RELEASE.set(false);
                if let Some(late) = caller.slowest.take() {
                    late.report();
                }
            }
        }
    }
}

struct Caller<'a> {
    callbacks: Callbacks,
    queue: &'a CallQueue,
    /// The terms whose clean-up has not finished, by their place in the queue.
    started: BTreeMap<u64, Option<ReleaseGuard>>,
    /// The longest clean-up that has outlasted its lease and is not reported yet.
    slowest: Option<LateCallbacks>,
}

/// Callbacks whose clean-up has outlasted its lease.
struct LateCallbacks {
    election: Arc<ElectionHandle>,
    took: Duration,
    error: Error,
    /// False if the job's guard was late too, and that is in the log already.
    must_log: bool,
    reaches_on_error: bool,
}

impl LateCallbacks {
    fn report(self) {
        if self.must_log {
            self.election.log(&self.error);
        }
        if self.reaches_on_error {
            self.election.announce(self.error);
        }
    }
}

impl Caller<'_> {
    fn promote(&mut self, term: &TermCall, guard: Option<ReleaseGuard>) {
        let TermCall { election, leadership, .. } = term;
        let rules = self.queue.rules;
        // Its term ended before the calls ahead of it had turned out to be slow.
        let is_outdated = election.group.is_shard()
            && !leadership.is_valid()
            && term.queued_at.elapsed() > rules.slow_after();
        // The job would start only to be stopped, or while another instance may already run it.
        if rules.starts_job() && (is_outdated || !leadership.is_protected()) {
            return self.finish(term);
        }
        self.started.insert(term.place, guard);
        if let Some(on_promote) = &mut self.callbacks.on_promote {
            leadership.with_heartbeat(|it| it.begin_start(rules.timing.grace_period));
            match caught(|| on_promote(&election.shard, leadership.clone())) {
                Ok(()) => leadership.set_started(),
                Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
            }
        }
        if self.callbacks.on_demote.is_none() && leadership.is_valid() {
            self.finish(term);
        }
    }

    fn demote(&mut self, term: &TermCall, demotion: Demotion, clean_up: &CleanUp) {
        // Calls come in pairs, and this term's promotion was skipped.
        if !self.started.contains_key(&term.place) {
            return;
        }

        let called_at = Instant::now();
        let ended_at = demotion.at;
        if let Some(on_demote) = &mut self.callbacks.on_demote
            && let Err(panic) = caught(|| on_demote(&term.election.shard, demotion))
        {
            if self.queue.rules.wait == CallbackWait::GracePeriod {
                term.election.shared.set_clean_up_failed(clean_up.token, ended_at);
                // The rest of the grace period is not the job's time.
                clean_up.take_turn_to_log();
            }
            let panic = format!("{panic}; if it was to stop a job, that may still run");
            term.election.callback_panicked("on_demote", &panic);
        }

        self.note_if_late(term, clean_up, called_at.elapsed());
        self.finish(term);
    }

    /// Notes a clean-up that has outlasted its lease. `in_on_demote` is the part of it that its own `on_demote` took.
    fn note_if_late(&mut self, term: &TermCall, clean_up: &CleanUp, in_on_demote: Duration) {
        let election = &term.election;
        let rules = self.queue.rules;
        let Some(took) = clean_up.late_after(&election.shared) else { return };

        let reaches_on_error = match rules.wait {
            CallbackWait::Never => return,
            // Otherwise nothing says that the callbacks run the job.
            CallbackWait::SafetyMargin => rules.has_on_promote && !election.leader_work.is_used(),
            // After the grace period, the machine has reported an overrun.
            CallbackWait::GracePeriod => took < rules.timing.grace_period,
        };
        let in_queue = took.saturating_sub(in_on_demote);
        let cleaner = if HAS_WAITED_FOR_RELEASE.get() {
            Cleaner::ReleasingCallbacks
        } else if rules.wait == CallbackWait::SafetyMargin && !reaches_on_error {
            Cleaner::Notifications
        } else if election.group.is_shard() && in_queue > rules.slow_after().max(in_on_demote / 2) {
            Cleaner::QueuedCallbacks
        } else {
            Cleaner::Callbacks
        };

        let must_log = clean_up.take_turn_to_log();
        let earlier = self.slowest.take();
        let reaches_on_error = reaches_on_error || earlier.as_ref().is_some_and(|late| late.reaches_on_error);
        let slowest = earlier.filter(|late| late.took >= took).unwrap_or_else(|| LateCallbacks {
            election: Arc::clone(election),
            took,
            error: clean_up.error(cleaner, took),
            must_log,
            reaches_on_error,
        });
        self.slowest = Some(LateCallbacks { reaches_on_error, ..slowest });
    }

    /// Lets the term's release go ahead.
    fn finish(&mut self, term: &TermCall) {
        self.queue.call_returned();
        self.started.remove(&term.place);
        term.election.commands.send_surely(Command::CallbacksReturned { token: term.leadership.token() });
    }
}
