//! Dead letters: tasks that were given up. People list them, put them back into the queue, or delete them.
//!
//! Each of these reads the dead letters in parts of a bounded size, and acts on one part at a time, so that it never keeps
//! the server busy for long. If it ends early, the next one goes on with what is left.

pub(super) mod add;
pub(super) mod cluster;
mod keys;
pub(super) mod letter;
mod recent;
pub(super) mod results;
pub(super) mod retention;
pub(super) mod summary;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use redis::Value;

use self::cluster::{delete_letters, requeue_by_copy};
use self::letter::{
    MAX_BYTES, NeededLock, cause, delayed, delayed_set, died_at, is_own, needed_lock, own_fields,
    retry_field, task_id, task_name,
};
use super::connection::USAGE;
use super::keys::unique_lock;
use super::reply::{list, malformed, parse_id, text, unsigned};
use super::script::{fits_script, id_seed};
use super::{BoundedConnection, QueueKeys, QueueStore, Script, script};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{DeadLetter, DeadLetterFilter, Entry, Requeued};

/// Only if all keys are on one server.
const REQUEUE: Script = script!("dead/requeue");
const READ_DEAD_LETTERS: Script = script!("dead/read");
const NEWEST_DEAD_LETTER: Script = script!("dead/newest");

/// How many dead letters one call reads, moves or deletes at most.
const MAX_ENTRIES: usize = 100;
impl QueueStore {
    /// Lists at most `limit` dead letters, the newest at the beginning.
    pub(crate) fn dead_letters(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
        limit: u32,
    ) -> Result<Vec<DeadLetter>, Error> {
        let keys = &self.keys;
        let limit = limit as usize;
        let mut found = Vec::new();
        let mut parts = DeadLetterParts::begin(connection, keys, filter, true)?;
        parts.next_size = limit.min(MAX_ENTRIES);
        while found.len() < limit
            && let Some(entries) = parts.next(connection)?
        {
            found.extend(entries.iter().take(limit - found.len()).map(DeadLetter::new));
        }
        Ok(found)
    }

    /// Counts dead letters by their tasks. Those whose message cannot be read are under the empty name.
    pub(crate) fn count_dead_letters(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
    ) -> Result<BTreeMap<String, u64>, Error> {
        let keys = &self.keys;
        let mut counts = BTreeMap::new();
        let mut parts = DeadLetterParts::begin(connection, keys, filter, false)?;
        while let Some(entries) = parts.next(connection)? {
            entries
                .iter()
                .for_each(|entry| *counts.entry(task_name(entry).unwrap_or_default()).or_insert(0) += 1);
        }
        Ok(counts)
    }

    /// Counts the dead letters that a requeue would run by their tasks, and those that it would skip as superseded.
    #[cfg(feature = "cli")]
    pub(crate) fn preview_requeue(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
    ) -> Result<(BTreeMap<String, u64>, u64), Error> {
        let mut counts = BTreeMap::new();
        let mut superseded = 0;
        let mut parts = DeadLetterParts::begin(connection, &self.keys, filter, false)?;
        while let Some(mut entries) = parts.next(connection)? {
            let selected = entries.len();
            if filter.skips_superseded() {
                let skipped = self.superseded_among(connection, &entries)?;
                entries.retain(|entry| !skipped.iter().any(|id| **id == *entry.id));
            }
            superseded += (selected - entries.len()) as u64;
            for entry in &entries {
                *counts.entry(task_name(entry).unwrap_or_default()).or_insert(0) += 1;
            }
        }
        Ok((counts, superseded))
    }

    /// Deletes dead letters. Returns how many.
    pub(crate) fn delete_dead_letters(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
    ) -> Result<u64, Error> {
        let keys = &self.keys;
        let key = &keys.dead_letters;
        let mut deleted = 0;
        let mut parts = DeadLetterParts::begin(connection, keys, filter, false)?;
        let mut delete_all = || {
            while let Some(entries) = parts.next(connection)? {
                if !entries.is_empty() {
                    let reply = delete_letters(connection, self, &entries);
                    let reply = reply
                        .map_err(|error| Error::call(format!("delete dead letters in {key:?}"), error))?;
                    deleted += unsigned(&reply).unwrap_or(0);
                }
            }
            Ok(())
        };
        let result = delete_all();
        result.map_err(|error| after(deleted, error)).map(|()| deleted)
    }

