//! The thread that calls `on_promote` and `on_demote`, for an elector or for all shards of an instance.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::calls::{Call, CallQueue, CallbackRules, CallbackWait, TermCall};
use super::commands::Command;
use super::handle::ElectionHandle;
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, ErrorKind, Timing, ttl_for};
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
                Call::Demote(term, demotion) => caller.demote(&term, demotion),
                Call::NewLeader(election, leader) => {
                    election.reports.new_leader(Arc::clone(&election), leader);
                }
            }
            // Shards that end together get one report, with the time that covers them all.
            if let Some((took, election)) = caller.slowest.take_if(|_| !queue.has_demotion()) {
                election.warn(slow_clean_up(took, &queue.rules, election.group.is_shard()));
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
    slowest: Option<(Duration, Arc<ElectionHandle>)>,
}

impl Caller<'_> {
    fn promote(&mut self, term: &TermCall, guard: Option<ReleaseGuard>) {
        let TermCall { election, leadership, .. } = term;
        // The job would start while another instance may already run it.
        if self.queue.rules.starts_job() && !leadership.is_protected() {
            return self.finish(term);
        }
        self.started.insert(term.place, guard);
        if let Some(on_promote) = &mut self.callbacks.on_promote {
            leadership.with_heartbeat(|it| it.begin_start(self.queue.rules.timing.grace_period));
            match caught(|| on_promote(&election.shard, leadership.clone())) {
                Ok(()) => leadership.set_started(),
                Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
            }
        }
        if self.callbacks.on_demote.is_none() && leadership.is_valid() {
            self.finish(term);
        }
    }

    fn demote(&mut self, term: &TermCall, demotion: Demotion) {
        if !self.started.contains_key(&term.place) {
            return;
        }
        let (election, rules, ended) = (&term.election, self.queue.rules, (demotion.token, demotion.at));
        if let Some(on_demote) = &mut self.callbacks.on_demote
            && let Err(panic) = caught(|| on_demote(&election.shard, demotion))
        {
            let error = Error::panicked(
                "on_demote",
                &format!("{panic}; if it was to stop a job, that may still run"),
            );
            if rules.wait == CallbackWait::GracePeriod {
                election.shared.abandon_guard(ended.0, ended.1);
            }
            election.warn(error);
        }
        let took = term.queued_at.elapsed();
        let to_beat = self.slowest.as_ref().map_or(rules.slow_after(), |(longest, _)| *longest);
        let is_unreported = match rules.wait {
            CallbackWait::Never => false,
            CallbackWait::SafetyMargin => true,
            // After that, the machine has reported an overrun.
            CallbackWait::GracePeriod => took < rules.timing.grace_period,
        };
        if is_unreported && took > to_beat && !term.leadership.is_protected() {
            self.slowest = Some((took, Arc::clone(election)));
        }
        self.finish(term);
    }

    /// Lets the term's release go ahead.
    fn finish(&mut self, term: &TermCall) {
        self.queue.call_returned();
        self.started.remove(&term.place);
        term.election.commands.send_surely(Command::CallbacksReturned { token: term.leadership.token() });
    }
}

fn slow_clean_up(took: Duration, rules: &CallbackRules, is_shard: bool) -> Error {
    if HAS_WAITED_FOR_RELEASE.take() {
        let message = "a callback called stop(), step_down() or set_candidate() and waited for the release, \
             so the lease was released before the callbacks had returned; \
             set wait_for_callbacks(true) if they stop a job, or wait_for_callbacks(false) if they only notify";
        return Error::new(ErrorKind::Overrun, message);
    }
    // A fifth more, in tenths of a second.
    let (timing, enough) =
        (&rules.timing, Duration::from_millis((took.as_secs_f64() * 12.0).ceil() as u64 * 100));
    let mut message = format!(
        "the callbacks took {took:.2?} to return after their term ended and outlasted its lease, \
         so the job may have run twice; "
    );
    if rules.wait == CallbackWait::SafetyMargin {
        message += &format!(
            "a release waits only {:?} unless you set wait_for_callbacks(true)",
            timing.callback_limit()
        );
        if enough > timing.grace_period {
            message += &format!(" and grace_period to {enough:?}");
        }
        message += "; if they only notify, set wait_for_callbacks(false); ";
    }
    let margin = enough.max(timing.safety_margin);
    message += &format!("to cover an outage of Redis, set safety_margin to {margin:?}");
    if let Some(ttl) = ttl_for(Some(margin), timing.jitter, timing.ttl).filter(|ttl| *ttl != timing.ttl) {
        message += &format!(" and ttl to {ttl:?}");
    }
    if is_shard {
        message += "; allow more if further shards can end together, as all do in a stop or an outage";
    }
    Error::new(ErrorKind::Overrun, message)
}
