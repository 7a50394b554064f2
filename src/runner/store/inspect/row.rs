//! Decoding the tasks that the scripts return.
//!
//! A *lane* is the state of one limit, or of one key of a limit per key. A task is held back in a lane that has no room.
//! A *member* is a delayed task as its sorted set stores it. The scripts cut long values, so a message may lack its end.

use redis::{Cmd, Value};

use super::queue::InspectedQueue;
use crate::base::{from_unix_ms, from_unix_us};
use crate::redis::CallError;
use crate::runner::model::{
    DeadLetter, DelayedMessage, Entry, LaneList, Tag, TaskInfo, TaskMessage, TaskState, due_time,
};
use crate::runner::store::Session;
use crate::runner::store::dead::letter::{delayed, task_id, task_name, without_cut_payload};
use crate::runner::store::limits::inspect::parse_limit;
use crate::runner::store::reply::{array, bytes, decode, lossy, malformed, text, unsigned};

/// `[kind, entry, consumer, deliveries]` from a stream, `[kind, entry, error, score]` from a sorted set, or
/// `[kind, entry, lane, [limit, latest task, postponed until]]` for a task that is held back.
pub(super) struct Row {
    /// `delayed`, `failing`, `limited` or `dead`. Any other kind is an entry of the queue's stream.
    kind: String,
    pub(super) entry: Entry,
    /// The consumer, the error or the lane, depending on the kind.
    pub(super) detail: String,
    /// The deliveries, the score or the lane's three values, depending on the kind.
    extra: Value,
}

impl Row {
    fn parse(row: Value) -> Option<Self> {
        let [kind, entry, detail, extra] = array(row)?;
        let entry = Entry { deliveries: 0, ..Entry::from_value(entry)? };
        Some(Self { kind: text(&kind)?.to_owned(), entry, detail: lossy(&bytes(detail)?), extra })
    }

    /// The due time in a row from a sorted set: Unix seconds for a delayed task, and Unix ms for a failing one.
    pub(super) fn score(&self) -> Option<f64> {
        text(&self.extra)?.parse().ok()
    }
}

/// The rows that one call of a script has read.
pub(super) struct RowStep {
    /// `None` at the end.
    pub(super) cursor: Option<Vec<u8>>,
    pub(super) rows: Vec<Row>,
}

/// The same rows as tasks.
pub(super) struct ReadStep {
    /// `None` at the end.
    pub(super) cursor: Option<Vec<u8>>,
    pub(super) tasks: Vec<TaskInfo>,
}

/// Runs a script that returns a cursor and rows.
pub(super) fn read_rows(session: &mut Session<'_>, key: &str, eval: &Cmd) -> Result<RowStep, CallError> {
    RowStep::decode(session.send(key, eval)?)
}

impl RowStep {
    pub(super) fn decode(reply: Value) -> Result<Self, CallError> {
        let (cursor, rows): (Value, Vec<Value>) = decode(reply)?;
        let rows = Option::from_iter(rows.into_iter().map(Row::parse)).ok_or_else(malformed)?;
        Ok(Self { cursor: bytes(cursor), rows })
    }
}

