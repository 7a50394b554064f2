//! The queue between the driver and the thread of `on_promote` and `on_demote`. It never makes the driver wait.
//!
//! Calls are ordered by a number, their *place*. The driver also asks here whether the running call is stuck, as
//! `stuck.rs` defines it. `election/runtime.rs` defines guards, awaited callbacks and overruns.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::rules::{CallbackRules, CallbackWait};
use super::standby::StandbySearch;
use super::stuck::{CallProgress, Consequence, RunningCall};
use crate::base::{Instant, locked, log};
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Leader, Reason};
use crate::election::rules::held_up::Replacement;
use crate::election::runtime::commands::{Command, ElectionId};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::work::clean_up::{CleanUp, STOP_SHARDS_IN_PARALLEL};

/// How long the queue can be before whole terms are skipped.
pub(super) const BACKLOG: usize = 256;

pub(super) enum Call {
    Promote(TermCall, Option<ReleaseGuard>),
    Demote(TermCall, Demotion, Arc<CleanUp>),
    /// Only passed on, so that `on_new_leader` follows the promotion or demotion that led to it.
    NewLeader(Arc<ElectionHandle>, Leader),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Callback {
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
    /// Whether leader work has waited long for this promotion.
    has_held_up_work: bool,
}

impl TermCall {
    /// Whether that work still waits. It does until the call returns or the term ends.
    fn holds_up_work(&self) -> bool {
        self.has_held_up_work && self.leadership.is_valid()
    }
}

/// What [`CallQueue::demote`] has done.
pub(crate) enum DemoteOutcome {
    Queued,
    /// The term's promotion was still queued, and was removed. Neither callback is called.
    TermSkipped,
}

/// The calls that wait for `tr-callbacks`, from all elections of one instance.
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
    /// Whether callbacks that only notify have cost a term. The instance then yields until no call is left. If it contended
    /// sooner, the slow calls for the term that it gave up would cost it the next one.
    is_catching_up: bool,
    standby_search: StandbySearch,
    /// Whether another member could take one of this instance's shards.
    has_standby_member: bool,
    is_closed: bool,
}

/// The driver's side.
impl CallQueue {
    pub(crate) fn new(rules: CallbackRules) -> Self {
        Self { rules, pending: Mutex::default(), changed: Condvar::new() }
    }

    /// Queues `on_promote`, and may suspend the term's heartbeat check until that call. Returns the value to pass to
    /// [`demote`](Self::demote) when the term ends.
    ///
    /// `previous_end` is why the election's last term ended, if it had one.
    pub(crate) fn promote(
        &self,
        election: &Arc<ElectionHandle>,
        leadership: &Leadership,
        previous_end: Option<Reason>,
    ) -> TermCall {
        // The guard travels with the call, so the release also waits for an `on_promote` that is still queued.
        let guard = self.rules.is_awaited().then(|| ReleaseGuard::on_promotion(leadership));
        let mut pending = locked(&self.pending);

        if self.must_suspend_heartbeat(&pending, election, previous_end) {
            leadership.with_heartbeat(|heartbeat| heartbeat.await_start());
        }

        let term = TermCall {
            election: Arc::clone(election),
            leadership: leadership.clone(),
            place: pending.next_place(),
            queued_at: Instant::now(),
            has_held_up_work: false,
        };
        self.push(pending, term.place, Call::Promote(term.clone(), guard));
        term
    }

    /// Whether to suspend a new term's heartbeat check while its `on_promote` is queued.
    ///
    /// The check ends a term whose job gives no signs of life. A job that `on_promote` has yet to start cannot give
    /// any.
    fn must_suspend_heartbeat(
        &self,
        pending: &PendingCalls,
        election: &ElectionHandle,
        previous_end: Option<Reason>,
    ) -> bool {
        // If the last term missed its heartbeat and its callback still hangs, the job may never start. The check then
        // stays on, so that it ends the new term too.
        let still_hangs = previous_end == Some(Reason::Silent) && pending.is_running_for(election);
        self.rules.starts_job() && !still_hangs
    }

    /// Queues a demotion. If the callbacks are far behind and have not seen the promotion yet, skips the whole term instead.
    pub(crate) fn demote(
        &self,
        term: &TermCall,
        demotion: Demotion,
        clean_up: Arc<CleanUp>,
    ) -> DemoteOutcome {
        let mut pending = locked(&self.pending);
        if self.is_far_behind(&pending, term)
            && let Some(Call::Promote(_, guard)) = pending.calls.remove(&term.place)
        {
            drop(pending);
            if let Some(guard) = guard {
                // This is the driver. A plain drop would send it a command, and could block on its own message queue.
                guard.drop_on_driver();
            }
            return DemoteOutcome::TermSkipped;
        }

        // The promotion has reserved the place after its own.
        let place = term.place + 1;
        let term = TermCall { queued_at: Instant::now(), ..term.clone() };
        self.push(pending, place, Call::Demote(term, demotion, clean_up));
        DemoteOutcome::Queued
    }

