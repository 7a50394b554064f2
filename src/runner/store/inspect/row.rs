//! Decoding the tasks that the scripts return.

use std::time::{Duration, UNIX_EPOCH};

use redis::{Cmd, Value};

use super::queue::InspectedQueue;
use crate::base::from_unix_ms;
use crate::redis::CallError;
use crate::runner::model::{
    DeadLetter, DelayedMessage, Entry, LaneList, Tag, TaskInfo, TaskMessage, TaskState, due_time,
};
use crate::runner::store::BoundedConnection;
use crate::runner::store::dead::letter::{delayed, task_id, task_name, without_cut_payload};
use crate::runner::store::limits::inspect::parse_limit;
use crate::runner::store::reply::{array, bytes, lossy, malformed, text, unsigned};

/// `[kind, entry, consumer, deliveries]` from a stream, `[kind, entry, error, score]` from a sorted set, or
/// `[kind, entry, lane, [limit, latest task]]` for a task that is held back.
pub(super) struct Row {
    kind: String,
    pub(super) entry: Entry,
    pub(super) detail: String,
    number: Value,
}

impl Row {
    pub(super) fn score(&self) -> Option<f64> {
        text(&self.number)?.parse().ok()
    }
}

/// Runs a script that returns a cursor, which is `None` at the end, and rows.
pub(super) fn read_rows(
    connection: &mut BoundedConnection,
    key: &str,
    eval: &Cmd,
) -> Result<(Option<Vec<u8>>, Vec<Row>), CallError> {
    let (cursor, rows): (Value, Vec<Value>) = connection.query(key, eval)?;
    let row = |row| {
        let [kind, entry, detail, number] = array(row)?;
        let entry = Entry { deliveries: 0, ..Entry::from_value(entry)? };
        Some(Row { kind: text(&kind)?.to_owned(), entry, detail: lossy(&bytes(detail)?), number })
    };
    Ok((bytes(cursor), rows.into_iter().map(row).collect::<Option<_>>().ok_or_else(malformed)?))
}

/// What one call of a script has read.
pub(super) struct ReadStep {
    /// `None` at the end.
    pub(super) cursor: Option<Vec<u8>>,
    pub(super) tasks: Vec<TaskInfo>,
}

impl InspectedQueue {
    /// Like [`read_rows`], for the tasks of this queue.
    pub(super) fn read_step(
        &self,
        connection: &mut BoundedConnection,
        key: &str,
        eval: &Cmd,
    ) -> Result<ReadStep, CallError> {
        let (cursor, rows) = read_rows(connection, key, eval)?;
        let mut tasks: Vec<_> =
            rows.into_iter().map(|row| self.decode_row(row)).collect::<Option<_>>().ok_or_else(malformed)?;
        tasks.retain(|task| task.queue == *self.store.name);
        Ok(ReadStep { cursor, tasks })
    }

    fn decode_row(&self, row: Row) -> Option<TaskInfo> {
        let (score, Row { kind, entry, detail, number }) = (row.score(), row);
        Some(match &*kind {
            "delayed" => TaskInfo { due: due_time(score?), ..self.describe(&entry, TaskState::Delayed) },
            "failing" => TaskInfo {
                due: due_time(score? / 1000.0),
                error: Some(detail),
                ..self.describe(&entry, TaskState::Failing)
            },
            "limited" => {
                let [limit, latest, postponed] = array(number)?;
                let limit = parse_limit(&detail, &limit);
                let is_serial = limit.as_ref().is_some_and(|limit| (limit.count, limit.period) == (1, None));
                let waits_for = text(&latest).filter(|_| is_serial).map(str::to_owned);
                let limit_key =
                    LaneList::key_of(&detail).filter(|_| limit.as_ref().is_some_and(|limit| limit.per_key));
                TaskInfo {
                    state: TaskState::Limited,
                    limit,
                    limit_key,
                    waits_for,
                    due: unsigned(&postponed).map(|micros| UNIX_EPOCH + Duration::from_micros(micros)),
                    ..self.describe_queued(&entry, "")
                }
            }
            "dead" => {
                let letter = DeadLetter::new(&entry);
                TaskInfo {
                    queue: self.store.name.to_string(),
                    id: task_id(&entry),
                    attempts: letter.attempts.unwrap_or(0),
                    error: letter.error,
                    since: letter.failed_at,
                    dead_letter_id: Some(letter.id),
                    ..self.describe(&entry, TaskState::Dead)
                }
            }
            _ => {
                let deliveries = unsigned(&number)?.try_into().unwrap_or(u32::MAX);
                self.describe_queued(&Entry { deliveries, ..entry }, &detail)
            }
        })
    }

