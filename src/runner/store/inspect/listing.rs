//! Listing the delayed and the failed tasks of a group, and trying failed ones now.

use std::collections::HashSet;

use redis::Value;

use crate::runner::error::Error;
use crate::runner::model::{DelayedMessage, DelayedTaskInfo, Entry, FailingTask, TaskMessage, due_time};
use crate::runner::store::dead::letter::{MAX_BYTES, task_name};
use crate::runner::store::fetch::sizer::REPLY_BYTES;
use crate::runner::store::reply::{bytes, list, lossy, malformed, text, unsigned};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const RETRY_TASK: Script = script!("retries/retry_task");
const LIST_DELAYED: Script = script!("inspect/list_delayed");
const LIST_FAILING: Script = script!("inspect/list_failing");
const RETRY_NOW: Script = script!("retries/retry_now");

/// How many entries one call asks for at most. Fewer come if they are large.
const MAX_ENTRIES: usize = 1000;

impl QueueStore {
    /// Reads at most `limit` delayed tasks, the one that is due first at the beginning.
    pub(crate) fn delayed(
        &self,
        connection: &mut BoundedConnection,
        limit: u32,
    ) -> Result<Vec<DelayedTaskInfo>, Error> {
        let mut found = Vec::new();
        for key in self.delayed_sets(&self.read_registry(connection)?) {
            found.extend(self.delayed_in(connection, &key, limit)?);
        }
        found.sort_by_key(|task| (task.due.is_none(), task.due));
        found.truncate(limit as usize);
        Ok(found)
    }

    /// Whether a member of the group's shared set of delayed tasks names another queue.
    pub(crate) fn is_for_other_queue(&self, member: &[u8]) -> bool {
        DelayedMessage::parse(member).is_ok_and(|message| !message.belongs_to(&self.name))
    }

    fn delayed_in(
        &self,
        connection: &mut BoundedConnection,
        key: &str,
        limit: u32,
    ) -> Result<Vec<DelayedTaskInfo>, Error> {
        let failed = |error| Error::call(format!("read the delayed tasks in {key:?}"), error);
        let mut found = Vec::new();
        // The score of the last entry, and how many entries with that score have been read.
        let (mut last_score, mut with_score) = (f64::NEG_INFINITY, 0);
        while let Some(count) = next_count(&found, limit) {
            let arguments = [count, REPLY_BYTES.to_string(), last_score.to_string(), with_score.to_string()];
            let eval = LIST_DELAYED.eval_with(&[key], &arguments);
            let reply = connection.send(key, &eval).map_err(failed)?;
            let entries = scored(reply).ok_or_else(|| failed(malformed()))?;
            if entries.is_empty() {
                break;
            }
            for (member, score) in entries {
                with_score = if score == last_score { with_score + 1 } else { 1 };
                last_score = score;
                let task = DelayedTaskInfo::new(member, score).ok_or_else(|| failed(malformed()))?;
                if !self.is_for_other_queue(task.entry.as_bytes()) {
                    found.push(task);
                }
            }
        }
        Ok(found)
    }

    /// Reads at most `limit` failed tasks, the one that is due first at the beginning.
    pub(crate) fn failing(
        &self,
        connection: &mut BoundedConnection,
        limit: u32,
    ) -> Result<Vec<FailingTask>, Error> {
        let keys = &self.keys;
        let key = keys.retries();
        let failed = |error| Error::call(format!("read the failed tasks in {key:?}"), error);
        let mut found = Vec::new();
        while let Some(count) = next_count(&found, limit) {
            let arguments = [found.len().to_string(), count, MAX_BYTES.to_string()];
            let reply =
                connection.send(&key, &LIST_FAILING.eval_with(&[&key], &arguments)).map_err(failed)?;
            let tasks = list(reply).ok_or_else(|| failed(malformed()))?;
            if tasks.is_empty() {
                break;
            }
            for task in tasks {
                found.push(FailingTask::from_value(task).ok_or_else(|| failed(malformed()))?);
            }
        }
        // Pages are read by rank, which shifts when a task fails in between. An unreadable task has no id.
        let mut seen = HashSet::new();
        found.retain(|task| task.id.is_empty() || seen.insert((task.id.clone(), task.due)));
        Ok(found)
    }

