//! What the planner reads from a job's record, and what it writes there.

use std::time::{Duration, SystemTime};

use crate::records::{GroupStatus, RunOutcome, RunRecord};

#[derive(Clone, Debug)]
pub(crate) struct StoredJob {
    /// When it was read. All times are by the clock of Redis.
    pub(super) now: SystemTime,
    pub(super) leader: Option<String>,
    /// When the current term began, and the lease key to break a tie.
    pub(super) term: Option<(SystemTime, String)>,
    /// `None` if it has never had a leader, or has moved to another name.
    pub(super) schedule: Option<String>,
    /// The command's digest, and the leader that has declared it.
    pub(super) declared: Option<(String, String)>,
    /// All due times up to this one are done.
    pub(super) last_due: Option<SystemTime>,
    pub(super) next_due: Option<SystemTime>,
    /// Like `next_due`, but kept during a requested run.
    pub(super) announced: Option<SystemTime>,
    pub(super) pause: Pause,
    pub(super) is_run_requested: bool,
    pub(super) last_success: Option<SystemTime>,
    pub(super) last_run: Option<Run>,
    /// Read only when the planner needs it.
    pub(crate) history: Vec<Run>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(super) due: Option<SystemTime>,
    pub(super) started_at: SystemTime,
    pub(super) ended_at: Option<SystemTime>,
    pub(super) outcome: RunOutcome,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pause {
    pub(crate) since: Option<SystemTime>,
    pub(crate) resumed_at: Option<SystemTime>,
}

pub(crate) enum Write {
    /// Take over the record that the job has under this other name.
    Adopt(String),
    /// Publish this machine's schedule and command.
    Declare,
    Progress(Change),
    Pause(Pause),
    /// Mark the run in progress as hung.
    Hung,
    Disagree {
        since: SystemTime,
        now: SystemTime,
        text: String,
    },
}

/// A step forward in the schedule. A field that is `None` stays as it is.
#[derive(Clone, Default)]
pub(crate) struct Change {
    /// The first of the due times up to `last_due` that get no run, and why.
    pub(crate) skipped: Option<(SystemTime, String)>,
    pub(crate) last_due: Option<SystemTime>,
    pub(crate) next_due: Option<Option<SystemTime>>,
}

impl StoredJob {
    /// Whether the job is new, or Redis has lost it.
    pub(super) fn is_blank(&self) -> bool {
        self.last_due.is_none() && self.declared.is_none()
    }

    /// Orders the records that a job has under several names.
    pub(super) fn recency(&self) -> [Option<SystemTime>; 3] {
        [self.last_due, self.last_run.map(|run| run.started_at), self.pause.decided_at()]
    }
}

impl Run {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, RunOutcome::Failed | RunOutcome::TimedOut)
    }

    pub(super) fn duration(&self) -> Option<Duration> {
        self.ended_at?.duration_since(self.started_at).ok()
    }
}

impl Pause {
    pub(super) fn decided_at(self) -> Option<SystemTime> {
        self.since.max(self.resumed_at)
    }
}

impl From<&GroupStatus> for StoredJob {
    fn from(status: &GroupStatus) -> Self {
        Self {
            now: status.now,
            leader: status.lease.leader.as_ref().map(|leader| leader.id.clone()),
            term: status.leader_since.map(|since| (since, status.lease.key.clone())),
            schedule: status.schedule.clone(),
            declared: status.job.declared.clone(),
            last_due: status.last_due,
            next_due: status.next_due,
            announced: status.job.announced,
            pause: Pause { since: status.paused_since, resumed_at: status.job.resumed_at },
            is_run_requested: status.job.is_run_requested,
            last_success: status.last_success,
            last_run: status.last_run.as_ref().map(Run::from),
            history: Vec::new(),
        }
    }
}

impl From<&RunRecord> for Run {
    fn from(run: &RunRecord) -> Self {
        Self { due: run.due, started_at: run.started_at, ended_at: run.ended_at, outcome: run.outcome }
    }
}
