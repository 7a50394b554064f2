//! When a scheduled command runs.

use std::time::Duration;

use crate::schedule::{Missed, Schedule};

/// When a job runs, and what happens if it cannot.
#[derive(Clone)]
pub(crate) struct Timetable {
    pub(crate) schedule: Schedule,
    pub(crate) missed: Missed,
    /// A missed run that would be later than this is skipped.
    pub(crate) max_late: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_delay: Duration,
}

/// A warning if the zone looks as if it would shift an interval's due times.
pub(crate) fn zone_warning(schedule: &Schedule, zone: &str) -> Option<String> {
    let interval = humantime::parse_duration(schedule.timing().strip_prefix("every ")?).ok()?;
    let offset = jiff::Timestamp::now().in_tz(zone).ok()?.offset().seconds().unsigned_abs();
    (!(u128::from(offset) * 1000).is_multiple_of(interval.as_millis())).then(|| {
        format!("@every counts from the Unix epoch in UTC, and ignores {zone}; for local times, write five time fields")
    })
}
