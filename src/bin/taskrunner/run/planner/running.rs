//! A run from its start to its result.

use std::time::{Duration, SystemTime};

use humantime::format_duration;
use taskrunner::election::RunOutcome;

use super::progress::SkipReason;
use super::record::{Change, Record, Run, Write};
use super::state::{Decision, DueRun, Effects, FinishedRun, Planner, RunResult, RunWatch};
use crate::lines::rfc3339;
use crate::run::exit::Ending;

/// A due time fails once this many of its runs have lost their machine, since the job may be what takes it down.
pub(super) const MAX_ABANDONED: usize = 5;
/// A keeper that is killed in this many runs in a row is the command's doing, as with `kill -9 0`.
const MAX_KILLED_KEEPERS: u32 = 3;
/// A run hangs once it has taken this many times as long as the longest success in the history.
const HUNG_FACTOR: u32 = 3;
const HUNG_AT_LEAST: Duration = Duration::from_secs(10 * 60);
const HUNG_WITHOUT_SUCCESS: Duration = Duration::from_secs(60 * 60);
/// The shortest time between two messages about a hung run.
const REMINDER_PAUSE: Duration = Duration::from_secs(60);

impl Planner {
    /// Whether the leader's next decision depends on the earlier runs.
    pub(crate) fn needs_history(&self, record: &Record) -> bool {
        record.last_run.is_some_and(|run| match self.term.run.started_at {
            Some(_) => self.term.run.hangs_after.is_none() && record.now > run.started_at + HUNG_AT_LEAST,
            None => run.due > record.last_due,
        })
    }

    /// How long a run may take: a quarter more than the longest in the history. Until one has succeeded, a scheduled run
    /// may also take its whole interval, and a requested one a minute.
    pub(crate) fn expected_duration(&self, planned: Option<DueRun>, history: &[Run]) -> Duration {
        let longest = history.iter().filter_map(Run::duration).max().unwrap_or_default();
        let guess = match planned {
            _ if history.iter().any(|run| run.outcome == RunOutcome::Succeeded) => Duration::ZERO,
            Some(run) => {
                let next = self.definition.timetable.schedule.next_after(run.due);
                next.and_then(|it| it.duration_since(run.due).ok()).unwrap_or(Duration::MAX)
            }
            None => Duration::from_secs(60),
        };
        (longest + longest / 4).max(guess)
    }

    /// The start of a run is recorded. Returns its result if the command must not be started.
    pub(crate) fn started(&mut self, planned: Option<DueRun>, at: SystemTime) -> Option<FinishedRun> {
        let due = planned.map(|run| run.due);
        self.memory.progress.iter_mut().for_each(|known| known.unfinished = due);
        if let Some(mut run) =
            self.memory.unrecorded.clone().filter(|run| due.is_some() && run.result.due == due)
        {
            run.result.detail += "; recorded late";
            return Some(FinishedRun { message: None, ..run });
        }
        if let Some(run) = planned.filter(|run| run.is_hopeless) {
            let detail =
                format!("not started again, because {MAX_ABANDONED} runs lost their machine or Redis");
            let message = Some(format!("{} failed: {detail}", run_name(due)));
            let result = RunResult { due, outcome: RunOutcome::Failed, detail, output: String::new() };
            return Some(FinishedRun { result, change: self.complete(run), notifies: true, message });
        }
        self.memory.later_successes = 0;
        self.term.run = RunWatch { planned, started_at: Some(at), ..RunWatch::default() };
        None
    }

    /// The leader has read the record during a run. Returns a notification, once, if the run hangs.
    pub(crate) fn watch(&mut self, record: &Record) -> Decision<Option<RunResult>> {
        let mut effects = Effects::default();
        self.remember(record, &mut effects);
        if self.term.run.succeeded_at.is_none() {
            return Decision { next: self.report_hang(record, &mut effects), effects };
        }
        // The run must not be repeated, even if this machine dies before its background processes end.
        if let Some(run) = self.term.run.planned.filter(|run| record.last_due < Some(run.due)) {
            effects.writes.push(Write::Progress(self.advance(run.due)));
        }
        Decision { effects, next: None }
    }

    /// From this time on, the run lasts only for its background processes, so no later due time counts as missed.
    pub(crate) fn shell_succeeded(&mut self, at: Option<SystemTime>) {
        self.term.run.succeeded_at = at;
    }

