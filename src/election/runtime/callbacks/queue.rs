//! The queue between the driver and the thread of `on_promote` and `on_demote`. It never makes the driver wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::rules::{CallbackRules, CallbackWait};
use super::stuck::{CallProgress, RunningCall};
use crate::base::{Instant, locked, log};
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Leader, Reason};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::work::clean_up::{CleanUp, STOP_SHARDS_IN_PARALLEL};

/// How long the queue can be before whole terms are skipped.
const BACKLOG: usize = 256;

pub(super) enum Call {
    Promote(TermCall, Option<ReleaseGuard>),
    Demote(TermCall, Demotion, Arc<CleanUp>),
    /// Only passed on, so that `on_new_leader` follows the promotion or demotion that led to it.
    NewLeader(Arc<ElectionHandle>, Leader),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Callback {
    OnPromote,
    OnDemote,
}

/// The term that a call is about.
#[derive(Clone)]
pub(crate) struct TermCall {
    pub(super) election: Arc<ElectionHandle>,
    pub(crate) leadership: Leadership,
    /// The place of its promotion in the queue.
    pub(super) place: u64,
    pub(super) queued_at: Instant,
}

pub(crate) struct CallQueue {
    pub(crate) rules: CallbackRules,
    pending: Mutex<PendingCalls>,
    changed: Condvar,
}

#[derive(Default)]
struct PendingCalls {
    /// By their place. A promotion reserves the next place for its demotion, which therefore never waits behind later
    /// promotions. Beyond the backlog, an election has at most one call of each kind.
    calls: BTreeMap<u64, Call>,
    last_place: u64,
    running: Option<RunningCall>,
    /// Whether the log has said that `on_promote` does not return.
    has_warned: bool,
    is_closed: bool,
}

/// The driver's side.
impl CallQueue {
    pub(crate) fn new(rules: CallbackRules) -> Self {
        Self { rules, pending: Mutex::default(), changed: Condvar::new() }
    }

    /// Queues a promotion. `previous` is why the election's last term ended.
    pub(crate) fn promote(
        &self,
        election: &Arc<ElectionHandle>,
        leadership: &Leadership,
        previous: Option<Reason>,
    ) -> TermCall {
        let guard = self.rules.is_awaited().then(|| ReleaseGuard::on_promotion(leadership));
        let mut pending = locked(&self.pending);

        // A job cannot hang before it has started, unless it still hangs from the last term.
        let still_hangs = previous == Some(Reason::Silent) && pending.runs_for(election);
        if self.rules.starts_job() && !still_hangs {
            leadership.with_heartbeat(|heartbeat| heartbeat.await_start());
        }

        let term = TermCall {
            election: Arc::clone(election),
            leadership: leadership.clone(),
            place: pending.next_place(),
            queued_at: Instant::now(),
        };
        self.push(pending, term.place, Call::Promote(term.clone(), guard));
        term
    }

    /// Queues a demotion. Returns false if the callbacks are so far behind that the whole term is skipped instead.
    pub(crate) fn demote(&self, term: &TermCall, demotion: Demotion, clean_up: Arc<CleanUp>) -> bool {
        let mut pending = locked(&self.pending);
        // The job would start only to be stopped, and the release would wait for all calls ahead of it.
        let is_held_up =
            self.rules.starts_job() && pending.has_slow_calls_before(term, self.rules.slow_after());
        // A guarded election starts no further term, so it needs no limit.
        let is_full = !self.rules.is_awaited() && pending.calls.len() > BACKLOG;
        if (is_held_up || is_full)
            && let Some(Call::Promote(_, guard)) = pending.calls.remove(&term.place)
        {
            drop(pending);
            if let Some(guard) = guard {
                guard.drop_on_driver();
            }
            return false;
        }

        let call = Call::Demote(TermCall { queued_at: Instant::now(), ..term.clone() }, demotion, clean_up);
        self.push(pending, term.place + 1, call);
        true
    }

    pub(crate) fn new_leader(&self, election: &Arc<ElectionHandle>, leader: Leader) {
        let mut pending = locked(&self.pending);
        if pending.calls.len() > BACKLOG {
            pending.calls.retain(|_, call| !matches!(call, Call::NewLeader(..)));
        }
        let place = pending.next_place();
        self.push(pending, place, Call::NewLeader(Arc::clone(election), leader));
    }

    fn push(&self, mut pending: MutexGuard<'_, PendingCalls>, place: u64, call: Call) {
        pending.calls.insert(place, call);
        // Otherwise the thread would wake only to wait for the lock.
        drop(pending);
        self.changed.notify_one();
    }

