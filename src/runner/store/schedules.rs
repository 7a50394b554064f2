//! The schedules of periodic tasks, which share one hash.
//!
//! A schedule has these fields, each suffixed with `:<name>`. Times are Unix ms.
//!
//! - `timing`, `missed`, `message`: Its cron expression and zone or its interval, its policy for missed runs, and its
//!   task message.
//! - `paused`, `last`: Whether it is paused, and the id of its latest task.
//! - `done`: The time up to which all occurrences have been handled.
//! - `declared`: When a declaration was last applied.
//! - `retired`, `revived`: Since when no live instance declares it, in place of `declared`, and when one did again.

pub(super) mod declarations;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use redis::{Value, cmd};
use sha1::{Digest, Sha1};

use super::locks::LockRequest;
use super::reply::{int, malformed, text, text_pairs};
use super::script::id_seed;
use super::{BoundedConnection, ChoreError, ChoreFence, QueueStore, Script, Session, script};
use crate::base::millis;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{StoredSchedule, TaskMessage, UniqueLock};
use crate::schedule::Missed;

const RUN_SCHEDULE: Script = script!("schedules/run");
const PAUSE_SCHEDULE: Script = script!("schedules/pause");
const REMOVE_SCHEDULE: Script = script!("schedules/remove");

/// The fields of a schedule are these, each with a colon and its name.
const FIELDS: [&str; 9] =
    ["timing", "missed", "message", "done", "declared", "retired", "revived", "last", "paused"];
/// How many fields one command reads.
const MAX_FIELDS: usize = 900;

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

/// The schedules of a queue's periodic tasks.
pub(crate) struct ScheduleStore<'a> {
    pub(super) session: Session<'a>,
}

