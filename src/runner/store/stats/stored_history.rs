//! Decoding the hash of a queue's history, whose fields `history.rs` describes.
//!
//! A *step* is the counts of one period of fixed length. The queue's steps are in ring buffers, with a field for each. A
//! task's steps are a comma-separated list in one field. A *streak* is a period in which most of a task's runs have failed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::streaks::{from_unix_seconds, parse_streaks};
use crate::base::from_unix_ms;
use crate::lua::constants::{DAY_STEP_SECONDS, DAY_STEPS, HOUR_STEP_SECONDS, HOUR_STEPS, TASK_STEP_SECONDS};
use crate::runner::model::{
    HistoryPoint, HistorySpan, LongRun, QueueHistory, RunReport, Streak, TaskHistory, TaskStreaks,
};
use crate::runner::store::registry::instances::INSTANCE_LASTS;

/// The Unix second from which all stored steps count.
const ALL_STEPS: u64 = 0;

/// The fields of a history.
pub(in crate::runner::store) struct StoredHistory {
    /// When they were read, by the server's clock.
    pub(super) now_ms: u64,
    pub(super) fields: HashMap<String, String>,
}

/// The fields that cover one [`HistorySpan`].
struct Ring {
    name: &'static str,
    step_seconds: u64,
    length: u64,
}

/// A task's runs within [`TASK_STEP_SECONDS`].
struct RunStep {
    /// In Unix s.
    start: u64,
    succeeded: u64,
    failed: u64,
    /// Also those that were postponed, cancelled or interrupted.
    runs: u64,
    total_micros: u64,
    longest_success_micros: u64,
    /// In Unix s, or 0.
    last_success: u64,
}

impl StoredHistory {
    /// The queue's throughput and depth over this span, and each task's runs in the last hour.
    pub(in crate::runner::store) fn over(&self, span: HistorySpan) -> QueueHistory {
        let ring = match span {
            HistorySpan::Hour => Ring { name: "hour", step_seconds: HOUR_STEP_SECONDS, length: HOUR_STEPS },
            HistorySpan::Day => Ring { name: "day", step_seconds: DAY_STEP_SECONDS, length: DAY_STEPS },
        };
        let now = self.now_ms / 1000;
        let last_step = now / ring.step_seconds;
        let first_step = (last_step + 1).saturating_sub(ring.length);
        let within_an_hour = now.saturating_sub(3599);

        QueueHistory {
            step: Duration::from_secs(ring.step_seconds),
            points: (first_step..=last_step).map(|step| self.point(&ring, step)).collect(),
            tasks: self.task_names().filter_map(|task| self.runs_of(task, within_an_hour)).collect(),
        }
    }

    /// The runs that live instances have reported, the oldest first.
    pub(in crate::runner::store) fn long_runs(&self) -> Vec<LongRun> {
        let by_host = self
            .fields
            .iter()
            .filter_map(|(field, value)| self.runs_on(field.strip_prefix("running:")?, value));
        let mut runs = Vec::from_iter(by_host.flatten());
        runs.sort_by_key(|run| run.started);
        runs
    }

    /// The streaks of each task that has any.
    pub(in crate::runner::store) fn streaks(&self) -> BTreeMap<String, TaskStreaks> {
        self.task_names().filter_map(|task| Some((task.to_owned(), self.streaks_of(task)?))).collect()
    }

    /// For each task, a time after which none of its runs has ended.
    pub(in crate::runner::store) fn last_runs(
        &self,
        streaks: &BTreeMap<String, TaskStreaks>,
    ) -> BTreeMap<String, SystemTime> {
        self.task_names()
            .filter_map(|task| Some((task.to_owned(), self.last_run(task, streaks.get(task))?)))
            .collect()
    }

    /// The ring's step with this number, counted from the Unix epoch.
    fn point(&self, ring: &Ring, step: u64) -> HistoryPoint {
        let start = step * ring.step_seconds;
        let stored = self.fields.get(&format!("{}:{}", ring.name, step % ring.length));
        // A different start time marks a stale slot of the ring buffer.
        let counts = stored.and_then(|value| value.strip_prefix(&format!("{start} ")));

        // What is left is `<succeeded> <failed> [<depth>]`.
        let count = |index| counts?.split(' ').nth(index)?.parse().ok();
        HistoryPoint {
            start: UNIX_EPOCH + Duration::from_secs(start),
            succeeded: count(0),
            failed: count(1),
            depth: count(2),
        }
    }

    /// Reads a host's report of its runs in progress, `<Unix ms> <JSON>`. `None` if it is outdated or malformed.
    fn runs_on(&self, host: &str, value: &str) -> Option<Vec<LongRun>> {
        let (reported_ms, json) = value.split_once(' ')?;
        let reported_ms: u64 = reported_ms.parse().ok()?;
        if Duration::from_millis(self.now_ms.abs_diff(reported_ms)) > INSTANCE_LASTS {
            return None;
        }

        let reports: Vec<RunReport> = serde_json::from_str(json).ok()?;
        let runs = reports.into_iter().map(|report| LongRun {
            host: host.to_owned(),
            started: from_unix_ms(reported_ms.saturating_sub(report.age_ms)).unwrap_or(UNIX_EPOCH),
            // This is not in the history. The caller can add it.
            progressed_at: None,
            // The task's earlier runs, to compare this one with. Without a success they say nothing about its usual time.
            usual: self.runs_of(&report.task, ALL_STEPS).filter(|runs| runs.succeeded > 0),
            report,
        });
        Some(runs.collect())
    }

