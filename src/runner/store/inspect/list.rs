//! Listing the tasks in a state: a page at a time, or the first ones of a sorted set.

use base32::Alphabet::Crockford;
use sha1::{Digest, Sha1};

use super::queue::{InspectedQueue, InspectionStore};
use super::row::{ReadStep, Row, read_rows};
use crate::runner::error::Error;
use crate::runner::model::{
    DelayedMessage, DelayedTaskInfo, FailingTask, TaskInfo, TaskMessage, TaskPage, TaskQuery, TaskState,
    due_time,
};
use crate::runner::store::dead::letter::{MAX_BYTES, delayed, task_name};
use crate::runner::store::delayed::sets::{delayed_keys, is_for_other_queue};
use crate::runner::store::limits::inspect::LIST_LIMITED;
use crate::runner::store::reply::lossy;
use crate::runner::store::{QueueStore, Script, Session, script};

const LIST: Script = script!("inspect/list");

/// How many tasks one call reads at most. Fewer come if they are large.
const MAX_STEP: usize = 1000;
/// How many calls one page takes at most.
const MAX_STEPS: usize = 10;
/// How many tasks a call reads when a filter may reject most of them.
const FILTERED_STEP: usize = 500;

/// Where a list of tasks goes on.
#[derive(Default)]
struct ListPosition {
    /// The number of the key, among those that hold the tasks of the state.
    part: u8,
    /// The script's cursor in that key. It is empty at the start.
    cursor: Vec<u8>,
}

impl InspectedQueue<'_> {
    /// Reads one page. It can have fewer tasks than the query asks for, even if there are more.
    pub(crate) fn list(&mut self, query: &TaskQuery) -> Result<TaskPage, Error> {
        // A state can have several keys, such as the delayed sets. They are listed one after another.
        let keys = self.keys_of(query.state);
        let mut position = match &query.cursor {
            Some(text) => self.decode_position(query.state, text)?,
            None => ListPosition::default(),
        };

        let mut tasks = Vec::new();
        for _ in 0..MAX_STEPS {
            let room = query.limit as usize - tasks.len();
            let Some(key) = keys.get(usize::from(position.part)).filter(|_| room > 0) else { break };

            let step = self.read_selected(query, key, &position.cursor, room)?;
            tasks.extend(step.tasks);
            // This key is exhausted, so the list goes on at the start of the next.
            if step.cursor.is_none() {
                position.part += 1;
            }
            position.cursor = step.cursor.unwrap_or_default();
        }
        self.session.history().add_start_times(&mut tasks)?;

        let has_more = usize::from(position.part) < keys.len();
        Ok(TaskPage { tasks, next: has_more.then(|| self.encode_position(query.state, &position)) })
    }

    /// Reads one step of a key, and keeps the tasks that the query selects: at most `room`. The step's cursor is such that
    /// the next one misses no selected task.
    fn read_selected(
        &mut self,
        query: &TaskQuery,
        key: &str,
        cursor: &[u8],
        room: usize,
    ) -> Result<ReadStep, Error> {
        let is_selected = |task: &TaskInfo| query.task.is_none() || task.task == query.task;
        // A filter by task name may reject most tasks, so more are read than there is room for.
        let mut count = if query.task.is_some() { FILTERED_STEP } else { room };
        loop {
            let mut step = self.read_tasks(query.state, key, cursor, count)?;

            // The cursor points behind all that was read, so dropping surplus matches would lose them for the next page.
            // Instead, read again up to the first surplus one. Each repetition reads fewer tasks, so this ends.
            let first_surplus = step.tasks.iter().enumerate().filter(|(_, task)| is_selected(task)).nth(room);
            let Some((tasks_before, _)) = first_surplus else {
                step.tasks.retain(is_selected);
                return Ok(step);
            };
            count = tasks_before;
        }
    }

    /// Reads up to `count` tasks of a key with one call.
    fn read_tasks(
        &mut self,
        state: TaskState,
        key: &str,
        cursor: &[u8],
        count: usize,
    ) -> Result<ReadStep, Error> {
        let Session { store, keys, .. } = self.session;
        let mut eval = match state {
            TaskState::Limited => LIST_LIMITED.eval(&keys.limit_keys().each_ref().map(String::as_str)),
            _ => LIST.eval(&[key]),
        };
        eval.arg(state.as_str()).arg(&keys.group).arg(cursor).arg(count).arg(MAX_BYTES);
        self.read_step(key, &eval)
            .map_err(|error| Error::call(format!("list the {state} tasks of queue {:?}", store.name), error))
    }

    /// The cursor that users get: three bytes of a checksum that ties it to this list, and then the position.
    fn encode_position(&self, state: TaskState, position: &ListPosition) -> String {
        let bytes = [&[position.part], &position.cursor[..]].concat();
        let checksum =
            Sha1::digest([self.session.keys.stream.as_bytes(), state.as_str().as_bytes(), &bytes].concat());
        base32::encode(Crockford, &[&checksum[..3], &bytes].concat())
    }

    /// Fails unless `text` is a cursor of this list.
    fn decode_position(&self, state: TaskState, text: &str) -> Result<ListPosition, Error> {
        if let Some([_, _, _, part, cursor @ ..]) = base32::decode(Crockford, text).as_deref() {
            let position = ListPosition { part: *part, cursor: cursor.to_vec() };
            if self.encode_position(state, &position) == text {
                return Ok(position);
            }
        }
        Err(Error::options(format!(
            "{text:?} is not a cursor for the {state} tasks of queue {:?}; use the one from the previous page",
            self.session.store.name,
        )))
    }
}

