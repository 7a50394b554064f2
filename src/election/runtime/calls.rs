//! The queue between the driver and the thread of `on_promote` and `on_demote`. It never makes the driver wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::handle::ElectionHandle;
use crate::clock::Instant;
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Leader, Reason, Timing};
use crate::panics::locked;

/// How long the queue can be before whole terms are skipped.
const BACKLOG: usize = 256;
/// No callback counts as slow or stuck sooner, so that a grace period of zero does not report every one.
const SHORTEST_SLOW: Duration = Duration::from_millis(20);
const SHORTEST_STUCK: Duration = Duration::from_millis(100);

/// How long a release waits for the callbacks of its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CallbackWait {
    /// The callbacks only notify.
    Never,
    #[default]
    SafetyMargin,
    /// They hold a guard.
    GracePeriod,
}

impl CallbackWait {
    /// The meaning of an explicit `wait_for_callbacks`.
    pub(crate) fn explicit(waits: bool) -> Self {
        if waits { Self::GracePeriod } else { Self::Never }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct CallbackRules {
    pub(crate) wait: CallbackWait,
    pub(crate) has_on_promote: bool,
    pub(super) timing: Timing,
}

impl CallbackRules {
    /// Whether `on_promote` must be assumed to start the job.
    pub(super) fn starts_job(&self) -> bool {
        self.has_on_promote && self.wait != CallbackWait::Never
    }

    pub(super) fn slow_after(&self) -> Duration {
        self.timing.callback_limit().max(SHORTEST_SLOW)
    }

    fn stuck_after(&self) -> Duration {
        self.timing.grace_period.max(SHORTEST_STUCK)
    }
}

pub(super) enum Call {
    Promote(TermCall, Option<ReleaseGuard>),
    Demote(TermCall, Demotion),
    /// Only passed on, so that `on_new_leader` follows the promotion or demotion that led to it.
    NewLeader(Arc<ElectionHandle>, Leader),
}

/// The term that a call is about.
#[derive(Clone)]
pub(super) struct TermCall {
    pub(super) election: Arc<ElectionHandle>,
    pub(super) leadership: Leadership,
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

struct RunningCall {
    term: TermCall,
    is_demotion: bool,
    since: Instant,
    /// Once it has held up a clean-up for too long: the token of that term, and when it ended.
    overrun: Option<(u64, Instant)>,
    /// Whether the promotions that wait for it have been reported.
    is_reported: bool,
}

/// How the callbacks keep up.
#[derive(Default)]
pub(super) struct CallProgress {
    /// Whether the driver must check again soon.
    pub(super) is_pending: bool,
    /// Whether the instance must yield to others.
    pub(super) is_stuck: bool,
    pub(super) report: Option<(Arc<ElectionHandle>, Error)>,
}

/// The driver's side.
impl CallQueue {
    pub(crate) fn new(rules: CallbackRules) -> Self {
        Self { rules, pending: Mutex::default(), changed: Condvar::new() }
    }

    /// Queues a promotion. `previous` is why the election's last term ended.
    pub(super) fn promote(
        &self,
        election: &Arc<ElectionHandle>,
        leadership: &Leadership,
        previous: Option<Reason>,
    ) -> TermCall {
        let is_guarded = self.rules.wait == CallbackWait::GracePeriod;
        let guard = is_guarded.then(|| ReleaseGuard::on_promotion(leadership));
        let mut pending = locked(&self.pending);
        // A job cannot hang before it has started, unless it still hangs from the last term.
        if self.rules.starts_job() && !(previous == Some(Reason::Silent) && pending.runs_for(election)) {
            leadership.with_heartbeat(|it| it.await_start());
        }
        let (election, leadership) = (Arc::clone(election), leadership.clone());
        let term = TermCall { election, leadership, place: pending.next_place(), queued_at: Instant::now() };
        self.push(pending, term.place, Call::Promote(term.clone(), guard));
        term
    }

    /// Queues a demotion. Returns false if the callbacks are so far behind that the whole term is skipped instead.
    pub(super) fn demote(&self, term: &TermCall, demotion: Demotion) -> bool {
        let mut pending = locked(&self.pending);
        let is_behind = match self.rules.wait {
            // A guarded election starts no further term, so it needs no limit.
            CallbackWait::GracePeriod => false,
            // The last release has already waited in vain for the call in progress.
            _ if self.rules.starts_job() && pending.runs_for(&term.election) => true,
            _ => pending.calls.len() > BACKLOG,
        };
        if is_behind && pending.calls.remove(&term.place).is_some() {
            return false;
        }
        let call = Call::Demote(TermCall { queued_at: Instant::now(), ..term.clone() }, demotion);
        self.push(pending, term.place + 1, call);
        true
    }

    pub(super) fn new_leader(&self, election: &Arc<ElectionHandle>, leader: Leader) {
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
    pub(super) fn is_waiting(&self, term: &TermCall) -> bool {
        locked(&self.pending).calls.contains_key(&term.place)
    }

    /// Judges the call in progress. A backlog that moves is slow, but not stuck.
    pub(super) fn check_progress(&self) -> CallProgress {
        let PendingCalls { calls, running, has_warned, .. } = &mut *locked(&self.pending);
        let next = calls.values().find_map(Call::term);
        let Some(running) = running else {
            return CallProgress { is_pending: next.is_some(), ..Default::default() };
        };
        let Some((held_up, is_demotion)) = running.is_demotion.then_some((&running.term, true)).or(next)
        else {
            // It holds up nothing yet, and it may be a job that returns when its term ends.
            let waited = running.since.elapsed();
            if waited > self.rules.stuck_after() && !std::mem::replace(has_warned, true) {
                running.term.election.log(&Error::callback_blocks("on_demote can be called", waited));
            }
            return CallProgress { is_pending: !*has_warned, ..Default::default() };
        };
        let (waited, mut error) = (running.since.max(held_up.queued_at).elapsed(), None);
        if waited > self.rules.stuck_after() && running.overrun.is_none() {
            if is_demotion {
                running.overrun = Some((held_up.leadership.token(), held_up.queued_at));
                // The machine reports the overrun of a guard.
                error = running.error().filter(|_| self.rules.wait != CallbackWait::GracePeriod);
            } else if !std::mem::replace(&mut running.is_reported, true) {
                error = Some(Error::callback_blocks("the other shards start", waited));
            }
        }
        let report = error.map(|error| (Arc::clone(&running.term.election), error));
        // Only a heartbeat says how long is too long for a start.
        let hangs = self.rules.timing.max_silence.is_some_and(|it| {
            running.is_reported && running.since.elapsed().saturating_sub(it) > self.rules.stuck_after()
        });
        CallProgress { is_pending: true, is_stuck: hangs || running.overrun.is_some(), report }
    }

    /// Logs a callback that has become stuck since the driver ended.
    pub(crate) fn log_if_stuck(&self) {
        if self.rules.wait != CallbackWait::Never
            && let Some((election, error)) = self.check_progress().report
        {
            election.log(&error);
        }
    }

    /// While a callback is stuck: the token of the term whose clean-up waits for it, and when that term ended.
    pub(crate) fn overrun(&self) -> Option<(u64, Instant)> {
        locked(&self.pending).running.as_ref()?.overrun
    }

    /// Fails while a callback is stuck.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        locked(&self.pending).running.as_ref().and_then(RunningCall::error).map_or(Ok(()), Err)
    }

    /// Lets the thread end once the queue is empty.
    pub(super) fn close(&self) {
        locked(&self.pending).is_closed = true;
        self.changed.notify_one();
    }
}

/// The side of the callbacks' thread.
impl CallQueue {
    pub(super) fn pop(&self) -> Option<Call> {
        self.call_returned();
        let waited =
            self.changed.wait_while(locked(&self.pending), |it| it.calls.is_empty() && !it.is_closed);
        let mut pending = waited.unwrap_or_else(PoisonError::into_inner);
        let (_, call) = pending.calls.pop_first()?;
        pending.running = call.term().map(|(term, is_demotion)| RunningCall {
            term: term.clone(),
            is_demotion,
            since: Instant::now(),
            overrun: None,
            is_reported: false,
        });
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

    /// Whether the call in progress belongs to this election.
    fn runs_for(&self, election: &ElectionHandle) -> bool {
        self.running.as_ref().is_some_and(|it| it.term.election.number == election.number)
    }
}

impl Call {
    /// Its term, and whether it is the demotion.
    fn term(&self) -> Option<(&TermCall, bool)> {
        match self {
            Self::Promote(term, _) => Some((term, false)),
            Self::Demote(term, _) => Some((term, true)),
            Self::NewLeader(..) => None,
        }
    }
}

impl RunningCall {
    fn error(&self) -> Option<Error> {
        let name = if self.is_demotion { "on_demote" } else { "on_promote" };
        self.overrun.map(|(token, ended_at)| Error::callback_stuck(name, token, ended_at.elapsed()))
    }
}
