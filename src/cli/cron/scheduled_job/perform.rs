//! A scheduled run from its start to its record. These steps run a command, and so can take long.

use std::thread;
use std::time::SystemTime;

use crossbeam_channel::bounded;

use super::watch::ActiveRun;
use super::{RETRY_PAUSE, ScheduledJob};
use crate::base::text::rfc3339;
use crate::base::{Instant, named_thread};
use crate::cli::output::{CliError, thread_refused};
use crate::cli::process::{Background, EarlyExit, Executor, Term, ended_run};
use crate::jobs::planner::{DueRun, FinishedRun, LateResult, RunEnding, RunResult, Start, Work};
use crate::jobs::run_log::{EndedRun, JobChange};
use crate::records::{RunOutcome, RunRecord};

/// What became of the write of a run's result.
enum ResultWrite {
    Written,
    /// The term has ended before Redis took it.
    TermEnded,
}

impl ScheduledJob {
    /// Does the work that the planner has asked for. Returns how the job's command has ended, if it ran.
    pub(crate) fn perform(
        &mut self,
        work: Work,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<Option<RunEnding>, EarlyExit> {
        match work {
            Work::Run(planned) => self.run(planned, term, executor),
            Work::Notify(result) => {
                executor.notifier.notify(term, &result);
                Ok(None)
            }
        }
    }

    /// Records the start, runs the command, and records the result. `planned` is `None` for a run that an operator has
    /// requested. Returns `None` if the command was not started.
    fn run(
        &mut self,
        planned: Option<DueRun>,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<Option<RunEnding>, EarlyExit> {
        let due = planned.map(|run| run.due);
        let Some(record) = self.record_start(due, term, executor)? else { return Ok(None) };
        let active = ActiveRun {
            planned,
            record: &record,
            start: Instant::now(),
            background: executor.invocation.background.as_deref(),
        };

        let finished = match self.planner.started(planned, record.started_at) {
            Start::RunCommand => self.run_command(&active, term, executor)?,
            Start::OnlyRecord(finished) => finished,
        };
        self.log_end(&active, &finished);

        if finished.result.outcome == RunOutcome::Interrupted {
            record_interruption(&active, &finished, term, executor)?;
        } else {
            self.record_result(&active, &finished, term, executor)?;
        }
        Ok(finished.ending)
    }

    /// Adds the run to the history, retrying until that succeeds. Returns `None` if the term ends first.
    fn record_start(
        &mut self,
        due: Option<SystemTime>,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<Option<RunRecord>, EarlyExit> {
        loop {
            let started = self.log.start(&term.leadership, due);
            if let Some(record) = self.check_call_before_run(&term.leadership, started) {
                return Ok(Some(record));
            }

            if !term.leadership.is_valid() {
                return Ok(None);
            }
            executor.signals.wait(term.leadership.lost(), self.retry_pause())?;
        }
    }

    /// Runs the command, and lets the planner judge its ending. Fails if its processes cannot be started or cleaned up.
    fn run_command(
        &mut self,
        active: &ActiveRun<'_>,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<FinishedRun, CliError> {
        if let Some(background) = active.background {
            let started_at = active.record.started_at;
            // Processes that the shell leaves behind may run until the first due time that this run does not cover.
            let done_until = active.planned.map_or(started_at, |run| run.done_until);
            background.make_way_for(&self.planner.definition().timetable.schedule, done_until, started_at);
        }

        self.log_start(active);
        match self.execute_and_watch(active, term, executor) {
            Ok((ending, result)) => {
                // The shell may have exited since the last poll of the watch.
                self.planner.shell_succeeded(active.succeeded_at());
                Ok(self.planner.ended(ending, result))
            }
            Err(error) => {
                self.log_supervision_failure(active);
                if let CliError::Runtime(why) = &error {
                    executor.try_record_end(term, active.record, &self.planner.supervision_failed(why));
                }
                Err(error)
            }
        }
    }

    /// Executes the command on this thread, while another one [watches](Self::watch) the record.
    fn execute_and_watch(
        &mut self,
        active: &ActiveRun<'_>,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<(RunEnding, RunResult), CliError> {
        thread::scope(|scope| {
            let (abort, aborts) = bounded(1);
            // Dropped when this closure returns, which ends the watch before the scope waits for it.
            let (_running, ended) = bounded::<()>(0);
            let notifier = &executor.notifier;
            let notify = move |result: &RunResult| {
                notifier.notify(term, result);
            };

            let watch = move || self.watch(active, &ended, &abort, notify);
            named_thread("tr-watch").spawn_scoped(scope, watch).map_err(thread_refused)?;

            executor.rewind_input();
            executor.execute(term, active.planned.map(|run| run.due), aborts)
        })
    }

    /// Records the result together with the schedule's progress, and then runs `--notify` after a failure.
    fn record_result(
        &mut self,
        active: &ActiveRun<'_>,
        finished: &FinishedRun,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<(), EarlyExit> {
        let change = result_change(active, finished);
        let now = active.record.started_at + active.start.elapsed();
        let ended_at = change.ended.and_then(|ended| ended.at).unwrap_or(now);
        let write = self.write_result(active.record.token, &change, term, executor);

        let is_written = matches!(write, Ok(ResultWrite::Written));
        match active.planned {
            _ if is_written => self.conclude(finished),
            Some(run) => self.say(&format!(
                "the run due at {} may be repeated, because its result could not be recorded",
                rfc3339(run.due)
            )),
            None => {
                self.say(&format!(
                    "the requested run has ended ({}), but that could not be recorded; \
                     it is repeated if another machine leads next",
                    finished.result.detail
                ));
                self.conclude(finished);
            }
        }

        // The watch may have run `--notify` for this failure already.
        let mut must_notify = finished.notifies && !active.background.is_some_and(Background::has_notified);
        if must_notify && (is_written || active.planned.is_none()) {
            must_notify = !executor.notifier.notify(term, &finished.result);
        }

        // Without an ending the command has not run, so there is no new result to keep.
        if !is_written && finished.ending.is_some() {
            self.planner.not_recorded(LateResult {
                run: active.record.clone(),
                finished: FinishedRun { notifies: must_notify, ..finished.clone() },
                ended_at,
                last_success: change.last_success,
            });
        }

        // An error is a signal that has ended the retries. The caller exits because of it.
        write.map(drop)
    }

    /// Writes a run's result, retrying until that succeeds or the term ends.
    ///
    /// With `--finish`, a run can outlast a stop signal and the term. The retries then go on while the lease lasts, for up
    /// to a ttl.
    fn write_result(
        &mut self,
        token: u64,
        change: &JobChange<'_>,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<ResultWrite, EarlyExit> {
        let outlasts_stop = !executor.invocation.finish.is_zero();
        let give_up_at = Instant::now() + self.ttl;

        loop {
            let written = self.log.change(token, change);
            if self.check_call(&term.leadership, written).is_some() {
                return Ok(ResultWrite::Written);
            }

            if outlasts_stop && Instant::now() < give_up_at && !term.lease_remaining().is_zero() {
                // `signals.wait` would return at once after a stop signal or the end of the term.
                thread::sleep(RETRY_PAUSE);
            } else if term.leadership.is_valid() {
                executor.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
            } else {
                return Ok(ResultWrite::TermEnded);
            }
        }
    }

    /// Tells the planner and the user that the run is over.
    fn conclude(&mut self, finished: &FinishedRun) {
        self.planner.recorded(finished);

        if let Some(message) = finished.change.describe_merge() {
            self.say(&message);
        }
    }
}

/// Tries once to record an interrupted run, whose due time stays open. Unless this process is stopping, it then pauses
/// before the repeat.
fn record_interruption(
    active: &ActiveRun<'_>,
    finished: &FinishedRun,
    term: &Term<'_>,
    executor: &Executor<'_>,
) -> Result<(), EarlyExit> {
    executor.try_record_end(term, active.record, &finished.result);
    if !matches!(finished.ending, Some(RunEnding::Stopped(_))) {
        executor.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
    }
    Ok(())
}

/// The one write that ends a run and marks its due time as done.
fn result_change<'a>(active: &ActiveRun<'a>, finished: &'a FinishedRun) -> JobChange<'a> {
    let ended_at = match finished.ending {
        // Processes that had to be stopped say nothing about how long the job takes.
        Some(RunEnding::Lingered(_) | RunEnding::WorkKilled) => active.succeeded_at(),
        _ => None,
    };
    let last_success = match finished.ending {
        // The watch may have recorded this run as a success, which is taken back.
        Some(ending) if ending.is_final_failure() => active.earlier_success(),
        _ => None,
    };

    let ended = EndedRun { at: ended_at, ..ended_run(active.record, &finished.result) };
    JobChange { ended: Some(ended), last_success, ..finished.change.for_run_log() }
}
