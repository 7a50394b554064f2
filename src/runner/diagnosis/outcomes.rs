//! The one question for all work: what was tried, and when did it last succeed?
//!
//! Task names, coalescing keys, leader work, shards and commands each give a [`Streak`], which is judged and described here.

#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use super::problem::{Problem, ProblemKind};
use super::snapshot::HANDOVER;
use crate::base::text::{counted, number, relative};
use crate::election::{RunOutcome, RunRecord};
use crate::records::FailedTerms;
use crate::runner::model::{Streak, commonest_error};

pub(super) const MANY_FAILURES: u64 = 10;
/// Two terms that each fail after a long time can have unrelated causes.
const MIN_SLOW_FAILURES: u64 = 3;
/// How long fewer failures may go on, and how long a streak outlasts its last failure at least.
const LONG_STREAK: Duration = Duration::from_secs(5 * 60);
/// Enough to span the time between two runs of a daily task.
const LONGEST_GAP: Duration = Duration::from_secs(25 * 3600);
/// Work without an end has recovered after this long, however long it took to fail before.
const LONGEST_TRIAL: Duration = Duration::from_secs(3600);

/// The moment of a diagnosis.
#[derive(Clone, Copy)]
pub(super) struct Check {
    pub(super) now: SystemTime,
    pub(super) stuck_after: Duration,
}

impl Check {
    /// `is_pending` says that failed tasks of this work still wait, for a retry or as new dead letters.
    pub(super) fn keeps_failing(self, streak: &Streak, is_pending: bool) -> bool {
        let Streak { failed, succeeded, since, last_failure, last_success, .. } = *streak;
        let (length, quiet) = (between(since, last_failure), self.age(last_failure));
        let has_recovered = last_success >= Some(last_failure) && !(is_pending && quiet < self.stuck_after);
        let usual_gap = length / u32::try_from(failed.max(2) - 1).unwrap_or(u32::MAX);
        let is_tried = is_pending || quiet <= usual_gap.saturating_mul(2).clamp(LONG_STREAK, LONGEST_GAP);

        let is_blip = last_success.is_some_and(|at| self.age(at.min(since)) < self.stuck_after);
        let fails_often = failed.saturating_sub(succeeded) >= MANY_FAILURES && !is_blip;
        let is_repeated = failed > 1 && (is_pending || length >= self.stuck_after);
        let fails_long =
            is_repeated && self.age(last_success.map_or(since, |at| at.max(since))) >= LONG_STREAK;
        !has_recovered && is_tried && (fails_often || fails_long)
    }

    /// The streak of leader work or of a shard, if that keeps failing.
    pub(super) fn failing_terms(self, terms: &FailedTerms) -> Option<Streak> {
        let next_term = terms.leader_since.filter(|since| *since > terms.last);
        let has_recovered = next_term.is_some_and(|since| self.outlasts(self.age(since), terms.lasted));
        let streak = Streak {
            failed: terms.count,
            succeeded: 0,
            since: terms.first,
            last_failure: terms.last,
            last_success: has_recovered.then_some(self.now),
            error: commonest_error(&terms.errors),
        };
        (!may_be_chance(terms.count, terms.lasted) && self.keeps_failing(&streak, false)).then_some(streak)
    }

    /// The runs of a command that have failed since its last success. Both lists have the newest first.
    pub(super) fn failed_runs<'a>(self, runs: &[&'a RunRecord], is_scheduled: bool) -> Vec<&'a RunRecord> {
        let (mut failed, mut next_start, mut longest_since) = (Vec::new(), self.now, Duration::ZERO);
        for (index, &run) in runs.iter().take_while(|run| run.outcome != RunOutcome::Succeeded).enumerate() {
            let took = between(run.started_at, run.ended_at.unwrap_or(next_start));
            let has_failed = match run.outcome {
                RunOutcome::Failed | RunOutcome::TimedOut => true,
                // The next run is the takeover, so one lost machine is no failure.
                RunOutcome::Abandoned => {
                    index == 0
                        || runs.get(index + 1).is_some_and(|it| it.outcome == RunOutcome::Abandoned)
                            && (is_scheduled || took < LONG_STREAK)
                }
                _ => false,
            };
            if has_failed && !is_scheduled && self.outlasts(longest_since, took) {
                break;
            }
            failed.extend(has_failed.then_some(run));
            (next_start, longest_since) =
                (run.started_at, if has_failed { took } else { took.max(longest_since) });
        }
        failed
    }

    /// `attempt` is the word for one try at this work.
    pub(super) fn problem(
        self,
        kind: ProblemKind,
        summary: String,
        streak: &Streak,
        attempt: &str,
    ) -> Problem {
        let attempts = counted(number(streak.failed.saturating_add(streak.succeeded)), attempt);
        let failed = if streak.failed == 1 && streak.succeeded == 0 {
            attempts
        } else {
            format!("{} of {attempts}", number(streak.failed))
        };
        let latest = match streak.last_failure > streak.since && streak.failed > 1 {
            true => format!(", most recently {}", relative(streak.last_failure, self.now)),
            false => String::new(),
        };
        let success = streak.last_success.map(|at| format!(" It last succeeded {}.", relative(at, self.now)));
        Problem::critical(kind, summary)
            .since(streak.since)
            .cause(format!("{failed} failed{latest}.{}", success.unwrap_or_default()))
            .error(&streak.error)
    }

    /// Whether work without an end has run for long enough to count as a success.
    fn outlasts(self, running_for: Duration, failed_after: Duration) -> bool {
        running_for > self.stuck_after.max(failed_after.saturating_mul(2).min(LONGEST_TRIAL))
    }

    /// How long a deploy or a takeover may leave work unattended.
    pub(super) fn handover(self) -> Duration {
        HANDOVER.min(self.stuck_after)
    }

    pub(super) fn age(self, time: SystemTime) -> Duration {
        between(time, self.now)
    }
}

/// Whether this many failures of work without an end can be unrelated, given how long it ran before the last one.
pub(super) fn may_be_chance(failures: u64, lasted: Duration) -> bool {
    lasted >= LONG_STREAK && failures < MIN_SLOW_FAILURES
}

fn between(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}
