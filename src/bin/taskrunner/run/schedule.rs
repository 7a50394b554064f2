//! `--cron` and `--every`: the leader follows the [scheduler](super::scheduler).

use std::time::Duration;

use super::candidate::Candidate;
use super::exit::{EarlyExit, Ending};
use super::job::{Job, POLL_INTERVAL};
use super::protocol::now;
use super::scheduler::{NextStep, Scheduler};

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
            let log = job.log.clone();
            if now() >= observe_at
                && let Ok(status) = job.signals.interruptible(move || log.status())?
            {
                let (pause, disagree) = scheduler.observe(&status);
                observe_at = now() + pause;
                job.signals.interruptible(disagree)?;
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
                NextStep::HandOver(left) => {
                    // A machine that is alone must be back in time for the next run.
                    term.hand_over("a scheduled run has failed", wait.min(left / 4));
                    break;
                }
            }
        }
    }
}
