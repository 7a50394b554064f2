//! The one clock of the crate: it also counts the time that the machine was suspended.

use std::fmt;
use std::ops::Add;
use std::time::{Duration, SystemTime};

#[cfg(not(all(test, loom)))]
use super::os::read_clock;
#[cfg(all(test, loom))]
use modelled::read_clock;

/// An instant of the clock that leadership is proved with.
///
/// Like [`std::time::Instant`], but on Linux it is read from `CLOCK_BOOTTIME`, so a machine that was
/// suspended finds its leadership ended when it wakes. Adding saturates: an instant too far ahead to
/// be represented is the last one, which no clock reaches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Instant {
    /// The last instant: "never", for a deadline.
    pub(crate) const NEVER: Self = Self(Duration::MAX);

    /// The first instant: "at once", for a deadline.
    #[cfg(feature = "cli")]
    pub(crate) const ORIGIN: Self = Self(Duration::ZERO);

    /// Reads the clock.
    #[must_use]
    pub fn now() -> Self {
        Self(read_clock())
    }

    /// The time since `earlier`, or zero if that is later.
    #[must_use]
    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The time since this instant, or zero if it lies ahead.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        Self::now().saturating_duration_since(self)
    }

    /// The wall clock's time at this instant, as far as the wall clock was not set since.
    ///
    /// The wall clock is read after this one, so the answer is late by the moment between, never early. A thread
    /// that loses its processor in that moment reads them again, a few times at most.
    #[must_use]
    pub fn to_system_time(self) -> SystemTime {
        let (now, wall) = both_clocks();
        let shifted = match self.0.checked_sub(now.0) {
            Some(ahead) => wall.checked_add(ahead),
            None => wall.checked_sub(now.0 - self.0),
        };
        shifted.unwrap_or(wall)
    }

    /// The time since `earlier`, or `None` if that is later.
    #[cfg(feature = "cli")]
    pub(crate) fn checked_duration_since(self, earlier: Self) -> Option<Duration> {
        self.0.checked_sub(earlier.0)
    }

    /// The time until this instant, or zero if it has passed.
    pub(crate) fn time_left(self) -> Duration {
        self.saturating_duration_since(Self::now())
    }

    /// The clock's reading at this instant.
    #[cfg(feature = "cli")]
    pub(crate) fn since_origin(self) -> Duration {
        self.0
    }

    /// This instant as the time since the clock's origin, whole nanoseconds; u64::MAX at most.
    pub(crate) fn as_nanos(self) -> u64 {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX)
    }

    /// The instant that [`as_nanos`](Self::as_nanos) came from.
    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        if nanos == u64::MAX { Self::NEVER } else { Self(Duration::from_nanos(nanos)) }
    }

    /// The instant this much earlier, or the clock's origin.
    pub(crate) fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }

    /// An instant for tests in virtual time.
    #[cfg(test)]
    pub(crate) const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }
}

/// Readings closer than this count as simultaneous.
const SIMULTANEOUS: Duration = Duration::from_micros(20);
/// How often the clocks are read at most to get such a pair. After that the closest pair is taken.
const READINGS: usize = 5;

/// This clock, and the wall clock right after it.
fn both_clocks() -> (Instant, SystemTime) {
    let read = || {
        let (now, wall) = (Instant::now(), SystemTime::now());
        (now.elapsed(), now, wall)
    };
    let mut nearest = read();
    for _ in 1..READINGS {
        if nearest.0 <= SIMULTANEOUS {
            break;
        }
        nearest = nearest.min(read());
    }
    (nearest.1, nearest.2)
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Instant({:?})", self.0)
    }
}

/// The clock of the loom models, which the models set themselves.
#[cfg(all(test, loom))]
pub(super) mod modelled {
    use std::time::Duration;

    use loom::sync::atomic::{AtomicU64, Ordering};

    loom::lazy_static! {
        static ref SECONDS: AtomicU64 = AtomicU64::new(0);
    }

    pub(super) fn read_clock() -> Duration {
        Duration::from_secs(SECONDS.load(Ordering::SeqCst))
    }

    pub(crate) fn pass_time_to(seconds: u64) {
        SECONDS.store(seconds, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_saturates_and_differences_stop_at_zero() {
        assert_eq!(Instant::from_millis(5) + Duration::MAX, Instant::NEVER);
        assert_eq!(Instant::NEVER + Duration::MAX, Instant::NEVER);
        let (early, late) = (Instant::from_millis(5), Instant::from_millis(8));
        assert_eq!(early.saturating_duration_since(late), Duration::ZERO);
        assert_eq!(late.saturating_duration_since(early), Duration::from_millis(3));
    }

    #[test]
    fn nanoseconds_round_trip_and_the_last_instant_stays_the_last() {
        let now = Instant::now();
        assert_eq!(Instant::from_nanos(now.as_nanos()), now);
        assert_eq!(Instant::from_nanos(Instant::NEVER.as_nanos()), Instant::NEVER);
    }

    #[test]
    fn an_instant_is_shown_as_the_wall_clock_of_its_moment() {
        let (before, instant, after) = (SystemTime::now(), Instant::now(), SystemTime::now());
        let shown = instant.to_system_time();
        let slack = Duration::from_millis(50);
        assert!(shown + slack >= before && shown <= after + slack, "{before:?} {shown:?} {after:?}");
        assert!((instant + Duration::from_secs(60)).to_system_time() > after + Duration::from_secs(50));
        // An instant that the wall clock cannot show is shown as now rather than as a panic.
        assert!(Instant::NEVER.to_system_time() >= before);
    }
}
