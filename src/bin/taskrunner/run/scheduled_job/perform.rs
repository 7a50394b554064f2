//! The steps of a scheduled job that run a command, and so can take long.

use std::thread;

use crossbeam_channel::bounded;
use taskrunner::cli::{EndedRun, JobChange};
use taskrunner::election::{Error, RunLog, RunOutcome};

use super::watch::ActiveRun;
use super::{ScheduledJob, job_change};
use crate::lines::rfc3339;
use crate::output::{CliError, io_error};
use crate::run::background::Background;
use crate::run::backoff::RETRY_PAUSE;
use crate::run::clock::now;
use crate::run::executor::{Executor, ended_run};
use crate::run::exit::{EarlyExit, Ending};
use crate::run::planner::{DueRun, RunResult, Work};
use crate::run::term::Term;

impl ScheduledJob {
    /// Returns how the command has ended, if it ran.
    pub(in crate::run) fn perform(
        &mut self,
        work: Work,
        term: &Term<'_>,
        executor: &Executor<'_>,
    ) -> Result<Option<Ending>, EarlyExit> {
        let planned = match work {
            Work::Run(planned) => planned,
            Work::Notify(result) => {
                executor.notifier.notify(term, &result);
                return Ok(None);
            }
        };
        let due = planned.map(|run| run.due);
        let Some(record) = self.retry(term, executor, false, |log| log.start(&term.leadership, due))? else {
            return Ok(None);
        };
        let active = ActiveRun {
            record: &record,
            start: now(),
            background: executor.invocation.background.as_deref(),
        };
        let (run, ending) = match self.planner.started(planned, record.started_at) {
            Some(run) => (run, None),
            None => {
                let (ending, result) = self
                    .execute(term, executor, planned, &active)
                    .inspect_err(|_| executor.finish(term, &record, &self.planner.refused()))?;
                self.planner.shell_succeeded(active.succeeded_at());
                (self.planner.ended(ending, result), Some(ending))
            }
        };
        run.message.iter().for_each(|message| self.say(message));
        if run.result.outcome == RunOutcome::Interrupted {
            executor.finish(term, &record, &run.result);
            if !matches!(ending, Some(Ending::Stopped(_))) {
                executor.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
            }
            return Ok(ending);
        }
        // Processes that had to be stopped say nothing about how long the job takes.
        let at = active.succeeded_at().filter(|_| matches!(ending, Some(Ending::Lingered(_))));
        let ended = Some(EndedRun { at, ..ended_run(&record, &run.result) });
        let last_success =
            active.earlier_success().filter(|_| matches!(ending, Some(Ending::DetachedFailed(_))));
        let change = JobChange { ended, last_success, ..job_change(&run.change) };
        let recorded = self.retry(term, executor, true, |log| log.change(record.token, &change));
        if let Some(due) = due.filter(|_| !matches!(recorded, Ok(Some(())))) {
            self.say(&format!(
                "the run due at {} may be repeated, because its result could not be recorded",
                rfc3339(due)
            ));
            return recorded.map(|_| ending);
        }
        self.planner.recorded(&run);
        if let Some((first, detail)) = change.skipped {
            // Nothing is lost, so this must not match an alert on "skipping".
            self.say(&format!("merged the runs missed since {}: {detail}", rfc3339(first)));
        }
        if run.notifies && !active.background.is_some_and(Background::has_notified) {
            executor.notifier.notify(term, &run.result);
        }
        recorded.map(|_| ending)
    }

    /// Runs the command, while another thread follows the record.
    fn execute(
        &mut self,
        term: &Term<'_>,
        executor: &Executor<'_>,
        planned: Option<DueRun>,
        active: &ActiveRun<'_>,
    ) -> Result<(Ending, RunResult), CliError> {
        if let Some(background) = active.background {
            let started_at = active.record.started_at;
            let done_until = planned.map_or(started_at, |run| run.done_until);
            background.make_way_for(&self.planner.definition().timetable.schedule, done_until, started_at);
        }
        thread::scope(|scope| {
            let (notifier, (abort, aborts), (_running, ended)) =
                (&executor.notifier, bounded(1), bounded::<()>(0));
            let watch = move || self.watch(active, &ended, &abort, |hung| notifier.notify(term, hung));
            let spawned = thread::Builder::new().name("tr-watch".to_owned()).spawn_scoped(scope, watch);
            spawned.map_err(|error| io_error("cannot start a thread", &error))?;
            executor.rewind_input();
            executor.execute(term, planned.map(|run| run.due), aborts)
        })
    }

    /// Calls Redis at least once, and repeats the call until it succeeds. Returns `None` if the term ends first.
    ///
    /// The result of a run that may finish during a stop is worth the rest of the lease, but no more than a ttl.
    fn retry<T>(
        &mut self,
        term: &Term<'_>,
        executor: &Executor<'_>,
        is_result: bool,
        call: impl Fn(&RunLog) -> Result<T, Error>,
    ) -> Result<Option<T>, EarlyExit> {
        let (persists, give_up_at) = (is_result && !executor.invocation.finish.is_zero(), now() + self.ttl);
        loop {
            let result = call(&self.log);
            match self.note_call(&term.leadership, result) {
                Some(value) => return Ok(Some(value)),
                None if persists && now() < give_up_at && !term.lease_remaining().is_zero() => {
                    thread::sleep(RETRY_PAUSE);
                }
                None if !term.leadership.is_valid() => return Ok(None),
                None if is_result => _ = executor.signals.wait(term.leadership.lost(), RETRY_PAUSE)?,
                None => _ = executor.signals.wait(term.leadership.lost(), self.retry_pause())?,
            }
        }
    }
}
