//! Who should lead next. This is only advice: safety comes from the lease alone. No I/O or clock.
//!
//! Each attempt records its instance's [`Rank`] in the list of standbys, and the store acts on that list in two places:
//!
//! - A release wakes the best standby that is listening. The others hear of the release after [`HEAD_START`].
//! - An attempt on a free lease gives way to a better standby, and wakes it. After [`RESERVATION`] it gives way only to
//!   those that have answered, and after twice that time to nobody.
//!
//! Instances return from an outage at random times. So one that has just returned gives those with a higher priority
//! [`OUTAGE_RESERVATION`] instead. That includes standbys whose entries have expired, and a leader that was cut off.
//!
//! An instance lowers its own rank when its job fails, but a restart forgets that. So the store also ignores all ranks while the
//! group is *unstable*, and chance decides: each of the last [`UNSTABLE_TERMS`] terms, within [`UNSTABLE_PERIOD`], has crashed,
//! failed or ended within [`SHORT_TERM`]. Short terms that have not failed can be harmless, so they do not count if:
//!
//! - The leader has stepped down, or was asked to resign.
//! - The group records runs, which say whether they have succeeded.
//! - A rolling deploy explains them: they are no more than the group's instances, or the last leader outranks those before it.
//!
//! `taskrunner problems` warns of an unstable group, unless it records runs, or is a queue whose workers do their tasks and stop
//! cleanly.
//!
//! A leader may step down because its round is done, or because it cannot work. So when a step-down ends the last of at least
//! [`UNSTABLE_TERMS`] short or failed terms, a standby with a lower priority than all of them gets a *turn*: the release names it
//! as its successor. The token picks the standby, which is as good as chance. There is at most one turn in [`TERMS_PER_TURN`]
//! terms, and none while a deploy that drains its leaders explains them: no instance has led twice, and they are no more than the instances.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::{Rank, Timing};
use crate::lua::constants;

/// How long after the reply to a release the other followers are notified. Woken together, they would slow the successor.
pub(crate) const HEAD_START: Duration = Duration::from_millis(2);
/// How long a better standby has to answer.
pub(crate) const RESERVATION: Duration = Duration::from_millis(constants::RESERVATION_MS);
/// When an instance that has given way tries again.
pub(crate) const RESERVED_RETRY: Duration = Duration::from_millis(constants::RESERVED_RETRY_MS);
/// How long higher priorities get to return after an outage: the longest pause of a listener that reconnects.
pub(crate) const OUTAGE_RESERVATION: Duration = Duration::from_millis(constants::OUTAGE_RESERVATION_MS);
pub(crate) const UNSTABLE_TERMS: usize = constants::UNSTABLE_TERMS;
pub(crate) const UNSTABLE_PERIOD: Duration = Duration::from_micros(constants::UNSTABLE_PERIOD_US);
pub(crate) const SHORT_TERM: Duration = Duration::from_micros(constants::SHORT_TERM_US);
pub(crate) const TERMS_PER_TURN: usize = constants::TERMS_PER_TURN;
/// Long enough for a nightly job to get past several broken machines.
const LONGEST_PENALTY: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// How long a single failure lowers an instance's rank.
const SHORTEST_PENALTY: Duration = Duration::from_secs(60);

/// An instance's own rank over time. Failures in a row lower it for the time since the first, plus [`SHORTEST_PENALTY`].
#[derive(Debug)]
pub(crate) struct Ranking {
    priority: i64,
    pub(crate) last_outage: LastOutage,
    failures: Option<FailureStreak>,
}

#[derive(Clone, Copy, Debug)]
struct FailureStreak {
    count: u16,
    since: Instant,
    penalty_until: Instant,
}

impl Ranking {
    pub(crate) fn new(priority: i64) -> Self {
        Self { priority, last_outage: LastOutage::default(), failures: None }
    }

    /// The instance's priority, lowered by its failed terms while their penalty lasts.
    pub(crate) fn rank(&self, now: Instant) -> Rank {
        let failures = match self.failures {
            Some(streak) if now < streak.penalty_until => streak.count,
            _ => 0,
        };
        Rank::new(failures, self.priority)
    }

    /// Restores the full rank: a term that has ended in good order shows that the job works here.
    pub(crate) fn term_succeeded(&mut self) {
        self.failures = None;
    }

    /// Lowers the rank for a while.
    ///
    /// The penalty grows with the time for which terms have been failing. So it soon outlasts the term of another broken
    /// instance, and it ends soon after a short outage that made the job fail everywhere.
    pub(crate) fn term_failed(&mut self, now: Instant) {
        let streak = self.failures.get_or_insert(FailureStreak { count: 0, since: now, penalty_until: now });
        let penalty = SHORTEST_PENALTY + now.saturating_duration_since(streak.since);
        streak.count = streak.count.saturating_add(1);
        streak.penalty_until = now + penalty.min(LONGEST_PENALTY);
    }
}

/// Whether an instance's calls to the store were failing a moment ago. If so, it waits for better instances to return.
#[derive(Debug, Default)]
pub(crate) struct LastOutage {
    recent_until: Option<Instant>,
}

impl LastOutage {
    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        self.recent_until.is_some_and(|until| now < until)
    }

    /// Notes an outage. It counts as recent for at most ttl plus `wait` from this call: the group must have a leader that
    /// soon after the store is back, so this instance cannot wait longer for better ones.
    pub(crate) fn call_failed(&mut self, sent_at: Instant, timing: &Timing) {
        self.recent_until = Some(sent_at + timing.ttl + timing.wait);
    }

    /// Notes an outage that has just ended.
    pub(crate) fn ended(&mut self, now: Instant, timing: &Timing) {
        self.recent_until = self.recent_until.max(Some(now + timing.renewal_interval()));
    }

    /// The store is back, so the outage stays recent only until the others have had time to reconnect and answer.
    pub(crate) fn call_succeeded(&mut self, now: Instant) {
        self.recent_until = self.recent_until.map(|until| until.min(now + OUTAGE_RESERVATION + RESERVATION));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_ranks_sort_as_the_ranks_do() {
        let priorities = [i64::MIN, -10, -9, 0, 9, 10, i64::MAX - 1, i64::MAX];
        let ranks =
            [u16::MAX, 10, 9, 0].map(|failures| priorities.map(|it| Rank::new(failures, it))).concat();
        assert!(ranks.is_sorted_by(|a, b| a < b && a.to_string() < b.to_string()));
        assert!(ranks.iter().all(|rank| Rank::parse(&rank.to_string()) == Some(*rank)));
    }

    #[test]
    fn a_failure_counts_for_a_minute_plus_the_time_since_the_first_in_a_row() {
        let (second, mut ranking) = (|it: u64| Instant::from_millis(it * 1000), Ranking::new(0));
        for (at, failures, until) in [(0, 1, 60), (1000, 2, 2060)] {
            ranking.term_failed(second(at));
            assert_eq!(
                [until - 1, until].map(|it| ranking.rank(second(it))),
                [Rank::new(failures, 0), Rank::DEFAULT]
            );
        }
        ranking.term_succeeded();
        assert_eq!(ranking.rank(second(1001)), Rank::DEFAULT);
    }

    #[test]
    fn failures_count_for_at_most_a_week() {
        let day = |number: u64| Instant::from_millis(number * 24 * 60 * 60 * 1000);
        let mut ranking = Ranking::new(0);
        ranking.term_failed(day(0));
        ranking.term_failed(day(30));
        assert_eq!(ranking.rank(day(36)), Rank::new(2, 0));
        assert_eq!(ranking.rank(day(37)), Rank::DEFAULT);
    }
}
