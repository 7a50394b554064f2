//! What the planner writes to a job's record.

use std::time::SystemTime;

use crate::jobs::run_log::JobChange;
use crate::records::GroupStatus;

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

impl Change {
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
