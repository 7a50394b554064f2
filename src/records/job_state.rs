//! What operators ask of a scheduled command, and what its instances tell each other. Anybody may write these fields.

use std::time::{Duration, SystemTime};

use super::failed_runs::FailedRuns;
use super::fields;
use super::store::RawRecord;
use crate::base::from_unix_ms;
use crate::election::Leader;

/// A standby repeats its disagreement three times as often.
const DISAGREEMENT_LASTS: Duration = Duration::from_secs(30);

/// The rest of a job's record. Some of it is public only for the integration tests.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobState {
    /// The next due time, which an unscheduled run does not clear.
    pub(crate) announced: Option<SystemTime>,
    /// A digest of the command, and the id of the leader that has declared it and the schedule.
    pub declared: Option<(String, String)>,
    /// Whether nobody leads, and the last leader had declared the schedule.
    pub(crate) is_left_scheduled: bool,
    /// The instance that has completed the latest run of `once_per`.
    pub(crate) once_per_by: Option<String>,
    pub(crate) resumed_at: Option<SystemTime>,
    pub is_run_requested: bool,
    /// Whether its leader has found that the last run hangs.
    pub(crate) is_hung: bool,
    pub is_abort_requested: bool,
    pub(crate) rescheduled_at: Option<SystemTime>,
    pub(crate) notified_at: Option<SystemTime>,
    pub(crate) renewed_at: Option<SystemTime>,
    /// The number of the latest entry of its history, which may be a skip.
    pub(crate) entries: u64,
    pub(crate) failed_runs: Option<FailedRuns>,
}

impl JobState {
    /// Whether the schedule is that of `Builder::every`. Such a job takes no requests.
    pub(crate) fn is_embedded(&self) -> bool {
        self.declared.as_ref().is_some_and(|(_, id)| id.is_empty())
    }

    /// A leader that runs no scheduled command declares nothing, and ignores all requests.
    pub(crate) fn is_obeyed_by(&self, leader: Option<&Leader>) -> bool {
        let has_declared = |leader: &Leader| self.declared.as_ref().is_some_and(|(_, id)| *id == leader.id);
        !self.is_embedded() && leader.is_none_or(has_declared)
    }
}

impl RawRecord {
    pub(crate) fn job_state(&self) -> JobState {
        let last_start = self.last_start();
        JobState {
            announced: self.get(fields::NEXT_DUE).or(self.get(fields::ANNOUNCED)),
            declared: self.get(fields::COMMAND).zip(self.get(fields::DECLARED_BY)),
            is_left_scheduled: self.holder.is_none()
                && self.text(fields::DECLARED_BY).is_some_and(|id| Some(id) == self.text(fields::HOLDER)),
            once_per_by: self.get(fields::PERIODIC_RUN_BY),
            resumed_at: self.get(fields::RESUMED).filter(|at| *at <= self.now()),
            is_run_requested: self.has(fields::RUN_REQUEST, last_start),
            is_hung: self.has(fields::HUNG, last_start),
            is_abort_requested: self.has(fields::ABORT, last_start),
            rescheduled_at: self.get(fields::RESCHEDULED).filter(|at| *at <= self.now()),
            renewed_at: self
                .get(fields::RENEWED)
                .and_then(|seconds| from_unix_ms(seconds.checked_mul(1000)?))
                .filter(|at| *at <= self.now()),
            notified_at: self.get(fields::NOTIFIED).filter(|at| *at <= self.now()),
            failed_runs: self.get(fields::FAILED_RUNS),
            entries: self.get(fields::RUNS).unwrap_or(0),
        }
    }

    pub(super) fn disagreement(&self) -> Option<(SystemTime, String)> {
        let (since, (seen, text)) = self.get(fields::DISAGREEMENT)?;
        (self.now().duration_since(seen).ok()? < DISAGREEMENT_LASTS).then_some((since, text))
    }

    pub(crate) fn last_start(&self) -> Option<SystemTime> {
        self.get(fields::LAST_RUN).map(|run| run.started_at)
    }
}