    /// Puts tasks back into the queue, the oldest at the beginning. They start afresh.
    pub(crate) fn requeue(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
    ) -> Result<Requeued, Error> {
        let keys = &self.keys;
        let mut done = Requeued::default();
        let mut parts = DeadLetterParts::begin(connection, keys, filter, false)?;
        let mut requeue_all = || {
            while let Some(entries) = parts.next(connection)? {
                let failures =
                    self.stored_failures(connection, entries.iter().map(|entry| (entry, task_id(entry))))?;
                let (duplicates, superseded) = (done.duplicates.len(), done.superseded.len());
                let is_movable = |entry: &Entry| !self.keys.is_cluster && fits_script(entry);
                let (moved, copied): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_movable);
                requeue_by_script(connection, keys, filter, &moved, &mut done)
                    .and_then(|()| {
                        copied
                            .iter()
                            .try_for_each(|entry| requeue_by_copy(connection, self, filter, entry, &mut done))
                    })
                    .map_err(|error| {
                        Error::call(format!("requeue dead letters in {:?}", keys.dead_letters), error)
                    })?;
                let kept = [&done.duplicates[duplicates..], &done.superseded[superseded..]].concat();
                self.forget_failures(connection, &failures, &kept)?;
            }
            Ok(())
        };
        let result = requeue_all();
        result.map_err(|error| after(done.tasks, error)).map(|()| done)
    }
}

/// Adds to an error how many dead letters were done before it.
fn after(done: u64, error: Error) -> Error {
    if done == 0 { error } else { error.and(&format!(" after {done} of them; try again for the rest")) }
}

/// Moves dead letters on the server, so that their content does not have to be sent.
fn requeue_by_script(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    filter: &DeadLetterFilter,
    entries: &[Entry],
    done: &mut Requeued,
) -> Result<(), CallError> {
    if entries.is_empty() {
        return Ok(());
    }
    let locks: Vec<_> = entries.iter().map(|entry| needed_lock(entry, keys)).collect();
    let lock_keys = locks.iter().flatten().flat_map(|needed| &needed.keys);
    let others = [keys.dead_index(), keys.stream_index(), keys.own_delayed(), keys.dead_keys()];
    let all = [&keys.dead_letters, &keys.stream, &keys.delayed].into_iter().chain(&others).chain(lock_keys);
    let mut eval = REQUEUE.eval(&all.map(String::as_str).collect::<Vec<_>>());
    eval.arg(id_seed()).arg(filter.skips_superseded());
    for (entry, lock) in entries.iter().zip(&locks) {
        eval.arg(&*entry.id).arg(task_id(entry)).arg(2 * own_fields(entry).len());
        eval.arg(delayed(entry).map_or_else(|| retry_field(entry, keys), |member| delayed_set(member, keys)));
        match lock {
            Some(NeededLock { stored, lasts, .. }) => {
                eval.arg(&stored.value).arg(millis(*lasts)).arg(unique_lock(&stored.name))
            }
            None => eval.arg(&[""; 3]),
        };
    }
    let outcomes = list(connection.send(&keys.dead_letters, &eval)?).ok_or_else(malformed)?;
    let mut refused = None;
    for (entry, outcome) in entries.iter().zip(outcomes) {
        match (text(&outcome), &outcome) {
            (Some("requeued"), _) => done.tasks += 1,
            (Some("duplicate"), _) => done.duplicates.push(entry.id.to_string()),
            (Some("superseded"), _) => done.superseded.push(entry.id.to_string()),
            (_, Value::ServerError(error)) => _ = refused.get_or_insert_with(|| USAGE.refused(error)),
            _ => {}
        }
    }
    refused.map_or(Ok(()), Err)
}

/// Reads the selected dead letters in parts.
struct DeadLetterParts<'a> {
    keys: &'a QueueKeys,
    filter: &'a DeadLetterFilter,
    /// The command that reads a range, in the order that is wanted.
    command: &'static str,
    /// The ids from which and to which it still has to read.
    ranges: VecDeque<(String, String)>,
    /// When the selected ones became dead letters, in Unix ms.
    died: RangeInclusive<u64>,
    up_to: Option<(u64, u64)>,
    /// How many entries the next part has at most.
    next_size: usize,
    skips_payloads: bool,
    /// A part may leave out the letters of these tasks, except for the last one of each.
    known_names: Vec<String>,
}

