//! All that the diagnosis needs to know about a queue. The store fills it in.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use super::error_pattern::error_pattern;
use super::history::{LongRun, QueueHistory};
use super::inspection::TaskInfo;
use super::limit::LimitInfo;
use super::listing::DeadLetter;
use super::schedule::ScheduleInfo;
use super::stats::Stats;
use super::streak::{EXAMPLE_CHARS, Streak, TaskStreaks};
use super::wait::predict_together;
use super::workflow::BatchInfo;
use crate::base::text::excerpt;
use crate::runner::error::Error;
use crate::runner::text::{COULD_NOT_START, UNREADABLE_PAYLOAD, cause};

/// For how long a dead letter counts as new.
pub(crate) const NEW_DEAD_LETTER: Duration = Duration::from_secs(3600);
/// Instances report their runs every few seconds, so the history can be this far behind.
pub(crate) const REPORT_DELAY: Duration = Duration::from_secs(10);
/// How many crashes make a task a suspect. One or two can have any cause.
pub(crate) const CRASHES: u64 = 3;
/// How many suspects a problem names.
pub(crate) const NAMED_SUSPECTS: usize = 20;

/// The queues of a group by name, or why each could not be read.
pub(crate) type QueueSnapshots = BTreeMap<String, Result<QueueSnapshot, Error>>;

/// One queue of a [`GroupSnapshot`](crate::runner::GroupSnapshot).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueSnapshot {
    /// Its statistics.
    pub stats: Stats,
    /// How long ago the oldest task that a limit holds back was dispatched. If more than 100 keys hold tasks back, it is
    /// the oldest among 100 of them and those whose running or failing tasks take longest.
    pub longest_limited_wait: Option<Duration>,
    pub(crate) details: QueueDetails,
    /// Why some details are missing, unless it is for lack of a permission.
    pub(crate) error: Option<Error>,
}

/// What a queue's statistics leave out. Each part is read only if the statistics say that it can matter.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueueDetails {
    /// By the clock of the queue's server.
    pub(crate) now: Option<SystemTime>,
    pub(crate) retries: WaitingSet,
    /// The delayed tasks that Go cannot see.
    pub(crate) own_delayed: WaitingSet,
    /// Delayed follow-ups and batch members, which Go cannot see either.
    pub(crate) workflow_delayed: WaitingSet,
    pub(crate) outbox: WaitingSet,
    pub(crate) history: Option<QueueHistory>,
    /// By the name of their task.
    pub(crate) streaks: BTreeMap<String, TaskStreaks>,
    /// By the name of their task, when the runs last ended. It can be up to ten minutes too late.
    pub(crate) last_runs: BTreeMap<String, SystemTime>,
    /// When a crashed instance that served the queue last reported. Read only if the queue has tasks and no workers.
    pub(crate) worker_seen: Option<SystemTime>,
    /// The oldest first.
    pub(crate) runs: Vec<LongRun>,
    pub(crate) lines: Vec<Line>,
    /// A sample of the declared ones.
    pub(crate) schedules: Vec<ScheduleInfo>,
    pub(crate) stored_schedules: StoredSchedules,
    /// The one that has been idle for longest comes first.
    pub(crate) batches: Vec<IdleBatch>,
    /// Whether no queue of the group has a task that has yet to end. Known only if there are `batches`.
    pub(crate) is_group_idle: bool,
    /// The oldest task that was found for each name and reason.
    pub(crate) waits: Vec<Wait>,
    /// The pending tasks that have outlived several instances, with their deliveries, the most first.
    pub(crate) suspects: Vec<(TaskInfo, u64)>,
    /// The position of the one that the crashes single out.
    pub(crate) culprit: Option<usize>,
    /// One for each task name, the latest first.
    pub(crate) dead_letters: Vec<NewDeadLetters>,
    /// Whether the user has set a retention for the dead letters.
    pub(crate) has_own_retention: bool,
}

/// The counts of a queue's stored schedules, with a few examples.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredSchedules {
    pub(crate) total: u64,
    /// Those that are not paused, and will be due again.
    pub(crate) active: u64,
    /// Those that wait for the leader now.
    pub(crate) due: u64,
    pub(crate) paused: u64,
    /// The active ones that the leader will look at first, and some paused ones.
    pub(crate) sample: Vec<ScheduleInfo>,
}

/// A task that an instance has fetched, and that waits again.
#[derive(Clone, Debug)]
pub(crate) struct Wait {
    /// Empty if its message cannot be read.
    pub(crate) task: String,
    pub(crate) id: String,
    /// When it was dispatched. A new offer does not change that. `None` for a task that was delayed, which counts as old.
    pub(crate) since: Option<SystemTime>,
    pub(crate) reason: WaitReason,
    /// Empty if none is stored.
    pub(crate) error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// It has run, and has failed or postponed itself.
    Backoff,
    NoHandler,
    UnreadablePayload,
    /// Another error kept it from starting.
    CouldNotStart,
    HandedBack,
}

/// The dead letters of one task name from the last hour.
#[derive(Clone, Debug)]
pub(crate) struct NewDeadLetters {
    /// The latest that no newer payload has superseded.
    pub(crate) latest: DeadLetter,
    /// The batch whose final task that one is.
    pub(crate) batch: Option<BatchInfo>,
    /// When the first was given up.
    pub(crate) since: Option<SystemTime>,
    /// Whether there is more than one.
    pub(crate) are_several: bool,
    /// Of those that were read.
    pub(crate) errors: ErrorCounts,
    /// `None` if a name and a time cannot select just these letters.
    pub(crate) outage: Option<Outage>,
}

