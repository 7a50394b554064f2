//! A result that did not reach Redis in its term. The same process records it when it leads again.
//!
//! Any leader corrects a success that was recorded before the run had ended.

use std::time::Duration;

use super::ending::RunEnding;
use super::leading::{NextStep, Work};
use super::running::run_name;
use super::state::{DueRun, Effects, Planner};
use super::writes::{Change, FinishedRun, LateResult, RunResult, Write};
use crate::records::{GroupStatus, RunOutcome, RunRecord};

const RECORDED_LATE: &str = "; recorded late";

impl Planner {
    /// The term has ended before Redis took this result.
    pub(crate) fn not_recorded(&mut self, late: LateResult) {
        self.memory.unrecorded = Some(late);
    }

    /// Completes the run's own row. Returns `None` if no result is waiting, or another run has begun since.
    pub(super) fn record_late(&mut self, record: &GroupStatus, effects: &mut Effects) -> Option<NextStep> {
        let mut late = self.memory.unrecorded.take_if(|late| is_latest(&late.run, record))?;
        let finished = &mut late.finished;
        let result = &mut finished.result;

        // Only the reply may have been lost.
        let is_written = record.last_run.as_ref().is_some_and(|last| {
            last.is_same_run(&late.run) && last.outcome == result.outcome && last.detail == result.detail
        });
        if !is_written {
            result.detail += RECORDED_LATE;
        }
        let next = if finished.notifies {
            NextStep::Work(Work::Notify(result.clone()))
        } else {
            // The next decision needs the new record.
            NextStep::Sleep(Duration::ZERO)
        };
        if is_written {
            return Some(next);
        }

        // Another leader may have skipped further, and the schedule must not go back.
        let known = self.memory.progress.and_then(|known| known.done_until);
        if record.last_due.max(known) > late.run.due {
            finished.change = Change::default();
        }
        self.recorded(finished);
        effects.messages.extend(finished.change.describe_merge());
        effects.announcements.push(format!("the result of {} was recorded late", run_name(late.run.due)));
        effects.writes.push(Write::LateResult(Box::new(late)));
        Some(next)
    }

    /// Fails the last run if its term has ended while only its background processes were left. They end with the term.
    pub(super) fn fail_cut_off_background(
        record: &GroupStatus,
        history: &[RunRecord],
        effects: &mut Effects,
    ) -> Option<NextStep> {
        let run = record.last_run.as_ref().filter(|run| run.detail == RunRecord::IN_BACKGROUND)?;
        let earlier_success = history
            .iter()
            .find(|earlier| earlier.outcome == RunOutcome::Succeeded && !earlier.is_same_run(run));

        let detail =
            format!("{}: names unknown, since their machine crashed or lost Redis", RunEnding::WorkKilled);
        effects.messages.push(format!("{} failed: {detail}", run_name(run.due)));
        let result = RunResult { due: run.due, outcome: RunOutcome::Failed, detail, output: String::new() };
        let finished = FinishedRun {
            ending: None,
            result: result.clone(),
            change: Change::default(),
            notifies: true,
            message: None,
        };
        effects.writes.push(Write::LateResult(Box::new(LateResult {
            run: run.clone(),
            finished,
            ended_at: run.ended_at.unwrap_or(record.now),
            last_success: Some(earlier_success.and_then(|earlier| earlier.ended_at)),
        })));
        Some(NextStep::Work(Work::Notify(result)))
    }

    /// This machine's result for a due time that another one has since tried in vain. It needs a new row, since the last
    /// row says how the job is doing.
    pub(super) fn unrecorded_result(&self, run: DueRun) -> Option<FinishedRun> {
        let late = self.memory.unrecorded.as_ref()?;
        let mut earlier = late.finished.clone();
        earlier.result.detail += RECORDED_LATE;
        (earlier.result.due == Some(run.due)).then_some(FinishedRun {
            ending: None,
            message: None,
            ..earlier
        })
    }
}

/// Whether this is the record's last run, or would be if Redis had not lost its start.
fn is_latest(run: &RunRecord, record: &GroupStatus) -> bool {
    let last = record.last_run.as_ref();
    let is_lost = record.job.entries < run.number && last.is_none_or(|last| last.started_at < run.started_at);
    is_lost || last.is_some_and(|last| last.is_same_run(run))
}
