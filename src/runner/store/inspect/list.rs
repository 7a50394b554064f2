//! Listing the tasks in a state: a page at a time, or the first ones of a sorted set.

use base32::Alphabet::Crockford;
use sha1::{Digest, Sha1};

use super::queue::{InspectedQueue, InspectionStore};
use super::row::{Row, read_rows};
use crate::runner::error::Error;
use crate::runner::model::{
    DelayedMessage, DelayedTaskInfo, FailingTask, TaskMessage, TaskPage, TaskQuery, TaskState, due_time,
};
use crate::runner::store::dead::letter::{MAX_BYTES, delayed, task_name};
use crate::runner::store::delayed::sets::{delayed_keys, is_for_other_queue};
use crate::runner::store::limits::inspect::LIST_LIMITED;
use crate::runner::store::reply::lossy;
use crate::runner::store::{BoundedConnection, Script, script};

const LIST: Script = script!("inspect/list");

/// How many tasks one call reads at most. Fewer come if they are large.
const MAX_STEP: usize = 1000;
/// How many calls one page takes at most.
const MAX_STEPS: usize = 10;
/// How many tasks a call reads when a filter may reject most of them.
const FILTERED_STEP: usize = 500;

impl InspectedQueue {
    pub(crate) fn list(
        &self,
        connection: &mut BoundedConnection,
        query: &TaskQuery,
    ) -> Result<TaskPage, Error> {
        let (state, keys) = (query.state, self.keys_of(query.state));
        let (mut part, mut cursor) = match &query.cursor {
            Some(text) => self.decode_cursor(state, text)?,
            None => (0, Vec::new()),
        };
        let (mut tasks, limit) = (Vec::new(), query.limit as usize);
        for _ in 0..MAX_STEPS {
            let room = limit - tasks.len();
            let Some(key) = keys.get(usize::from(part)).filter(|_| room > 0) else { break };
            let mut read = |count: usize| {
                let mut eval = match state {
                    TaskState::Limited => {
                        LIST_LIMITED.eval(&self.store.keys.limit_keys().each_ref().map(String::as_str))
                    }
                    _ => LIST.eval(&[key]),
                };
                eval.arg(state.as_str()).arg(&self.store.keys.group).arg(&cursor).arg(count).arg(MAX_BYTES);
                let action = || format!("list the {state} tasks of queue {:?}", self.store.name);
                self.read_step(connection, key, &eval).map_err(|error| Error::call(action(), error))
            };
            let is_selected = |name: &Option<String>| query.task.is_none() || *name == query.task;
            let mut step = read(if query.task.is_some() { FILTERED_STEP } else { room })?;
            // With too many matches, the step is repeated up to the first surplus one, to get the cursor there. Each
            // repetition reads fewer tasks.
            while let Some(surplus) =
                (0..step.tasks.len()).filter(|at| is_selected(&step.tasks[*at].task)).nth(room)
            {
                step = read(surplus)?;
            }
            tasks.extend(step.tasks.into_iter().filter(|task| is_selected(&task.task)));
            (part, cursor) = step.cursor.map_or((part + 1, Vec::new()), |cursor| (part, cursor));
        }
        self.store.session(connection).history().add_start_times(&mut tasks)?;
        let next = (usize::from(part) < keys.len()).then(|| self.encode_cursor(state, part, &cursor));
        Ok(TaskPage { tasks, next })
    }

    /// A checksum that ties the cursor to this list, the number of the key, and the script's cursor.
    fn encode_cursor(&self, state: TaskState, part: u8, cursor: &[u8]) -> String {
        let sum = Sha1::digest(
            [self.store.keys.stream.as_bytes(), state.as_str().as_bytes(), &[part], cursor].concat(),
        );
        base32::encode(Crockford, &[&sum[..3], &[part], cursor].concat())
    }

    fn decode_cursor(&self, state: TaskState, text: &str) -> Result<(u8, Vec<u8>), Error> {
        match base32::decode(Crockford, text).as_deref() {
            Some([_, _, _, part, cursor @ ..]) if self.encode_cursor(state, *part, cursor) == text => {
                Ok((*part, cursor.to_vec()))
            }
            _ => Err(Error::options(format!(
                "{text:?} is not a cursor for the {state} tasks of queue {:?}; use the one from the previous page",
                self.store.name,
            ))),
        }
    }
}

impl InspectionStore<'_> {
    /// Reads at most `limit` delayed tasks, the one that is due first at the beginning.
    pub(crate) fn list_delayed(&mut self, limit: u32) -> Result<Vec<DelayedTaskInfo>, Error> {
        let mut found = Vec::new();
        for key in delayed_keys(self.session.store, &self.session.registry().read()?) {
            // A cut entry could not be cancelled.
            found.extend(self.first_rows(("delayed", &key), limit, u32::MAX as usize / 2, |row| {
                let member =
                    delayed(&row.entry).filter(|member| !is_for_other_queue(self.session.store, member))?;
                let read = DelayedMessage::parse(member).ok();
                Some(DelayedTaskInfo {
                    task: read.as_ref().map(|read| read.task.to_string()),
                    id: read.as_ref().map(|read| read.id.to_string()),
                    due: row.score().and_then(due_time),
                    payload: read.as_ref().map(|read| read.payload.get().to_owned()),
                    entry: lossy(member),
                })
            })?);
        }
        found.sort_by_key(|task| (task.due.is_none(), task.due));
        found.truncate(limit as usize);
        Ok(found)
    }

    /// Reads at most `limit` failed tasks, the one that is due first at the beginning.
    pub(crate) fn list_failing(&mut self, limit: u32) -> Result<Vec<FailingTask>, Error> {
        self.first_rows(("failing", &self.session.keys.retries()), limit, MAX_BYTES, |row| {
            let message = row.entry.message().and_then(|message| TaskMessage::parse(message).ok());
            Some(FailingTask {
                id: row.entry.id.to_string(),
                task: task_name(&row.entry),
                attempts: row.entry.attempt(),
                error: row.detail.clone(),
                due: due_time(row.score()? / 1000.0),
                payload: message.map(|message| message.payload.get().to_owned()),
            })
        })
    }

    /// Reads rows, with their values cut at `longest` bytes, until `select` has accepted `limit` of them.
    fn first_rows<T>(
        &mut self,
        (state, key): (&str, &str),
        limit: u32,
        longest: usize,
        select: impl Fn(&Row) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        let (mut found, mut cursor, limit) = (Vec::new(), Some(Vec::new()), limit as usize);
        while let Some(from) = cursor.filter(|_| found.len() < limit) {
            let mut eval = LIST.eval_with(&[key], &[state, &self.session.keys.group]);
            eval.arg(from).arg((limit - found.len()).min(MAX_STEP)).arg(longest);
            let failed = |error| Error::call(format!("read the {state} tasks in {key:?}"), error);
            let rows;
            (cursor, rows) = read_rows(self.session.connection, key, &eval).map_err(failed)?;
            found.extend(rows.iter().filter_map(&select));
        }
        Ok(found)
    }
}