    /// An entry of the queue's stream. `consumer` is empty if nobody has fetched it.
    fn describe_queued(&self, entry: &Entry, consumer: &str) -> TaskInfo {
        let keys = &self.store.keys;
        let state = match consumer {
            _ if consumer.is_empty() || consumer == keys.returned() || consumer == keys.suspects() => {
                TaskState::Waiting
            }
            _ if consumer.starts_with(&keys.waiting_for("")) => TaskState::Unhandled,
            _ => TaskState::Running,
        };
        let host = || Some(consumer.strip_prefix(&keys.group)?.strip_prefix('_')?.rsplit_once('_')?.0);
        let added_ms = entry.id.split('-').next().and_then(|ms| ms.parse().ok());
        TaskInfo {
            since: added_ms.and_then(from_unix_ms),
            host: (state == TaskState::Running).then(|| host().unwrap_or(consumer).to_owned()),
            ..self.describe(entry, state)
        }
    }

    /// What a task's own fields say about it.
    fn describe(&self, entry: &Entry, state: TaskState) -> TaskInfo {
        let message = entry.message().and_then(|message| TaskMessage::parse(message).ok());
        let mut task = TaskInfo {
            queue: self.store.name.to_string(),
            id: entry.task_id().to_owned(),
            state,
            task: task_name(entry),
            idempotency_key: message.as_ref().and_then(|message| message.idempotency_key.clone()),
            expires_at: (message.as_ref().and_then(|message| from_unix_ms(message.expires_at?)))
                .filter(|_| entry.deliveries == 0 && !entry.has_run() && state != TaskState::Dead),
            payload: message.map(|message| message.payload.get().to_owned()),
            headers: entry.headers(),
            attempts: entry.attempt(),
            error: None,
            since: None,
            due: None,
            host: None,
            started: None,
            dead_letter_id: None,
            limit: None,
            limit_key: None,
            waits_for: None,
            batch: entry.tag().batch.map(str::to_owned).or_else(|| Some(entry.finished_batch()?.id)),
            progress: None,
            checkpoint: None,
            // The last delivery of a task that waits again has crashed too.
            crashes: entry
                .counts()
                .crashes
                .saturating_add((state == TaskState::Waiting && entry.deliveries > 0).into()),
            crashed_on: Vec::new(),
        };
        if matches!(state, TaskState::Delayed | TaskState::Dead)
            && let Some(member) = delayed(entry)
            && let Ok(message) = DelayedMessage::parse(&without_cut_payload(member))
        {
            // The set that the group shares with Go can hold the tasks of several queues.
            if !message.belongs_to(&task.queue) {
                task.queue = message.queue.to_string();
            }
            task.payload = DelayedMessage::parse(member).ok().map(|whole| whole.payload.get().to_owned());
            (task.id, task.headers) = (message.id.into_owned(), message.headers);
            task.idempotency_key = message.idempotency_key;
            task.expires_at = message.expires_at.and_then(from_unix_ms);
            task.batch =
                task.headers.remove(Tag::HEADER).and_then(|tag| Some(Tag::parse(&tag).batch?.to_owned()));
        }
        task
    }
}
