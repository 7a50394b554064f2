//! Conversions between times and the numbers as which they are stored and sent.
//!
//! They round down and saturate. A time before 1970 is 0.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    millis(since_epoch(time))
}

pub(crate) fn unix_us(time: SystemTime) -> u64 {
    micros(since_epoch(time))
}

pub(crate) fn from_unix_ms(ms: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(ms))
}

pub(crate) fn from_unix_us(us: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_micros(us))
}

pub(crate) fn since_epoch(time: SystemTime) -> Duration {
    between(UNIX_EPOCH, time)
}

/// Zero if the times are in the wrong order.
pub(crate) fn between(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}
