//! A run from its start to its result.

use std::time::{Duration, SystemTime};

use humantime::format_duration;

use super::ending::RunEnding;
use super::progress::SkipReason;
use super::state::{Decision, DueRun, Effects, Planner, RunWatch};
use super::writes::{Change, FinishedRun, RunResult, Write};
use crate::base::text::rfc3339;
use crate::jobs::undone::{HUNG_AT_LEAST, hang_limit};
use crate::records::{GroupStatus, RunOutcome, RunRecord};

/// A due time fails once this many of its runs were cut off, since the job may be what takes its machine down, or
/// restarts its service.
pub(super) const MAX_CUT_OFF: usize = 5;
/// A keeper that is killed in this many runs in a row is the command's doing, as with `kill -9 0`.
const MAX_KILLED_KEEPERS: u32 = 3;
/// The shortest time between two messages about a hung run.
const REMINDER_PAUSE: Duration = Duration::from_secs(60);

/// What follows once the start of a run is recorded.
pub(crate) enum Start {
    RunCommand,
    /// The result is known without the command.
    OnlyRecord(FinishedRun),
}

/// What follows for the due time of a run that has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DueOutcome {
    /// The run was interrupted, and does not count as an attempt.
    Repeat,
    Retry,
    Done,
}

impl Planner {
    /// Whether the leader's next decision depends on the earlier runs.
    pub(crate) fn needs_history(&self, record: &GroupStatus) -> bool {
        let Some(last_run) = record.last_run.as_ref() else { return false };
        if self.term.run.started_at.is_some() {
            // Earlier successes say when this run counts as hung.
            self.term.run.hangs_after.is_none() && record.now > last_run.started_at + HUNG_AT_LEAST
        } else {
            // They say whether an open due time has a retry left, whether a run is hopeless, and which success came before
            // one that is taken back.
            last_run.due > record.last_due
                || record.job.is_run_requested && last_run.is_cut_off()
                || last_run.detail == RunRecord::IN_BACKGROUND
        }
    }

    /// How long a run may take: a quarter more than the longest in the history. Until one has succeeded, a scheduled run
    /// may also take its whole interval, and a requested one a minute.
    pub(crate) fn expected_duration(&self, planned: Option<DueRun>, history: &[RunRecord]) -> Duration {
        let longest = history.iter().filter_map(RunRecord::duration).max().unwrap_or_default();
        let expected = longest + longest / 4;
        if history.iter().any(|run| run.outcome == RunOutcome::Succeeded) {
            return expected;
        }

        let guess = match planned {
            Some(run) => {
                let next = self.definition.timetable.schedule.next_after(run.due);
                next.and_then(|it| it.duration_since(run.due).ok()).unwrap_or(Duration::MAX)
            }
            None => Duration::from_secs(60),
        };
        expected.max(guess)
    }

    /// The start of a run is recorded. Decides whether its command has to run. `planned` is `None` for a requested run.
    pub(crate) fn started(&mut self, planned: Option<DueRun>, at: SystemTime) -> Start {
        let due = planned.map(|run| run.due);
        if let Some(known) = &mut self.memory.progress {
            known.unfinished = due;
        }

        let unrecorded = planned.and_then(|run| self.unrecorded_result(run));
        if let Some(finished) = unrecorded.or_else(|| self.give_up_if_hopeless(planned)) {
            return Start::OnlyRecord(finished);
        }

        self.memory.later_successes = 0;
        self.term.run = RunWatch { planned, started_at: Some(at), ..RunWatch::default() };
        Start::RunCommand
    }

    /// The leader has read the record during a run. Returns a notification, once, if the run hangs.
    pub(crate) fn watch(
        &mut self,
        record: &GroupStatus,
        history: &[RunRecord],
    ) -> Decision<Option<RunResult>> {
        let mut effects = Effects::default();
        self.remember(record, &mut effects);

        if self.term.run.succeeded_at.is_none() {
            return Decision { next: self.report_hang(record, history, &mut effects), effects };
        }

        // The shell has succeeded, so the run must not be repeated, even if this machine dies before its
        // background processes end.
        if let Some(run) = self.term.run.planned
            && record.last_due < Some(run.due)
        {
            effects.writes.push(Write::Progress(self.mark_done(run.due)));
        }
        Decision { effects, next: None }
    }

    /// From this time on, the run lasts only for its background processes, so no later due time counts as missed.
    pub(crate) fn shell_succeeded(&mut self, at: Option<SystemTime>) {
        self.term.run.succeeded_at = at;
    }

    /// Starting or cleaning up the command's processes has failed, as `error` says. The due time stays open, and the
    /// failure counts against this machine.
    ///
    /// A missing or forbidden program does not lead here: it ends the run with 127 or 126.
    pub(crate) fn supervision_failed(&mut self, error: &str) -> RunResult {
        self.memory.failed_at = self.term.run.started_at.take();
        RunResult {
            due: self.term.run.planned.map(|run| run.due),
            outcome: RunOutcome::Interrupted,
            detail: error.to_owned(),
            output: String::new(),
        }
    }

