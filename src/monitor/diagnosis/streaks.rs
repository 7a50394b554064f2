//! The streaks of leader work, shards and commands: which of their terms and runs count as failures since they last recovered.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::base::between;
use crate::lua::constants::LONGEST_TRIAL_US;
use crate::records::{FailedTerms, RunOutcome, RunRecord};
use crate::runner::diagnosis::outcomes::{Check, LONG_STREAK};
use crate::runner::model::{Streak, commonest_error};

/// Two terms that each fail after a long time can have unrelated causes.
const MIN_SLOW_FAILURES: u64 = 3;
const LONGEST_TRIAL: Duration = Duration::from_micros(LONGEST_TRIAL_US);

/// The streak of leader work or of a shard, if that keeps failing.
pub(super) fn failing_terms(check: Check, terms: &FailedTerms) -> Option<Streak> {
    let next_term = terms.leader_since.filter(|since| *since > terms.last);
    let has_recovered = next_term.is_some_and(|since| outlasts(check, check.age(since), terms.lasted));
    let streak = Streak {
        failed: terms.count,
        succeeded: 0,
        since: terms.first,
        last_failure: terms.last,
        last_success: has_recovered.then_some(check.now),
        error: commonest_error(&terms.errors),
    };
    (!may_be_chance(terms.count, terms.lasted) && check.keeps_failing(&streak, false)).then_some(streak)
}

/// The runs of a command that have failed since its last success. Both lists have the newest first.
pub(super) fn failed_runs<'a>(
    check: Check,
    runs: &[&'a RunRecord],
    is_scheduled: bool,
) -> Vec<&'a RunRecord> {
    let is_abandoned = |run: &&RunRecord| run.outcome == RunOutcome::Abandoned;
    let (mut failed, mut next_start, mut longest_since) = (Vec::new(), check.now, Duration::ZERO);
    for (index, &run) in runs.iter().take_while(|run| run.outcome != RunOutcome::Succeeded).enumerate() {
        let took = between(run.started_at, run.ended_at.unwrap_or(next_start));
        let has_failed = match run.outcome {
            RunOutcome::Failed | RunOutcome::TimedOut => true,
            // A later run was lost too, so this one belongs to the streak.
            RunOutcome::Abandoned if is_scheduled && failed.iter().any(is_abandoned) => true,
            // The next run is the takeover, so one lost machine is no failure.
            RunOutcome::Abandoned => {
                index == 0
                    || runs.get(index + 1).is_some_and(is_abandoned) && (is_scheduled || took < LONG_STREAK)
            }
            _ => false,
        };
        if has_failed && !is_scheduled && outlasts(check, longest_since, took) {
            break;
        }
        failed.extend(has_failed.then_some(run));
        (next_start, longest_since) =
            (run.started_at, if has_failed { took } else { took.max(longest_since) });
    }
    failed
}

/// Whether this many failures of work without an end can be unrelated, given how long it ran before the last one.
pub(super) fn may_be_chance(failures: u64, lasted: Duration) -> bool {
    lasted >= LONG_STREAK && failures < MIN_SLOW_FAILURES
}

/// Whether work without an end has run for long enough to count as a success.
fn outlasts(check: Check, running_for: Duration, failed_after: Duration) -> bool {
    running_for > check.stuck_after.max(failed_after.saturating_mul(2).min(LONGEST_TRIAL))
}
