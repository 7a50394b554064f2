//! What the planner writes to a job's record.

use std::time::SystemTime;

use super::ending::RunEnding;
use crate::base::text::rfc3339;
use crate::jobs::run_log::JobChange;
use crate::records::{GroupStatus, RunOutcome, RunRecord};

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
    LateResult(Box<LateResult>),
    Pause(Pause),
    /// Ask for a run, as an operator does.
    Request,
    /// Mark the run in progress as hung.
    Hung,
    /// Note that `--notify` hears of the undone work now.
    Notified,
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

/// How a run or a due time has ended.
#[derive(Clone)]
pub(crate) struct RunResult {
    pub(crate) due: Option<SystemTime>,
    /// `Running` for a run that hangs.
    pub(crate) outcome: RunOutcome,
    pub(crate) detail: String,
    /// Kept only after a failure.
    pub(crate) output: String,
}

/// A run with its result, and what follows from that.
#[derive(Clone)]
pub(crate) struct FinishedRun {
    /// `None` if the command was not started for this result.
    pub(crate) ending: Option<RunEnding>,
    pub(crate) result: RunResult,
    /// To be written together with the result.
    pub(crate) change: Change,
    /// Whether the job is at fault, and no retry follows.
    pub(crate) notifies: bool,
    pub(crate) message: Option<String>,
}

/// A result that did not reach Redis in its term.
#[derive(Clone)]
pub(crate) struct LateResult {
    /// The run as its start was recorded.
    pub(crate) run: RunRecord,
    pub(crate) finished: FinishedRun,
    /// By the clock of Redis.
    pub(crate) ended_at: SystemTime,
    /// Takes back a success that was recorded too early.
    pub(crate) last_success: Option<Option<SystemTime>>,
}

impl Change {
    /// The message about the due times that a run has covered. It must not match an alert on the word "skipping".
    pub(crate) fn describe_merge(&self) -> Option<String> {
        let (first, detail) = self.skipped.as_ref()?;
        Some(format!("merged the runs missed since {}: {detail}", rfc3339(*first)))
    }

    pub(crate) fn for_run_log(&self) -> JobChange<'_> {
        let skipped = self.skipped.as_ref().map(|(first, detail)| (*first, detail.as_str()));
        JobChange { skipped, last_due: self.last_due, next_due: self.next_due, ..JobChange::default() }
    }
}

impl Pause {
    pub(super) fn of(record: &GroupStatus) -> Self {
        Self { since: record.paused_since, resumed_at: record.job.resumed_at }
    }

    pub(super) fn decided_at(self) -> Option<SystemTime> {
        self.since.max(self.resumed_at)
    }
}

/// Whether the job is new, or Redis has lost it.
pub(super) fn is_blank(record: &GroupStatus) -> bool {
    record.last_due.is_none() && record.job.declared.is_none()
}