    /// Makes one failed task due. Returns whether it exists.
    pub(crate) fn retry_task(&self, connection: &mut BoundedConnection, id: &str) -> Result<bool, Error> {
        let (keys, key, mut cursor) = (&self.keys, self.keys.retries(), Vec::new());
        let failed = |error| Error::call(format!("retry task {id:?} in queue {:?}", self.name), error);
        loop {
            let mut eval = RETRY_TASK.eval(&[&key, &keys.retries_index()]);
            match connection
                .send(&key, eval.arg(id).arg(keys.retries_channel()).arg(&cursor))
                .map_err(failed)?
            {
                Value::Int(found) => return Ok(found == 1),
                next => cursor = bytes(next).ok_or_else(|| failed(malformed()))?,
            }
        }
    }

    /// Makes failed tasks due: all, or those with this name. Returns how many.
    pub(crate) fn retry_now(
        &self,
        connection: &mut BoundedConnection,
        task: Option<&str>,
    ) -> Result<u64, Error> {
        let keys = &self.keys;
        let key = keys.retries();
        let failed = |error| Error::call(format!("make the failed tasks in {key:?} due"), error);
        // No task has an empty name, which the script would take for all tasks.
        if task == Some("") {
            return Ok(0);
        }
        let name = task.unwrap_or_default();
        let (mut done, mut from) = (0, [String::new(), "0".to_owned()]);
        loop {
            let arguments = [name, &keys.retries_channel(), &from[0], &from[1]];
            let reply = connection
                .send(&key, &RETRY_NOW.eval_with(&[&key, &keys.retries_index()], &arguments))
                .map_err(failed)?;
            let reply = list(reply).unwrap_or_default();
            done += reply.first().and_then(unsigned).ok_or_else(|| failed(malformed()))?;
            let [_, at, skipped] = &reply[..] else { return Ok(done) };
            from = [text(at).unwrap_or_default().to_owned(), unsigned(skipped).unwrap_or(0).to_string()];
        }
    }
}

/// How many entries to ask for next. `None` if there are enough.
fn next_count<T>(found: &[T], limit: u32) -> Option<String> {
    let left = (limit as usize).checked_sub(found.len()).filter(|left| *left > 0)?;
    Some(left.min(MAX_ENTRIES).to_string())
}

/// Reads members and scores, which RESP3 can send in pairs.
fn scored(reply: Value) -> Option<Vec<(Value, f64)>> {
    let mut values = list(reply)?.into_iter();
    let mut scored = Vec::new();
    while let Some(value) = values.next() {
        let (member, score) = match value {
            Value::Array(pair) => <[Value; 2]>::try_from(pair).ok()?.into(),
            member => (member, values.next()?),
        };
        let score = match score {
            Value::Double(score) => score,
            other => text(&other)?.parse().ok()?,
        };
        scored.push((member, score));
    }
    Some(scored)
}

impl DelayedTaskInfo {
    fn new(member: Value, score: f64) -> Option<Self> {
        let member = bytes(member)?;
        let read = DelayedMessage::parse(&member).ok();
        Some(Self {
            task: read.as_ref().map(|read| read.task.to_string()),
            id: read.as_ref().map(|read| read.id.to_string()),
            due: due_time(score),
            payload: read.as_ref().map(|read| read.payload.get().to_owned()),
            entry: lossy(&member),
        })
    }
}

impl FailingTask {
    /// Reads `[id, [field, value, ...], error, due]`.
    fn from_value(value: Value) -> Option<Self> {
        let [id, fields, error, due] = <[Value; 4]>::try_from(list(value)?).ok()?;
        let entry = Entry { deliveries: 0, ..Entry::from_value(Value::Array(vec![id, fields]))? };
        let message = entry.message().and_then(|message| TaskMessage::parse(message).ok());
        let due: f64 = text(&due)?.parse().ok()?;
        Some(Self {
            id: entry.id.to_string(),
            task: task_name(&entry),
            attempts: entry.attempt(),
            error: lossy(&bytes(error)?),
            due: due_time(due / 1000.0),
            payload: message.map(|message| message.payload.get().to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::BulkString(text.as_bytes().to_vec())
    }

    #[test]
    fn scores_are_read_in_pairs_and_flat() {
        let pair = |score: Value| Value::Array(vec![Value::Array(vec![bulk("m"), score])]);
        for reply in [pair(Value::Double(1.5)), Value::Array(vec![bulk("m"), bulk("1.5")])] {
            assert_eq!(scored(reply), Some(vec![(bulk("m"), 1.5)]));
        }
    }
}
