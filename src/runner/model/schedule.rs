//! Periodic tasks, and when they are due.

mod cron;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::value::RawValue;

use super::message::TaskMessage;
use super::task::AnyTask;
use crate::base::time::{from_unix_ms, millis, unix_ms};
use crate::runner::error::{Error, ErrorKind};
use crate::schedule::interval::{UNITS, schedule_text};

const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// The longest message of a periodic task. The leader reads all of them each time when one is due.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// An occurrence that is this many ms late counts as missed even if there was a leader: the server's clock has jumped, or
/// the machine was suspended.
const CLOCK_JUMP: u64 = 60_000;
/// A schedule that is further ahead of the clock than this many ms, and than its own interval, restarts from now. After a
/// smaller correction it waits, and so repeats nothing.
const MAX_AHEAD: u64 = 300_000;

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
    name: Option<String>,
    /// Or what is wrong with it.
    timing: Result<ScheduleTiming, String>,
    missed: Missed,
}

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

    /// For the command line: checks that the schedule is valid and due after `now`. Returns a warning if it is ambiguous.
    #[doc(hidden)]
    pub fn validate(&self, now: SystemTime) -> Result<Option<String>, Error> {
        self.checked_timing(now).map(|timing| timing.warning.clone()).map_err(Error::options)
    }

    /// For the command line: its timing, as in [`ScheduleInfo::timing`].
    #[doc(hidden)]
    #[must_use]
    pub fn timing(&self) -> &str {
        self.timing.as_ref().map_or("", |timing| &timing.text)
    }

    /// For the command line: the occurrence to run now, if any, and the value of `done_until` once it has run.
    #[doc(hidden)]
    #[must_use]
    pub fn plan(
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

    fn checked_timing(&self, now: SystemTime) -> Result<&ScheduleTiming, String> {
        let timing = self.timing.as_ref()?;
        if timing.next_after(unix_ms(now)).is_none() {
            return Err(format!("{:?} is never due", timing.text));
        }
        Ok(timing)
    }

    /// Checks the schedule, and prepares what is stored in Redis.
    pub(crate) fn declare(
        self,
        task: &AnyTask,
        payload: &RawValue,
        now: SystemTime,
    ) -> Result<DeclaredSchedule, Error> {
        let name = self.name.clone().unwrap_or_else(|| task.name().to_string());
        let refused = |what: String| Error::options(format!("schedule {name:?}: {what}"));
        if name.is_empty() || name.contains(char::is_control) {
            return Err(refused("a name must not be empty, and have no control characters".to_owned()));
        }
        let ScheduleTiming { text: timing, warning, .. } = self.checked_timing(now).map_err(refused)?.clone();
        // Each run takes a lock of its own.
        let lock = task.lock(payload)?;
        let message = task.message(lock.as_ref().map(|(name, _)| (name.as_str(), "")), payload).to_json();
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(refused(format!(
                "its message has {} bytes, and must not have more than {MAX_MESSAGE_BYTES}; store the data elsewhere, and put \
                 its name into the payload",
                message.len()
            )));
        }
        Ok(DeclaredSchedule { timing, missed: self.missed.as_str(), message, name, warning })
    }
}

/// A schedule as instances write it into Redis.
#[derive(Debug)]
pub(crate) struct DeclaredSchedule {
    pub(crate) name: String,
    /// See [`ScheduleTiming::parse`].
    pub(crate) timing: String,
    pub(crate) missed: &'static str,
    pub(crate) message: String,
    /// To be logged at the start.
    pub(crate) warning: Option<String>,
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
    text: String,
    rule: Rule,
    /// Why the expression may not mean what its author expects.
    warning: Option<String>,
}

#[derive(Clone, Debug)]
enum Rule {
    Cron(Arc<Cron>, TimeZone),
    /// Milliseconds.
    Every(u64),
}

impl ScheduleTiming {
    fn cron(expression: &str, zone: &str) -> Result<Self, String> {
        let expression = cron::normalize(expression, zone)?;
        let time_zone = TimeZone::get(zone).map_err(|_| {
            format!("there is no time zone {zone:?}; use a name like \"Europe/Berlin\" or \"UTC\"")
        })?;
        if let Some(interval) = expression.strip_prefix("@every ") {
            return Self::every(parse_interval(interval)?);
        }
        let cron = cron::parse(&expression)?;
        let warning = cron::warning(&expression, &cron);
        Ok(Self {
            text: format!("{expression} {zone}"),
            rule: Rule::Cron(Arc::new(cron), time_zone),
            warning,
        })
    }

