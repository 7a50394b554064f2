//! Dead letters: tasks that were given up. People list them, put them back into the queue, or delete them.
//!
//! Each of these reads the dead letters in parts of a bounded size, and acts on one part at a time, so that it never keeps
//! the server busy for long. If it ends early, the next one goes on with what is left.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, UNIX_EPOCH};

use redis::{Value, cmd};

use super::connection::{BoundedConnection, USAGE};
use super::dispatch::LockRequest;
use super::index::{index_entry, index_member};
use super::keys::{QueueKeys, unique_lock};
use super::queue::QueueStore;
use super::reply::{list, lossy, malformed, text, unsigned};
use super::scripts::{self, Script, fits_script, script};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{
    CauseKey, DeadLetter, DeadLetterFilter, DelayedMessage, Entry, FIELD, RETRY_FIELD, Requeued, Retried,
    TaskMessage, UniqueLock, error_pattern, millis,
};

/// Only if all keys are on one server.
const REQUEUE: Script = script!("scripts/requeue");

/// How many dead letters one call reads, moves or deletes at most.
const MAX_ENTRIES: usize = 100;
/// How many bytes of dead letters one call reads or moves. A single one can have more, and is then cut when it is read.
pub(super) const MAX_BYTES: usize = 1 << 20;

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
                    let reply = delete(connection, keys, &entries);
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
                let is_movable = |entry: &Entry| !self.keys.is_cluster && fits_script(entry);
                let (moved, copied): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_movable);
                requeue_by_script(connection, keys, &moved, &mut done)
                    .and_then(|()| {
                        copied
                            .iter()
                            .try_for_each(|entry| requeue_by_copy(connection, keys, entry, &mut done))
                    })
                    .map_err(|error| {
                        Error::call(format!("requeue dead letters in {:?}", keys.dead_letters), error)
                    })?;
                self.forget_failures(connection, &failures, &done.duplicates)?;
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
    entries: &[Entry],
    done: &mut Requeued,
) -> Result<(), CallError> {
    if entries.is_empty() {
        return Ok(());
    }
    let locks: Vec<_> = entries.iter().map(|entry| needed_lock(entry, keys)).collect();
    let lock_keys = locks.iter().flatten().flat_map(|needed| &needed.keys);
    let others = [keys.dead_index(), keys.stream_index(), keys.own_delayed()];
    let all = [&keys.dead_letters, &keys.stream, &keys.delayed].into_iter().chain(&others).chain(lock_keys);
    let mut eval = REQUEUE.eval(&all.map(String::as_str).collect::<Vec<_>>());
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
            (Some("held"), _) => done.duplicates.push(entry.id.to_string()),
            (_, Value::ServerError(error)) => _ = refused.get_or_insert_with(|| USAGE.refused(error)),
            _ => {}
        }
    }
    refused.map_or(Ok(()), Err)
}

/// Requeues a dead letter in several steps: on a cluster, where the keys can be on different nodes, and for a task with
/// too many fields for a script. Skips it if another client is doing the same.
fn requeue_by_copy(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    entry: &Entry,
    done: &mut Requeued,
) -> Result<(), CallError> {
    let (claim, value) = (keys.requeue_claim(&entry.id), rand::random::<u64>());
    // Long enough for this call and the five of the copy.
    let lasts = millis(6 * connection.call_limit());
    let copied =
        match connection.send(&claim, cmd("SET").arg(&claim).arg(value).arg("NX").arg("PX").arg(lasts)) {
            Ok(Value::Nil) => return Ok(()),
            Ok(_) => copy_and_delete(connection, keys, entry, done),
            Err(error) => Err(error),
        };
    // If this fails, the claim expires.
    connection.send(&claim, &scripts::UNLOCK.eval_with(&[&claim], &[value])).ok();
    copied
}

