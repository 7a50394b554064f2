//! The schedules of periodic tasks. The declared ones share one hash, and the [`stored`] ones another.
//!
//! `schedules/fields.lua` describes the fields of both.
//!
//! An *occurrence* is a time at which a schedule is due. The *fence* makes a script fail once the leader's term has ended.

pub(super) mod declarations;
mod group;
mod moves;
pub(super) mod probe;
mod replaced;
pub(super) mod run;
pub(super) mod stored;
mod terms;

use std::collections::{BTreeMap, HashSet};

use redis::{Value, cmd};

use super::reply::{decode, malformed, text, text_pairs};
use super::{ChoreError, ChoreFence, QueueKeys, Script, Session, script};
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::ScheduleRecord;
use crate::schedule::Missed;

const PAUSE_SCHEDULE: Script = script!("schedules/pause");
const NOTE_STORED_RUN: Script = script!("schedules/note_stored_run");
const REMOVE_SCHEDULES: Script = script!("schedules/remove");

/// The fields of a schedule are these, each with a colon and its name.
const FIELDS: [&str; 9] =
    ["timing", "missed", "message", "done", "declared", "retired", "revived", "last", "paused"];
/// The field that the hash of the declared schedules has while there are stored ones. It has no colon, unlike a schedule's.
const MARKER: &str = "stored";
/// How many fields one command reads.
const MAX_FIELDS: usize = 900;
/// How many such commands share a round trip, and how many bytes of messages they read. A single command can read more.
const MAX_READS: usize = 10;
const MAX_READ_BYTES: usize = 1 << 20;
/// How many schedules one script advances or removes, and how many tasks it adds.
pub(crate) const SCHEDULES_PER_CALL: usize = 125;

/// What a hash has under a schedule's name.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SchedulePresence {
    Missing,
    Retired,
    Live,
}

/// The schedules of a queue's periodic tasks.
pub(crate) struct ScheduleStore<'a> {
    pub(super) session: Session<'a>,
}

