//! `--restart`: keep the command running, on a machine where it works.

use std::time::Duration;

use crate::base::{Backoff, Instant, between};
use crate::cli::args::RunOptions;
use crate::cli::commands::run::candidate::Candidate;
use crate::cli::output::report;
use crate::cli::process::{EarlyExit, Executor, RunRecorder};
use crate::election::instance_name;
use crate::jobs::planner::RunEnding;
use crate::records::GroupStatus;

const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// A command that fails sooner than this has failed to start.
const STARTUP: Duration = Duration::from_secs(10);
/// After this many failed starts in a row, another machine gets its turn.
const MAX_FAILED_STARTS: u32 = 3;
const LONGEST_BACKOFF: Duration = Duration::from_secs(60);
/// Begins the failure that is recorded before a backoff.
const KEEPS_FAILING: &str = "the command keeps failing";

pub(crate) fn run(
    candidate: &Candidate<'_>,
    executor: &Executor<'_>,
    options: &RunOptions,
) -> Result<RunEnding, EarlyExit> {
    let mut failed_starts = FailedStarts::default();
    loop {
        let term = candidate.next_term(|| Ok(()))?;
        let mut recorder = RunRecorder::new(&executor.log, &term.leadership);
        while term.leadership.is_valid() {
            let started = Instant::now();
            let ending = executor.run_unscheduled(&term, &mut recorder, |_| {})?;
            failed_starts.record(ending, started.elapsed());
            if let RunEnding::Stopped(_) = ending {
                return Ok(ending);
            }
            if let Some(pause) = failed_starts.backoff(options.lease.wait) {
                report(&format!(
                    "the command has failed {} times in a row ({ending}); leaving it to other machines for {pause:?}",
                    failed_starts.0
                ));
                recorder.finish(executor.signals);
                term.hand_over(&format!("{KEEPS_FAILING}: {ending}"), pause);
                break;
            }
            match ending {
                RunEnding::Demoted(_) => {
                    report(&format!("the command was stopped: {ending}; waiting to lead again"));
                }
                _ => report(&format!("the command has ended ({ending}), and is run again")),
            }
            executor.signals.wait(term.leadership.lost(), RESTART_PAUSE)?;
        }
    }
}

/// Says so if the last leader may be in its backoff. The record shows neither how long that is, nor a stop during it.
pub(crate) fn describe_backoff(status: &GroupStatus) -> Option<String> {
    let failure = status.last_failure.as_ref().filter(|failure| failure.error.starts_with(KEEPS_FAILING))?;
    let has_run_since = status.last_run.as_ref().is_some_and(|run| run.token > failure.token);
    if status.lease.leader.is_some() || has_run_since || between(failure.at, status.now) > LONGEST_BACKOFF {
        return None;
    }
    let machine = instance_name(&failure.instance);
    Some(format!("{machine} is waiting to restart the command, unless taskrunner has been stopped there"))
}

/// How many starts have failed in a row on this machine, across terms.
#[derive(Default)]
struct FailedStarts(u32);

impl FailedStarts {
    fn record(&mut self, ending: RunEnding, ran_for: Duration) {
        self.0 =
            if ending.may_succeed_elsewhere() && ran_for < STARTUP { self.0.saturating_add(1) } else { 0 };
    }

    /// How long to stay out of the election, if at all. Every follower tries within `wait`, so that is the minimum.
    fn backoff(&self, wait: Duration) -> Option<Duration> {
        let backoff = Backoff::doubling(wait.max(RESTART_PAUSE), LONGEST_BACKOFF.max(wait));
        Some(backoff.nth(self.0.checked_sub(MAX_FAILED_STARTS)?))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_a_minute_and_a_good_start_resets_it() {
        let mut starts = FailedStarts::default();
        let mut backoff_after = |code: i32, seconds| {
            starts.record(RunEnding::Exited(ExitStatus::from_raw(code << 8)), Duration::from_secs(seconds));
            starts.backoff(Duration::from_secs(6)).map_or(0, |pause| pause.as_secs())
        };
        for (code, seconds) in [(0, 0), (1, 10), (0, 10)] {
            assert_eq!([9; 7].map(|seconds| backoff_after(1, seconds)), [0, 0, 6, 12, 24, 48, 60]);
            assert!((0..100).all(|_| backoff_after(1, 0) == 60));
            assert_eq!(backoff_after(code, seconds), 0);
        }
    }
}
