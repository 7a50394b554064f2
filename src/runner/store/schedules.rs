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
pub(super) mod run;

use std::collections::{BTreeMap, HashSet};

use redis::{Value, cmd};

use super::reply::{decode, int, malformed, text, text_pairs};
use super::{ChoreError, ChoreFence, Script, Session, script};
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::StoredSchedule;
use crate::schedule::Missed;

const PAUSE_SCHEDULE: Script = script!("schedules/pause");
const REMOVE_SCHEDULES: Script = script!("schedules/remove");

/// The fields of a schedule are these, each with a colon and its name.
const FIELDS: [&str; 9] =
    ["timing", "missed", "message", "done", "declared", "retired", "revived", "last", "paused"];
/// How many fields one command reads.
const MAX_FIELDS: usize = 900;
/// How many such commands share a round trip, and how many bytes of messages they read. A single command can read more.
const MAX_READS: usize = 10;
const MAX_READ_BYTES: usize = 1 << 20;
/// How many schedules one script advances or removes, and how many tasks it adds.
pub(crate) const SCHEDULES_PER_CALL: usize = 250;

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
        Ok(parse_schedules(self.read_fields(names, &FIELDS, 1)?))
    }

    /// Like [`read`](Self::read) in fewer round trips, for a caller that knows the bytes of the longest message.
    pub(crate) fn read_many(
        &mut self,
        names: &[&str],
        longest_message: usize,
    ) -> Result<Vec<StoredSchedule>, Error> {
        let bytes_per_read = MAX_FIELDS / FIELDS.len() * longest_message.max(1);
        let reads = (MAX_READ_BYTES / bytes_per_read).clamp(1, MAX_READS);
        Ok(parse_schedules(self.read_fields(names, &FIELDS, reads)?))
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
        let found = self.read_fields(names, &["paused"], MAX_READS)?;
        Ok(found.into_iter().map(|(field, _)| field["paused:".len()..].to_owned()).collect())
    }

    /// Reads these kinds of fields, such as `paused`, of the named schedules, with `reads` commands in each round trip.
    /// Returns those that exist, as `kind:name` and value.
    fn read_fields(
        &mut self,
        names: &[&str],
        kinds: &[&str],
        reads: usize,
    ) -> Result<Vec<(String, String)>, Error> {
        let key = &self.session.keys.schedules();
        // One command has all fields of a schedule, so that they are of one moment.
        let names_per_read = MAX_FIELDS / kinds.len();
        let fields_of = |names: &[&str]| {
            Vec::from_iter(
                names.iter().flat_map(|name| kinds.iter().map(move |kind| [*kind, *name].join(":"))),
            )
        };

        let mut found = Vec::new();
        for names in names.chunks(names_per_read * reads) {
            let parts = Vec::from_iter(names.chunks(names_per_read).map(fields_of));
            let commands = parts.iter().map(|fields| cmd("HMGET").arg(key).arg(fields).take());
            let replies = self.session.connection.send_all(key, commands);

            for (fields, reply) in parts.into_iter().zip(replies) {
                let values: Vec<Value> = reply.and_then(decode).map_err(|error| not_read(key, error))?;
                for (field, value) in fields.into_iter().zip(values) {
                    if let Some(value) = text(&value) {
                        found.push((field, value.to_owned()));
                    }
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

    /// Removes up to [`SCHEDULES_PER_CALL`] schedules, except those that were declared again since they were read. Returns
    /// the names of the removed ones.
    pub(crate) fn remove(
        &mut self,
        fence: &ChoreFence<'_>,
        schedules: &[&StoredSchedule],
    ) -> Result<Vec<String>, ChoreError> {
        let key = self.session.keys.schedules();
        let mut eval = fence.eval(REMOVE_SCHEDULES, &[&key]);
        for schedule in schedules {
            eval.arg(&schedule.name).arg(schedule.declared_at);
        }
        fence.query(&mut self.session, &key, &eval, || format!("remove retired schedules from {key:?}"))
    }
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
