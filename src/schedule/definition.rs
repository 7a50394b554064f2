//! A schedule as its user defines it.

use std::time::{Duration, SystemTime};

use super::timing::{Missed, ScheduleTiming};
use crate::base::{from_unix_ms, unix_ms};

/// When a task is dispatched again and again; see [`Builder::periodic`](crate::runner::Builder::periodic).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Missed, Schedule};
///
/// let nightly = Schedule::cron("0 3 * * *", "Europe/Berlin");
/// let weekdays = Schedule::cron("30 8 * * MON-FRI", "America/New_York").name("before work");
/// let often = Schedule::every(Duration::from_secs(30)).missed(Missed::Skip);
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    pub(crate) name: Option<String>,
    /// Or what is wrong with it.
    timing: Result<ScheduleTiming, String>,
    pub(crate) missed: Missed,
}

impl Schedule {
    /// At the times of a cron expression, in a time zone such as `Europe/Berlin` or `UTC`.
    ///
    /// The expression has minute, hour, day of the month, month and day of the week, and can begin with seconds. `L`, `W`,
    /// `#`, `@daily` and `@every 5m` work, too; the [guide](crate::guide::periodic) describes the dialect.
    ///
    /// When the clocks change, each fixed time of day runs once: the first time if it repeats, or right after the change
    /// if it is skipped. An expression with `*` or `/` in its time of day runs whenever the clock matches.
    #[must_use]
    pub fn cron(expression: &str, zone: &str) -> Self {
        Self::new(ScheduleTiming::cron(expression, zone))
    }

    /// Again and again after this time, from 10 ms to 366 days, in whole milliseconds.
    ///
    /// The times are multiples of the interval since 1970, so a restart does not move them: an hour begins at minute 0,
    /// and a day at 0:00 UTC.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self::new(ScheduleTiming::every(interval))
    }

    fn new(timing: Result<ScheduleTiming, String>) -> Self {
        Self { name: None, timing, missed: Missed::default() }
    }

    /// The schedule's name, of which a group has one each.
    ///
    /// Defaults to the name of the task.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// What happens with the times that the task has missed because its group had no leader.
    ///
    /// Defaults to [`Missed::Once`].
    #[must_use]
    pub fn missed(mut self, missed: Missed) -> Self {
        self.missed = missed;
        self
    }

    /// The first occurrence after `time`. `None` if there is none, or the schedule is invalid.
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.timing.as_ref().ok()?.next_after(unix_ms(time)).and_then(from_unix_ms)
    }

    /// Checks that the schedule is valid. Returns a warning if it is ambiguous, or not due after `now`.
    #[cfg(feature = "cli")]
    pub(crate) fn validate(&self, now: SystemTime) -> Result<Option<String>, String> {
        self.checked_timing(now).map(|timing| timing.warning)
    }

    /// Its timing as it is stored, such as `every 30s`. Empty if the schedule is invalid.
    #[cfg(feature = "cli")]
    pub(crate) fn timing(&self) -> &str {
        self.timing.as_ref().map_or("", |timing| &timing.text)
    }

    /// The occurrence to run now, if any, and the value of `done_until` once it has run.
    #[cfg(feature = "cli")]
    pub(crate) fn plan(
        &self,
        done_until: SystemTime,
        leads_since: SystemTime,
        now: SystemTime,
    ) -> (Option<SystemTime>, SystemTime) {
        let Ok(timing) = &self.timing else { return (None, done_until) };
        let missed_until = Missed::until(unix_ms(leads_since), unix_ms(now));
        let (due, done) = timing.plan(self.missed, unix_ms(done_until), missed_until, unix_ms(now), 1);
        (due.first().copied().and_then(from_unix_ms), from_unix_ms(done).unwrap_or(done_until))
    }

    /// Its timing, if that is valid and has any due time. It has a warning if none is after `now`.
    pub(crate) fn checked_timing(&self, now: SystemTime) -> Result<ScheduleTiming, String> {
        let mut timing = self.timing.clone()?;
        if timing.next_after(unix_ms(now)).is_none() {
            if timing.next_after(0).is_none() {
                return Err(format!("{:?} is never due", timing.text));
            }
            // No error, or a program that has started before would fail at its next restart.
            timing.warning =
                Some(format!("{:?} has had its last due time; remove it, or change its year", timing.text));
        }
        Ok(timing)
    }
}
