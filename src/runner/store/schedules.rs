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
//!
//! An *occurrence* is a time at which a schedule is due. The *fence* makes a script fail once the leader's term has ended.

pub(super) mod declarations;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use redis::{Value, cmd};
use sha1::{Digest, Sha1};

use super::locks::LockRequest;
use super::reply::{int, malformed, text, text_pairs};
use super::script::id_seed;
use super::{ChoreError, ChoreFence, QueueKeys, Script, Session, script};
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
    /// Reads all schedules at once, sorted by name.
    pub(crate) fn read_all(&mut self) -> Result<Vec<StoredSchedule>, Error> {
        let key = &self.session.keys.schedules();
        let hash = self.session.send(key, cmd("HGETALL").arg(key)).map_err(|error| not_read(key, error))?;
        let fields = text_pairs(hash).ok_or_else(|| not_read(key, malformed()))?;
        Ok(parse_schedules(fields))
    }

    /// Reads those of these schedules that exist, sorted by name.
    pub(crate) fn read(&mut self, names: &[&str]) -> Result<Vec<StoredSchedule>, Error> {
        Ok(parse_schedules(self.read_fields(names, &FIELDS)?))
    }

    /// Reads all schedules in short steps, and so not as of one moment. A user who may not scan reads them at once.
    pub(crate) fn scan(&mut self) -> Result<Vec<StoredSchedule>, Error> {
        let key = &self.session.keys.schedules();
        let mut fields = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let scan = cmd("HSCAN").arg(key).arg(&cursor).arg("COUNT").arg(MAX_FIELDS).take();
            let (next_cursor, step): (String, Value) = match self.session.query(key, &scan) {
                Ok(reply) => reply,
                Err(error) if error.outcome() == Outcome::Refused => return self.read_all(),
                Err(error) => return Err(not_read(key, error)),
            };

            fields.extend(text_pairs(step).ok_or_else(|| not_read(key, malformed()))?);
            if next_cursor == "0" {
                return Ok(parse_schedules(fields));
            }
            cursor = next_cursor;
        }
    }

    /// Which of these schedules are paused.
    pub(crate) fn paused_among(&mut self, names: &[&str]) -> Result<HashSet<String>, Error> {
        let found = self.read_fields(names, &["paused"])?;
        Ok(found.into_iter().map(|(field, _)| field["paused:".len()..].to_owned()).collect())
    }

    /// Reads these kinds of fields, such as `paused`, of the named schedules.
    /// Returns those that exist, as `kind:name` and value.
    fn read_fields(&mut self, names: &[&str], kinds: &[&str]) -> Result<Vec<(String, String)>, Error> {
        let key = &self.session.keys.schedules();
        let mut found = Vec::new();

        // One command has all fields of a schedule, so that they are of one moment.
        for names in names.chunks(MAX_FIELDS / kinds.len()) {
            let fields = Vec::from_iter(
                names.iter().flat_map(|name| kinds.iter().map(move |kind| format!("{kind}:{name}"))),
            );
            let values: Vec<Value> = self
                .session
                .query(key, cmd("HMGET").arg(key).arg(&fields))
                .map_err(|error| not_read(key, error))?;

            for (field, value) in fields.into_iter().zip(values) {
                if let Some(value) = text(&value) {
                    found.push((field, value.to_owned()));
                }
            }
        }
        Ok(found)
    }

    /// Pauses or resumes a schedule. Returns whether it exists.
    pub(crate) fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<bool, Error> {
        let keys = self.session.keys;
        let key = keys.schedules();
        let mut eval = PAUSE_SCHEDULE.eval(&[&key]);
        eval.arg(name).arg(is_paused).arg(keys.schedules_channel());

        let action = if is_paused { "pause a schedule" } else { "resume a schedule" };
        let reply = self.session.send(&key, &eval).map_err(|error| Error::call(action, error))?;
        Ok(int(&reply) == Some(1))
    }

    /// Records the id of a schedule's latest task.
    pub(crate) fn set_last_run(&mut self, name: &str, id: &str) -> Result<(), Error> {
        let key = self.session.keys.schedules();
        let reply = self.session.send(&key, cmd("HSET").arg(&key).arg(format!("last:{name}")).arg(id));
        reply.map(drop).map_err(|error| Error::call("record the last run of a schedule", error))
    }

    /// Adds the schedule's `task` once for each time that is due in the step, and advances the schedule.
    ///
    /// A unique task first takes its lock, which is written into `task`. If another task holds the lock, none is added, and
    /// the schedule advances only if the step does not wait for the lock.
    pub(crate) fn run(
        &mut self,
        fence: &ChoreFence<'_>,
        schedule: &StoredSchedule,
        task: &mut TaskMessage<'_>,
        mut step: ScheduleStep,
    ) -> Result<ScheduleRun, ChoreError> {
        let keys = self.session.keys;
        let key = keys.schedules();
        let action = || format!("run the schedule {:?} in {key:?}", schedule.name);
        let lock_lasts = Duration::from_secs(task.unique_for.try_into().unwrap_or(0));

        // The script takes a unique task's lock, except on a cluster, where that needs a call before it.
        let mut lock_keys = Vec::new();
        let mut is_held_by_another = false;
        if task.unique && !step.due.is_empty() {
            let lock = lock_of_next_run(keys, schedule, task);
            task.unique_lock_value = lock.value.clone().into();
            let request = LockRequest::for_stored_task(keys, &lock, lock_lasts);

            if keys.is_cluster {
                // This call has no fence, so it must end within the term.
                let limit = fence.unfenced_limit(&self.session)?;
                match self
                    .session
                    .locks()
                    .take(&request, limit)
                    .map_err(|error| Error::call(action(), error))?
                {
                    // A lock has two possible keys, and the message must name the one that was taken.
                    Some(taken) => task.unique_key = taken.lock.name.into(),
                    // Another task holds the lock.
                    None if step.waits_for_lock => return Ok(ScheduleRun::Locked),
                    None => {
                        // The schedule advances without a task.
                        step.due.clear();
                        is_held_by_another = true;
                    }
                }
            } else {
                lock_keys.extend(request.keys);
            }
        }

        let all_keys = [&key, &keys.stream].into_iter().chain(&lock_keys);
        let mut eval = fence.eval(RUN_SCHEDULE, &Vec::from_iter(all_keys.map(String::as_str)));
        // The script replies "changed", and adds nothing, unless the stored time is still `schedule.done_until`.
        eval.arg(id_seed()).arg(&schedule.name).arg(schedule.done_until).arg(step.done_until);
        // A unique task's message now names its lock. Any other is sent as it is stored.
        eval.arg(if task.unique { task.to_json() } else { schedule.message.clone() });
        eval.arg(&*task.unique_lock_value).arg(millis(lock_lasts)).arg(step.waits_for_lock).arg(step.due);

        let reply = fence.send(&mut self.session, &key, &eval, action)?;
        Ok(match text(&reply) {
            Some("changed") => ScheduleRun::Changed,
            Some("done") if !is_held_by_another => ScheduleRun::Done,
            // The script has replied "duplicate", or the lock was found to be held before it ran.
            _ => ScheduleRun::Locked,
        })
    }

    /// Removes a schedule, unless it was declared again since it was read. Returns whether it was removed.
    pub(crate) fn remove(
        &mut self,
        fence: &ChoreFence<'_>,
        schedule: &StoredSchedule,
    ) -> Result<bool, ChoreError> {
        let key = self.session.keys.schedules();
        let mut eval = fence.eval(REMOVE_SCHEDULE, &[&key]);
        eval.arg(&schedule.name).arg(schedule.declared_at);

        let action = || format!("remove the schedule {:?} from {key:?}", schedule.name);
        let reply = fence.send(&mut self.session, &key, &eval, action)?;
        Ok(int(&reply) == Some(1))
    }
}

