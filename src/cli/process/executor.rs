//! Executes a job's command once, and turns its ending into a result for the history.

use std::cell::RefCell;
use std::time::SystemTime;

use crossbeam_channel::{Receiver, never};

use super::capture::describe_dropped;
use super::exit::EarlyExit;
use super::invocation::{Invocation, SharedInput};
use super::notifier::Notifier;
use super::reaper::Reaper;
use super::recorder::{RunRecorder, ended_run, report_unrecorded};
use super::signals::Signals;
use super::supervisor::{OnDemotion, SupervisedRun, Supervisor};
use super::term::{Holder, Term};
use crate::base::Instant;
use crate::cli::output::{CliError, io_error, report};
use crate::jobs::RunLog;
use crate::jobs::planner::{RunEnding, RunResult};
use crate::jobs::run_log::JobChange;
use crate::records::{RunOutcome, RunRecord, are_agents, are_idle};

pub(crate) struct Executor<'a> {
    pub(crate) signals: &'a Signals,
    pub(crate) log: RunLog,
    pub(crate) invocation: &'a Invocation,
    pub(crate) notifier: Notifier<'a>,
    reaper: &'a Reaper,
    input: RefCell<SharedInput>,
}

impl<'a> Executor<'a> {
    /// `notify` is the shell command of `--notify`.
    pub(crate) fn new(
        invocation: &'a Invocation,
        notify: Option<&'a str>,
        reaper: &'a Reaper,
        signals: &'a Signals,
        log: RunLog,
    ) -> Self {
        let notifier = Notifier { command: notify, job: invocation, reaper };
        Self { signals, log, invocation, notifier, reaper, input: RefCell::new(SharedInput::Unused) }
    }

    /// Runs the command to its end, and leaves the record to the caller. A message on `aborts` stops it.
    pub(crate) fn execute(
        &self,
        term: &Term<'_>,
        due: Option<SystemTime>,
        aborts: Receiver<()>,
    ) -> Result<(RunEnding, RunResult), CliError> {
        let invocation = self.invocation.clone().with_due(due);
        let on_demotion = match term.holder {
            Holder::Elector(..) => OnDemotion::Stop,
            // A crontab job's term also ends when the job should move to another machine, which waits for the run.
            Holder::Shard { .. } => OnDemotion::Continue,
        };
        let supervisor = Supervisor {
            reaper: self.reaper,
            signals: self.signals,
            invocation: &invocation,
            aborts,
            on_demotion,
        };

        let run = supervisor.run(term).map_err(|error| io_error("running the command failed", &error))?;
        Ok((run.ending, self.result_of(run, due)))
    }

    /// For a command without a schedule: executes it, records the run, and runs `--notify` after a failure.
    ///
    /// The command runs even if its start cannot be recorded. `on_end` is called before the result is recorded.
    pub(crate) fn run_unscheduled(
        &self,
        term: &Term<'_>,
        recorder: &mut RunRecorder,
        on_end: impl FnOnce(RunEnding),
    ) -> Result<RunEnding, EarlyExit> {
        self.signals.check()?;
        let (executed, ended_at) = recorder.start(|| {
            let executed = self.execute(term, None, never());
            let ended_at = Instant::now();
            if let Ok((ending, _)) = &executed {
                on_end(*ending);
            }
            (executed, ended_at)
        });

        if let Err(CliError::Runtime(why)) = &executed {
            let result = RunResult {
                due: None,
                outcome: RunOutcome::Failed,
                detail: why.clone(),
                output: String::new(),
            };
            recorder.end(ended_at, &result);
        }
        let (ending, result) = executed?;
        recorder.end(ended_at, &result);

        if ending.is_failure() {
            self.notifier.notify(term, &result);
        }
        Ok(ending)
    }

    /// Makes one attempt to record the result of an interrupted run. It marks no due time as done.
    pub(crate) fn try_record_end(&self, term: &Term<'_>, record: &RunRecord, result: &RunResult) {
        // Without the lease, Redis is unreachable or would refuse. Readers then see an abandoned run.
        if term.lease_remaining().is_zero() {
            return;
        }

        let change = JobChange { ended: Some(ended_run(record, result)), ..JobChange::default() };
        if let Err(error) = self.log.change(record.token, &change) {
            report_unrecorded(&error);
        }
    }

    /// Lets a scheduled run read this process's standard input from the start, unless the job has its own input.
    pub(crate) fn rewind_input(&self) {
        if self.invocation.input.is_none()
            && let Some(warning) = self.input.borrow_mut().rewind()
        {
            report(warning);
        }
    }

    /// Describes a run for the history, and reports any output that was lost.
    fn result_of(&self, run: SupervisedRun, due: Option<SystemTime>) -> RunResult {
        let mut detail = run.ending.to_string();
        // The diagnosis needs the names of leftover processes to report a crontab's, and to excuse agents. It would report a
        // `sleep`, so a success does not name that.
        let needs_names = match run.leftovers.as_deref() {
            Some(names) if are_agents(names) => true,
            Some(names) if are_idle(names) && run.ending.outcome() == RunOutcome::Succeeded => false,
            _ => self.invocation.background.is_some(),
        };
        if run.ending == RunEnding::WorkKilled || matches!(run.ending, RunEnding::Lingered(_)) && needs_names
        {
            // The keeper may have been killed before it could name the leftover processes.
            detail = format!("{detail}: {}", run.leftovers.as_deref().unwrap_or("names unknown"));
        }
        if run.output.dropped_lines > 0 {
            let loss = describe_dropped(run.output.dropped_lines);
            report(&format!("{}{loss}", self.invocation.message_prefix()));
            detail = format!("{detail}; {loss}");
        }
        for (stream, loss) in [("output", &run.output.stdout_loss), ("error", &run.output.stderr_loss)] {
            if let Some(reason) = loss {
                detail = format!("{detail}; cannot pass standard {stream} on: {reason}");
            }
        }

        let outcome = run.ending.outcome();
        let output = match outcome {
            RunOutcome::Failed | RunOutcome::TimedOut => run.output.into_text(&self.invocation.variables()),
            _ => String::new(),
        };
        RunResult { due, outcome, detail, output }
    }
}