/// Adds a task to the queue, and then deletes its dead letter. If the process dies in between, the next attempt adds the
/// task again.
fn copy_and_delete(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    entry: &Entry,
    done: &mut Requeued,
) -> Result<(), CallError> {
    // Once more, since it may have been cut, or requeued by another client.
    let reply = connection
        .send(&keys.dead_letters, cmd("XRANGE").arg(&keys.dead_letters).arg(&*entry.id).arg(&*entry.id))?;
    let Some(entry) = &list(reply).and_then(|mut found| Entry::from_value(found.pop()?)) else {
        return Ok(());
    };
    let mut own = own_fields(entry).to_vec();
    if let Some(NeededLock { stored, keys, lasts }) = needed_lock(entry, keys) {
        // If the task is not added, the lock stays until it expires, or until the next attempt, which recognises its value.
        let request = LockRequest { keys, value: &stored.value, lasts, ignores_maxmemory: false };
        let Some(taken) = request.take(connection, connection.call_limit())? else {
            done.duplicates.push(entry.id.to_string());
            return Ok(());
        };
        if let Some((_, message)) = own.iter_mut().find(|(field, _)| field == FIELD.as_bytes()) {
            *message = taken.lock.put_into(&lossy(message)).into_owned().into_bytes();
        }
    }
    if let (Some(delayed), true) = (delayed(entry), own.is_empty()) {
        let key = delayed_set(delayed, keys);
        connection.send(&key, cmd("ZADD").arg(&key).arg(0).arg(delayed))?;
    } else {
        let mut add = cmd("XADD");
        add.arg(&keys.stream).arg("*");
        own.iter().for_each(|(field, value)| _ = add.arg(field).arg(value));
        let id = connection.send(&keys.stream, add.arg(RETRY_FIELD).arg(retry_field(entry, keys)))?;
        index_entry(
            connection,
            &keys.stream,
            &keys.stream_index(),
            &task_id(entry),
            text(&id).unwrap_or_default(),
        );
    }
    delete(connection, keys, [entry])?;
    done.tasks += 1;
    Ok(())
}

/// Deletes dead letters and their index entries. The reply is the number of letters.
fn delete<'a>(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Result<Value, CallError> {
    let (ids, members): (Vec<_>, Vec<_>) =
        entries.into_iter().map(|entry| (&*entry.id, index_member(&task_id(entry), &entry.id))).unzip();
    let deleted = connection.send(&keys.dead_letters, cmd("XDEL").arg(&keys.dead_letters).arg(ids))?;
    // If this fails, the leader sweeps them.
    connection.send(&keys.dead_letters, cmd("ZREM").arg(keys.dead_index()).arg(members)).ok();
    Ok(deleted)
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
        let reply = connection.send(key, &scripts::NEWEST_DEAD_LETTER.eval(&[key]));
        let reply = reply.map_err(|error| reading(keys, error))?;
        let (now, newest) = parse_newest(reply).ok_or_else(|| reading(keys, malformed()))?;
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
        Ok(Self { keys, filter, command, ranges, died, up_to, next_size: MAX_ENTRIES })
    }

    /// The next part, which can be empty. `None` at the end.
    fn next(&mut self, connection: &mut BoundedConnection) -> Result<Option<Vec<Entry>>, Error> {
        let (keys, key) = (self.keys, &self.keys.dead_letters);
        let Some((from, to)) = self.ranges.front_mut() else { return Ok(None) };
        let size = std::mem::replace(&mut self.next_size, MAX_ENTRIES);
        let arguments = [self.command, from, to, &size.to_string(), &MAX_BYTES.to_string()];
        let reply = connection.send(key, &scripts::READ_DEAD_LETTERS.eval_with(&[key], &arguments));
        let entries = list(reply.map_err(|error| reading(keys, error))?)
            .and_then(|entries| entries.into_iter().map(Entry::from_value).collect::<Option<Vec<_>>>())
            .ok_or_else(|| reading(keys, malformed()))?;
        match entries.last() {
            Some(last) if *last.id != **to => *from = format!("({}", last.id),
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

pub(super) fn reading(keys: &QueueKeys, error: CallError) -> Error {
    Error::call(format!("read the dead letters in {:?}", keys.dead_letters), error)
}

/// The server's time in Unix ms, and the id of the newest dead letter.
fn parse_newest(reply: Value) -> Option<(u64, Option<String>)> {
    let values = list(reply)?;
    Some((unsigned(values.first()?)?, values.get(1).and_then(text).map(str::to_owned)))
}

fn parse_id(id: &str) -> Option<(u64, u64)> {
    let (ms, number) = id.split_once('-')?;
    Some((ms.parse().ok()?, number.parse().ok()?))
}

pub(super) fn is_own(entry: &Entry, keys: &QueueKeys) -> bool {
    added(entry, "group").is_none_or(|group| group == keys.group.as_bytes())
}

/// A summary gets messages without their payloads, so the payload must not affect the result.
pub(super) fn cause(entry: &Entry) -> CauseKey {
    let error = String::from_utf8_lossy(added(entry, "error").unwrap_or_default());
    let before_payload = || name_in(entry, &without_payload(entry.message().or(delayed(entry))?)?);
    let task = before_payload().filter(|name| !name.is_empty()).or_else(|| task_name(entry));
    (task.unwrap_or_default(), error_pattern(&error))
}

/// When a task became a dead letter, in Unix ms.
pub(super) fn died_at(entry: &Entry) -> Option<u64> {
    let legacy_id =
        entry.fields[own_fields(entry).len()..].iter().find(|(field, _)| field == MIGRATED.as_bytes());
    let id = legacy_id.and_then(|(_, id)| std::str::from_utf8(id).ok()).unwrap_or(&entry.id);
    id.split('-').next()?.parse().ok()
}

/// The field with the id that a dead letter had in the legacy queue.
const MIGRATED: &str = "migrated";
/// The fields that the task runner adds to those of a task that it gives up. Format 1 has no `group`.
const ADDED: [&[&str]; 4] = [
    &[MIGRATED, "id", "attempts", "group", "error"],
    &[MIGRATED, "id", "attempts", "error"],
    &["id", "attempts", "group", "error"],
    &["id", "attempts", "error"],
];

/// The value of a field that was added to a dead letter. The task can have had a field of the same name before it.
fn added<'a>(entry: &'a Entry, name: &str) -> Option<&'a [u8]> {
    let found = entry.fields.iter().rev().find(|(field, _)| field == name.as_bytes());
    found.map(|(_, value)| value.as_slice())
}