impl ScheduleStore<'_> {
    /// Reads all declared schedules at once, sorted by name.
    pub(crate) fn read_all(&mut self) -> Result<Vec<ScheduleRecord>, Error> {
        Ok(parse_schedules(self.all_fields()?))
    }

    /// Reads those of these declared schedules that exist, sorted by name.
    pub(crate) fn read(&mut self, names: &[&str]) -> Result<Vec<ScheduleRecord>, Error> {
        Ok(parse_schedules(self.read_fields(names, &FIELDS, 1)?))
    }

    /// Like [`read`](Self::read) in fewer round trips, for a caller that knows the bytes of the longest message.
    pub(crate) fn read_many(
        &mut self,
        names: &[&str],
        longest_message: usize,
    ) -> Result<Vec<ScheduleRecord>, Error> {
        let bytes_per_read = MAX_FIELDS / FIELDS.len() * longest_message.max(1);
        let reads = (MAX_READ_BYTES / bytes_per_read).clamp(1, MAX_READS);
        Ok(parse_schedules(self.read_fields(names, &FIELDS, reads)?))
    }

    /// Reads all declared schedules in short steps, and so not as of one moment.
    pub(crate) fn scan(&mut self) -> Result<Vec<ScheduleRecord>, Error> {
        Ok(parse_schedules(self.scan_fields()?))
    }

    /// Reads the first schedules of both kinds whose names come after this one. For each name, it has what
    /// [`find`](Self::find) returns.
    pub(crate) fn list(&mut self, after: &str, limit: usize) -> Result<Vec<ScheduleRecord>, Error> {
        let fields = self.scan_fields()?;
        let has_stored = fields.iter().any(|(field, _)| field == MARKER);
        let mut schedules = parse_schedules(fields);
        schedules.retain(|schedule| schedule.name.as_str() > after);
        if has_stored {
            schedules.extend(self.read_stored_after(after, limit)?);
        }

        let rank = |schedule: &ScheduleRecord| (schedule.is_retired, schedule.is_stored);
        schedules.sort_by(|one, other| one.name.cmp(&other.name).then(rank(one).cmp(&rank(other))));
        schedules.dedup_by(|later, first| later.name == first.name);
        schedules.truncate(limit);
        Ok(schedules)
    }

    /// Reads the schedule with this name: the declared one, or else the stored one, or else the retired one.
    pub(crate) fn find(&mut self, name: &str) -> Result<Option<ScheduleRecord>, Error> {
        let declared = self.read(&[name])?.pop();
        if declared.as_ref().is_some_and(ScheduleRecord::is_declared) {
            return Ok(declared);
        }
        Ok(self.read_stored(name)?.or(declared))
    }

    fn all_fields(&mut self) -> Result<Vec<(String, String)>, Error> {
        let key = &self.session.keys.schedules();
        let hash = self.session.send(key, cmd("HGETALL").arg(key)).map_err(|error| not_read(key, error))?;
        text_pairs(hash).ok_or_else(|| not_read(key, malformed()))
    }

    /// A user who may not scan reads them at once.
    fn scan_fields(&mut self) -> Result<Vec<(String, String)>, Error> {
        let key = &self.session.keys.schedules();
        let mut fields = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let scan = cmd("HSCAN").arg(key).arg(&cursor).arg("COUNT").arg(MAX_FIELDS).take();
            let (next_cursor, step): (String, Value) = match self.session.query(key, &scan) {
                Ok(reply) => reply,
                Err(error) if error.outcome() == Outcome::Refused => return self.all_fields(),
                Err(error) => return Err(not_read(key, error)),
            };

            fields.extend(text_pairs(step).ok_or_else(|| not_read(key, malformed()))?);
            if next_cursor == "0" {
                return Ok(fields);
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

    /// Pauses or resumes a declared schedule.
    pub(crate) fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<SchedulePresence, Error> {
        self.set_paused_in(&[&self.session.keys.schedules()], name, is_paused)
    }

    /// Pauses or resumes a stored schedule.
    pub(crate) fn set_stored_paused(
        &mut self,
        name: &str,
        is_paused: bool,
    ) -> Result<SchedulePresence, Error> {
        let keys = self.session.keys;
        self.set_paused_in(&[&keys.stored_schedules(), &keys.stored_due()], name, is_paused)
    }

    fn set_paused_in(
        &mut self,
        keys: &[&str],
        name: &str,
        is_paused: bool,
    ) -> Result<SchedulePresence, Error> {
        let mut eval = PAUSE_SCHEDULE.eval(keys);
        eval.arg(name).arg(is_paused).arg(self.session.keys.schedules_channel());

        let action = if is_paused { "pause a schedule" } else { "resume a schedule" };
        let reply = self.session.send(keys[0], &eval).map_err(|error| Error::call(action, error))?;
        Ok(match text(&reply) {
            Some("live") => SchedulePresence::Live,
            Some("retired") => SchedulePresence::Retired,
            _ => SchedulePresence::Missing,
        })
    }

    /// Records the id of a schedule's latest task.
    pub(crate) fn set_last_run(&mut self, schedule: &ScheduleRecord, id: &str) -> Result<(), Error> {
        let key = hash_of(self.session.keys, schedule);
        let name = schedule.name.as_str();
        let command = match schedule.is_stored {
            true => NOTE_STORED_RUN.eval_with(&[&key], &[name, id]),
            false => cmd("HSET").arg(&key).arg(format!("last:{name}")).arg(id).take(),
        };
        let reply = self.session.send(&key, &command);
        reply.map(drop).map_err(|error| Error::call("record the last run of a schedule", error))
    }

    /// Removes up to [`SCHEDULES_PER_CALL`] schedules, except those that were declared again since they were read. Returns
    /// the names of the removed ones.
    pub(crate) fn remove(
        &mut self,
        fence: &ChoreFence<'_>,
        schedules: &[&ScheduleRecord],
    ) -> Result<Vec<String>, ChoreError> {
        let key = self.session.keys.schedules();
        let mut eval = fence.eval(REMOVE_SCHEDULES, &[&key]);
        for schedule in schedules {
            eval.arg(&schedule.name).arg(schedule.declared_at);
        }
        fence.query(&mut self.session, &key, &eval, || format!("remove retired schedules from {key:?}"))
    }
}

/// The key of the hash that has this schedule.
fn hash_of(keys: &QueueKeys, schedule: &ScheduleRecord) -> String {
    if schedule.is_stored { keys.stored_schedules() } else { keys.schedules() }
}

fn not_read(key: &str, error: CallError) -> Error {
    Error::call(format!("read the schedules in {key:?}"), error)
}

/// Groups the fields of the hash by schedule. It leaves out a schedule that lacks a necessary one.
fn parse_schedules(fields: Vec<(String, String)>) -> Vec<ScheduleRecord> {
    let mut by_name = BTreeMap::<String, BTreeMap<String, String>>::new();
    for (field, value) in fields {
        if let Some((kind, name)) = field.split_once(':') {
            by_name.entry(name.to_owned()).or_default().insert(kind.to_owned(), value);
        }
    }
    by_name.into_iter().filter_map(|(name, fields)| parse_schedule(name, fields)).collect()
}

/// Builds a schedule from its values by kind, such as `timing`. `None` if a necessary one is missing or invalid.
fn parse_schedule(name: String, mut fields: BTreeMap<String, String>) -> Option<ScheduleRecord> {
    let number = |text: Option<&String>| text.and_then(|text| text.parse().ok());
    Some(ScheduleRecord {
        name,
        done_until: number(fields.get("done"))?,
        declared_at: number(fields.get("declared").or(fields.get("retired")))?,
        is_retired: fields.contains_key("retired"),
        revived_at: number(fields.get("revived")).unwrap_or(0),
        missed: parse_missed(fields.get("missed").map(String::as_str)),
        is_stored: false,
        is_paused: fields.contains_key("paused"),
        timing: fields.remove("timing")?,
        message: fields.remove("message")?,
        last_id: fields.remove("last"),
    })
}

fn parse_missed(text: Option<&str>) -> Missed {
    Missed::ALL.into_iter().find(|policy| Some(policy.as_str()) == text).unwrap_or_default()
}
