//! Times as the command line prints them, given as Unix microseconds.

use std::time::{Duration, UNIX_EPOCH};

/// UTC in RFC 3339.
pub(crate) fn utc_time(unix_us: u64) -> String {
    /// The last microsecond of the year 9999, where the format ends.
    const LAST: u64 = 253_402_300_799_999_999;
    humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(unix_us.min(LAST))).to_string()
}

/// The time of day in UTC, to the millisecond.
pub(crate) fn time_of_day(unix_us: u64) -> String {
    // From "2027-01-15T08:00:00.123456Z".
    format!("{}Z", &utc_time(unix_us)[11..23])
}