/// The entry in the sorted set of delayed tasks, if the task never got from there to the queue.
pub(super) fn delayed(entry: &Entry) -> Option<&[u8]> {
    if entry.message().is_some() { None } else { added(entry, "delayed") }
}

/// The set to which a delayed task returns. In the shared one, an older leader would drop its queue and headers.
fn delayed_set(member: &[u8], keys: &QueueKeys) -> String {
    let names_queue =
        DelayedMessage::parse(&without_cut_payload(member)).is_ok_and(|task| !task.queue.is_empty());
    if names_queue { keys.own_delayed() } else { keys.delayed.clone() }
}

/// The id that a dead letter's task got when it was dispatched, or else the letter's own.
pub(super) fn task_id(entry: &Entry) -> String {
    let of_delayed =
        || Some(DelayedMessage::parse(&without_cut_payload(delayed(entry)?)).ok()?.id.into_owned());
    let id = added(entry, "id").map(lossy).or_else(of_delayed);
    id.filter(|id| !id.is_empty()).unwrap_or_else(|| entry.id.to_string())
}

/// The fields that the task had in the queue. A delayed task had none.
fn own_fields(entry: &Entry) -> &[(Vec<u8>, Vec<u8>)] {
    if delayed(entry).is_some() {
        return &[];
    }
    let without = |added: &[&str]| {
        let (own, last) = entry.fields.split_at(entry.fields.len().saturating_sub(added.len()));
        let is_added =
            last.iter().map(|(field, _)| field.as_slice()).eq(added.iter().map(|name| name.as_bytes()));
        (is_added && !own.is_empty()).then_some(own)
    };
    ADDED.into_iter().find_map(without).unwrap_or(&entry.fields)
}

/// The field with which a task starts afresh in the group that has given it up, and keeps its first id.
fn retry_field(entry: &Entry, keys: &QueueKeys) -> String {
    let added = |name| added(entry, name).and_then(|value| std::str::from_utf8(value).ok());
    let (first_id, group) = (added("id").unwrap_or(&entry.id), added("group").unwrap_or(&keys.group));
    Retried { first_id, attempts: 0, group }.to_field()
}

/// A message that can be parsed for all but its payload, which comes last, if it was cut when it was read.
pub(super) fn without_cut_payload(message: &[u8]) -> Cow<'_, [u8]> {
    let shortened = if message.len() == MAX_BYTES { without_payload(message) } else { None };
    shortened.map_or(message.into(), Cow::Owned)
}

fn without_payload(message: &[u8]) -> Option<Vec<u8>> {
    const PAYLOAD: &[u8] = br#""payload":"#;
    let at = message.windows(PAYLOAD.len()).position(|part| part == PAYLOAD)?;
    Some([&message[..at], PAYLOAD, b"null}"].concat())
}

