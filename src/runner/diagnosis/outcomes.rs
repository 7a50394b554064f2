//! The one question for all work: what was tried, and when did it last succeed?
//!
//! Task names, coalescing keys, leader work, shards and commands each give a [`Streak`], which is judged and described here.

use std::time::{Duration, SystemTime};

use super::problem::{Problem, ProblemKind};
use crate::base::between;
use crate::base::text::{counted, number, relative};
use crate::runner::model::Streak;

/// How long work may stand still by default. A shorter wait is normal while workers are busy.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(60);
/// How long a deploy or a failover may leave work unattended.
pub(crate) const HANDOVER: Duration = Duration::from_secs(10);
pub(crate) const MANY_FAILURES: u64 = 10;
/// How long fewer failures may go on, and how long a streak outlasts its last failure at least.
pub(crate) const LONG_STREAK: Duration = Duration::from_secs(5 * 60);
/// Enough to span the time between two runs of a daily task.
const LONGEST_GAP: Duration = Duration::from_secs(25 * 3600);

/// The moment of a diagnosis.
#[derive(Clone, Copy)]
pub(crate) struct Check {
    pub(crate) now: SystemTime,
    pub(crate) stuck_after: Duration,
}

impl Check {
    /// `is_pending` says that failed tasks of this work still wait, for a retry or as new dead letters.
    pub(crate) fn keeps_failing(self, streak: &Streak, is_pending: bool) -> bool {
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

    /// `attempt` is the word for one try at this work.
    pub(crate) fn problem(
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

    /// How long a deploy or a takeover may leave work unattended.
    pub(crate) fn handover(self) -> Duration {
        HANDOVER.min(self.stuck_after)
    }

    pub(crate) fn age(self, time: SystemTime) -> Duration {
        between(time, self.now)
    }
}
