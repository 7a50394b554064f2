//! The schedules of periodic tasks, which share one hash.

pub(super) mod declarations;

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Value, cmd};
use sha1::{Digest, Sha1};

use super::reply::{array, int, malformed, pairs, text, unsigned};
use super::script::id_seed;
use super::{BoundedConnection, ChoreError, FencedStore, QueueStore, Script, script};
use crate::runner::error::Error;
use crate::runner::model::{Missed, StoredSchedule, TaskMessage, UniqueLock, millis};

const RUN_SCHEDULE: Script = script!("schedules/run");
const READ_SCHEDULES: Script = script!("schedules/read");
const PAUSE_SCHEDULE: Script = script!("schedules/pause");
const REMOVE_SCHEDULE: Script = script!("schedules/remove");

/// How to advance a schedule. Times are in Unix ms.
pub(crate) struct ScheduleStep {
    /// The occurrences to add a task for.
    pub(crate) due: Vec<u64>,
    pub(crate) done_until: u64,
    /// If another task holds the unique lock, the occurrence stays due instead of being skipped.
    pub(crate) waits_for_lock: bool,
}

/// The result of a [`ScheduleStep`].
pub(crate) enum ScheduleRun {
    Done,
    /// Another task holds the unique lock.
    Locked,
    /// The schedule has changed since it was read.
    Changed,
}

impl QueueStore {
    /// Reads the server's time in Unix ms, and the schedules by name.
    pub(crate) fn read_schedules(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<(u64, Vec<StoredSchedule>), Error> {
        let key = &self.keys.schedules();
        let failed = |error| Error::call(format!("read the schedules in {key:?}"), error);
        let reply = connection.send(key, &READ_SCHEDULES.eval(&[key])).map_err(failed)?;
        parse_schedules(reply).ok_or_else(|| failed(malformed()))
    }

    /// Pauses or resumes a schedule. Returns whether it exists.
    pub(crate) fn set_paused(
        &self,
        connection: &mut BoundedConnection,
        name: &str,
        is_paused: bool,
    ) -> Result<bool, Error> {
        let (key, action) =
            (self.keys.schedules(), if is_paused { "pause a schedule" } else { "resume a schedule" });
        let arguments = [name, if is_paused { "1" } else { "0" }, &self.keys.schedules_channel()];
        let reply = connection.send(&key, &PAUSE_SCHEDULE.eval_with(&[&key], &arguments));
        Ok(int(&reply.map_err(|error| Error::call(action, error))?) == Some(1))
    }

    /// Records the id of a schedule's latest task.
    pub(crate) fn set_last_run(
        &self,
        connection: &mut BoundedConnection,
        name: &str,
        id: &str,
    ) -> Result<(), Error> {
        let key = self.keys.schedules();
        let reply = connection.send(&key, cmd("HSET").arg(&key).arg(format!("last:{name}")).arg(id));
        reply.map(drop).map_err(|error| Error::call("record the last run of a schedule", error))
    }
}

impl FencedStore<'_> {
    /// Adds the schedule's `task` once for each time in `due`, and advances the schedule to `done_until`.
    pub(crate) fn run_schedule(
        &self,
        connection: &mut BoundedConnection,
        schedule: &StoredSchedule,
        task: &mut TaskMessage<'_>,
        ScheduleStep { mut due, done_until, waits_for_lock }: ScheduleStep,
    ) -> Result<ScheduleRun, ChoreError> {
        let StoredSchedule { name, done_until: was_done_until, .. } = schedule;
        let keys = self.keys();
        let schedules = keys.schedules();
        let action = || format!("run the schedule {name:?} in {schedules:?}");
        let lasts = Duration::from_secs(task.unique_for.try_into().unwrap_or(0));
        let (mut lock_keys, mut is_held) = (None, false);
        if task.unique && !due.is_empty() {
            // The value is made from the schedule, so that every later attempt recognises the lock.
            let digest = Sha1::digest(format!("{schedules} {was_done_until} {name}"));
            let lock = UniqueLock::new(&keys.stream, &task.task_name, task.unique_key.to_string(), &digest);
            task.unique_lock_value = lock.value.clone().into();
            let request = self.lock_request(&lock, lasts);
            if keys.is_cluster {
                let limit = self.unfenced_limit(connection)?;
                match request.take(connection, limit).map_err(|error| Error::call(action(), error))? {
                    Some(taken) => task.unique_key = taken.lock.name.into(),
                    None if waits_for_lock => return Ok(ScheduleRun::Locked),
                    None => (due, is_held) = (Vec::new(), true),
                }
            } else {
                lock_keys = Some(request.keys);
            }
        }
        let all = [&schedules, &keys.stream].into_iter().chain(lock_keys.iter().flatten());
        let mut eval = self.eval(RUN_SCHEDULE, &all.map(String::as_str).collect::<Vec<_>>());
        eval.arg(id_seed()).arg(name).arg(was_done_until).arg(done_until);
        eval.arg(if task.unique { task.to_json() } else { schedule.message.clone() });
        eval.arg(&*task.unique_lock_value).arg(millis(lasts)).arg(u8::from(waits_for_lock)).arg(due);
        Ok(match text(&self.send(connection, &schedules, &eval, action)?) {
            Some("changed") => ScheduleRun::Changed,
            Some("done") if !is_held => ScheduleRun::Done,
            _ => ScheduleRun::Locked,
        })
    }

    /// Removes a schedule, unless it was declared again since it was read. Returns whether it was removed.
    pub(crate) fn remove_schedule(
        &self,
        connection: &mut BoundedConnection,
        schedule: &StoredSchedule,
    ) -> Result<bool, ChoreError> {
        let (keys, name) = (self.keys(), &schedule.name);
        let schedules = keys.schedules();
        let mut eval = self.eval(REMOVE_SCHEDULE, &[&schedules]);
        eval.arg(name).arg(schedule.declared_at);
        let removed = self.send(connection, &schedules, &eval, || {
            format!("remove the schedule {name:?} from {schedules:?}")
        })?;
        Ok(int(&removed) == Some(1))
    }
}

pub(super) fn parse_schedules(reply: Value) -> Option<(u64, Vec<StoredSchedule>)> {
    let [now, fields] = array(reply)?;
    let mut schedules = BTreeMap::<String, BTreeMap<String, String>>::new();
    for (field, value) in pairs(fields)? {
        // What somebody else has written here is no schedule.
        if let Some(((kind, name), value)) = text(&field).and_then(|it| it.split_once(':')).zip(text(&value))
        {
            schedules.entry(name.to_owned()).or_default().insert(kind.to_owned(), value.to_owned());
        }
    }
    let schedules = schedules.into_iter().filter_map(|(name, mut fields)| {
        let number = |text: Option<&String>| text.and_then(|text| text.parse().ok());
        let missed =
            fields.get("missed").and_then(|it| Missed::ALL.into_iter().find(|one| one.as_str() == it));
        Some(StoredSchedule {
            name,
            done_until: number(fields.get("done"))?,
            declared_at: number(fields.get("declared").or(fields.get("retired")))?,
            is_retired: fields.contains_key("retired"),
            revived_at: number(fields.get("revived")).unwrap_or(0),
            missed: missed.unwrap_or_default(),
            is_paused: fields.contains_key("paused"),
            timing: fields.remove("timing")?,
            message: fields.remove("message")?,
            last_id: fields.remove("last"),
        })
    });
    Some((unsigned(&now)?, schedules.collect()))
}
