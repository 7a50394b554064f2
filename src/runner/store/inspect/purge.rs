//! Deleting the tasks of a queue.

use redis::{FromRedisValue, Value};

use super::queue::InspectedQueue;
use crate::clock::Instant;
use crate::redis::CallError;
use crate::runner::error::{Error, counted};
use crate::runner::model::{TaskMessage, TaskState, UniqueLock};
use crate::runner::store::dead::letter::without_cut_payload;
use crate::runner::store::fetch::OTHER_GROUPS;
use crate::runner::store::limits::inspect::PURGE_LIMITED;
use crate::runner::store::reply::{bytes, list, malformed};
use crate::runner::store::script::id_seed;
use crate::runner::store::{BoundedConnection, Script, script};

const PURGE: Script = script!("inspect/purge");

/// For how many call limits a step keeps releasing locks despite failures.
const RELEASE_CALL_LIMITS: u32 = 10;
/// The order in which tasks move, so that one that moves meanwhile is deleted in its next state.
const ORDER: [TaskState; 6] = [
    TaskState::Delayed,
    TaskState::Limited,
    TaskState::Failing,
    TaskState::Waiting,
    TaskState::Unhandled,
    TaskState::Dead,
];

impl InspectedQueue {
    pub(crate) fn purge(
        &self,
        connection: &mut BoundedConnection,
        states: &[TaskState],
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, Error> {
        let (store, keys) = (&self.store, &self.store.keys);
        let others = connection.send(&keys.stream, &OTHER_GROUPS.eval_with(&[&keys.stream], &[&keys.group]));
        let others = others.and_then(|others| list(others).ok_or_else(malformed));
        let is_shared =
            !others.map_err(|error| Error::call(format!("purge queue {:?}", store.name), error))?.is_empty();
        if is_shared && states.contains(&TaskState::Waiting) && !store.read_backlog(connection)?.has_group {
            return Err(Error::options(format!(
                "queue {:?} was not purged: other groups use it, and group {:?} has never read it; check both names",
                store.name, keys.group,
            )));
        }
        let mut deleted = 0;
        for state in ORDER.into_iter().filter(|state| states.contains(state)) {
            for key in self.keys_of(state) {
                let result = self.purge_key(connection, state, &key, is_shared, |count| {
                    deleted += count;
                    progress(deleted);
                });
                result.map_err(|error| {
                    let (queue, tasks) = (&self.store.name, counted(deleted, "task"));
                    Error::call(format!("finish purging queue {queue:?} after deleting {tasks}"), error)
                        .and("; the unique locks of the last step may stay until they expire")
                })?;
            }
        }
        store.forward_for_client(connection);
        Ok(deleted)
    }

    /// Goes on after a failure, since the tasks are gone and other cluster nodes may work. Returns the first error.
    fn release_all(&self, connection: &mut BoundedConnection, locks: &[UniqueLock]) -> Result<(), CallError> {
        let (mut result, end) = (Ok(()), Instant::now() + connection.call_limit() * RELEASE_CALL_LIMITS);
        for locks in locks.chunks(self.store.locks_per_call()) {
            result = result.and(self.store.release_locks(connection, locks).collect());
            if result.is_err() && Instant::now() >= end {
                break;
            }
        }
        result
    }

    fn purge_key(
        &self,
        connection: &mut BoundedConnection,
        state: TaskState,
        key: &str,
        is_shared: bool,
        mut on_deleted: impl FnMut(u64),
    ) -> Result<(), CallError> {
        let (store, keys) = (&self.store, &self.store.keys);
        let (other_keys, keeps) = match state {
            TaskState::Delayed => (Vec::new(), self.has_other_main && key == keys.delayed),
            TaskState::Limited => (Vec::new(), false),
            TaskState::Failing => (vec![keys.retries_index(), keys.cancelled()], false),
            TaskState::Dead => (vec![keys.dead_index()], is_shared),
            // Runners that delete what they acknowledge would never remove skipped entries.
            _ => (
                vec![keys.stream_index(), keys.cancelled()],
                !store.options.delete_on_ack || (is_shared && !self.has_registered_options),
            ),
        };
        let script_keys = Vec::from_iter([key].into_iter().chain(other_keys.iter().map(String::as_str)));
        let name = serde_json::Value::from(&*store.name).to_string();
        let script = if state == TaskState::Limited { PURGE_LIMITED } else { PURGE };
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            // The other keys can be in other slots, and nothing follows from deleting their tasks.
            let ends_tasks = state != TaskState::Dead && key != keys.delayed;
            let mut eval = if ends_tasks {
                keys.eval_ending(script, &script_keys)
            } else {
                PURGE.eval_with(&script_keys, &[id_seed()])
            };
            eval.arg(state.as_str()).arg(&keys.group).arg(from).arg(u8::from(keeps)).arg(&name);
            let (next, count, messages): (Value, u64, Vec<Value>) =
                FromRedisValue::from_redis_value(connection.send(key, &eval)?).map_err(|_| malformed())?;
            let lock = |message| TaskMessage::parse(&without_cut_payload(&bytes(message)?)).ok()?.lock();
            let released =
                self.release_all(connection, &Vec::from_iter(messages.into_iter().filter_map(lock)));
            if count > 0 {
                on_deleted(count);
            }
            released?;
            cursor = bytes(next);
        }
        Ok(())
    }
}
