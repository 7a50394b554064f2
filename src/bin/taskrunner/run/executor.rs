//! The command together with its record in Redis, and with the command that tells somebody of a failure.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, never};
use taskrunner::cli::{EndedRun, JobChange};
use taskrunner::election::{RunLog, RunOutcome, RunRecord};

use super::exit::{EarlyExit, Ending};
use super::invocation::{Invocation, SharedInput};
use super::planner::RunResult;
use super::reaper::Reaper;
use super::signals::Signals;
use super::supervisor::{SupervisedRun, Supervisor};
use super::term::{Holder, Term};
use crate::lines::rfc3339;
use crate::output::{CliError, io_error, report, report_repeated};
use crate::text::counted;

const NOTIFY_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Executor<'a> {
    pub(super) signals: &'a Signals,
    pub(super) log: RunLog,
    pub(super) invocation: &'a Invocation,
    pub(super) notifier: Notifier<'a>,
    reaper: &'a Reaper,
    input: RefCell<SharedInput>,
}

pub(super) struct Notifier<'a> {
    /// For the shell.
    line: Option<&'a str>,
    invocation: &'a Invocation,
    reaper: &'a Reaper,
}

impl<'a> Executor<'a> {
    pub(crate) fn new(
        (invocation, notify): (&'a Invocation, Option<&'a str>),
        reaper: &'a Reaper,
        signals: &'a Signals,
        log: RunLog,
    ) -> Self {
        let notifier = Notifier { line: notify, invocation, reaper };
        Self { signals, log, invocation, notifier, reaper, input: RefCell::new(SharedInput::Unused) }
    }

    /// Runs the command once. Nothing depends on its record, so it runs even if that cannot be written.
    pub(super) fn run(&self, term: &Term<'_>) -> Result<Ending, EarlyExit> {
        self.run_then(term, |_| {})
    }

    /// Like [`run`](Self::run), and calls `on_end` before it records the result.
    pub(super) fn run_then(&self, term: &Term<'_>, on_end: impl FnOnce(Ending)) -> Result<Ending, EarlyExit> {
        self.signals.check()?;
        let record = self.log.start(&term.leadership, None).inspect_err(report_unrecorded);
        let (ending, result) = self.execute(term, None, never())?;
        on_end(ending);
        if let Ok(record) = record {
            self.finish(term, &record, &result);
        }
        if ending.is_failure() {
            self.notifier.notify(term, &result);
        }
        Ok(ending)
    }

    /// A scheduled run reads its input from the start.
    pub(super) fn rewind_input(&self) {
        if self.invocation.input.is_none() {
            self.input.borrow_mut().rewind().into_iter().for_each(report);
        }
    }

    /// Runs the command once, and leaves the record to the caller.
    pub(super) fn execute(
        &self,
        term: &Term<'_>,
        due: Option<SystemTime>,
        aborts: Receiver<()>,
    ) -> Result<(Ending, RunResult), CliError> {
        let invocation = &due.into_iter().fold(self.invocation.clone(), with_due);
        let ends_with_term = matches!(term.holder, Holder::Elector(..));
        let supervisor =
            Supervisor { reaper: self.reaper, signals: self.signals, invocation, aborts, ends_with_term };
        let SupervisedRun { ending, output, leftovers } =
            supervisor.run(term).map_err(|error| io_error("running the command failed", &error))?;
        let outcome = ending.outcome();
        let mut detail = ending.to_string();
        if let (Ending::Lingered(_), Some(_)) = (ending, &invocation.background) {
            // The keeper may have been killed before it could name them.
            detail = format!("{detail}: {}", leftovers.as_deref().unwrap_or("names unknown"));
        }
        if output.dropped_lines > 0 {
            let loss = describe_dropped(output.dropped_lines);
            report(&format!("{}{loss}", invocation.output_prefix.as_deref().unwrap_or_default()));
            detail = format!("{detail}; {loss}");
        }
        let output = if matches!(outcome, RunOutcome::Failed | RunOutcome::TimedOut) {
            output.into_text()
        } else {
            String::new()
        };
        Ok((ending, RunResult { due, outcome, detail, output }))
    }

    /// Records the result of a run that completes no due time.
    pub(super) fn finish(&self, term: &Term<'_>, record: &RunRecord, result: &RunResult) {
        // Without the lease, Redis is unreachable or would refuse. Readers then see an abandoned run.
        let change = JobChange { ended: Some(ended_run(record, result)), ..JobChange::default() };
        if !term.lease_remaining().is_zero()
            && let Err(error) = self.log.change(record.token, &change)
        {
            report_unrecorded(&error);
        }
    }
}

impl Notifier<'_> {
    /// Runs the user's notification, if any. What it is told never becomes part of its command line.
    pub(super) fn notify(&self, term: &Term<'_>, result: &RunResult) {
        let Some(line) = self.line else { return };
        let invocation = Invocation {
            command: ["/bin/sh", "-c", line].map(Into::into).into(),
            input: Some(result.output.as_str().into()),
            timeout: Some(NOTIFY_LIMIT),
            background: self.invocation.background.as_ref().map(|_| Arc::default()),
            detaches_last_command: false,
            ..self.invocation.clone()
        };
        let invocation = result.due.into_iter().fold(invocation, with_due);
        let status = if result.outcome == RunOutcome::Running { "hung" } else { result.outcome.as_str() };
        let invocation = invocation.with_env("TASKRUNNER_STATUS", status);
        let invocation = &invocation.with_env("TASKRUNNER_DETAIL", &result.detail);
        // A stop does not cut it short.
        let (_sender, signals) = &Signals::relayed();
        let supervisor =
            Supervisor { reaper: self.reaper, signals, invocation, aborts: never(), ends_with_term: false };
        let failure = match supervisor.run(term).map(|run| run.ending) {
            Ok(ending) if ending.outcome() == RunOutcome::Succeeded => return,
            Ok(Ending::TimedOut(limit)) => format!("it took more than {limit:?}"),
            Ok(ending) => ending.to_string(),
            Err(error) => error.to_string(),
        };
        report(&format!(
            "{}the --notify command failed: {failure}",
            self.invocation.output_prefix.as_deref().unwrap_or("")
        ));
    }
}

pub(super) fn ended_run<'a>(run: &'a RunRecord, result: &'a RunResult) -> EndedRun<'a> {
    EndedRun { run, outcome: result.outcome, detail: &result.detail, output: &result.output, at: None }
}

pub(super) fn describe_dropped(lines: usize) -> String {
    format!("dropped {} of output that nobody read in time", counted(lines, "line"))
}

fn with_due(invocation: Invocation, due: SystemTime) -> Invocation {
    invocation.with_env("TASKRUNNER_DUE", rfc3339(due))
}

fn report_unrecorded(error: &taskrunner::election::Error) {
    let what = "the history will not show this run's result";
    report_repeated(what, &format!("{what}: {error}"));
}
