//! All that the diagnosis needs to know.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use crate::election::{self, Finding, GroupStatus, RunRecord, ShardsInspection, TermRecord};
use crate::jobs::crontab::CrontabRecord;
use crate::records::{FailedTerms, Roster};
use crate::runner::error::Error;
use crate::runner::model::{
    BatchInfo, DeadLetter, LimitInfo, LongRun, QueueHistory, ScheduleInfo, Stats, TaskInfo, TaskStreaks,
};

/// How long work may stand still by default. A shorter wait is normal while workers are busy.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(60);
/// How long a deploy or a failover may leave work unattended.
pub(super) const HANDOVER: Duration = Duration::from_secs(10);

/// The state of a server and its groups, from a [`Monitor`](crate::runner::Monitor::snapshot) or an
/// [`Inspector`](crate::runner::Inspector::snapshot). Its parts are read one after another, not atomically.
///
/// # Examples
///
/// ```no_run
/// use taskrunner::election::RedisStore;
/// use taskrunner::runner::Monitor;
///
/// let monitor = Monitor::new(RedisStore::open("redis://127.0.0.1/")?);
/// for problem in monitor.snapshot()?.problems() {
///     println!("{}: {}. {} {}", problem.severity, problem.summary, problem.cause, problem.advice);
/// }
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// The groups, sorted by name.
    pub groups: Vec<GroupSnapshot>,
    /// The [server's settings](election::RedisStore::check_settings), or why they could not be read.
    pub server: Result<Vec<Finding>, election::Error>,
    pub(crate) stuck_after: Duration,
}

/// One group of a [`Snapshot`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupSnapshot {
    /// Its leader, standbys and last run.
    pub status: GroupStatus,
    /// Who holds its shards, if it has any.
    pub shards: Option<ShardsInspection>,
    /// Its queues by name, or why each could not be read.
    pub queues: BTreeMap<String, Result<QueueSnapshot, Error>>,
    /// Why the group could not be read in full.
    pub(crate) error: Option<String>,
    /// Whether the time ran out before more than its status was read.
    pub(crate) is_skipped: bool,
    /// Read only if nobody leads or the last run has not succeeded.
    pub(crate) last_term: Option<TermRecord>,
    /// The newest first. Read only if the last run has not succeeded, or goes on in the background.
    pub(crate) runs: Vec<RunRecord>,
    /// Since when the monitor has seen the same shard without a holder, or no candidate. Redis keeps no time for that.
    pub(crate) unheld_since: Option<SystemTime>,
    pub(crate) failed_shards: Vec<(String, FailedTerms)>,
    /// Read only if a sharded group has no members.
    pub(crate) roster: Option<Roster>,
    pub(crate) crontab: Option<CrontabRecord>,
    /// For a crontab's job without a leader: when a machine that has the job was last heard of.
    pub(crate) machine_seen: Option<SystemTime>,
}

/// One queue of a [`GroupSnapshot`].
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
    /// The delayed tasks that Go and releases before 9215a0f cannot see.
    pub(crate) own_delayed: WaitingSet,
    /// Delayed follow-ups and batch members, which 9215a0f cannot see either.
    pub(crate) workflow_delayed: WaitingSet,
    pub(crate) outbox: WaitingSet,
    /// Whether the group has no live instance of 9215a0f or later.
    pub(crate) lacks_recent_instance: bool,
    pub(crate) history: Option<QueueHistory>,
    /// By the name of their task.
    pub(crate) streaks: BTreeMap<String, TaskStreaks>,
    /// The oldest first.
    pub(crate) runs: Vec<LongRun>,
    pub(crate) lines: Vec<Line>,
    pub(crate) schedules: Vec<ScheduleInfo>,
    /// The one that has been idle for longest comes first.
    pub(crate) batches: Vec<IdleBatch>,
    /// Whether no queue of the group has a task that has yet to end. Known only if there are `batches`.
    pub(crate) is_group_idle: bool,
    /// Some of the failing tasks: the next ones, and those of one more task that has a streak.
    pub(crate) failing: Vec<TaskInfo>,
    /// The pending tasks that have outlived several instances, with their deliveries, the most first.
    pub(crate) suspects: Vec<(TaskInfo, u64)>,
    /// The position of the one that the crashes single out.
    pub(crate) culprit: Option<usize>,
    pub(crate) dead_letters: Option<NewDeadLetters>,
    /// Its `since` includes the wait of the tasks that it has replaced.
    pub(crate) unhandled: Option<TaskInfo>,
}

/// The dead letters of the last hour.
#[derive(Clone, Debug)]
pub(crate) struct NewDeadLetters {
    /// The latest that no newer payload has superseded.
    pub(crate) latest: DeadLetter,
    /// When the first was given up.
    pub(crate) since: Option<SystemTime>,
    /// Of the latest one's task. `None` if a name and an age cannot select just its letters.
    pub(crate) outage: Option<Outage>,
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

impl QueueSnapshot {
    /// The tasks that have yet to end, in any state.
    pub(crate) fn unfinished(&self) -> u64 {
        let Stats { length, limited, failing, delayed, outbox, .. } = self.stats;
        length + limited + failing + delayed + outbox + self.details.batches.len() as u64
    }
}

impl GroupSnapshot {
    /// What its users call one of its shards.
    pub(crate) fn shard_noun(&self) -> &'static str {
        if self.crontab.is_some() { "job" } else { "shard" }
    }

    /// Whether its last leader has left so recently that the next one may be about to start.
    pub(super) fn is_between_leaders(&self, allowed: Duration) -> bool {
        let left_at = self.last_term.as_ref().and_then(|term| term.ended_at);
        let vacant_for = left_at.and_then(|at| self.status.now.duration_since(at).ok());
        self.status.lease.leader.is_none() && vacant_for.is_some_and(|time| time < allowed)
    }

    /// The group of the crontab that has this job.
    pub(super) fn crontab_name(&self) -> Option<&str> {
        Some(self.name().rsplit_once('/').filter(|_| self.status.lease.key.contains(":shard:"))?.0)
    }

    pub(crate) fn name(&self) -> &str {
        self.status.name.as_ref().unwrap_or(&self.status.lease.key)
    }
}
