//! How long an instance pauses between its tries to reach a store that is down.

use std::time::Duration;

use crate::base::{Backoff, Instant};

/// The random part of each pause, so that instances do not come back together.
const JITTER: Duration = Duration::from_millis(50);
/// The rest of each pause. It grows by a fifth of the time that passes, until the two parts make a second.
const BACKOFF: Backoff =
    Backoff::growing(Duration::ZERO, Duration::from_millis(950), Duration::from_millis(5 * 950));
/// A connection that breaks sooner has not ended an outage.
const LASTING_CONNECTION: Duration = Duration::from_secs(1);

/// The pauses during one outage. They depend only on its length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reconnects {
    backoff: Backoff,
    began: Instant,
    connected_since: Option<Instant>,
}

impl Reconnects {
    /// For a store that has worked until now. The first tries come quickly, since nobody may lead meanwhile.
    pub(super) fn after_loss(now: Instant) -> Self {
        Self { backoff: BACKOFF.quick_during_a_restart(), began: now, connected_since: None }
    }

    /// For a store that has not been reached yet.
    pub(super) fn at_start(now: Instant) -> Self {
        Self { backoff: BACKOFF, began: now, connected_since: None }
    }

    /// Notes that something has arrived on the connection.
    pub(super) fn connection_works(&mut self, now: Instant) {
        self.connected_since.get_or_insert(now);
    }

    /// Begins a new outage, but only after a connection that has lasted. Otherwise a server that accepts
    /// connections and drops them at once would be retried at full speed for ever.
    pub(super) fn connection_failed(&mut self, now: Instant) {
        if self.connected_since.take().is_some_and(|since| now >= since + LASTING_CONNECTION) {
            *self = Self::after_loss(now);
        }
    }

    /// Only the jitter, for an instance that must not back off. `dice` is uniform in 0..1.
    pub(super) fn shortest_pause(dice: f64) -> Duration {
        JITTER.mul_f64(dice)
    }

    /// The pause after a try that has failed now. `dice` is uniform in 0..1.
    pub(super) fn pause(self, now: Instant, dice: f64) -> Duration {
        self.backoff.pause_after(now.saturating_duration_since(self.began)) + Self::shortest_pause(dice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_short_for_five_seconds_and_reach_one_second_after_ten() {
        let reconnects = Reconnects::after_loss(Instant::from_millis(0));
        let longest_at = |millis| reconnects.pause(Instant::from_millis(millis), 1.0).as_millis();
        assert_eq!([0, 5_000, 6_000, 10_000, 3_600_000].map(longest_at), [50, 50, 250, 1_000, 1_000]);
    }

    #[test]
    fn pauses_become_short_again_only_after_a_connection_has_lasted_a_second() {
        for (lasted, longest_pause) in [(999, 1_000), (1_000, 50)] {
            let mut reconnects = Reconnects::at_start(Instant::from_millis(0));
            let failed_at = Instant::from_millis(60_000 + lasted);
            reconnects.connection_works(Instant::from_millis(60_000));
            reconnects.connection_works(failed_at);
            reconnects.connection_failed(failed_at);
            assert_eq!(reconnects.pause(failed_at, 1.0).as_millis(), longest_pause);
        }
    }
}
