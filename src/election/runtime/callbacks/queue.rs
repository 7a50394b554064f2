//! The queue between the driver and the thread of `on_promote` and `on_demote`. It never makes the driver wait.
//!
//! Calls are ordered by a number, their *place*. One thread makes all calls, so a call that does not return holds up those
//! of every shard. The queue is *stuck* while that makes a clean-up overrun, and the instance then leaves new shards to others.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::CallbackRules;
use crate::base::{Instant, locked, log};
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Hold, Leader};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::{HELD_UP_AFTER, REMIND_EVERY, Topic};
use crate::election::runtime::work::clean_up::CleanUp;

/// How long the queue can be before whole terms are skipped.
pub(super) const BACKLOG: usize = 256;

pub(super) enum Call {
    Promote(TermCall, Option<ReleaseGuard>),
    Demote(TermCall, Demotion, Arc<CleanUp>),
    /// Only passed on, so that `on_new_leader` follows the promotion or demotion that led to it.
    NewLeader(Arc<ElectionHandle>, Leader),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Callback {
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

/// The call of `on_promote` or `on_demote` that is in progress.
struct RunningCall {
    term: TermCall,
    callback: Callback,
    since: Instant,
    /// The earliest time to report that it holds up another shard's start.
    report_at: Instant,
    /// Whether it has done so for longer than the heartbeat allows.
    has_held_up_start: bool,
    was_slow: bool,
}

/// How the callbacks keep up.
#[derive(Default)]
pub(crate) struct CallProgress {
    /// Whether the driver must check again soon.
    pub(crate) needs_polling: bool,
    /// Whether the instance must leave new terms to others.
    pub(crate) is_stuck: bool,
    /// An error that the driver must report, and the election that it concerns.
    pub(crate) report: Option<(Arc<ElectionHandle>, Error)>,
}

/// What [`CallQueue::demote`] has done.
#[derive(PartialEq, Eq)]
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
    is_closed: bool,
}

/// The driver's side.
impl CallQueue {
    pub(crate) fn new(rules: CallbackRules) -> Self {
        Self { rules, pending: Mutex::default(), changed: Condvar::new() }
    }

    /// Queues `on_promote`. Returns the value to pass to [`demote`](Self::demote) when the term ends.
    pub(crate) fn promote(&self, election: &Arc<ElectionHandle>, leadership: &Leadership) -> TermCall {
        // The guard travels with the call, so the release also waits for an `on_promote` that is still queued.
        let guard = self.rules.is_awaited.then(|| ReleaseGuard::on_promotion(leadership, Hold::Callbacks));
        // A job that has yet to start cannot give a sign of life.
        if self.rules.starts_job() {
            leadership.with_heartbeat(|heartbeat| heartbeat.await_start());
        }

        let mut pending = locked(&self.pending);
        let term = TermCall {
            election: Arc::clone(election),
            leadership: leadership.clone(),
            place: pending.next_place(),
            queued_at: Instant::now(),
        };
        self.push(pending, term.place, Call::Promote(term.clone(), guard));
        term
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
            self.rules.starts_job() && pending.has_slow_calls_before(term, self.rules.timing.slow_after());
        // Awaited callbacks need no limit, because an election begins no term until its calls return.
        let is_full = !self.rules.is_awaited && pending.calls.len() > BACKLOG;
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

    /// Whether the running callback is stuck, and whether it holds up another shard's start. Only a heartbeat says how
    /// long a start may take, so without one that is only reported.
    pub(crate) fn check_progress(&self) -> CallProgress {
        let PendingCalls { calls, running, .. } = &mut *locked(&self.pending);
        let next = calls.values().find_map(Call::term);
        // No message says that a queued call has begun, or has waited long.
        let mut progress = CallProgress { needs_polling: next.is_some(), ..CallProgress::default() };
        let Some(running) = running else { return progress };
        running.warn_if_slow(&self.rules);
        progress.needs_polling |= !running.was_slow;
        if !self.rules.is_awaited {
            return progress;
        }

        let overruns = |term: &TermCall| term.election.shared.is_overrun();
        progress.is_stuck = overruns(&running.term) || next.is_some_and(|(term, _)| overruns(term));
        if let Some((term, Callback::OnPromote)) = next
            && self.rules.has_on_promote
            && !progress.is_stuck
        {
            // Time spent behind earlier calls does not count, or a backlog that moves would look stuck.
            let waited = running.since.max(term.queued_at).elapsed();
            progress.report = running.report_delayed_start(waited);
            running.has_held_up_start |= self.rules.longest_start().is_some_and(|limit| waited > limit);
        }
        progress.is_stuck |= running.has_held_up_start;
        progress.needs_polling |= progress.is_stuck;
        progress
    }

    /// Warns if shards still wait for `on_demote` at the end of a stop.
    pub(crate) fn log_unfinished(&self) {
        let pending = locked(&self.pending);
        let waiting = pending.calls.values().filter(|call| matches!(call, Call::Demote(..))).count();
        if let Some(running) = &pending.running
            && running.term.election.group.is_shard()
            && self.rules.is_awaited
            && waiting > 0
        {
            log::warn!(
                "the stop has ended before on_demote was called for {waiting} of the shards; one thread calls the \
                 callbacks of all shards in turn, so use service(), which stops them in parallel"
            );
        }
    }

    /// Fails while the running callback overruns, even if its shard has been removed.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        let running = locked(&self.pending).running.as_ref().map(|it| Arc::clone(&it.term.election));
        running.map_or(Ok(()), |election| election.shared.check_health())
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
        pending.running = call.term().map(|(term, callback)| {
            let since = Instant::now();
            RunningCall {
                term: term.clone(),
                callback,
                since,
                report_at: since,
                has_held_up_start: false,
                was_slow: false,
            }
        });
        Some(call)
    }

    /// Notes that no callback is running any more.
    pub(super) fn call_returned(&self) {
        // The call may hold the last handle of its election, and with it the user's closure. Drop it after unlocking,
        // since the driver must never wait for a user's destructor.
        let returned = locked(&self.pending).running.take();
        drop(returned);
    }
}

impl RunningCall {
    /// Warns once if this call outlasts the grace period, and nothing else would show that the job may be waiting for it.
    fn warn_if_slow(&mut self, rules: &CallbackRules) {
        let took = self.since.elapsed();
        if self.was_slow || took < rules.timing.grace_period.max(HELD_UP_AFTER) {
            return;
        }
        self.was_slow = true;

        // Waiting leader work reports itself, and so does an overrun.
        let TermCall { election, leadership, .. } = &self.term;
        if !rules.is_awaited || (leadership.is_valid() && !election.leader_work.is_used()) {
            let warning = Error::callback_blocks(self.callback.name(), took, "later callbacks wait for it");
            election.log_counted(Topic::SlowCallback, &warning);
        }
    }

    /// The error for a promotion that has waited long for this call, if one is due.
    fn report_delayed_start(&mut self, waited: Duration) -> Option<(Arc<ElectionHandle>, Error)> {
        let now = Instant::now();
        if waited < HELD_UP_AFTER || now < self.report_at {
            return None;
        }
        self.report_at = now + REMIND_EVERY;
        let error = Error::callback_blocks(self.callback.name(), waited, "the other shards start only then");
        Some((Arc::clone(&self.term.election), error))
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
    fn name(self) -> &'static str {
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
            for at in [&mut running.term.queued_at, &mut running.since, &mut running.report_at] {
                *at = at.saturating_sub(time);
            }
        }
    }
}