/// For each pattern of error, its exact count and an example.
#[derive(Clone, Debug, Default)]
pub(crate) struct ErrorCounts(BTreeMap<String, (u64, String)>);

impl ErrorCounts {
    pub(crate) fn add(&mut self, error: &str) {
        let first = || (0, excerpt(cause(error), EXAMPLE_CHARS));
        let (count, _) = self.0.entry(error_pattern(error)).or_insert_with(first);
        *count += 1;
    }

    /// The count and the example of the most frequent error, if that is more frequent than this one.
    pub(crate) fn more_frequent_than(&self, error: &str) -> Option<&(u64, String)> {
        let (own, _) = self.0.get(&error_pattern(error))?;
        self.0.values().max().filter(|(count, _)| count > own)
    }
}

/// The period in which the tasks of one name have been dying: their streak, and each hour before it with the same error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) began: SystemTime,
    /// None of them has died between this time and `began`.
    pub(crate) quiet_since: SystemTime,
}

/// A sorted set of things that wait for their time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WaitingSet {
    pub(crate) count: u64,
    pub(crate) first_due: Option<SystemTime>,
}

/// The tasks that wait for one key of a limit.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) limit: LimitInfo,
    /// When the first of them was dispatched.
    pub(crate) since: SystemTime,
    /// How many tasks have a permit.
    pub(crate) admitted: usize,
    /// Those among them that are known to take long.
    pub(crate) holders: Vec<Holder>,
    /// The end of a debounce or a postponement.
    pub(crate) held_until: Option<SystemTime>,
}

#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) id: String,
    /// If it has failed: from when it last entered the queue until its retry.
    pub(crate) backoff: Option<Range<SystemTime>>,
}

/// An unfinished batch.
#[derive(Clone, Debug)]
pub(crate) struct IdleBatch {
    pub(crate) info: BatchInfo,
    pub(crate) changed_at: SystemTime,
}

impl QueueDetails {
    /// Whether a schedule needs a leader.
    pub(crate) fn has_active_schedule(&self) -> bool {
        self.stored_schedules.active > 0 || self.schedules.iter().any(|schedule| !schedule.paused)
    }

    /// Keeps it, unless an older task of its name waits for the same reason.
    pub(crate) fn add_wait(&mut self, wait: Wait) {
        match self.waits.iter_mut().find(|known| known.task == wait.task && known.reason == wait.reason) {
            // The other one has the error.
            Some(known) if wait.error.is_empty() && !known.error.is_empty() => {
                known.since = known.since.min(wait.since);
            }
            Some(known) if wait.since < known.since => *known = wait,
            Some(_) => {}
            None => self.waits.push(wait),
        }
    }

    /// A task of this name that waits for a retry.
    pub(crate) fn retry_of(&self, task: &str) -> Option<&Wait> {
        self.waits.iter().find(|wait| wait.task == task && wait.reason == WaitReason::Backoff)
    }

    /// When a task of this name last ran: now, if one is running.
    pub(crate) fn last_run(&self, task: &str) -> Option<SystemTime> {
        let is_running = self.runs.iter().any(|run| run.report.task == task);
        if is_running { self.now } else { self.last_runs.get(task).copied() }
    }

    /// The task names whose last run has failed, and not as the only one.
    pub(crate) fn failing_names(&self) -> impl Iterator<Item = &str> {
        let is_failing = |runs: &Streak| runs.failed > 1 && runs.last_success <= Some(runs.last_failure);
        self.streaks
            .iter()
            .filter(move |(_, it)| it.runs.as_ref().is_some_and(is_failing))
            .map(|(name, _)| &**name)
    }
}

impl WaitReason {
    /// Why a task with this error could not start.
    pub(crate) fn of_refusal(error: &str) -> Self {
        // The check of a keyed limit reads the payload, too.
        let why = cause(error).strip_prefix(COULD_NOT_START).unwrap_or(error);
        if why.starts_with(UNREADABLE_PAYLOAD) { Self::UnreadablePayload } else { Self::CouldNotStart }
    }
}

impl QueueSnapshot {
    /// The tasks that have yet to end, in any state.
    pub(crate) fn unfinished(&self) -> u64 {
        let Stats { length, limited, failing, delayed, outbox, .. } = self.stats;
        length + limited + failing + delayed + outbox + self.details.batches.len() as u64
    }
}

/// Adds to each queue of a group what depends on the others: its predicted wait, and whether all are empty. A batch can have
/// members in any of them.
pub(crate) fn relate_queues(queues: &mut QueueSnapshots) {
    predict_together(queues.values_mut().flatten().map(|queue| &mut queue.stats));

    let is_empty = |QueueSnapshot { stats, details, .. }: &QueueSnapshot| {
        stats.length + stats.limited + stats.failing + stats.outbox + details.workflow_delayed.count == 0
    };
    let is_idle = queues.values().all(|queue| queue.as_ref().is_ok_and(is_empty));
    queues.values_mut().flatten().for_each(|queue| queue.details.is_group_idle = is_idle);
}