    /// Whether the callbacks are so far behind that they should skip this ended term.
    fn is_far_behind(&self, pending: &PendingCalls, term: &TermCall) -> bool {
        // Behind slow calls, `on_promote` would delay the release, only to start a job that must stop at once.
        let is_held_up =
            self.rules.starts_job() && pending.has_slow_calls_before(term, self.rules.slow_after());
        // `wait_for_callbacks(true)` needs no limit, because an election then begins no term until its calls return.
        let is_full = !self.rules.is_awaited() && pending.calls.len() > BACKLOG;
        is_held_up || is_full
    }

    /// Queues a call of `on_new_leader`. A full queue first drops its earlier such calls, whose leaders are outdated.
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
        // Unlock first, or the callbacks' thread would wake only to wait for the lock.
        drop(pending);
        self.changed.notify_one();
    }

    pub(crate) fn is_promotion_queued(&self, term: &TermCall) -> bool {
        locked(&self.pending).calls.contains_key(&term.place)
    }

    /// Notes that leader work has waited long for this term's `on_promote`, which is queued or running.
    pub(crate) fn note_held_up_work(&self, term: &TermCall) {
        let PendingCalls { calls, running, .. } = &mut *locked(&self.pending);
        match (calls.get_mut(&term.place), running) {
            (Some(Call::Promote(queued, _)), _) => queued.has_held_up_work = true,
            (_, Some(running)) if running.term.place == term.place => running.term.has_held_up_work = true,
            // It has just returned.
            _ => {}
        }
    }

    /// Notes whether another member could take one of this instance's shards.
    pub(crate) fn note_standby_member(&self, exists: bool) {
        locked(&self.pending).has_standby_member = exists;
    }

    /// The callback that waiting leader work is behind. Between two calls, that is its own `on_promote`.
    pub(crate) fn running_callback(&self) -> Callback {
        locked(&self.pending).running.as_ref().map_or(Callback::OnPromote, |running| running.callback)
    }

    /// Tells the driver whether the running callback is stuck, and whether to poll again.
    ///
    /// A slow call can be an error if it delays a term's clean-up or another shard's `on_promote`. Otherwise it is only
    /// logged. Each error is returned only once, in `report`, so the caller must pass it on.
    pub(crate) fn check_progress(&self) -> CallProgress {
        let mut pending = locked(&self.pending);
        let mut progress = pending.judge_running_call(&self.rules);
        if !self.rules.can_overrun() {
            progress.question = pending.update_catching_up(&self.rules);
            progress.is_stuck = pending.is_catching_up;
        }
        if let Some(consequence) = pending.consequence(progress.is_stuck, &self.rules) {
            progress.needs_polling = true;
            if let Some(running) = &mut pending.running {
                running.remind_if_due(consequence);
            }
        }
        progress
    }

    /// Logs why the callbacks have not finished by the end of a stop: one is stuck, or shards still wait for `on_demote`.
    pub(crate) fn log_unfinished(&self) {
        if self.rules.wait == CallbackWait::Never {
            // These callbacks only notify, so no job is left running.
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

    /// The overrun for `Elector::status` to show while a callback is stuck: the token of the term whose clean-up waits
    /// for the callback, and when that term ended.
    pub(crate) fn overrun(&self) -> Option<(u64, Instant)> {
        let term = locked(&self.pending).running.as_ref()?.overrun?;
        Some((term.token, term.ended_at))
    }

    /// Fails while a callback is stuck.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        match locked(&self.pending).running.as_ref().and_then(RunningCall::overrun_error) {
            Some(error) => Err(error),
            None => Ok(()),
        }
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
        // The thread asks for a call only after the previous one has returned.
        self.call_returned();

        let is_idle = |pending: &mut PendingCalls| pending.calls.is_empty() && !pending.is_closed;
        let waited = self.changed.wait_while(locked(&self.pending), is_idle);
        let mut pending = waited.unwrap_or_else(PoisonError::into_inner);

        let (_, call) = pending.calls.pop_first()?;
        pending.running = call.term().map(|(term, callback)| RunningCall::begin(term, callback));
        Some(call)
    }

    /// Notes that no callback is running any more.
    pub(super) fn call_returned(&self) {
        // The call may hold the last handle of its election, and with it the user's closure. Drop it after unlocking,
        // since the driver must never wait for a user's destructor.
        let returned = locked(&self.pending).running.take();
        drop(returned);
    }

    /// Whether a demotion waits.
    pub(super) fn has_demotion(&self) -> bool {
        locked(&self.pending).calls.values().any(|call| matches!(call, Call::Demote(..)))
    }
}

/// What a slow call holds up.
impl PendingCalls {
    fn judge_running_call(&mut self, rules: &CallbackRules) -> CallProgress {
        let PendingCalls { calls, running, has_warned, .. } = self;
        let next_call = calls.values().find_map(Call::term);
        let Some(running) = running else {
            // A queued call is about to begin, and no message will say so if it gets stuck.
            return CallProgress { needs_polling: next_call.is_some(), ..CallProgress::default() };
        };

        // An `on_demote` always holds up its own term's clean-up. An `on_promote` holds up only the next call, if any.
        if let Some(held_up) = running.holds_up(next_call) {
            return running.judge(held_up, rules);
        }

        // The running call is an `on_promote` with no call behind it. If it is slow, that deserves one warning for the
        // whole instance, after which the driver need not poll for it.
        if !*has_warned {
            *has_warned = running.log_if_slow(rules);
        }
        CallProgress { needs_polling: !*has_warned, ..CallProgress::default() }
    }

