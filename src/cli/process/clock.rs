//! The clock that the supervisor and the keeper share. A `Duration` that names a moment is a reading of it.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The time since the machine's start, on the clock by which leadership is proved.
pub(crate) fn now() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    let now = clock_gettime(CLOCK);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}