    /// The command has ended. Decides whether its due time is done, and whether to notify.
    pub(crate) fn ended(&mut self, ending: RunEnding, mut result: RunResult) -> FinishedRun {
        let run = std::mem::take(&mut self.term.run);
        // See `shell_succeeded`. If this is `None`, the leader counts as free from its next decision.
        self.term.idle_since = run.succeeded_at;
        self.term.has_failed = ending.may_succeed_elsewhere();
        self.term.failing_since = self.term.failing_since.or(run.started_at).filter(|_| self.term.has_failed);
        self.remember_ending(ending, run.started_at);

        let kills_its_keeper = self.memory.killed_keepers >= MAX_KILLED_KEEPERS;
        if kills_its_keeper {
            result.outcome = RunOutcome::Failed;
        }
        let is_failure = ending.is_failure() || kills_its_keeper;
        let can_retry = run.planned.is_some_and(|planned| planned.has_retry) && !ending.is_final_failure();

        let due_outcome = if result.outcome == RunOutcome::Interrupted {
            DueOutcome::Repeat
        } else if is_failure && can_retry {
            DueOutcome::Retry
        } else {
            DueOutcome::Done
        };
        let change = match run.planned {
            Some(planned) if due_outcome == DueOutcome::Done => self.completion(planned),
            _ => Change::default(),
        };

        self.memory.unrecorded = None;
        FinishedRun {
            ending: Some(ending),
            message: self.describe_ending(ending, &result, due_outcome),
            notifies: is_failure && due_outcome == DueOutcome::Done,
            result,
            change,
        }
    }

    /// The run's result has reached Redis.
    pub(crate) fn recorded(&mut self, run: &FinishedRun) {
        self.memory.unrecorded = None;
        if let Some(done_until) = run.change.last_due {
            self.mark_done(done_until);
        }
    }

    /// The failure to record instead of a run, if its due time or request was cut off [`MAX_CUT_OFF`] times.
    fn give_up_if_hopeless(&self, planned: Option<DueRun>) -> Option<FinishedRun> {
        if !planned.map_or(self.term.is_request_hopeless, |run| run.is_hopeless) {
            return None;
        }

        let due = planned.map(|run| run.due);
        let detail = format!(
            "{}, because {MAX_CUT_OFF} runs were interrupted, or lost their machine or Redis",
            RunRecord::GIVEN_UP
        );
        Some(FinishedRun {
            ending: None,
            message: Some(format!("{} failed: {detail}", run_name(due))),
            notifies: true,
            result: RunResult { due, outcome: RunOutcome::Failed, detail, output: String::new() },
            change: planned.map(|run| self.completion(run)).unwrap_or_default(),
        })
    }

    /// Marks a run as hung if it is far too long and blocks a due time. Only the first report returns a notification.
    fn report_hang(
        &mut self,
        record: &GroupStatus,
        history: &[RunRecord],
        effects: &mut Effects,
    ) -> Option<RunResult> {
        let run = record.last_run.as_ref().filter(|run| run.outcome == RunOutcome::Running)?;
        let age = record.now.duration_since(run.started_at).ok().filter(|age| *age > HUNG_AT_LEAST)?;

        let watch = &mut self.term.run;
        let limit = *watch.hangs_after.get_or_insert_with(|| hang_limit(history));
        let is_paused = record.paused_since.is_some();
        let is_just_reported = watch.reported_at.is_some_and(|at| record.now < at + REMINDER_PAUSE);
        if age <= limit || is_paused || is_just_reported {
            return None;
        }

        // Each report needs a due time that has passed since the previous report, or since the start.
        let next_due =
            self.definition.timetable.schedule.next_after(watch.reported_at.unwrap_or(run.started_at));
        let blocked = rfc3339(next_due.filter(|due| *due <= record.now)?);
        let age = format_duration(Duration::from_secs(age.as_secs()));
        let detail = format!("still running after {age}, so the runs due since {blocked} cannot start");
        effects.writes.push(Write::Hung);
        effects.messages.push(format!(
            "{} seems to hang: {detail}; stop it with `taskrunner job abort`",
            run_name(run.due)
        ));

        let is_first_report = watch.reported_at.is_none();
        watch.reported_at = Some(record.now);
        let result = RunResult { due: run.due, outcome: RunOutcome::Running, detail, output: String::new() };
        is_first_report.then_some(result)
    }

    /// Updates what this machine knows about how the job fares here.
    fn remember_ending(&mut self, ending: RunEnding, started_at: Option<SystemTime>) {
        let memory = &mut self.memory;
        if ending.may_succeed_elsewhere() {
            memory.failed_at = started_at;
        } else if ending.outcome() == RunOutcome::Succeeded {
            memory.failed_at = None;
            memory.succeeded_at = started_at;
        }

        memory.killed_keepers =
            if ending == RunEnding::KeeperKilled { memory.killed_keepers.saturating_add(1) } else { 0 };
    }

    /// The message about a run that did not succeed.
    fn describe_ending(
        &self,
        ending: RunEnding,
        result: &RunResult,
        due_outcome: DueOutcome,
    ) -> Option<String> {
        if result.outcome == RunOutcome::Succeeded {
            return None;
        }

        let what = match due_outcome {
            DueOutcome::Repeat => "was interrupted and will be repeated",
            DueOutcome::Retry => &format!(
                "failed, and is retried in {}",
                format_duration(self.definition.timetable.retry_delay)
            ),
            DueOutcome::Done => "failed",
        };
        Some(format!("{} {what}: {ending}", run_name(result.due)))
    }

    /// The change that marks a run's due time as done, along with the later ones that the run has covered.
    fn completion(&self, run: DueRun) -> Change {
        let timetable = &self.definition.timetable;
        let first_covered = timetable.schedule.next_after(run.due).filter(|first| *first <= run.done_until);
        Change {
            skipped: first_covered
                .map(|first| (first, SkipReason::Covered.describe(timetable, first, run.done_until))),
            last_due: Some(run.done_until),
            // In the same write, since a job that was removed or edited during its run may not be planned again for long.
            next_due: timetable.schedule.next_after(run.done_until).map(Some),
        }
    }
}

pub(crate) fn run_name(due: Option<SystemTime>) -> String {
    due.map_or_else(|| "the requested run".to_owned(), |due| format!("the run due at {}", rfc3339(due)))
}
