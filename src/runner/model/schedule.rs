//! The schedules of periodic tasks, as they are stored.

use std::time::SystemTime;

use serde_json::value::RawValue;

use super::message::TaskMessage;
use super::task::AnyTask;
use crate::base::from_unix_ms;
use crate::runner::error::{Error, ErrorKind};
use crate::schedule::{Missed, Schedule, ScheduleTiming};

/// The longest message of a periodic task. The leader reads all of them each time when one is due.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// The longest name and timing of a stored schedule. A script handles hundreds of them.
const MAX_NAME_BYTES: usize = 512;
const MAX_TIMING_BYTES: usize = 2048;

/// A schedule as instances and clients write it into Redis.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredSchedule {
    pub(crate) name: String,
    /// See [`ScheduleTiming::parse`].
    pub(crate) timing: String,
    pub(crate) missed: &'static str,
    pub(crate) message: String,
    /// To be logged at the start.
    pub(crate) warning: Option<String>,
}

impl DeclaredSchedule {
    /// Checks a schedule, and prepares what is stored in Redis.
    pub(crate) fn new(
        schedule: &Schedule,
        task: &AnyTask,
        payload: &RawValue,
        now: SystemTime,
    ) -> Result<Self, Error> {
        let name = schedule.name.clone().unwrap_or_else(|| task.name().to_string());
        let refused = |what: String| Error::options(format!("schedule {name:?}: {what}"));
        if name.is_empty() || name.contains(char::is_control) {
            return Err(refused("a name must not be empty, and have no control characters".to_owned()));
        }
        let ScheduleTiming { text: timing, warning, .. } = schedule.checked_timing(now).map_err(refused)?;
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

        // Only a warning, since the program's other tasks still work.
        let key_error = task.limits().lanes(task.name(), payload).err();
        let warning = key_error.map(|error| format!("its runs will fail: {error}")).or(warning);
        Ok(Self { timing, missed: schedule.missed.as_str(), message, name, warning })
    }

    /// Checks the limits that only a stored schedule has.
    pub(crate) fn check_stored(&self) -> Result<(), Error> {
        for (what, text, limit) in
            [("name", &self.name, MAX_NAME_BYTES), ("expression", &self.timing, MAX_TIMING_BYTES)]
        {
            if text.len() > limit {
                return Err(Error::options(format!(
                    "a schedule's {what} has {} bytes, and must not have more than {limit}",
                    text.len()
                )));
            }
        }
        Ok(())
    }
}

/// A schedule as it is in Redis.
#[derive(Debug)]
pub(crate) struct ScheduleRecord {
    pub(crate) name: String,
    pub(crate) timing: String,
    pub(crate) missed: Missed,
    /// The task's message. If the task is unique, the value of its lock is empty.
    pub(crate) message: String,
    /// All times up to this one are done, in Unix ms.
    pub(crate) done_until: u64,
    /// When an instance has declared it last, in Unix ms. For a stored schedule, it grows with each new definition.
    pub(crate) declared_at: u64,
    /// No live instance declares it, so it does not run.
    pub(crate) is_retired: bool,
    /// When it last came out of retirement, in Unix ms, or 0. Occurrences before that count as missed.
    pub(crate) revived_at: u64,
    /// The id of the task that it has added last.
    pub(crate) last_id: Option<String>,
    pub(crate) is_paused: bool,
    /// A client has set it.
    pub(crate) is_stored: bool,
}

impl ScheduleRecord {
    /// Whether a live instance declares it.
    pub(crate) fn is_declared(&self) -> bool {
        !self.is_stored && !self.is_retired
    }

    pub(crate) fn timing(&self) -> Result<ScheduleTiming, Error> {
        if self.is_stored && self.timing.is_empty() {
            return Err(self.unreadable("Redis has lost its definition; set it again, or remove it"));
        }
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
    /// When it is due next. `None` if it is paused, is no longer declared, or will never be due.
    /// If that time has passed, the group has no leader, or the schedule waits for its task's unique lock.
    pub next: Option<SystemTime>,
    /// Whether it comes from [`Client::set_schedule`](crate::runner::Client::set_schedule), and so needs no declaration.
    pub stored: bool,
    /// Whether its task was [unique](crate::runner::Task::unique) when it was declared or set.
    pub unique: bool,
}

impl From<ScheduleRecord> for ScheduleInfo {
    fn from(record: ScheduleRecord) -> Self {
        let next = record.timing().ok().and_then(|timing| timing.next_after(record.done_until));
        let (task, payload, unique) = record.task().map_or_else(
            |_| Default::default(),
            |message| (message.task_name.to_string(), message.payload.get().to_owned(), message.unique),
        );
        let last = record.last_id.as_deref().and_then(|id| id.split('-').next()?.parse().ok());
        Self {
            task,
            payload,
            unique,
            missed: record.missed,
            stored: record.is_stored,
            paused: record.is_paused,
            last: last.and_then(from_unix_ms),
            next: next.filter(|_| !record.is_paused && !record.is_retired).and_then(from_unix_ms),
            name: record.name,
            timing: record.timing,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_schedule_that_cannot_run_is_refused_with_its_name_and_the_reason() {
        let payload = RawValue::from_string("1".to_owned()).expect("JSON");
        let large = RawValue::from_string(format!("{:?}", "x".repeat(MAX_MESSAGE_BYTES))).expect("JSON");
        let refused = |schedule: Schedule, payload| {
            let error = DeclaredSchedule::new(&schedule, &"report".into(), payload, SystemTime::now())
                .expect_err("refused");
            assert_eq!(error.kind(), ErrorKind::Permanent);
            error.to_string()
        };
        let cases = [
            (
                Schedule::cron("0 25 * * *", "UTC"),
                "schedule \"report\": \"0 25 * * *\" is not a cron expression",
            ),
            (Schedule::cron("0 3 * *", "UTC"), "5"),
            (Schedule::cron("0 0 30 2 *", "UTC"), "\"0 0 30 2 * UTC\" is never due"),
            (Schedule::cron("0 0 0 29 2 * 2021", "UTC"), "is never due"),
            (
                Schedule::cron("0 3 * * *", "Europe/Berln").name("n"),
                "schedule \"n\": there is no time zone \"Europe/Berln\"",
            ),
            (Schedule::cron("0 3 * * *", ""), "time zone \"\""),
            (Schedule::every(Duration::ZERO), "the interval (0ns) must be from 10ms"),
            (Schedule::every(Duration::MAX), "must be from 10ms"),
            (Schedule::every(Duration::from_secs(1)).name(""), "must not be empty"),
        ];
        for (schedule, expected) in cases {
            let error = refused(schedule, &payload);
            assert!(error.contains(expected), "{error} / {expected}");
        }
        assert!(
            refused(Schedule::every(Duration::from_secs(1)), &large).contains("store the data elsewhere")
        );
    }
}