    /// Whether the term's promotion still waits.
    pub(crate) fn is_waiting(&self, term: &TermCall) -> bool {
        locked(&self.pending).calls.contains_key(&term.place)
    }

    /// Judges the call in progress.
    pub(crate) fn check_progress(&self) -> CallProgress {
        let PendingCalls { calls, running, has_warned, .. } = &mut *locked(&self.pending);
        let next = calls.values().find_map(Call::term);
        let Some(running) = running else {
            return CallProgress { is_pending: next.is_some(), ..CallProgress::default() };
        };

        if let Some(held_up) = running.holds_up(next) {
            return running.judge(held_up, &self.rules);
        }

        if !*has_warned {
            *has_warned = running.log_if_slow(&self.rules);
        }
        CallProgress { is_pending: !*has_warned, ..CallProgress::default() }
    }

    /// Logs why the callbacks have not finished by the end of a stop.
    pub(crate) fn log_unfinished(&self) {
        if self.rules.wait == CallbackWait::Never {
            return;
        }
        if let Some((election, error)) = self.check_progress().report {
            election.log(&error);
        }

        let pending = locked(&self.pending);
        let waiting = pending.calls.values().filter(|call| matches!(call, Call::Demote(..))).count();
        if let Some(running) = &pending.running
            && running.term.election.group.is_shard()
            && waiting > 0
        {
            log::warn!(
                "the stop has ended before on_demote was called for {waiting} of the shards; {STOP_SHARDS_IN_PARALLEL}"
            );
        }
    }

    /// While a callback is stuck: the token of the term whose clean-up waits for it, and when that term ended.
    pub(crate) fn overrun(&self) -> Option<(u64, Instant)> {
        let term = locked(&self.pending).running.as_ref()?.overrun?;
        Some((term.token, term.ended_at))
    }

    /// Fails while a callback is stuck.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        let error = locked(&self.pending).running.as_ref().and_then(RunningCall::overrun_error);
        error.map_or(Ok(()), Err)
    }

    /// Lets the thread end once the queue is empty.
    pub(crate) fn close(&self) {
        locked(&self.pending).is_closed = true;
        self.changed.notify_one();
    }
}

/// The side of the callbacks' thread.
impl CallQueue {
    /// Waits for the next call, which is then the one in progress. `None` once the queue is closed and empty.
    pub(super) fn pop(&self) -> Option<Call> {
        self.call_returned();

        let is_idle = |pending: &mut PendingCalls| pending.calls.is_empty() && !pending.is_closed;
        let waited = self.changed.wait_while(locked(&self.pending), is_idle);
        let mut pending = waited.unwrap_or_else(PoisonError::into_inner);

        let (_, call) = pending.calls.pop_first()?;
        pending.running = call.term().map(|(term, callback)| RunningCall::begin(term, callback));
        Some(call)
    }

    pub(super) fn call_returned(&self) {
        // It may be the last owner of the user's leader work, which must not be dropped under the lock.
        let returned = locked(&self.pending).running.take();
        drop(returned);
    }

    /// Whether a demotion waits.
    pub(super) fn has_demotion(&self) -> bool {
        locked(&self.pending).calls.values().any(|call| matches!(call, Call::Demote(..)))
    }
}

impl PendingCalls {
    fn next_place(&mut self) -> u64 {
        self.last_place += 2;
        self.last_place
    }

    /// Whether the term's promotion would wait behind slow calls. Quick callbacks see even the shortest term.
    fn has_slow_calls_before(&self, term: &TermCall, slow_after: Duration) -> bool {
        // The election's last release has already waited in vain for this call.
        if self.runs_for(&term.election) {
            return true;
        }

        let running = self.running.iter().map(|running| &running.term);
        let waiting =
            self.calls.range(..term.place).filter_map(|(_, call)| call.term()).map(|(ahead, _)| ahead);
        running.chain(waiting).any(|ahead| ahead.queued_at.min(term.queued_at).elapsed() > slow_after)
    }

    /// Whether the call in progress belongs to this election.
    fn runs_for(&self, election: &ElectionHandle) -> bool {
        self.running.as_ref().is_some_and(|running| running.term.election.number == election.number)
    }
}

impl Call {
    /// Its term and its callback, unless it is only passed on.
    fn term(&self) -> Option<(&TermCall, Callback)> {
        match self {
            Self::Promote(term, _) => Some((term, Callback::OnPromote)),
            Self::Demote(term, ..) => Some((term, Callback::OnDemote)),
            Self::NewLeader(..) => None,
        }
    }
}

impl Callback {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::OnPromote => "on_promote",
            Self::OnDemote => "on_demote",
        }
    }
}
