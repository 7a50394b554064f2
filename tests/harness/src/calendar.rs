//! Schedules that are not due during a test, whatever today's date is.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

const DAY: u64 = 24 * 60 * 60;

/// An interval of whole days. Its last and its next due time are both more than a day away.
pub fn distant_interval() -> Duration {
    // Read once, so that a test gets the same interval before and after midnight.
    static TODAY: LazyLock<u64> = LazyLock::new(|| UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / DAY);
    let today = *TODAY;
    let days = (100..=365).find(|days| (2..days - 2).contains(&(today % days)));
    Duration::from_secs(days.expect("one of so many fits") * DAY)
}

/// A daily cron expression that is hours away in every European time zone.
pub fn distant_cron() -> String {
    format!("0 {} * * *", (UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / 3600 + 12) % 24)
}
