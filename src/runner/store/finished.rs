//! The tasks that a queue keeps after they have finished. They are records as in `workflow/records.lua`, in keys of their own.
//!
//! A record is named after its task's id. It is `<state> <Unix ms> <attempts>`, then ` <ms since its start> <host>` if a run has
//! ended the task, a newline, and the start of the task's message or of its member among the delayed tasks. An entry's
//! field `enqueued` becomes the first one of that message.

use std::borrow::Cow;
use std::collections::HashMap;

use redis::Value;
use serde_json::value::RawValue;

use super::reply::{bytes, lossy, malformed};
use super::workflow::records::{PRUNE, PRUNED_AT_ONCE, READ};
use super::{QueueKeys, Session};
use crate::base::from_unix_ms;
use crate::lua::constants::FINISHED_MESSAGE_BYTES;
use crate::runner::error::Error;
use crate::runner::model::{Entry, FinalState, FinishedTask, dispatched_at};

impl QueueKeys {
    /// The hash of the finished tasks, and the sorted set of when they expire. They are in the stream's slot.
    pub(super) fn finished(&self) -> [String; 2] {
        ["finished", "finished-expiries"].map(|name| self.beside_stream(name))
    }
}

/// The tasks that a queue keeps after they have finished.
pub(crate) struct FinishedStore<'a> {
    pub(super) session: Session<'a>,
}

impl FinishedStore<'_> {
    /// `None` if the task has not finished, or is no longer kept.
    pub(crate) fn read(&mut self, id: &str) -> Result<Option<FinishedTask>, Error> {
        let [hash, expiries] = &self.session.keys.finished();
        let failed = |error| Error::call(format!("look up task {id:?} in {hash:?}"), error);
        let reply = self.session.send(hash, READ.eval(&[hash, expiries]).arg(id)).map_err(failed)?;

        let Some(record) = bytes(reply) else { return Ok(None) };
        let task = parse_record(id, &lossy(&record)).ok_or_else(|| failed(malformed()))?;
        Ok(Some(task))
    }

    /// Deletes some finished tasks that have expired. Returns whether there are more.
    pub(crate) fn prune(&mut self) -> Result<bool, Error> {
        let Session { store, keys, .. } = self.session;
        let [hash, expiries] = &keys.finished();
        let action = || format!("delete the oldest finished tasks of queue {:?}", store.name);
        let deleted: Vec<Value> = self
            .session
            .query(hash, PRUNE.eval(&[hash, expiries]).arg(PRUNED_AT_ONCE))
            .map_err(|error| Error::call(action(), error))?;
        Ok(deleted.len() == PRUNED_AT_ONCE)
    }
}

/// As much of an entry's message as a record has.
pub(super) fn kept_message(entry: &Entry) -> Cow<'_, [u8]> {
    let message = entry.message().unwrap_or_default();
    let message = &message[..message.len().min(FINISHED_MESSAGE_BYTES)];
    match (entry.enqueued_ms(), message) {
        (Some(ms), [b'{', rest @ ..]) => [format!(r#"{{"enqueued":{ms},"#).as_bytes(), rest].concat().into(),
        _ => message.into(),
    }
}

/// Reads a record, whose form the top of this file describes.
fn parse_record(id: &str, record: &str) -> Option<FinishedTask> {
    let (head, message) = record.split_once('\n')?;
    // The last two words are missing unless a run has ended the task.
    let mut words = head.splitn(5, ' ');
    let state = FinalState::parse(words.next()?)?;
    let finished_ms: u64 = words.next()?.parse().ok()?;
    let attempts = words.next()?.parse().unwrap_or(u32::MAX);
    let run_ms = words.next().and_then(|word| word.parse().ok());
    let host = words.next().map(str::to_owned);

    // A message from the stream calls the name `task_name`, and a delayed one `task`.
    let fields = message_fields(message);
    let name = fields.get("task_name").or(fields.get("task"));
    Some(FinishedTask {
        state,
        task: name.and_then(|name| serde_json::from_str(name.get()).ok()),
        payload: fields.get("payload").map(|payload| payload.get().to_owned()),
        attempts,
        dispatched_at: dispatched_at(id)
            .or_else(|| from_unix_ms(fields.get("enqueued")?.get().parse().ok()?)),
        finished_at: from_unix_ms(finished_ms)?,
        started_at: run_ms.and_then(|run_ms| from_unix_ms(finished_ms.checked_sub(run_ms)?)),
        host,
    })
}

/// The fields of a kept message. If it was cut, only those before its payload, which comes last.
fn message_fields(message: &str) -> HashMap<String, Box<RawValue>> {
    if let Ok(fields) = serde_json::from_str(message) {
        return fields;
    }
    let Some((before_payload, _)) = message.split_once(r#","payload":"#) else { return HashMap::new() };
    serde_json::from_str(&format!("{before_payload}}}")).unwrap_or_default()
}
