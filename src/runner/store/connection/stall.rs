//! Keeps one slot or node of a cluster from holding up a thread that also calls others.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{Instant, locked};

/// For how many call limits a stall lasts. It must end long before an instance's record does.
const LENGTH: u32 = 2;
/// The part of its limit that a call gets meanwhile.
const PART: u32 = 8;
/// But it gets the time for this many ordinary calls, since it may have to connect and follow redirects.
const ORDINARY_CALLS: u32 = 16;

/// A *stall* begins when a call fails after half the call limit or more. Other calls probably would too, one
/// after another, so they get much less time for a while.
///
/// A call during a stall does not prolong it. So a cluster that has become slow gets its time again.
#[derive(Debug, Default)]
pub(super) struct Stall(Mutex<Observed>);

#[derive(Debug, Default)]
struct Observed {
    until: Option<Instant>,
    /// How long the last two successful calls took. One of them may have been a long script.
    successes: [Duration; 2],
}

impl Stall {
    /// The time that a call with this limit gets now.
    pub(super) fn limit(&self, limit: Duration, now: Instant) -> Duration {
        let observed = locked(&self.0);
        let ordinary_call = observed.successes[0].min(observed.successes[1]);
        match observed.until {
            Some(until) if now < until => (ordinary_call * ORDINARY_CALLS).clamp(limit / PART, limit),
            _ => limit,
        }
    }

    pub(super) fn note_success(&self, took: Duration) {
        let successes = &mut locked(&self.0).successes;
        *successes = [took, successes[0]];
    }

    /// Notes that a call has just failed after this long.
    pub(super) fn note_failure(&self, took: Duration, call_limit: Duration, now: Instant) {
        let until = &mut locked(&self.0).until;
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
    fn a_distant_or_slow_cluster_keeps_the_time_that_it_needs() {
        let limit_after = |ordinary_ms| {
            let (stall, now) = (Stall::default(), Instant::now());
            stall.note_success(Duration::from_millis(ordinary_ms));
            stall.note_success(LIMIT);
            stall.note_failure(LIMIT, LIMIT, now);
            stall.limit(LIMIT, now).as_millis()
        };
        assert_eq!([1, 50, 300].map(limit_after), [250, 800, 2000]);
    }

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
