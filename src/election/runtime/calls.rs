//! The queue between the driver and the thread of `on_promote` and `on_demote`. It never makes the driver wait.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::clean_up::{CleanUp, SHORTEST_SLOW, STOP_SHARDS_IN_PARALLEL};
use super::handle::ElectionHandle;
use crate::clock::Instant;
use crate::election::leadership::{Leadership, ReleaseGuard};
use crate::election::model::{Demotion, Error, Leader, Reason, Timing};
use crate::log;
use crate::panics::locked;

/// How long the queue can be before whole terms are skipped.
const BACKLOG: usize = 256;
/// No callback counts as stuck sooner, so that a grace period of zero does not report every one.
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

    /// Whether a stuck callback keeps this instance from its job: the release waits for it, or the next `on_promote` would.
    fn can_overrun(&self) -> bool {
        self.wait == CallbackWait::GracePeriod || self.starts_job()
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
    Demote(TermCall, Demotion, Arc<CleanUp>),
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
    /// Whether it was reported as slow without being an overrun.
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
    pub(super) fn demote(&self, term: &TermCall, demotion: Demotion, clean_up: Arc<CleanUp>) -> bool {
        let mut pending = locked(&self.pending);
        // The job would start only to be stopped, and the release would wait for all calls ahead of it.
        let is_held_up = self.rules.starts_job() && pending.holds_up(term, self.rules.slow_after());
        // A guarded election starts no further term, so it needs no limit.
        let is_full = self.rules.wait != CallbackWait::GracePeriod && pending.calls.len() > BACKLOG;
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
            return CallProgress { is_pending: next.is_some(), ..CallProgress::default() };
        };

        let error = match next {
            _ if running.is_demotion => running.check_clean_up(&running.term.clone(), &self.rules),
            Some((demotion, true)) => running.check_clean_up(demotion, &self.rules),
            Some((promotion, false)) => running.check_start(promotion, &self.rules),
            // It holds up nothing yet, and it may be a job that returns when its term ends.
            None => {
                let waited = running.since.elapsed();
                if waited > self.rules.stuck_after() && !mem::replace(has_warned, true) {
                    running.term.election.log(&Error::callback_blocks("on_demote can be called", waited));
                }
                return CallProgress { is_pending: !*has_warned, ..CallProgress::default() };
            }
        };
        CallProgress {
            is_pending: true,
            is_stuck: running.overrun.is_some() || running.start_hangs(&self.rules),
            report: error.map(|error| (Arc::clone(&running.term.election), error)),
        }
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

    /// Whether the term's promotion would wait behind slow calls. Quick callbacks see even the shortest term.
    fn holds_up(&self, term: &TermCall, slow_after: Duration) -> bool {
        let running = self.running.iter().map(|running| &running.term);
        let waiting = self.calls.range(..term.place).filter_map(|(_, call)| Some(call.term()?.0));
        // In the first case, the last release has already waited in vain for the call in progress.
        self.runs_for(&term.election)
            || running.chain(waiting).any(|ahead| ahead.queued_at.min(term.queued_at).elapsed() > slow_after)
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
            Self::Demote(term, ..) => Some((term, true)),
            Self::NewLeader(..) => None,
        }
    }
}

impl RunningCall {
    /// Judges this call while `demotion` waits for it, or is this call. Returns an error to report.
    fn check_clean_up(&mut self, demotion: &TermCall, rules: &CallbackRules) -> Option<Error> {
        let waited = self.since.max(demotion.queued_at).elapsed();
        if waited <= rules.stuck_after() || self.overrun.is_some() {
            return None;
        }
        if !rules.can_overrun() {
            if !mem::replace(&mut self.is_reported, true) {
                self.term.election.log(&Error::on_demote_blocks(waited));
            }
            return None;
        }

        self.overrun = Some((demotion.leadership.token(), demotion.queued_at));
        // The machine reports the overrun of a guard.
        self.error().filter(|_| rules.wait != CallbackWait::GracePeriod)
    }

    /// Judges this call of `on_promote` while another shard's waits for it. Returns an error to report.
    fn check_start(&mut self, promotion: &TermCall, rules: &CallbackRules) -> Option<Error> {
        let waited = self.since.max(promotion.queued_at).elapsed();
        let is_slow = waited > rules.stuck_after() && self.overrun.is_none() && rules.can_overrun();
        (is_slow && !mem::replace(&mut self.is_reported, true))
            .then(|| Error::callback_blocks("the other shards start", waited))
    }

    /// Whether this call of `on_promote` has held up other shards for too long. Only a heartbeat says how long that is.
    fn start_hangs(&self, rules: &CallbackRules) -> bool {
        let Some(max_silence) = rules.timing.max_silence else { return false };
        !self.is_demotion
            && self.is_reported
            && self.since.elapsed().saturating_sub(max_silence) > rules.stuck_after()
    }

    fn error(&self) -> Option<Error> {
        let name = if self.is_demotion { "on_demote" } else { "on_promote" };
        self.overrun.map(|(token, ended_at)| Error::callback_stuck(name, token, ended_at.elapsed()))
    }
}
