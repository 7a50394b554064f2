//! The default mode and `--once-per`: run the command to its end, then exit.

use std::sync::Arc;
use std::time::Duration;

use crate::cli::args::{OnFailure, RunOptions};
use crate::cli::commands::run::candidate::Candidate;
use crate::cli::output::report;
use crate::cli::process::{EarlyExit, Executor, RunRecorder, Signals};
use crate::election::{Reason, RedisStore};
use crate::jobs::PeriodicRun;
use crate::jobs::planner::RunEnding;
use crate::records::RunOutcome;

pub(crate) fn run(
    candidate: &Candidate<'_>,
    executor: &Executor<'_>,
    options: &RunOptions,
    period: Option<&Period>,
) -> Result<RunEnding, EarlyExit> {
    loop {
        let term = candidate.next_term(|| period.map_or(Ok(()), |_| skip_if_scheduled(executor)))?;
        if let Some(period) = period {
            period.skip_if_done(executor.signals)?;
        }
        let mut recorder = RunRecorder::new(&executor.log, &term.leadership);
        // The period is recorded first: without that write, another machine repeats the run.
        let ending = executor.run_unscheduled(&term, &mut recorder, |ending| {
            let is_done = ending.outcome() == RunOutcome::Succeeded
                || ending.is_final_failure()
                || ending.is_failure() && options.on_failure == OnFailure::Skip;
            if let Some(period) = period.filter(|_| is_done)
                && let Err(error) = period.0.record(&term.leadership)
            {
                report(&format!("the run is done, but another machine may do it again: {error}"));
            }
        })?;
        recorder.finish(executor.signals);
        // Otherwise broken machines that are restarted at once could pass the lease among themselves for ever.
        if options.priority != 0 && ending.may_succeed_elsewhere() {
            term.leadership.fail(format!("the command has ended ({ending})"));
        }
        if ending != RunEnding::Demoted(Reason::Resigned) || options.tries_once() || options.try_for.is_some()
        {
            return Ok(ending);
        }
        report(&format!("the command was stopped: {ending}; waiting to lead again"));
    }
}

/// A leader with a schedule keeps the lease between its runs, so the wait for it would not end.
fn skip_if_scheduled(executor: &Executor<'_>) -> Result<(), EarlyExit> {
    let log = executor.log.clone();
    let Ok(status) = executor.signals.interruptible(move || log.status())? else { return Ok(()) };
    match (status.lease.leader, status.job.declared) {
        (Some(leader), Some((_, id))) if leader.id == id => Err(EarlyExit::Scheduled(id)),
        _ => Ok(()),
    }
}

/// This instance's request for the run of one period.
pub(crate) struct Period(Arc<PeriodicRun>);

impl Period {
    pub(crate) fn request(
        store: &RedisStore,
        group: &str,
        length: Duration,
        signals: &Signals,
    ) -> Result<Self, EarlyExit> {
        let (store, group) = (store.clone(), group.to_owned());
        let period =
            Self(Arc::new(signals.interruptible(move || PeriodicRun::request(&store, &group, length))??));
        period.skip_if_done(signals)?;
        Ok(period)
    }

    fn skip_if_done(&self, signals: &Signals) -> Result<(), EarlyExit> {
        let run = Arc::clone(&self.0);
        let Some(past) = signals.interruptible(move || run.past_run())?? else { return Ok(()) };

        let run = Arc::clone(&self.0);
        Err(signals
            .interruptible(move || EarlyExit::Skipped { has_succeeded: run.has_succeeded(&past), past })?)
    }
}