/// A sorted set to list from its first task on.
struct SetListing<'a> {
    /// The state of its tasks.
    state: TaskState,
    key: &'a str,
    /// The length at which values are cut.
    max_bytes: usize,
}

impl InspectionStore<'_> {
    /// Reads at most `limit` delayed tasks, the one that is due first at the beginning.
    pub(crate) fn list_delayed(&mut self, limit: u32) -> Result<Vec<DelayedTaskInfo>, Error> {
        let store = self.session.store;
        let mut found = Vec::new();
        for key in delayed_keys(store, &self.session.registry().read()?) {
            // In effect no limit: a delayed task is cancelled by its whole member, so that must not be cut.
            let set = SetListing { state: TaskState::Delayed, key: &key, max_bytes: u32::MAX as usize / 2 };
            found.extend(self.first_rows(&set, limit, |row| delayed_info(store, row))?);
        }

        found.sort_by_key(|task| (task.due.is_none(), task.due));
        found.truncate(limit as usize);
        Ok(found)
    }

    /// Reads at most `limit` failed tasks, the one that is due first at the beginning.
    pub(crate) fn list_failing(&mut self, limit: u32) -> Result<Vec<FailingTask>, Error> {
        let set =
            SetListing { state: TaskState::Failing, key: &self.session.keys.retries(), max_bytes: MAX_BYTES };
        self.first_rows(&set, limit, failing_info)
    }

    /// Reads the set's rows from its start, until `select` has accepted `limit` of them or the set ends.
    fn first_rows<T>(
        &mut self,
        set: &SetListing<'_>,
        limit: u32,
        select: impl Fn(&Row) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        let SetListing { state, key, max_bytes } = *set;
        let limit = limit as usize;
        let mut found = Vec::new();
        let mut cursor = Some(Vec::new());

        while let Some(from) = cursor.filter(|_| found.len() < limit) {
            let mut eval = LIST.eval_with(&[key], &[state.as_str(), &self.session.keys.group]);
            eval.arg(from).arg((limit - found.len()).min(MAX_STEP)).arg(max_bytes);
            let step = read_rows(&mut self.session, key, &eval)
                .map_err(|error| Error::call(format!("read the {state} tasks in {key:?}"), error))?;

            found.extend(step.rows.iter().filter_map(&select));
            cursor = step.cursor;
        }
        Ok(found)
    }
}

/// `None` for a task of another queue.
fn delayed_info(store: &QueueStore, row: &Row) -> Option<DelayedTaskInfo> {
    let member = delayed(&row.entry).filter(|member| !is_for_other_queue(store, member))?;
    let message = DelayedMessage::parse(member).ok();
    Some(DelayedTaskInfo {
        task: message.as_ref().map(|message| message.task.to_string()),
        id: message.as_ref().map(|message| message.id.to_string()),
        due: row.score().and_then(due_time),
        payload: message.as_ref().map(|message| message.payload.get().to_owned()),
        entry: lossy(member),
    })
}

/// `None` if the row has no score, which for a retry is its due time in Unix ms.
fn failing_info(row: &Row) -> Option<FailingTask> {
    let message = row.entry.message().and_then(|message| TaskMessage::parse(message).ok());
    Some(FailingTask {
        id: row.entry.id.to_string(),
        task: task_name(&row.entry),
        attempts: row.entry.attempt(),
        error: row.detail.clone(),
        due: due_time(row.score()? / 1000.0),
        payload: message.map(|message| message.payload.get().to_owned()),
    })
}