impl InspectedQueue<'_> {
    /// Like [`read_rows`], for the tasks of this queue. The set that the group shares can also have those of others.
    pub(super) fn read_step(&mut self, key: &str, eval: &Cmd) -> Result<ReadStep, CallError> {
        let step = read_rows(&mut self.session, key, eval)?;
        self.decode_step(step)
    }

    pub(super) fn decode_step(&self, step: RowStep) -> Result<ReadStep, CallError> {
        let RowStep { cursor, rows } = step;
        let tasks = Option::from_iter(rows.into_iter().map(|row| self.decode_row(row)));

        let mut tasks: Vec<TaskInfo> = tasks.ok_or_else(malformed)?;
        tasks.retain(|task| task.queue == *self.session.store.name);
        Ok(ReadStep { cursor, tasks })
    }

    /// `None` if the row does not fit its kind.
    fn decode_row(&self, row: Row) -> Option<TaskInfo> {
        match &*row.kind {
            "delayed" => Some(TaskInfo {
                due: due_time(row.score()?),
                ..self.describe(&row.entry, TaskState::Delayed)
            }),
            "failing" => Some(TaskInfo {
                due: due_time(row.score()? / 1000.0),
                error: Some(row.detail),
                ..self.describe(&row.entry, TaskState::Failing)
            }),
            "limited" => self.describe_limited(row),
            "dead" => Some(self.describe_dead(&row.entry)),
            _ => {
                let deliveries = unsigned(&row.extra)?.try_into().unwrap_or(u32::MAX);
                Some(self.describe_queued(&Entry { deliveries, ..row.entry }, &row.detail))
            }
        }
    }

    /// A task that a limit holds back. Under a limit of one at a time, it waits for the task that the lane admitted last.
    /// `None` if the row lacks the lane's three values.
    fn describe_limited(&self, row: Row) -> Option<TaskInfo> {
        let lane = &row.detail;
        let [limit, latest_task, postponed_until] = array(row.extra)?;
        let limit = parse_limit(lane, &limit);
        let no_consumer = "";
        let is_one_at_a_time = limit.as_ref().is_some_and(|limit| limit.count == 1 && limit.period.is_none());
        let is_per_key = limit.as_ref().is_some_and(|limit| limit.per_key);

        Some(TaskInfo {
            state: TaskState::Limited,
            limit,
            // The name of a lane contains its key.
            limit_key: LaneList::key_of(lane).filter(|_| is_per_key),
            waits_for: text(&latest_task).filter(|_| is_one_at_a_time).map(str::to_owned),
            due: unsigned(&postponed_until).and_then(from_unix_us),
            ..self.describe_queued(&row.entry, no_consumer)
        })
    }

    /// A dead letter, as its task: with the task's id, and the attempts, error and time of its last failure.
    fn describe_dead(&self, entry: &Entry) -> TaskInfo {
        let letter = DeadLetter::new(entry);
        TaskInfo {
            queue: self.session.store.name.to_string(),
            id: task_id(entry),
            attempts: letter.attempts.unwrap_or(0),
            error: letter.error,
            since: letter.failed_at,
            dead_letter_id: Some(letter.id),
            ..self.describe(entry, TaskState::Dead)
        }
    }

    /// An entry of the queue's stream. `consumer` is empty if nobody has fetched it.
    fn describe_queued(&self, entry: &Entry, consumer: &str) -> TaskInfo {
        let keys = self.session.keys;
        // Some consumers are not instances. They only hold entries: those that were handed back, those that are suspected
        // of a crash and wait for their turn, and for each task name those that no instance has a handler for.
        let state = if consumer.is_empty() || consumer == keys.returned() || consumer == keys.suspects() {
            TaskState::Waiting
        } else if consumer.starts_with(&keys.waiting_for("")) {
            TaskState::Unhandled
        } else {
            TaskState::Running
        };

        // An instance's consumers are called `<group>_<host>_<number>`.
        let host = || Some(consumer.strip_prefix(&keys.group)?.strip_prefix('_')?.rsplit_once('_')?.0);
        let added_ms = entry.id.split('-').next().and_then(|ms| ms.parse().ok());
        TaskInfo {
            since: added_ms.and_then(from_unix_ms),
            host: (state == TaskState::Running).then(|| host().unwrap_or(consumer).to_owned()),
            ..self.describe(entry, state)
        }
    }

    /// What a task's own fields say about it. The callers fill in what depends on where it is stored.
    fn describe(&self, entry: &Entry, state: TaskState) -> TaskInfo {
        let message = entry.message().and_then(|message| TaskMessage::parse(message).ok());
        // The expiry is a deadline for the first start, so it no longer applies after that.
        let can_expire = entry.deliveries == 0 && !entry.has_run() && state != TaskState::Dead;
        // A waiting task with a counted delivery was on an instance that died. Its stored crashes do not include that one
        // yet.
        let has_just_crashed = state == TaskState::Waiting && entry.deliveries > 0;

        let mut task = TaskInfo {
            queue: self.session.store.name.to_string(),
            id: entry.task_id().to_owned(),
            state,
            task: task_name(entry),
            idempotency_key: message.as_ref().and_then(|message| message.idempotency_key.clone()),
            expires_at: message
                .as_ref()
                .filter(|_| can_expire)
                .and_then(|message| from_unix_ms(message.expires_at?)),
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
            // The batch that it is a member of, or else the one whose final task it is.
            batch: entry.tag().batch.map(str::to_owned).or_else(|| Some(entry.finished_batch()?.id)),
            progress: None,
            checkpoint: None,
            crashes: entry.counts().crashes.saturating_add(has_just_crashed.into()),
            crashed_on: Vec::new(),
        };
        // A delayed task, or the dead letter of one that never reached the stream, has a member instead of a message.
        if matches!(state, TaskState::Delayed | TaskState::Dead)
            && let Some(member) = delayed(entry)
        {
            describe_delayed(&mut task, member);
        }
        task
    }
}

/// Fills a task in from its member of a delayed set, if that can be read.
fn describe_delayed(task: &mut TaskInfo, member: &[u8]) {
    // A member that was cut is no valid JSON until its payload is dropped.
    let parsable = without_cut_payload(member);
    let Ok(message) = DelayedMessage::parse(&parsable) else { return };

    // The set that the group shares with Go can hold the tasks of several queues.
    if !message.belongs_to(&task.queue) {
        task.queue = message.queue.to_string();
    }
    task.id = message.id.into_owned();
    // A payload that was cut is left out.
    task.payload = DelayedMessage::parse(member).ok().map(|whole| whole.payload.get().to_owned());
    task.idempotency_key = message.idempotency_key;
    task.expires_at = message.expires_at.and_then(from_unix_ms);

    // The tag is an internal header that names the task's batch, and users must not see it.
    task.headers = message.headers;
    task.batch = task.headers.remove(Tag::HEADER).and_then(|tag| Some(Tag::parse(&tag).batch?.to_owned()));
}
