//! The lines about a run. A [full log](crate::cli::output::allow_full_log) has one for each start and each end.

use super::ScheduledJob;
use super::watch::ActiveRun;
use crate::base::text::{duration, span};
use crate::cli::output::is_full_log;
use crate::election::instance_name;
use crate::jobs::planner::{FinishedRun, RunEnding, run_name};

impl ScheduledJob {
    pub(super) fn log_start(&self, run: &ActiveRun<'_>) {
        let due = run.record.due;
        let name = run_name(due);
        let attempt = describe_attempt(run);
        if let Some(lost) = self.abandoned.as_ref().filter(|lost| due.is_some() && lost.due == due) {
            let machine = instance_name(&lost.instance);
            self.say(&format!("{name} started again, because {machine} crashed or lost Redis ({attempt})"));
        } else if is_full_log() {
            self.announce(&format!("{name} started ({attempt})"));
        }
    }

    pub(super) fn log_end(&self, run: &ActiveRun<'_>, finished: &FinishedRun) {
        // Without an ending, the command was not started.
        let has_details = is_full_log() && finished.ending.is_some();
        match &finished.message {
            Some(message) if has_details => self.say(&with_details(message, run, finished.ending)),
            Some(message) => self.say(message),
            None if has_details => {
                self.announce(&with_details(
                    &format!("{} succeeded", run_name(run.record.due)),
                    run,
                    finished.ending,
                ));
            }
            None => {}
        }
    }

    /// Its end may be logged much later, or never if the machine dies.
    pub(super) fn log_early_success(&self, run: &ActiveRun<'_>) {
        if is_full_log() {
            let name = run_name(run.record.due);
            let attempt = describe_attempt(run);
            self.announce(&format!(
                "{name} exited with status 0, and its background processes go on ({attempt})"
            ));
        }
    }

    /// Ends a run whose processes could not be started or cleaned up. The caller reports why.
    pub(super) fn log_supervision_failure(&self, run: &ActiveRun<'_>) {
        if is_full_log() {
            let message = format!("{} was interrupted by a system error", run_name(run.record.due));
            self.say(&with_details(&message, run, None));
        }
    }
}

fn with_details(message: &str, run: &ActiveRun<'_>, ending: Option<RunEnding>) -> String {
    let took = match (ending, run.succeeded_at()) {
        // As in the history, processes that had to be stopped do not count.
        (Some(RunEnding::Lingered(_) | RunEnding::WorkKilled), Some(at)) => span(run.record.started_at, at),
        _ => duration(run.start.elapsed()),
    };
    format!("{message} ({}, took {took})", describe_attempt(run))
}

fn describe_attempt(run: &ActiveRun<'_>) -> String {
    let number = run.planned.map_or(1, |planned| planned.attempt);
    format!("attempt {number} on {}", instance_name(&run.record.instance))
}