/// The lock of a unique schedule's next task. Its value is made from the schedule, so that every later attempt recognises it.
fn lock_of_next_run(keys: &QueueKeys, schedule: &StoredSchedule, task: &TaskMessage<'_>) -> UniqueLock {
    let digest = Sha1::digest(format!("{} {} {}", keys.schedules(), schedule.done_until, schedule.name));
    UniqueLock::new(&keys.stream, &task.task_name, task.unique_key.to_string(), &digest)
}

fn not_read(key: &str, error: CallError) -> Error {
    Error::call(format!("read the schedules in {key:?}"), error)
}

/// Groups the fields of the hash by schedule. It leaves out a schedule that lacks a necessary one.
fn parse_schedules(fields: Vec<(String, String)>) -> Vec<StoredSchedule> {
    let mut by_name = BTreeMap::<String, BTreeMap<String, String>>::new();
    for (field, value) in fields {
        if let Some((kind, name)) = field.split_once(':') {
            by_name.entry(name.to_owned()).or_default().insert(kind.to_owned(), value);
        }
    }
    by_name.into_iter().filter_map(|(name, fields)| parse_schedule(name, fields)).collect()
}

/// Builds a schedule from its values by kind, such as `timing`. `None` if a necessary one is missing or invalid.
fn parse_schedule(name: String, mut fields: BTreeMap<String, String>) -> Option<StoredSchedule> {
    let number = |text: Option<&String>| text.and_then(|text| text.parse().ok());
    let missed =
        fields.get("missed").and_then(|text| Missed::ALL.into_iter().find(|policy| policy.as_str() == text));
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
}
