//! Keeps one slot or node of a cluster from holding up a thread that works for all of them.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{Instant, locked};

/// For how many call limits a stall lasts.
const LENGTH: u32 = 8;
/// The part of its limit that a call gets meanwhile.
const PART: u32 = 8;

/// A *stall* begins when a call fails after half its time limit or more. Other calls probably would too, one after another, so they get
/// much less time for a while.
///
/// Only a call with the whole limit can begin one. So a cluster that is merely slow gets its time again afterwards.
#[derive(Debug, Default)]
pub(super) struct Stall {
    until: Mutex<Option<Instant>>,
}

impl Stall {
    /// The time that a call with this limit gets now.
    pub(super) fn limit(&self, limit: Duration, now: Instant) -> Duration {
        if locked(&self.until).is_some_and(|until| now < until) { limit / PART } else { limit }
    }

    /// Notes that a call has just failed after this long.
    pub(super) fn note_failure(&self, took: Duration, call_limit: Duration, now: Instant) {
        let mut until = locked(&self.until);
        if took >= call_limit / 2 && until.is_none_or(|until| until <= now) {
            *until = Some(now + call_limit * LENGTH);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    #[test]
    fn only_a_slow_failure_shortens_the_calls_and_only_for_a_while() {
        let stall = Stall::default();
        let start = Instant::now();
        stall.note_failure(LIMIT / 4, LIMIT, start);
        assert_eq!(stall.limit(LIMIT, start), LIMIT);

        stall.note_failure(LIMIT, LIMIT, start);
        assert_eq!(stall.limit(LIMIT, start + LIMIT), LIMIT / PART);

        // A wait for replicas can make even a shortened call slow.
        stall.note_failure(LIMIT, LIMIT, start + LIMIT);
        assert_eq!(stall.limit(LIMIT, start + LIMIT * LENGTH), LIMIT);
    }
}
