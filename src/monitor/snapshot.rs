//! All that the diagnosis needs to know about a server and its groups.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use crate::checks::Finding;
use crate::election::{self, ShardsInspection};
use crate::jobs::crontab::CrontabRecord;
use crate::records::{FailedTerms, GroupStatus, Roster, RunOutcome, RunRecord, TermRecord};
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::{Error, QueueSnapshot};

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
    pub(super) stuck_after: Duration,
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
    pub(super) error: Option<String>,
    /// Whether the time ran out before more than its status was read.
    pub(crate) is_skipped: bool,
    /// Read only if nobody leads, or with the runs.
    pub(super) last_term: Option<TermRecord>,
    /// The newest first. Read only for a task queue whose terms are short.
    pub(super) terms: Vec<TermRecord>,
    /// The newest first. Read only if [needed](Self::needs_runs).
    pub(super) runs: Vec<RunRecord>,
    /// Since when the monitor has seen the same shard without a holder, or no candidate. Redis keeps no time for that.
    pub(super) unheld_since: Option<SystemTime>,
    pub(super) failed_shards: Vec<(String, FailedTerms)>,
    pub(super) rejected_shards: Vec<(String, FailedTerms)>,
    pub(super) overrun_shards: Vec<(String, SystemTime)>,
    /// Read only if a sharded group has no members.
    pub(super) roster: Option<Roster>,
    pub(super) crontab: Option<CrontabRecord>,
    /// For a crontab's job without a leader: when a machine that has the job was last heard of.
    pub(super) machine_seen: Option<SystemTime>,
}

impl GroupSnapshot {
    /// A group of which only the status has been read.
    pub(super) fn of(status: GroupStatus) -> Self {
        let (error, queues) = (status.error.clone(), BTreeMap::new());
        Self {
            status,
            shards: None,
            queues,
            error,
            last_term: None,
            terms: Vec::new(),
            runs: Vec::new(),
            unheld_since: None,
            failed_shards: Vec::new(),
            rejected_shards: Vec::new(),
            overrun_shards: Vec::new(),
            roster: None,
            crontab: None,
            machine_seen: None,
            is_skipped: false,
        }
    }

    /// Whether the diagnosis needs earlier runs. It does unless the history ends in a plain success.
    pub(super) fn needs_runs(&self) -> bool {
        let status = &self.status;
        let Some(run) = &status.last_run else { return status.job.entries > 0 };
        run.outcome != RunOutcome::Succeeded
            || run.number < status.job.entries
            || status.is_in_background(run)
            || self.may_be_daemon()
    }

    /// Whether it has no schedule, and its last run has left processes behind.
    fn may_be_daemon(&self) -> bool {
        let has_leftovers = |run: &RunRecord| run.detail.contains(RunRecord::LEFTOVERS);
        self.status.schedule.is_none() && self.status.last_run.as_ref().is_some_and(has_leftovers)
    }

    pub(crate) fn is_crontab(&self) -> bool {
        self.crontab.is_some()
    }

    /// What its users call one of its shards.
    pub(crate) fn shard_noun(&self) -> &'static str {
        if self.is_crontab() { "job" } else { "shard" }
    }

    /// Whether it has shards without a holder, and all of them are parked.
    pub(crate) fn are_unheld_shards_parked(&self) -> bool {
        let shards = self.shards.iter().flat_map(|found| &found.shards);
        let mut unheld = shards.filter(|shard| shard.leader.is_none()).peekable();
        unheld.peek().is_some() && unheld.all(|shard| shard.remaining.is_some())
    }

    /// Whether its last leader has left so recently that the next one may be about to start.
    pub(super) fn is_between_leaders(&self, allowed: Duration) -> bool {
        let vacant_for = self.left_at().and_then(|at| self.status.now.duration_since(at).ok());
        vacant_for.is_some_and(|time| time < allowed)
    }

    /// Whether it is a crontab's job without a leader, and a machine that has it was just heard of.
    pub(super) fn has_machine(&self, check: Check) -> bool {
        self.machine_seen.is_some_and(|at| check.age(at) < check.handover())
    }

    /// When its last leader left, if nobody has followed.
    pub(super) fn left_at(&self) -> Option<SystemTime> {
        self.last_term.as_ref().filter(|_| self.status.lease.leader.is_none())?.ended_at
    }

    /// The group of the crontab that has this job.
    pub(crate) fn crontab_name(&self) -> Option<&str> {
        self.status.crontab_name()
    }

    pub(crate) fn name(&self) -> &str {
        self.status.name.as_ref().unwrap_or(&self.status.lease.key)
    }
}