/// The lock that a unique task takes when it is requeued.
struct NeededLock {
    /// The lock that its message names.
    stored: UniqueLock,
    keys: [String; 2],
    lasts: Duration,
}

fn needed_lock(entry: &Entry, keys: &QueueKeys) -> Option<NeededLock> {
    let message = without_cut_payload(entry.message()?);
    let message = TaskMessage::parse(&message).ok()?;
    let (stored, lasts) = (message.lock()?, message.lock_lasts());
    let keys = keys.stored_lock_keys(&stored.name, &UniqueLock::scope_of(&keys.stream, &message.task_name));
    (!lasts.is_zero()).then_some(NeededLock { stored, keys, lasts })
}

/// The name of the task in an entry, if its message can be read.
pub(super) fn task_name(entry: &Entry) -> Option<String> {
    name_in(entry, &without_cut_payload(entry.message().or(delayed(entry))?))
}

/// Reads the name from a shortened copy of the entry's message.
fn name_in(entry: &Entry, message: &[u8]) -> Option<String> {
    let name = match entry.message() {
        Some(_) => TaskMessage::parse(message).ok()?.task_name.into_owned(),
        None => DelayedMessage::parse(message).ok()?.task.into_owned(),
    };
    Some(name)
}

impl DeadLetter {
    pub(super) fn new(entry: &Entry) -> Self {
        let (message, delayed) = (entry.message(), delayed(entry));
        let payload = match (message.map(TaskMessage::parse), delayed.map(DelayedMessage::parse)) {
            (Some(Ok(read)), _) => Some(read.payload),
            (None, Some(Ok(read))) => Some(read.payload),
            _ => None,
        };
        let added = |name| added(entry, name).map(lossy);
        Self {
            id: entry.id.to_string(),
            failed_at: died_at(entry).and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms))),
            task_id: added("id"),
            task: task_name(entry),
            attempts: added("attempts").and_then(|attempts| attempts.parse().ok()),
            error: added("error"),
            payload: payload.map(|payload| payload.get().to_owned()),
            message: message.or(delayed).map(lossy),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(fields: &[&str]) -> Entry {
        let bulk = |text: &&str| Value::BulkString(text.as_bytes().to_vec());
        let fields = Value::Array(fields.iter().map(bulk).collect());
        Entry::from_value(Value::Array(vec![bulk(&"9-1"), fields])).expect("an entry")
    }

    #[test]
    fn a_dead_letter_is_read_whatever_fields_its_entry_had() {
        let read = |fields: &[&str]| DeadLetter::new(&entry(fields));
        let message = r#"{"task_name":"mail","payload":[1]}"#;
        let found =
            read(&["payload", message, "error", "theirs", "id", "5-0", "attempts", "4", "error", "ours"]);
        assert_eq!((found.id.as_str(), found.task_id.as_deref()), ("9-1", Some("5-0")));
        assert_eq!((found.task.as_deref(), found.payload.as_deref()), (Some("mail"), Some("[1]")));
        assert_eq!((found.attempts, found.error.as_deref()), (Some(4), Some("ours")));
        let found = read(&["payload", "{", "error", "odd"]);
        assert_eq!((found.task, found.message.as_deref()), (None, Some("{")));
        let found = read(&["delayed", r#"{"task":"mail","payload":7}"#, "error", "odd"]);
        assert_eq!(
            (found.task.as_deref(), found.payload.as_deref(), found.attempts),
            (Some("mail"), Some("7"), None)
        );
        assert_eq!(read(&[]).error, None);
    }

    #[test]
    fn a_task_gets_back_the_fields_that_it_had_and_its_first_id() {
        let keys = QueueKeys::new("shop", "shop", "queue", false);
        let fields = |entry: &Entry| own_fields(entry).len();
        let given_up = ["id", "5-0", "attempts", "4", "group", "blue", "error", "ours"];
        let letter = entry(&[&["payload", "{}", "error", "theirs"], &given_up[..]].concat());
        assert_eq!((fields(&letter), retry_field(&letter, &keys).as_str()), (2, "5-0 0 blue"));
        // Somebody has added it by hand.
        let letter = entry(&["payload", "{}", "error", "theirs"]);
        assert_eq!((fields(&letter), retry_field(&letter, &keys).as_str()), (2, "9-1 0 shop"));
        assert_eq!(fields(&entry(&["delayed", "{}", "error", "odd"])), 0);
    }
}
