//! Listing the tasks in a state, a page at a time.

use base32::Alphabet::Crockford;
use sha1::{Digest, Sha1};

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::model::{TaskPage, TaskQuery, TaskState};
use crate::runner::store::limits::inspect::LIST_LIMITED;
use crate::runner::store::{BoundedConnection, Script, script};

const LIST: Script = script!("inspect/list");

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
                    TaskState::Limited => self.store.keys.eval_limits(LIST_LIMITED, &[key]),
                    _ => LIST.eval(&[key]),
                };
                eval.arg(state.as_str()).arg(&self.store.keys.group).arg(&cursor).arg(count);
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
