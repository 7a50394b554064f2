//! Times as the command line prints them.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

/// Shows Unix microseconds as UTC in RFC 3339.
pub(crate) struct UtcTime(pub(crate) u64);

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// The last microsecond of the year 9999, where the format ends.
        const LAST: u64 = 253_402_300_799_999_999;
        let time = UNIX_EPOCH + Duration::from_micros(self.0.min(LAST));
        humantime::format_rfc3339_micros(time).fmt(f)
    }
}

/// Shows Unix microseconds as the time of day in UTC, to the millisecond.
pub(crate) struct TimeOfDay(pub(crate) u64);

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UtcTime(self.0).to_string();
        // From "2027-01-15T08:00:00.123456Z".
        write!(f, "{}Z", &time[11..23])
    }
}