    /// The task's recorded streaks, or else one that is derived from its steps.
    fn streaks_of(&self, task: &str) -> Option<TaskStreaks> {
        let last_success = self.runs_of(task, ALL_STEPS)?.last_success;
        match self.fields.get(&format!("streaks:{task}")) {
            Some(field) => parse_streaks(field, last_success),
            None => {
                let runs = self.streak_from_steps(task, last_success)?;
                Some(TaskStreaks { runs: Some(runs), ..TaskStreaks::default() })
            }
        }
    }

    /// Derives a streak from the steps with failures that follow the task's last step with a success, since formats 3 and 4
    /// have no streaks. A failure counts as happening at the end of its step. `None` if there is no such step.
    fn streak_from_steps(&self, task: &str, last_success: Option<SystemTime>) -> Option<Streak> {
        let since_success = self.run_steps(task).take_while(|step| step.succeeded == 0);
        let steps = Vec::from_iter(since_success.filter(|step| step.failed > 0));
        Some(Streak {
            failed: steps.iter().map(|step| step.failed).fold(0, u64::saturating_add),
            succeeded: 0,
            since: self.end_of(steps.last()?)?,
            last_failure: self.end_of(steps.first()?)?,
            last_success,
            error: String::new(),
        })
    }

    /// The latest time at which a run of the task may have ended, whatever its outcome.
    fn last_run(&self, task: &str, streaks: Option<&TaskStreaks>) -> Option<SystemTime> {
        let last_success = self.runs_of(task, ALL_STEPS)?.last_success;
        let last_failure = streaks.and_then(|streaks| Some(streaks.runs.as_ref()?.last_failure));
        // A run that was postponed, cancelled or interrupted leaves no time but that of its step.
        let has_other_runs = |step: &RunStep| step.runs > step.succeeded.saturating_add(step.failed);
        let last_other = self.run_steps(task).find(has_other_runs).and_then(|step| self.end_of(&step));
        last_success.max(last_failure).max(last_other)
    }

    /// When a step ended, or now if it has not.
    fn end_of(&self, step: &RunStep) -> Option<SystemTime> {
        from_unix_seconds(step.start.saturating_add(TASK_STEP_SECONDS).min(self.now_ms / 1000))
    }

    /// Adds up a task's steps from this Unix second on. `None` if they count nothing.
    fn runs_of(&self, task: &str, from: u64) -> Option<TaskHistory> {
        let steps = Vec::from_iter(self.run_steps(task).filter(|step| step.start >= from));
        let sum = |number: fn(&RunStep) -> u64| steps.iter().map(number).fold(0, u64::saturating_add);
        let max = |number: fn(&RunStep) -> u64| steps.iter().map(number).max().unwrap_or(0);

        let runs = sum(|step| step.runs);
        let expired = self.count_dropped("expired", task, from);
        let replaced = self.count_dropped("replaced", task, from);
        if runs == 0 && expired == 0 && replaced == 0 {
            return None;
        }

        Some(TaskHistory {
            task: task.to_owned(),
            succeeded: sum(|step| step.succeeded),
            failed: sum(|step| step.failed),
            expired,
            replaced,
            average: Duration::from_micros(sum(|step| step.total_micros).checked_div(runs).unwrap_or(0)),
            longest: Duration::from_micros(max(|step| step.longest_success_micros)),
            last_success: from_unix_seconds(max(|step| step.last_success)),
        })
    }

    /// How many tasks of this name have `expired`, or were `replaced`, from this Unix second on.
    fn count_dropped(&self, kind: &str, task: &str, from: u64) -> u64 {
        let steps = self.steps(kind, task).filter(|[start, _]| *start >= from);
        steps.map(|[_, count]| count).fold(0, u64::saturating_add)
    }

    /// The newest comes first.
    fn run_steps(&self, task: &str) -> impl Iterator<Item = RunStep> {
        self.steps("task", task).map(|numbers| {
            let [start, succeeded, failed, runs, total_micros, longest_success_micros, last_success] =
                numbers;
            RunStep { start, succeeded, failed, runs, total_micros, longest_success_micros, last_success }
        })
    }

    /// The steps in the field `<kind>:<task>` that have `N` numbers.
    fn steps<const N: usize>(&self, kind: &str, task: &str) -> impl Iterator<Item = [u64; N]> {
        let steps = self.fields.get(&format!("{kind}:{task}")).into_iter().flat_map(|value| value.split(','));
        steps.filter_map(|step| {
            let numbers = Vec::from_iter(step.split(' ').map_while(|number| number.parse().ok()));
            numbers.try_into().ok()
        })
    }

    /// The tasks that have run or were replaced, sorted.
    fn task_names(&self) -> impl Iterator<Item = &str> {
        let names = self
            .fields
            .keys()
            .filter_map(|field| field.strip_prefix("task:").or(field.strip_prefix("replaced:")));
        BTreeSet::from_iter(names).into_iter()
    }
}
