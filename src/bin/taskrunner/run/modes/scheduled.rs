//! `--cron` and `--every`: the leader follows the [scheduled job](crate::run::scheduled_job).

use std::time::Duration;

use crate::run::candidate::Candidate;
use crate::run::clock::now;
use crate::run::executor::Executor;
use crate::run::exit::{EarlyExit, Ending};
use crate::run::planner::{NextStep, POLL_INTERVAL};
use crate::run::scheduled_job::ScheduledJob;

/// `wait` is the longest that this machine stays out of the election after a failure.
pub(crate) fn run(
    candidate: &Candidate<'_>,
    executor: &Executor<'_>,
    mut job: ScheduledJob,
    wait: Duration,
) -> Result<Ending, EarlyExit> {
    loop {
        let mut observe_at = Duration::ZERO;
        let term = candidate.next_term(|| {
            if now() >= observe_at {
                let (mut standby, id) = (job.clone(), candidate.elector().id().to_owned());
                (observe_at, job) =
                    executor.signals.interruptible(move || (standby.observe(&id) + now(), standby))?;
            }
            Ok(())
        })?;
        while term.leadership.is_valid() {
            executor.signals.check()?;
            match job.plan(&term.leadership) {
                NextStep::Sleep(time) => {
                    _ = executor.signals.wait(term.leadership.lost(), time.min(POLL_INTERVAL))?;
                }
                NextStep::Work(work) => {
                    if let Some(ending @ Ending::Stopped(_)) = job.perform(work, &term, executor)? {
                        return Ok(ending);
                    }
                }
                NextStep::HandOver { left, .. } => {
                    // A machine that is alone must be back in time for the next run.
                    term.hand_over("a scheduled run has failed", wait.min(left / 4));
                    break;
                }
            }
        }
    }
}
