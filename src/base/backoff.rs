//! How long to pause between failed attempts.

use std::time::Duration;

/// A server that restarts is usually back within this time.
const SHORT_OUTAGE: Duration = Duration::from_secs(5);

/// Pauses that grow evenly from the shortest to the longest, with the time for which the attempts have been failing.
///
/// A caller that measures that time asks [`pause_after`](Self::pause_after). For the others, [`next`](Self::next) adds up the pauses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    shortest: Duration,
    longest: Duration,
    /// For how long the pause stays the shortest.
    quick_for: Duration,
    /// How long it then takes to become the longest.
    grows_for: Duration,
    /// The sum of the pauses that `next` has returned.
    paused: Duration,
}

impl Backoff {
    /// Pauses that take `grows_for` to reach the longest.
    pub(crate) const fn growing(shortest: Duration, longest: Duration, grows_for: Duration) -> Self {
        Self { shortest, longest, quick_for: Duration::ZERO, grows_for, paused: Duration::ZERO }
    }

    pub(crate) const fn constant(pause: Duration) -> Self {
        Self::doubling(pause, pause)
    }

    /// Each pause is twice the one before, since it is the shortest plus all the earlier ones.
    pub(crate) const fn doubling(shortest: Duration, longest: Duration) -> Self {
        Self::growing(shortest, longest, longest.saturating_sub(shortest))
    }

    /// One pause for as long as a restart of the server takes, and another after that.
    pub(crate) const fn quick_then_slow(quick: Duration, slow: Duration) -> Self {
        Self::growing(quick, slow, Duration::ZERO).quick_during_a_restart()
    }

    /// Keeps the shortest pause for as long as a restart of the server takes, so that nothing delays the recovery.
    pub(crate) const fn quick_during_a_restart(self) -> Self {
        Self { quick_for: SHORT_OUTAGE, ..self }
    }

    /// The pause once the attempts have been failing for this long.
    pub(crate) fn pause_after(&self, failing_for: Duration) -> Duration {
        match failing_for.checked_sub(self.quick_for) {
            None => self.shortest,
            Some(growing_for) if growing_for >= self.grows_for => self.longest,
            Some(growing_for) => {
                let range = self.longest.saturating_sub(self.shortest);
                let added = range.as_nanos() * growing_for.as_nanos() / self.grows_for.as_nanos();
                self.shortest + u64::try_from(added).map_or(range, Duration::from_nanos)
            }
        }
    }

    /// The pause after another failure.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = self.pause_after(self.paused);
        self.paused = self.paused.saturating_add(pause);
        pause
    }

    /// What [`next`](Self::next) returns after this many earlier failures.
    pub(crate) fn nth(mut self, earlier_failures: u32) -> Duration {
        for _ in 0..earlier_failures {
            if self.next() == self.longest {
                break;
            }
        }
        self.next()
    }

    /// Begins with the shortest pause again, after a success.
    #[cfg(feature = "runner")]
    pub(crate) fn reset(&mut self) {
        self.paused = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn doubling_pauses_end_at_the_longest_and_a_reset_starts_them_again() {
        let mut backoff = Backoff::doubling(MS(100), MS(5000));
        for _ in 0..2 {
            assert_eq!(
                [(); 8].map(|()| backoff.next()),
                [100, 200, 400, 800, 1600, 3200, 5000, 5000].map(MS)
            );
            backoff.reset();
        }
    }

    #[test]
    fn quick_pauses_last_for_five_seconds_whether_measured_or_counted() {
        let backoff = Backoff::quick_then_slow(MS(200), MS(1000));
        assert_eq!([0, 4999, 5000].map(|millis| backoff.pause_after(MS(millis))), [200, 200, 1000].map(MS));
        assert_eq!([0, 24, 25, u32::MAX].map(|earlier| backoff.nth(earlier)), [200, 200, 1000, 1000].map(MS));
    }

    #[test]
    fn equal_bounds_of_any_size_give_one_pause() {
        assert_eq!(Backoff::doubling(Duration::MAX, Duration::MAX).nth(3), Duration::MAX);
    }
}
