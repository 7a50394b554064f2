//! What the fields of a dead letter say about its task.
//!
//! A letter has the fields that its task had in the queue, and then those that were added when it was given up. A delayed
//! task that never reached the queue has no message; its member of the sorted set is in the field `delayed` instead.

use std::borrow::Cow;
use std::time::Duration;

use crate::base::from_unix_ms;
use crate::runner::model::{
    CauseKey, DeadLetter, DelayedMessage, Entry, Field, Retried, TaskMessage, UniqueLock, error_pattern,
};
use crate::runner::store::QueueKeys;
use crate::runner::store::reply::lossy;

/// How many bytes of dead letters one call reads or moves. A single one can have more, and is then cut when it is read.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// Whether this group has given the task up. A letter without a group counts for every group.
pub(super) fn is_own(entry: &Entry, keys: &QueueKeys) -> bool {
    added(entry, "group").is_none_or(|group| group == keys.group.as_bytes())
}

/// The task's name and the pattern of its error, by which letters are counted.
///
/// A summary gets messages without their payloads, so the payload must not affect the result.
pub(super) fn cause(entry: &Entry) -> CauseKey {
    let before_payload = || name_in(entry, &without_payload(entry.message().or(delayed(entry))?)?);
    let task = before_payload().filter(|name| !name.is_empty()).or_else(|| task_name(entry));
    (task.unwrap_or_default(), error_pattern(&error_of(entry)))
}

pub(super) fn error_of(entry: &Entry) -> String {
    String::from_utf8_lossy(added(entry, "error").unwrap_or_default()).into_owned()
}

/// When a task became a dead letter, in Unix ms.
pub(super) fn died_at(entry: &Entry) -> Option<u64> {
    // A stream id begins with its time. A migrated letter got a new id, so its old one counts.
    let legacy_id = entry.fields.values_from(own_fields(entry).len(), MIGRATED).next();
    let id = legacy_id.and_then(|id| std::str::from_utf8(id).ok()).unwrap_or(&entry.id);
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
    entry.fields.values_from(0, name).last()
}

/// The entry in the sorted set of delayed tasks, if the task never got from there to the queue.
pub(crate) fn delayed(entry: &Entry) -> Option<&[u8]> {
    if entry.message().is_some() { None } else { added(entry, "delayed") }
}

/// The set to which a delayed task returns. In the shared one, a Go leader would drop its queue and headers.
pub(super) fn delayed_set(member: &[u8], keys: &QueueKeys) -> String {
    let names_queue =
        DelayedMessage::parse(&without_cut_payload(member)).is_ok_and(|task| !task.queue.is_empty());
    if names_queue { keys.own_delayed() } else { keys.delayed.clone() }
}

/// The id that a dead letter's task got when it was dispatched, or else the letter's own.
pub(crate) fn task_id(entry: &Entry) -> String {
    let id_of_delayed = || {
        let member = without_cut_payload(delayed(entry)?);
        Some(DelayedMessage::parse(&member).ok()?.id.into_owned())
    };
    let id = added(entry, "id").map(lossy).or_else(id_of_delayed);
    id.filter(|id| !id.is_empty()).unwrap_or_else(|| entry.id.to_string())
}

/// The fields that the task had in the queue. A delayed task had none.
pub(super) fn own_fields(entry: &Entry) -> Vec<Field<'_>> {
    if delayed(entry).is_some() {
        return Vec::new();
    }
    let len = ADDED.into_iter().find_map(|added| entry.fields.len_before(added));
    entry.fields.iter().take(len.unwrap_or(entry.fields.len())).collect()
}

/// The field with which a task starts afresh in the group that has given it up, and keeps its first id.
pub(super) fn retry_field(entry: &Entry, keys: &QueueKeys) -> String {
    let added = |name| added(entry, name).and_then(|value| std::str::from_utf8(value).ok());
    let first_id = added("id").unwrap_or(&entry.id);
    let group = added("group").unwrap_or(&keys.group);
    Retried { first_id, attempts: 0, group }.to_field()
}

/// Makes a message parsable that was cut at [`MAX_BYTES`] when it was read, by dropping its payload, which comes last.
pub(crate) fn without_cut_payload(message: &[u8]) -> Cow<'_, [u8]> {
    let shortened = if message.len() == MAX_BYTES { without_payload(message) } else { None };
    shortened.map_or(message.into(), Cow::Owned)
}

/// The message up to its payload, closed with a null one.
fn without_payload(message: &[u8]) -> Option<Vec<u8>> {
    const PAYLOAD: &[u8] = br#""payload":"#;
    let at = message.windows(PAYLOAD.len()).position(|part| part == PAYLOAD)?;
    Some([&message[..at], PAYLOAD, b"null}"].concat())
}

/// The lock that a unique task takes when it is requeued.
pub(super) struct NeededLock {
    /// The lock that its message names.
    pub(super) stored: UniqueLock,
    /// The two keys under which the lock can be held.
    pub(super) keys: [String; 2],
    pub(super) lasts: Duration,
}

/// `None` unless the letter has a unique task whose message can be read and gives the lock a duration.
pub(super) fn needed_lock(entry: &Entry, keys: &QueueKeys) -> Option<NeededLock> {
    let message = without_cut_payload(entry.message()?);
    let message = TaskMessage::parse(&message).ok()?;
    let stored = message.lock()?;
    let lasts = message.lock_lasts();
    let keys = keys.stored_lock_keys(&stored.name, &UniqueLock::scope_of(&keys.stream, &message.task_name));
    (!lasts.is_zero()).then_some(NeededLock { stored, keys, lasts })
}

/// The name of the task in an entry, if its message can be read.
pub(crate) fn task_name(entry: &Entry) -> Option<String> {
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
    /// Decodes a letter. Whatever is missing or cannot be read is `None`.
    pub(crate) fn new(entry: &Entry) -> Self {
        let message = entry.message();
        let delayed = delayed(entry);
        let payload = match (message.map(TaskMessage::parse), delayed.map(DelayedMessage::parse)) {
            (Some(Ok(read)), _) => Some(read.payload),
            (None, Some(Ok(read))) => Some(read.payload),
            _ => None,
        };
        let added = |name| added(entry, name).map(lossy);
        Self {
            id: entry.id.to_string(),
            failed_at: died_at(entry).and_then(from_unix_ms),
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
    use redis::Value;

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
