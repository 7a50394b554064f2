//! How long an instance pauses between its tries to reach a store that is down.

use std::time::Duration;

use crate::base::clock::Instant;

/// A store that restarts is usually back within this time. Until then, tries come quickly, since nobody may lead meanwhile.
const SHORT_OUTAGE: Duration = Duration::from_secs(5);
/// The random part of each pause, so that instances do not come back together.
const JITTER: Duration = Duration::from_millis(50);
/// After a short outage, the pause is this part of the further time that has passed.
const GROWTH_PART: u32 = 5;
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The pauses during one outage. They depend only on its length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    grows_from: Instant,
}

impl Backoff {
    /// For a store that has worked until now.
    pub(super) fn after_loss(now: Instant) -> Self {
        Self { grows_from: now + SHORT_OUTAGE }
    }

    /// For a store that has not been reached yet.
    pub(super) fn at_start(now: Instant) -> Self {
        Self { grows_from: now }
    }

    /// The pause of an instance that must not back off.
    pub(super) fn shortest_pause(dice: f64) -> Duration {
        JITTER.mul_f64(dice)
    }

    /// The pause after a try that has failed now. `dice` is uniform in 0..1.
    pub(super) fn pause(self, now: Instant, dice: f64) -> Duration {
        let grown = now.saturating_duration_since(self.grows_from) / GROWTH_PART;
        grown.min(LONGEST_PAUSE - JITTER) + Self::shortest_pause(dice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_short_for_five_seconds_and_reach_one_second_after_ten() {
        let backoff = Backoff::after_loss(Instant::from_millis(0));
        let longest_at = |millis| backoff.pause(Instant::from_millis(millis), 1.0).as_millis();
        assert_eq!([0, 5_000, 6_000, 10_000, 3_600_000].map(longest_at), [50, 50, 250, 1_000, 1_000]);
    }
}