impl<'a> DeadLetterParts<'a> {
    /// Selects from those that there are now. A task that becomes a dead letter again meanwhile is not among them.
    fn begin(
        connection: &mut BoundedConnection,
        keys: &'a QueueKeys,
        filter: &'a DeadLetterFilter,
        newest_first: bool,
    ) -> Result<Self, Error> {
        let key = &keys.dead_letters;
        let invalid =
            |id| Error::options(format!("{id:?} is not a dead letter's id, such as 1797543585618-0"));
        let up_to = filter.up_to.as_ref().map(|id| parse_id(id).ok_or_else(|| invalid(id))).transpose()?;
        // Redis takes the first number alone for all ids that begin with it.
        if let Some(id) =
            filter.ids.iter().flatten().find(|id| parse_id(id).is_none() && id.parse::<u64>().is_err())
        {
            return Err(invalid(id));
        }
        let reply = connection.query(key, &NEWEST_DEAD_LETTER.eval(&[key]));
        let (now, newest): (u64, Option<String>) = reply.map_err(|error| reading(keys, error))?;
        let before = |age: Duration| now.saturating_sub(millis(age));
        let died = filter.newer_than.map_or(0, before)..=filter.older_than.map_or(u64::MAX, before);
        let mut ranges: VecDeque<_> = match (&filter.ids, newest) {
            (Some(ids), _) => ids.iter().map(|id| (id.clone(), id.clone())).collect(),
            // A migrated letter is older than its id, so old ones can be anywhere.
            (None, Some(newest)) => [(died.start().to_string(), newest)].into(),
            (None, None) => VecDeque::new(),
        };
        let command = if newest_first { "XREVRANGE" } else { "XRANGE" };
        if newest_first {
            ranges.iter_mut().for_each(|(first, last)| std::mem::swap(first, last));
        }
        Ok(Self {
            keys,
            filter,
            command,
            ranges,
            died,
            up_to,
            next_size: MAX_ENTRIES,
            skips_payloads: false,
            known_names: Vec::new(),
        })
    }

    /// Leaves out large payloads, so that a part has more letters.
    fn without_payloads(self) -> Self {
        Self { skips_payloads: true, ..self }
    }

    /// The next part, which can be empty. `None` at the end.
    fn next(&mut self, connection: &mut BoundedConnection) -> Result<Option<Vec<Entry>>, Error> {
        let Some((from, to)) = self.ranges.front_mut() else { return Ok(None) };
        let (keys, size) = (self.keys, std::mem::replace(&mut self.next_size, MAX_ENTRIES));
        let range = [self.command, from, to];
        let LetterBatch { letters: entries, has_more, .. } =
            read_letters_except(connection, keys, range, size, self.skips_payloads, &self.known_names)?;
        match entries.last() {
            Some(last) if has_more && *last.id != **to => *from = format!("({}", last.id),
            _ => _ = self.ranges.pop_front(),
        }
        let is_selected = |entry: &Entry| {
            died_at(entry).is_none_or(|at| self.died.contains(&at))
                && (self.filter.task.is_none() || task_name(entry) == self.filter.task)
                && (self.filter.task_ids.is_empty() || self.filter.task_ids.contains(&task_id(entry)))
                && (!self.filter.own_group || is_own(entry, keys))
                && (self.up_to.is_none() || parse_id(&entry.id) <= self.up_to)
                && self.filter.cause.as_ref().is_none_or(|wanted| cause(entry) == *wanted)
        };
        Ok(Some(entries.into_iter().filter(is_selected).collect()))
    }
}

pub(super) struct LetterBatch {
    pub(super) stream_length: u64,
    pub(super) has_more: bool,
    pub(super) letters: Vec<Entry>,
}

/// Reads up to `count` letters. `range` has the command and its two ids.
pub(super) fn read_letters(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    range: [&str; 3],
    count: usize,
    skips_payloads: bool,
) -> Result<LetterBatch, Error> {
    read_letters_except(connection, keys, range, count, skips_payloads, &[])
}

/// Like [`read_letters`], but may leave out the letters with a known task name, except for the last one of each.
fn read_letters_except(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    range: [&str; 3],
    count: usize,
    skips_payloads: bool,
    known_names: &[String],
) -> Result<LetterBatch, Error> {
    let mut eval = READ_DEAD_LETTERS.eval_with(&[&keys.dead_letters], &range);
    eval.arg(count).arg(MAX_BYTES).arg(skips_payloads).arg(known_names);
    let reply = connection.query(&keys.dead_letters, &eval);
    let (stream_length, has_more, letters): (_, _, Vec<Value>) =
        reply.map_err(|error| reading(keys, error))?;
    let letters: Option<_> = letters.into_iter().map(Entry::from_value).collect();
    Ok(LetterBatch { stream_length, has_more, letters: letters.ok_or_else(|| reading(keys, malformed()))? })
}

fn reading(keys: &QueueKeys, error: CallError) -> Error {
    Error::call(format!("read the dead letters in {:?}", keys.dead_letters), error)
}
