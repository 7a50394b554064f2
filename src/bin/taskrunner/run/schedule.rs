//! `--cron` and `--every`: the leader follows the [scheduler](super::scheduler).

use std::time::Duration;

use super::candidate::Candidate;
use super::exit::{EarlyExit, Ending};
use super::job::Job;
use super::planner::{NextStep, POLL_INTERVAL};
use super::protocol::now;
use super::scheduler::Scheduler;

/// `wait` is the longest that this machine stays out of the election after a failure.
pub(super) fn run(
    candidate: &Candidate<'_>,
    job: &Job<'_>,
    mut scheduler: Scheduler,
    wait: Duration,
) -> Result<Ending, EarlyExit> {
    loop {
        let mut observe_at = Duration::ZERO;
        let term = candidate.next_term(|| {
            if now() >= observe_at {
                let (mut standby, id) = (scheduler.clone(), candidate.elector().id().to_owned());
                (observe_at, scheduler) =
                    job.signals.interruptible(move || (standby.observe(&id) + now(), standby))?;
            }
            Ok(())
        })?;
        while term.leadership.is_valid() {
            job.signals.check()?;
            match scheduler.plan(&term.leadership) {
                NextStep::Sleep(time) => {
                    _ = job.signals.wait(term.leadership.lost(), time.min(POLL_INTERVAL))?;
                }
                NextStep::Work(work) => {
                    if let Some(ending @ Ending::Stopped(_)) = scheduler.perform(work, &term, job)? {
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
