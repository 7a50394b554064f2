//! Runs the command of `--notify`.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::never;

use super::invocation::Invocation;
use super::reaper::Reaper;
use super::signals::Signals;
use super::supervisor::{OnDemotion, Supervisor};
use super::term::Term;
use crate::cli::output::report;
use crate::jobs::planner::{RunEnding, RunResult};
use crate::records::RunOutcome;

const NOTIFY_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Notifier<'a> {
    /// A line for the shell. `None` without `--notify`.
    pub(crate) command: Option<&'a str>,
    /// The job's own invocation, whose environment and limits the command shares.
    pub(crate) job: &'a Invocation,
    pub(crate) reaper: &'a Reaper,
}

impl Notifier<'_> {
    /// Runs the command, if there is one, and waits for it. Its failure is only reported.
    ///
    /// Returns whether it has had its turn, which the end of the lease can prevent or cut short.
    pub(crate) fn notify(&self, term: &Term<'_>, result: &RunResult) -> bool {
        let Some(command) = self.command else { return true };
        let invocation = self.invocation(command, result);

        // No signal is ever sent here, so a stop does not cut the command short.
        let (_sender, signals) = Signals::relayed();
        let supervisor = Supervisor {
            reaper: self.reaper,
            signals: &signals,
            invocation: &invocation,
            aborts: never(),
            on_demotion: OnDemotion::Continue,
        };

        let ending = supervisor.run(term).map(|run| run.ending);
        let failure = match &ending {
            Ok(ending) if ending.outcome() == RunOutcome::Succeeded => return true,
            Ok(RunEnding::TimedOut(limit)) => format!("it took more than {limit:?}"),
            Ok(ending) => ending.to_string(),
            Err(error) => error.to_string(),
        };
        report(&format!("{}the --notify command failed: {failure}", self.job.message_prefix()));
        ending.is_ok_and(|ending| ending.outcome() != RunOutcome::Interrupted)
    }

    /// The result goes into variables and standard input, so that the shell never evaluates it.
    fn invocation(&self, command: &str, result: &RunResult) -> Invocation {
        let invocation = Invocation {
            command: ["/bin/sh", "-c", command].map(Into::into).into(),
            input: Some(result.output.as_str().into()),
            is_stdout_data: false,
            timeout: Some(NOTIFY_LIMIT),
            background: self.job.background.as_ref().map(|_| Arc::default()),
            detaches_last_command: false,
            ..self.job.clone()
        };
        let status = if result.outcome == RunOutcome::Running { "hung" } else { result.outcome.as_str() };
        invocation
            .with_due(result.due)
            .with_env("TASKRUNNER_STATUS", status)
            .with_env("TASKRUNNER_DETAIL", &result.detail)
    }
}