    fn report_hang(&mut self, record: &Record, effects: &mut Effects) -> Option<RunResult> {
        let (watch, run) =
            (&mut self.term.run, record.last_run.filter(|run| run.outcome == RunOutcome::Running)?);
        let age = record.now.duration_since(run.started_at).ok().filter(|age| *age > HUNG_AT_LEAST)?;
        let limit = *watch.hangs_after.get_or_insert_with(|| {
            let successes = record.history.iter().filter(|run| run.outcome == RunOutcome::Succeeded);
            let longest = successes.filter_map(Run::duration).max();
            longest.map_or(HUNG_WITHOUT_SUCCESS, |longest| longest * HUNG_FACTOR)
        });
        if age <= limit
            || record.pause.since.is_some()
            || watch.reported_at.is_some_and(|at| record.now < at + REMINDER_PAUSE)
        {
            return None;
        }
        let blocked =
            self.definition.timetable.schedule.next_after(watch.reported_at.unwrap_or(run.started_at));
        let blocked = rfc3339(blocked.filter(|due| *due <= record.now)?);
        let age = format_duration(Duration::from_secs(age.as_secs()));
        let detail = format!("still running after {age}, so the runs due since {blocked} cannot start");
        effects.writes.push(Write::Hung);
        effects.messages.push(format!(
            "{} seems to hang: {detail}; stop it with `taskrunner job abort`",
            run_name(run.due)
        ));
        let result = RunResult { due: run.due, outcome: RunOutcome::Running, detail, output: String::new() };
        watch.reported_at.replace(record.now).is_none().then_some(result)
    }

    /// The system did not let the command run.
    pub(crate) fn refused(&mut self) -> RunResult {
        self.memory.failed_at = self.term.run.started_at.take();
        let (due, detail) =
            (self.term.run.planned.map(|run| run.due), "the system refused to run it".to_owned());
        RunResult { due, outcome: RunOutcome::Interrupted, detail, output: String::new() }
    }

    /// The command has ended.
    pub(crate) fn ended(&mut self, ending: Ending, mut result: RunResult) -> FinishedRun {
        let (RunWatch { planned, started_at, succeeded_at, .. }, memory) =
            (std::mem::take(&mut self.term.run), &mut self.memory);
        (self.term.idle_since, self.term.has_failed) = (succeeded_at, ending.may_succeed_elsewhere());
        if self.term.has_failed {
            memory.failed_at = started_at;
        } else if result.outcome == RunOutcome::Succeeded {
            (memory.failed_at, memory.succeeded_at) = (None, started_at);
        }
        memory.killed_keepers =
            if ending == Ending::KeeperKilled { memory.killed_keepers.saturating_add(1) } else { 0 };
        let is_failure = ending.is_failure() || memory.killed_keepers >= MAX_KILLED_KEEPERS;
        if memory.killed_keepers >= MAX_KILLED_KEEPERS {
            result.outcome = RunOutcome::Failed;
        }
        // The due time may be recorded as done since its shell succeeded.
        let can_retry = !matches!(ending, Ending::DetachedFailed(_));
        let is_retried = is_failure && can_retry && planned.is_some_and(|run| run.has_retry);
        let is_interrupted = result.outcome == RunOutcome::Interrupted;
        let what = match planned {
            Some(_) if is_interrupted => "was interrupted and will be repeated",
            None if is_interrupted => "was interrupted",
            _ if is_retried => &format!(
                "failed, and is retried in {}",
                format_duration(self.definition.timetable.retry_delay)
            ),
            _ => "failed",
        };
        let message = (result.outcome != RunOutcome::Succeeded)
            .then(|| format!("{} {what}: {ending}", run_name(result.due)));
        let change = planned
            .filter(|_| !is_retried && !is_interrupted)
            .map(|run| self.complete(run))
            .unwrap_or_default();
        let run = FinishedRun { result, change, notifies: is_failure && !is_retried, message };
        self.memory.unrecorded = (!is_interrupted).then(|| run.clone());
        run
    }

    /// The run's result has reached Redis.
    pub(crate) fn recorded(&mut self, run: &FinishedRun) {
        self.memory.unrecorded = None;
        run.change.last_due.into_iter().for_each(|done_until| _ = self.advance(done_until));
    }

    fn complete(&self, run: DueRun) -> Change {
        let timetable = &self.definition.timetable;
        let merged = timetable.schedule.next_after(run.due).filter(|first| *first <= run.done_until);
        Change {
            skipped: merged
                .map(|first| (first, SkipReason::Covered.describe(timetable, first, run.done_until))),
            last_due: Some(run.done_until),
            // In the same write, since a job that was removed or edited during its run may not be planned again for long.
            next_due: timetable.schedule.next_after(run.done_until).map(Some),
        }
    }
}

fn run_name(due: Option<SystemTime>) -> String {
    due.map_or_else(|| "the requested run".to_owned(), |due| format!("the run due at {}", rfc3339(due)))
}
