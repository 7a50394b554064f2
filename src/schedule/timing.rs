//! The due times of a cron expression or an interval, and what becomes of those that were missed.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use croner::{Cron, JobType};
use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, TimeZone};

use super::cron;
use super::duration::parse_duration;
use super::interval::schedule_text;
use super::zone::time_zone;
use crate::base::millis;

const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// A schedule that is further ahead of the clock than this many ms, and than its own interval, restarts from now. After a
/// smaller correction it waits, and so repeats nothing.
const MAX_AHEAD: u64 = 300_000;
/// An occurrence that is this many ms late counts as missed even if there was a leader: the server's clock has jumped, or
/// the machine was suspended.
const CLOCK_JUMP: u64 = 60_000;

/// What happens with the times that a periodic task has missed because its group had no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Missed {
    /// The task runs once, however many times it has missed.
    #[default]
    Once,
    /// It runs again when it is next due.
    Skip,
    /// It runs once for each of them, the earliest first.
    All,
}

impl Missed {
    pub(crate) const ALL: [Self; 3] = [Self::Once, Self::Skip, Self::All];

    /// The time up to which occurrences count as missed, for a schedule that has been able to run `since`. In Unix ms.
    pub(crate) fn until(since: u64, now: u64) -> u64 {
        since.max(now.saturating_sub(CLOCK_JUMP))
    }

    /// `once`, `skip` or `all`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Skip => "skip",
            Self::All => "all",
        }
    }
}

/// When a schedule is due.
#[derive(Clone, Debug)]
pub(crate) struct ScheduleTiming {
    /// A cron expression and its time zone, such as `0 3 * * * Europe/Berlin`, or an interval, such as `every 30s`.
    pub(crate) text: String,
    rule: Rule,
    /// Why the expression may not do what its author expects.
    pub(crate) warning: Option<String>,
}

#[derive(Clone, Debug)]
enum Rule {
    Cron(Arc<Cron>, TimeZone),
    /// Milliseconds.
    Every(u64),
    /// A cron expression that is known to match no date.
    #[cfg(feature = "cli")]
    Never,
}

impl ScheduleTiming {
    pub(super) fn cron(expression: &str, zone: &str) -> Result<Self, String> {
        let timing = Self::stored_cron(expression, zone)?;
        if let Rule::Cron(parsed, _) = &timing.rule {
            cron::check_days(&cron::normalize(expression, zone)?, parsed)?;
        }
        Ok(timing)
    }

    /// Also accepts ambiguous day fields, which formats up to 16 can have. Either of them may match.
    pub(super) fn stored_cron(expression: &str, zone: &str) -> Result<Self, String> {
        let expression = cron::normalize(expression, zone)?;
        let time_zone = time_zone(zone).ok_or_else(|| {
            format!("there is no time zone {zone:?}; use a name like \"Europe/Berlin\" or \"UTC\"")
        })?;
        if let Some(interval) = expression.strip_prefix("@every ") {
            return Self::every(parse_interval(interval)?);
        }
        let cron = cron::parse(&expression)?;
        let warning = cron::warning(&expression);
        Ok(Self {
            text: format!("{expression} {zone}"),
            rule: Rule::Cron(Arc::new(cron), time_zone),
            warning,
        })
    }

    pub(super) fn every(interval: Duration) -> Result<Self, String> {
        if interval < SHORTEST_INTERVAL || interval > LONGEST_INTERVAL {
            return Err(format!(
                "the interval ({interval:?}) must be from {SHORTEST_INTERVAL:?} to 366 days"
            ));
        }
        let ms = millis(interval);
        Ok(Self { text: schedule_text(ms), rule: Rule::Every(ms), warning: None })
    }

    /// Reads what is stored in Redis.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let Some(interval) = text.strip_prefix("every ") else {
            let (expression, zone) = text.rsplit_once(' ').unwrap_or((text, ""));
            return Self::stored_cron(expression, zone);
        };
        Self::every(parse_interval(interval)?)
    }

    #[cfg(feature = "cli")]
    pub(super) fn never_due(self) -> Self {
        Self { rule: Rule::Never, ..self }
    }

    /// The times for which to add a task now, at most `most`, and up to when the schedule is done then. All in Unix ms.
    pub(crate) fn plan(
        &self,
        missed: Missed,
        done_until: u64,
        missed_until: u64,
        now: u64,
        most: usize,
    ) -> (Vec<u64>, u64) {
        let mut due = Vec::new();
        let interval =
            || self.next_after(now).and_then(|next| Some(self.next_after(next)? - next)).unwrap_or(0);
        let ahead = done_until.saturating_sub(now);
        let mut done_until = if ahead > MAX_AHEAD && ahead > interval() { now } else { done_until };
        while let Some(next) = self.next_after(done_until).filter(|next| *next <= now && due.len() < most) {
            done_until = match missed {
                Missed::Once | Missed::Skip if next <= missed_until => missed_until,
                _ => next,
            };
            if missed != Missed::Skip || next > missed_until {
                due.push(next);
            }
        }
        (due, done_until)
    }

    /// The first time after this one, in Unix ms. `None` if no time follows.
    pub(crate) fn next_after(&self, ms: u64) -> Option<u64> {
        match &self.rule {
            Rule::Every(interval) => (ms / interval + 1).checked_mul(*interval),
            #[cfg(feature = "cli")]
            Rule::Never => None,
            Rule::Cron(cron, zone) => {
                let at = Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()?;
                let next = match cron.determine_job_type() {
                    JobType::FixedTime => next_fixed_time(cron, zone, at)?,
                    JobType::IntervalWildcard => cron
                        .find_next_occurrence(&at.to_zoned_datetime(zone.clone()), false)
                        .ok()?
                        .timestamp(),
                };
                u64::try_from(next.as_millisecond()).ok().filter(|next| *next > ms)
            }
        }
    }
}

/// A fixed time of day is due when the zone's clocks first reach or pass it.
///
/// croner gets only the local time, because it drops a skipped time if the clocks land on a day that does not match.
fn next_fixed_time(cron: &Cron, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    let mut local = zone.to_datetime(after);
    loop {
        local = cron.find_next_occurrence(&local, false).ok()?;
        let candidates = zone.to_ambiguous_timestamp(local);
        let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
        // For a skipped time, this is before the change.
        let earlier = candidates.earlier().ok()?;
        let due = if is_skipped { zone.following(earlier).next()?.timestamp() } else { earlier };

        // In the second pass through a repeated hour, its times are over.
        if due > after {
            return Some(due);
        }
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    parse_duration(text)
        .map_err(|cause| format!("{text:?} is not an interval: {cause}; write one like \"1h30m\""))
}