    /// Begins to yield if leader work cannot start behind a call of an ended term, and stops once all calls have returned.
    /// That depends on the standbys, so it may return a question for the store.
    fn update_catching_up(&mut self, rules: &CallbackRules) -> Option<(ElectionId, Command)> {
        // The answer is taken even if no work waits any more, so that it cannot count for a later term.
        let has_standby = self.standby_search.has_found() || self.has_standby_member;
        let Some(running) = &self.running else {
            self.is_catching_up &= self.calls.values().any(|call| call.term().is_some());
            return None;
        };
        if self.is_catching_up || !running.is_long() {
            return None;
        }
        let next = self.next_promotion().filter(|next| next.holds_up_work())?;

        let replacement = if has_standby { Replacement::Listed } else { Replacement::Unknown };
        if running.costs_term(next, replacement, rules) {
            running.log(Consequence::Yields);
            self.is_catching_up = true;
            return None;
        }

        if next.election.group.is_shard() || !running.costs_term(next, Replacement::Listed, rules) {
            return None;
        }
        let election = Arc::clone(&next.election);
        Some((election.number, self.standby_search.next_question(&election)?))
    }

    /// What the running call keeps this instance from doing, if the log must keep saying so.
    fn consequence(&self, is_stuck: bool, rules: &CallbackRules) -> Option<Consequence> {
        if is_stuck {
            return Some(Consequence::Yields);
        }
        let running = self.running.as_ref()?;
        if running.term.holds_up_work() {
            return Some(Consequence::OwnWorkWaits);
        }
        let delays_promotion = rules.has_on_promote && running.is_long() && self.next_promotion().is_some();
        delays_promotion.then_some(Consequence::PromotionWaits)
    }

    /// The first queued promotion whose term still lasts.
    fn next_promotion(&self) -> Option<&TermCall> {
        self.calls.values().find_map(|call| match call {
            Call::Promote(term, _) if term.leadership.is_valid() => Some(term),
            _ => None,
        })
    }
}

impl PendingCalls {
    /// The place at the end of the queue. The one after it stays free for a matching demotion.
    fn next_place(&mut self) -> u64 {
        self.last_place += 2;
        self.last_place
    }

    /// Whether the term's queued promotion is behind slow calls. Merely having calls ahead is not enough, because
    /// callbacks that keep up must be called for every term, however short.
    fn has_slow_calls_before(&self, term: &TermCall, slow_after: Duration) -> bool {
        // While this promotion is queued, a running call of the same election belongs to an earlier term. It is slow,
        // because this whole term has begun and ended since it was queued.
        if self.is_running_for(&term.election) {
            return true;
        }

        // The calls ahead can all be new although this promotion has waited long, because a demotion jumps the queue to
        // its reserved place. So the promotion's own wait counts too.
        let has_waited_long = |call: &TermCall| call.queued_at.elapsed() > slow_after;
        self.calls_ahead_of(term).any(|ahead| has_waited_long(ahead) || has_waited_long(term))
    }

    /// The calls that must return before this term's `on_promote` can begin, including the running one.
    fn calls_ahead_of(&self, term: &TermCall) -> impl Iterator<Item = &TermCall> {
        let running = self.running.as_ref().map(|running| &running.term);
        let queued = self.calls.range(..term.place).filter_map(|(_, call)| call.term()).map(|(term, _)| term);
        running.into_iter().chain(queued)
    }

    /// Whether the call in progress belongs to this election.
    fn is_running_for(&self, election: &ElectionHandle) -> bool {
        self.running.as_ref().is_some_and(|running| running.term.election.number == election.number)
    }
}

impl Call {
    /// The term and the callback of a promotion or a demotion.
    fn term(&self) -> Option<(&TermCall, Callback)> {
        match self {
            Self::Promote(term, _) => Some((term, Callback::OnPromote)),
            Self::Demote(term, ..) => Some((term, Callback::OnDemote)),
            Self::NewLeader(..) => None,
        }
    }
}

impl Callback {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OnPromote => "on_promote",
            Self::OnDemote => "on_demote",
        }
    }
}

#[cfg(test)]
impl CallQueue {
    /// Makes the running call and the queued ones this much older.
    pub(super) fn backdate(&self, time: Duration) {
        let PendingCalls { calls, running, .. } = &mut *locked(&self.pending);
        for call in calls.values_mut() {
            if let Call::Promote(term, _) | Call::Demote(term, ..) = call {
                term.queued_at = term.queued_at.saturating_sub(time);
            }
        }
        if let Some(running) = running {
            running.backdate(time);
        }
    }
}
