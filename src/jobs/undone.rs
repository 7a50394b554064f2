//! The one rule for a scheduled job whose work is not being done. The planner notifies by it, and the diagnosis reports by it.
//!
//! It looks only at outcomes: the oldest due time since the last success is as old as a hung run may be, and a later one has
//! passed. No retry, repeat, skip or new leader restarts that clock. Only an operator does: by a pause, a new schedule,
//! or removing the job.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use crate::base::{from_unix_ms, unix_ms};
use crate::lua::constants::RING_SIZE;
use crate::records::{GroupStatus, RunOutcome, RunRecord};
use crate::schedule::ScheduleTiming;

/// No shorter run counts as hung.
pub(super) const HUNG_AT_LEAST: Duration = Duration::from_secs(10 * 60);
/// A run hangs once it has taken this many times as long as the longest success in the history.
const HUNG_FACTOR: u32 = 3;
/// The limit if the history has no success.
const HUNG_WITHOUT_SUCCESS: Duration = Duration::from_secs(60 * 60);

/// The due times of a job that no run has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UndoneWork {
    /// The oldest of them.
    pub(crate) since: SystemTime,
    /// When that becomes a problem, unless a run succeeds first.
    pub(crate) problem_at: SystemTime,
}

impl UndoneWork {
    /// `None` if there are none, or the job is paused or has no schedule. The history has the newest run first, and may be
    /// empty if that was a success.
    pub(crate) fn of(status: &GroupStatus, history: &[RunRecord]) -> Option<Self> {
        if status.paused_since.is_some() || !is_scheduled(status) {
            return None;
        }

        let history = if history.is_empty() { status.last_run.as_slice() } else { history };
        let tried = runs_since_success(history);
        let clock_start = Self::clock_start(status);

        // A due time is open while the leader runs, retries or waits for it, and lost once the schedule has passed it.
        let open = open_due(status, &tried);
        let is_lost = |run: &&RunRecord| run.due <= status.last_due && run.due > clock_start;
        let lost = Vec::from_iter(tried.iter().copied().filter(is_lost));
        let lost_dues = BTreeSet::from_iter(lost.iter().filter_map(|run| run.due));

        // A full history may no longer have the first lost one.
        let is_history_full = tried.len() >= RING_SIZE as usize;
        let forgotten = clock_start.filter(|_| is_history_full).and_then(|start| due_after(status, start));
        let oldest = [forgotten, lost_dues.first().copied(), open].into_iter().flatten().min();
        let since = oldest.filter(|due| *due <= status.now)?;

        // After one lost due time, the run of the next one gets its chance.
        let has_lost_several = lost_dues.len() > 1 || lost.iter().any(|run| run.skips_several_due_times());
        let later_due = if has_lost_several { since } else { due_after(status, open?)? };

        // A first attempt that catches up after an outage gets its full time, since nobody could do more.
        let counts_from = match tried[..] {
            [only] if only.outcome == RunOutcome::Running => since.max(only.started_at),
            _ => since,
        };
        Some(Self { since, problem_at: later_due.max(counts_from + time_allowed(history)) })
    }

    /// The job's last success, the end of its last pause, or the last change of its schedule. Earlier due times do not count.
    pub(crate) fn clock_start(status: &GroupStatus) -> Option<SystemTime> {
        status.last_success.max(status.job.resumed_at).max(status.job.rescheduled_at)
    }
}

/// Newest first. A job that was removed from its crontab and added again starts afresh.
fn runs_since_success(history: &[RunRecord]) -> Vec<&RunRecord> {
    let is_later = |run: &&RunRecord| run.outcome != RunOutcome::Succeeded && !run.is_skipped_for_removal();
    history.iter().take_while(is_later).collect()
}

/// The due time that the leader runs, retries or waits for.
fn open_due(status: &GroupStatus, tried: &[&RunRecord]) -> Option<SystemTime> {
    // A run of `every` is due when its period began, which can be long before the program did.
    let due_of = |run: &&RunRecord| if status.job.is_embedded() { Some(run.started_at) } else { run.due };
    let attempted = tried.iter().filter(|run| run.due > status.last_due).filter_map(due_of).min();
    let due = attempted.or(status.next_due).or(status.job.announced)?;

    // If it passed during the last success or a pause, it counts from the end of that.
    Some(UndoneWork::clock_start(status).map_or(due, |start| due.max(start)))
}

/// A record keeps its schedule when the command goes on without one. A requested run has no due time either, but its
/// instance or a later one has declared the schedule.
pub(crate) fn is_scheduled(status: &GroupStatus) -> bool {
    let has_declared =
        |run: &RunRecord| status.job.declared.as_ref().is_some_and(|(_, id)| *id == run.instance);
    status.next_due.is_some()
        || status.job.is_left_scheduled
        || status.last_run.as_ref().is_none_or(|run| run.due.is_some() || has_declared(run))
}

/// How long a run may take before it counts as hung.
pub(crate) fn hang_limit(history: &[RunRecord]) -> Duration {
    longest_success(history).map_or(HUNG_WITHOUT_SUCCESS, |longest| HUNG_AT_LEAST.max(longest * HUNG_FACTOR))
}

/// The same, but the hour of a job without a success is only for one that may still be in its first run.
fn time_allowed(history: &[RunRecord]) -> Duration {
    let has_had_its_chance = history.iter().any(RunRecord::has_failed) || history.len() >= RING_SIZE as usize;
    if has_had_its_chance && longest_success(history).is_none() { HUNG_AT_LEAST } else { hang_limit(history) }
}

fn longest_success(history: &[RunRecord]) -> Option<Duration> {
    history.iter().filter(|run| run.outcome == RunOutcome::Succeeded).filter_map(RunRecord::duration).max()
}

/// By the schedule that the last leader followed.
fn due_after(status: &GroupStatus, time: SystemTime) -> Option<SystemTime> {
    let timing = ScheduleTiming::parse(status.schedule.as_deref()?).ok()?;
    timing.next_after(unix_ms(time)).and_then(from_unix_ms)
}