    fn every(interval: Duration) -> Result<Self, String> {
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
            return Self::cron(expression, zone);
        };
        Self::every(parse_interval(interval)?)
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
            Rule::Cron(cron, zone) => {
                let at = Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()?;
                let next = cron.find_next_occurrence(&at.to_zoned_datetime(zone.clone()), false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok().filter(|next| *next > ms)
            }
        }
    }
}

/// Parses an interval such as `30s` or `1h30m`.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let sum = || {
        let (mut rest, mut ms) = (text, 0_u64);
        while !rest.is_empty() {
            let (number, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
            let (unit, tail) = tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
            let (_, length) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
            ms = ms.checked_add(number.parse::<u64>().ok()?.checked_mul(length)?)?;
            rest = tail;
        }
        Some(Duration::from_millis(ms))
    };
    sum().ok_or_else(|| {
        format!("{text:?} is not an interval; use whole numbers of d, h, m, s or ms, like \"1h30m\"")
    })
}

/// A schedule as it is in Redis.
#[derive(Debug)]
pub(crate) struct StoredSchedule {
    pub(crate) name: String,
    pub(crate) timing: String,
    pub(crate) missed: Missed,
    /// The task's message. If the task is unique, the value of its lock is empty.
    pub(crate) message: String,
    /// All times up to this one are done, in Unix ms.
    pub(crate) done_until: u64,
    /// When an instance has declared it last, in Unix ms.
    pub(crate) declared_at: u64,
    /// No live instance declares it, so it does not run.
    pub(crate) is_retired: bool,
    /// When it last came out of retirement, in Unix ms, or 0. Occurrences before that count as missed.
    pub(crate) revived_at: u64,
    /// The id of the task that it has added last.
    pub(crate) last_id: Option<String>,
    pub(crate) is_paused: bool,
}

impl StoredSchedule {
    pub(crate) fn timing(&self) -> Result<ScheduleTiming, Error> {
        ScheduleTiming::parse(&self.timing).map_err(|why| self.unreadable(&why))
    }

    pub(crate) fn task(&self) -> Result<TaskMessage<'_>, Error> {
        TaskMessage::parse(self.message.as_bytes()).map_err(|why| self.unreadable(&why))
    }

    fn unreadable(&self, why: &str) -> Error {
        let what = format!("schedule {:?} cannot be read, so its task does not run: {why}", self.name);
        Error::new(ErrorKind::Permanent, what)
    }
}

/// A schedule in the list that [`Client::schedules`](crate::runner::Client::schedules) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// Its name.
    pub name: String,
    /// The name of its task. Empty if the schedule cannot be read.
    pub task: String,
    /// The payload of its task, as JSON.
    pub payload: String,
    /// A cron expression and its time zone, such as `0 3 * * * Europe/Berlin`, or an interval, such as `every 30s`.
    pub timing: String,
    /// What happens with the times that it has missed.
    pub missed: Missed,
    /// Whether it is paused.
    pub paused: bool,
    /// When it has added its task to the queue last, by the server's clock.
    pub last: Option<SystemTime>,
    /// When it is due next. `None` if it is paused, no running instance declares it, or it will never be due.
    /// If that time has passed, the group has no leader.
    pub next: Option<SystemTime>,
}

impl From<StoredSchedule> for ScheduleInfo {
    fn from(stored: StoredSchedule) -> Self {
        let next = stored.timing().ok().and_then(|timing| timing.next_after(stored.done_until));
        let (task, payload) = stored.task().map_or_else(
            |_| Default::default(),
            |message| (message.task_name.to_string(), message.payload.get().to_owned()),
        );
        let last = stored.last_id.as_deref().and_then(|id| id.split('-').next()?.parse().ok());
        Self {
            task,
            payload,
            missed: stored.missed,
            paused: stored.is_paused,
            last: last.and_then(from_unix_ms),
            next: next.filter(|_| !stored.is_paused && !stored.is_retired).and_then(from_unix_ms),
            name: stored.name,
            timing: stored.timing,
        }
    }
}
