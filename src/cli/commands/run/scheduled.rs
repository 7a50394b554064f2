//! `--cron` and `--every`: one [scheduled job](crate::cli::cron::scheduled_job), on the main thread.

use std::time::Duration;

use crate::base::Instant;
use crate::cli::commands::run::candidate::Candidate;
use crate::cli::cron::scheduled_job::ScheduledJob;
use crate::cli::process::{EarlyExit, Executor, Term};
use crate::jobs::planner::{NextStep, POLL_INTERVAL, RunEnding};

/// `wait` is the longest that this machine stays out of the election after a failure.
pub(crate) fn run(
    candidate: &Candidate<'_>,
    executor: &Executor<'_>,
    mut job: ScheduledJob,
    wait: Duration,
) -> Result<RunEnding, EarlyExit> {
    loop {
        let term = stand_by(candidate, executor, &mut job)?;
        while term.leadership.is_valid() {
            executor.signals.check()?;
            match job.plan(&term.leadership) {
                NextStep::Sleep(pause) => {
                    executor.signals.wait(term.leadership.lost(), pause.min(POLL_INTERVAL))?;
                }
                NextStep::Work(work) => {
                    if let Some(ending @ RunEnding::Stopped(_)) = job.perform(work, &term, executor)? {
                        return Ok(ending);
                    }
                }
                NextStep::HandOver(hand_over) => {
                    // A machine that is alone must be back in time for the next run.
                    term.hand_over("a scheduled run has failed", wait.min(hand_over.next_run_in / 4));
                    break;
                }
            }
        }
    }
}

/// Follows the job's record until this machine leads.
fn stand_by<'a>(
    candidate: &'a Candidate<'_>,
    executor: &Executor<'_>,
    job: &mut ScheduledJob,
) -> Result<Term<'a>, EarlyExit> {
    let mut observe_at = Instant::ORIGIN;
    candidate.next_term(|| {
        if Instant::now() < observe_at {
            return Ok(());
        }

        // A stop signal abandons the call, so that works on a copy.
        let mut copy = job.clone();
        let own_id = candidate.elector().id().to_owned();
        let pause;
        (pause, *job) = executor.signals.interruptible(move || (copy.observe(&own_id), copy))?;
        observe_at = Instant::now() + pause;
        Ok(())
    })
}