impl ScheduleStore<'_> {
    /// Reads the schedules by name: all of them, or those with these names.
    pub(crate) fn read(&mut self, names: Option<&[&str]>) -> Result<Vec<StoredSchedule>, Error> {
        let key = &self.session.keys.schedules();
        let mut read = || {
            let fields = match names {
                Some(names) => self.read_fields(names, &FIELDS)?,
                None => text_pairs(self.session.send(key, cmd("HGETALL").arg(key))?).ok_or_else(malformed)?,
            };
            Ok(parse_schedules(fields))
        };
        read().map_err(|error| Error::call(format!("read the schedules in {key:?}"), error))
    }

    /// Reads all schedules in short steps, and so not as of one moment. A user who may not scan reads them at once.
    pub(crate) fn scan(&mut self) -> Result<Vec<StoredSchedule>, Error> {
        let (key, mut cursor, mut fields) = (&self.session.keys.schedules(), "0".to_owned(), Vec::new());
        let failed = |error| Error::call(format!("read the schedules in {key:?}"), error);
        loop {
            let scan = cmd("HSCAN").arg(key).arg(&cursor).arg("COUNT").arg(MAX_FIELDS).take();
            let step;
            (cursor, step) = match self.session.query(key, &scan) {
                Err(error) if error.outcome() == Outcome::Refused => {
                    return self.read(None);
                }
                reply => reply.map_err(failed)?,
            };
            fields.extend(text_pairs(step).ok_or_else(|| failed(malformed()))?);
            if cursor == "0" {
                return Ok(parse_schedules(fields));
            }
        }
    }

    /// Which of these schedules are paused.
    pub(crate) fn paused_among(&mut self, names: &[&str]) -> Result<HashSet<String>, Error> {
        let found = self.read_fields(names, &["paused"]);
        let found = found.map_err(|error| {
            Error::call(format!("read the schedules in {:?}", self.session.keys.schedules()), error)
        })?;
        Ok(found.into_iter().map(|(field, _)| field["paused:".len()..].to_owned()).collect())
    }

    /// Returns those of the fields that exist. One command has all fields of a schedule.
    fn read_fields(&mut self, names: &[&str], kinds: &[&str]) -> Result<Vec<(String, String)>, CallError> {
        let (key, mut found) = (&self.session.keys.schedules(), Vec::new());
        for names in names.chunks(MAX_FIELDS / kinds.len()) {
            let fields = Vec::from_iter(
                names.iter().flat_map(|name| kinds.iter().map(move |kind| format!("{kind}:{name}"))),
            );
            let values: Vec<Value> = self.session.query(key, cmd("HMGET").arg(key).arg(&fields))?;
            found.extend(
                fields
                    .into_iter()
                    .zip(values)
                    .filter_map(|(field, value)| Some((field, text(&value)?.to_owned()))),
            );
        }
        Ok(found)
    }

    /// Pauses or resumes a schedule. Returns whether it exists.
    pub(crate) fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<bool, Error> {
        let (key, action) =
            (self.session.keys.schedules(), if is_paused { "pause a schedule" } else { "resume a schedule" });
        let arguments = [name, if is_paused { "1" } else { "0" }, &self.session.keys.schedules_channel()];
        let reply = self.session.send(&key, &PAUSE_SCHEDULE.eval_with(&[&key], &arguments));
        Ok(int(&reply.map_err(|error| Error::call(action, error))?) == Some(1))
    }

    /// Records the id of a schedule's latest task.
    pub(crate) fn set_last_run(&mut self, name: &str, id: &str) -> Result<(), Error> {
        let key = self.session.keys.schedules();
        let reply = self.session.send(&key, cmd("HSET").arg(&key).arg(format!("last:{name}")).arg(id));
        reply.map(drop).map_err(|error| Error::call("record the last run of a schedule", error))
    }

    /// Adds the schedule's `task` once for each time in `due`, and advances the schedule to `done_until`.
    pub(crate) fn run(
        &mut self,
        fence: &ChoreFence<'_>,
        schedule: &StoredSchedule,
        task: &mut TaskMessage<'_>,
        ScheduleStep { mut due, done_until, waits_for_lock }: ScheduleStep,
    ) -> Result<ScheduleRun, ChoreError> {
        let StoredSchedule { name, done_until: was_done_until, .. } = schedule;
        let keys = self.session.keys;
        let schedules = keys.schedules();
        let action = || format!("run the schedule {name:?} in {schedules:?}");
        let lasts = Duration::from_secs(task.unique_for.try_into().unwrap_or(0));
        let (mut lock_keys, mut is_held) = (None, false);
        if task.unique && !due.is_empty() {
            // The value is made from the schedule, so that every later attempt recognises the lock.
            let digest = Sha1::digest(format!("{schedules} {was_done_until} {name}"));
            let lock = UniqueLock::new(&keys.stream, &task.task_name, task.unique_key.to_string(), &digest);
            task.unique_lock_value = lock.value.clone().into();
            let request = LockRequest::for_stored_task(self.session.keys, &lock, lasts);
            if keys.is_cluster {
                let limit = fence.unfenced_limit(&self.session)?;
                match self
                    .session
                    .locks()
                    .take(&request, limit)
                    .map_err(|error| Error::call(action(), error))?
                {
                    Some(taken) => task.unique_key = taken.lock.name.into(),
                    None if waits_for_lock => return Ok(ScheduleRun::Locked),
                    None => (due, is_held) = (Vec::new(), true),
                }
            } else {
                lock_keys = Some(request.keys);
            }
        }
        let all = [&schedules, &keys.stream].into_iter().chain(lock_keys.iter().flatten());
        let mut eval = fence.eval(RUN_SCHEDULE, &all.map(String::as_str).collect::<Vec<_>>());
        eval.arg(id_seed()).arg(name).arg(was_done_until).arg(done_until);
        eval.arg(if task.unique { task.to_json() } else { schedule.message.clone() });
        eval.arg(&*task.unique_lock_value).arg(millis(lasts)).arg(u8::from(waits_for_lock)).arg(due);
        Ok(match text(&fence.send(&mut self.session, &schedules, &eval, action)?) {
            Some("changed") => ScheduleRun::Changed,
            Some("done") if !is_held => ScheduleRun::Done,
            _ => ScheduleRun::Locked,
        })
    }

    /// Removes a schedule, unless it was declared again since it was read. Returns whether it was removed.
    pub(crate) fn remove(
        &mut self,
        fence: &ChoreFence<'_>,
        schedule: &StoredSchedule,
    ) -> Result<bool, ChoreError> {
        let (keys, name) = (self.session.keys, &schedule.name);
        let schedules = keys.schedules();
        let mut eval = fence.eval(REMOVE_SCHEDULE, &[&schedules]);
        eval.arg(name).arg(schedule.declared_at);
        let removed = fence.send(&mut self.session, &schedules, &eval, || {
            format!("remove the schedule {name:?} from {schedules:?}")
        })?;
        Ok(int(&removed) == Some(1))
    }
}

fn parse_schedules(fields: Vec<(String, String)>) -> Vec<StoredSchedule> {
    let mut schedules = BTreeMap::<String, BTreeMap<String, String>>::new();
    for (field, value) in fields {
        if let Some((kind, name)) = field.split_once(':') {
            schedules.entry(name.to_owned()).or_default().insert(kind.to_owned(), value);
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
    schedules.collect()
}
