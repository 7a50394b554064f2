//! The command together with its record in Redis.

use std::time::SystemTime;

use taskrunner::election::{Error, RunLog, RunRecord};

use super::exit::{EarlyExit, Ending};
use super::signals::Signals;
use super::supervisor::Supervisor;
use super::term::Term;
use crate::args::RunOptions;
use crate::output::{CliError, io_error, report};

pub(super) struct Job<'a> {
    pub(super) options: &'a RunOptions,
    pub(super) signals: &'a Signals,
    pub(super) log: RunLog,
    supervisor: Supervisor<'a>,
}

impl<'a> Job<'a> {
    pub(super) fn new(options: &'a RunOptions, signals: &'a Signals, log: RunLog) -> Result<Self, CliError> {
        let supervisor = Supervisor::new(options, signals)
            .map_err(|error| io_error("cannot become the parent of orphans", &error))?;
        Ok(Self { options, signals, log, supervisor })
    }

    /// Runs the command once. Nothing depends on its record, so it runs even if that cannot be written.
    pub(super) fn run(&mut self, term: &Term<'_>) -> Result<Ending, EarlyExit> {
        self.run_then(term, |_| {})
    }

    /// Like [`run`](Self::run), and calls `on_end` before it records the result.
    pub(super) fn run_then(
        &mut self,
        term: &Term<'_>,
        on_end: impl FnOnce(Ending),
    ) -> Result<Ending, EarlyExit> {
        self.signals.check()?;
        let record = self.log.start(&term.leadership, None).inspect_err(report_unrecorded);
        let ending = self.execute(term, None)?;
        on_end(ending);
        if let Ok(record) = record {
            self.finish(term, &record, ending);
        }
        Ok(ending)
    }

    /// Runs the command once, and leaves the record to the caller.
    pub(super) fn execute(&mut self, term: &Term<'_>, due: Option<SystemTime>) -> Result<Ending, CliError> {
        self.supervisor.run(term, due).map_err(|error| io_error("running the command failed", &error))
    }

    /// Records the result of a run that completes no due time.
    pub(super) fn finish(&self, term: &Term<'_>, record: &RunRecord, ending: Ending) {
        // Without the lease, Redis is unreachable or would refuse. Readers then see an abandoned run.
        if !term.lease_remaining().is_zero()
            && let Err(error) = self.log.finish(record, ending.outcome(), &ending.to_string())
        {
            report_unrecorded(&error);
        }
    }
}

fn report_unrecorded(error: &Error) {
    report(&format!("the history will not show this run's result: {error}"));
}
