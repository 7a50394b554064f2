//! The steps of a scheduled job that run a command, and so can take long.

use std::thread;
use std::time::SystemTime;

use humantime::format_duration;
use taskrunner::election::{Error, JobChange, RunLog, RunOutcome};

use super::{MAX_ABANDONED, RETRY_PAUSE, Scheduler};
use crate::lines::rfc3339;
use crate::run::exit::{EarlyExit, Ending};
use crate::run::job::{Job, RunResult};
use crate::run::progress::SkipReason;
use crate::run::protocol::now;
use crate::run::term::Term;

/// A keeper that is killed in this many runs in a row is the command's doing, as with `kill -9 0`.
const MAX_KILLED_KEEPERS: u32 = 3;

pub(crate) enum Work {
    Due(DueRun),
    /// The run that an operator has asked for.
    Requested,
    Notify(RunResult),
}

pub(crate) struct DueRun {
    pub(super) due: SystemTime,
    pub(super) done_until: SystemTime,
    pub(super) has_retry: bool,
    /// It has lost its machine too often to be started again.
    pub(super) is_hopeless: bool,
}

pub(super) struct FinishedRun {
    result: RunResult,
    /// `None` if it is retried.
    done_until: Option<SystemTime>,
    /// Whether the job is at fault.
    is_failure: bool,
}

impl Scheduler {
    /// Returns how the command has ended, if it ran.
    pub(crate) fn perform(
        &mut self,
        work: Work,
        term: &Term<'_>,
        job: &Job<'_>,
    ) -> Result<Option<Ending>, EarlyExit> {
        let planned = match work {
            Work::Due(run) => Some(run),
            Work::Requested => None,
            Work::Notify(result) => {
                job.notify(term, &result);
                return Ok(None);
            }
        };
        let due = planned.as_ref().map(|run| run.due);
        let Some(record) = self.retry(term, job, false, |log| log.start(&term.leadership, due))? else {
            return Ok(None);
        };
        self.known.iter_mut().for_each(|known| known.unfinished = due);
        let name = due
            .map_or_else(|| "the requested run".to_owned(), |due| format!("the run due at {}", rfc3339(due)));
        let (mut run, ending) =
            match (self.unrecorded.take().filter(|run| due.is_some() && run.result.due == due), &planned) {
                (Some(mut run), _) => {
                    run.result.detail =
                        format!("{}; recorded late", run.result.detail.trim_end_matches("; recorded late"));
                    (run, None)
                }
                (None, Some(DueRun { is_hopeless: true, done_until, .. })) => {
                    let detail = format!(
                        "not started again, because {MAX_ABANDONED} runs lost their machine or Redis"
                    );
                    self.say(&format!("{name} failed: {detail}"));
                    let result =
                        RunResult { due, outcome: RunOutcome::Failed, detail, output: String::new() };
                    (FinishedRun { result, done_until: Some(*done_until), is_failure: true }, None)
                }
                _ => {
                    let (ending, result) = job.execute_abortable(term, due)?;
                    (self.term.idle_since, self.term.has_failed) = (None, ending.may_succeed_elsewhere());
                    (self.judge(&name, planned.as_ref(), ending, result), Some(ending))
                }
            };
        if run.result.outcome == RunOutcome::Interrupted {
            job.finish(term, &record, &run.result);
            if !matches!(ending, Some(Ending::Stopped(_))) {
                job.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
            }
            return Ok(ending);
        }
        run.done_until = run.done_until.filter(|_| due.is_some());
        let merged = due.zip(run.done_until).and_then(|(due, until)| {
            let first = self.timetable.schedule.next_after(due).filter(|first| *first <= until)?;
            Some((first, self.describe_skipped(first, until, SkipReason::Covered)))
        });
        let change = JobChange {
            ended: Some(run.result.of(&record)),
            skipped: merged.as_ref().map(|(first, detail)| (*first, &**detail)),
            last_due: run.done_until,
            ..JobChange::default()
        };
        let recorded = self.retry(term, job, true, |log| log.change(record.token, &change));
        if !matches!(recorded, Ok(Some(()))) && due.is_some() {
            self.say(&format!("{name} may be repeated, because its result could not be recorded"));
            self.unrecorded = Some(run);
            return recorded.map(|_| ending);
        }
        run.done_until.into_iter().for_each(|done_until| self.note_done(done_until));
        if let Some((first, detail)) = merged {
            // Nothing is lost, so this must not match an alert on "skipping".
            self.say(&format!("merged the runs missed since {}: {detail}", rfc3339(first)));
        }
        if run.is_failure && (run.done_until.is_some() || due.is_none()) {
            job.notify(term, &run.result);
        }
        recorded.map(|_| ending)
    }

    /// Decides what follows from a run, and reports it.
    fn judge(
        &mut self,
        name: &str,
        planned: Option<&DueRun>,
        ending: Ending,
        mut result: RunResult,
    ) -> FinishedRun {
        self.killed_keepers =
            if ending == Ending::KeeperKilled { self.killed_keepers.saturating_add(1) } else { 0 };
        let is_failure = ending.is_failure() || self.killed_keepers >= MAX_KILLED_KEEPERS;
        if self.killed_keepers >= MAX_KILLED_KEEPERS {
            result.outcome = RunOutcome::Failed;
        }
        let is_retried = is_failure && planned.is_some_and(|run| run.has_retry);
        match (result.outcome, planned) {
            (RunOutcome::Succeeded, _) => {}
            (RunOutcome::Interrupted, Some(_)) => {
                self.say(&format!("{name} was interrupted and will be repeated: {ending}"));
            }
            (RunOutcome::Interrupted, None) => self.say(&format!("{name} was interrupted: {ending}")),
            _ if is_retried => {
                self.say(&format!(
                    "{name} failed, and is retried in {}: {ending}",
                    format_duration(self.timetable.retry_delay)
                ));
            }
            _ => self.say(&format!("{name} failed: {ending}")),
        }
        FinishedRun {
            result,
            done_until: planned.filter(|_| !is_retried).map(|run| run.done_until),
            is_failure,
        }
    }

    /// Calls Redis at least once, and repeats the call until it succeeds. Returns `None` if the term ends first.
    ///
    /// The result of a run that may finish during a stop is worth the rest of the lease, but no more than a ttl.
    fn retry<T>(
        &mut self,
        term: &Term<'_>,
        job: &Job<'_>,
        is_result: bool,
        call: impl Fn(&RunLog) -> Result<T, Error>,
    ) -> Result<Option<T>, EarlyExit> {
        let (persists, give_up_at) = (is_result && !job.invocation.finish.is_zero(), now() + self.ttl);
        loop {
            let result = call(&self.log);
            match self.note_call(&term.leadership, result) {
                Some(value) => return Ok(Some(value)),
                None if persists && now() < give_up_at && !term.lease_remaining().is_zero() => {
                    thread::sleep(RETRY_PAUSE);
                }
                None if !term.leadership.is_valid() => return Ok(None),
                None => _ = job.signals.wait(term.leadership.lost(), RETRY_PAUSE)?,
            }
        }
    }
}
