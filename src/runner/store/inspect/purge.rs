//! Deleting the tasks of a queue.

use redis::{FromRedisValue, Value};

use super::queue::{InspectedQueue, SETS};
use crate::redis::CallError;
use crate::runner::error::{Error, counted};
use crate::runner::model::{TaskMessage, TaskState};
use crate::runner::store::connection::BoundedConnection;
use crate::runner::store::dead_letters::without_cut_payload;
use crate::runner::store::index::STREAMS;
use crate::runner::store::reply::{bytes, list, malformed};
use crate::runner::store::scripts::Script;

const PURGE: Script = Script(&[STREAMS, SETS, include_str!("../scripts/inspect/purge.lua")]);
const OTHER_GROUPS: Script = Script(&[include_str!("../scripts/other_groups.lua")]);

/// The order in which tasks move, so that one that moves meanwhile is deleted in its next state.
const ORDER: [TaskState; 5] =
    [TaskState::Delayed, TaskState::Failing, TaskState::Waiting, TaskState::Unhandled, TaskState::Dead];

impl InspectedQueue {
    pub(crate) fn purge(
        &self,
        connection: &mut BoundedConnection,
        states: &[TaskState],
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, Error> {
        let mut deleted = 0;
        for state in ORDER.into_iter().filter(|state| states.contains(state)) {
            for key in self.keys_of(state) {
                let result = self.purge_key(connection, state, &key, |count| {
                    deleted += count;
                    progress(deleted);
                });
                result.map_err(|error| {
                    let (queue, tasks) = (&self.store.name, counted(deleted, "task"));
                    Error::call(format!("finish purging queue {queue:?} after deleting {tasks}"), error)
                })?;
            }
        }
        Ok(deleted)
    }

    fn purge_key(
        &self,
        connection: &mut BoundedConnection,
        state: TaskState,
        key: &str,
        mut on_deleted: impl FnMut(u64),
    ) -> Result<(), CallError> {
        let (store, keys) = (&self.store, &self.store.keys);
        let (other_keys, is_shared) = match state {
            TaskState::Delayed => (Vec::new(), false),
            TaskState::Failing => (vec![keys.retries_index(), keys.cancelled()], false),
            TaskState::Dead => {
                let others = connection
                    .send(&keys.stream, &OTHER_GROUPS.eval_with(&[&keys.stream], &[&keys.group]))?;
                (vec![keys.dead_index()], !list(others).ok_or_else(malformed)?.is_empty())
            }
            _ => (vec![keys.stream_index(), keys.cancelled()], !store.options.delete_on_ack),
        };
        let script_keys = Vec::from_iter([key].into_iter().chain(other_keys.iter().map(String::as_str)));
        let name = serde_json::Value::from(&*store.name).to_string();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let mut eval = PURGE.eval(&script_keys);
            eval.arg(state.as_str()).arg(&keys.group).arg(from).arg(u8::from(is_shared)).arg(&name);
            let (next, count, messages): (Value, u64, Vec<Value>) =
                FromRedisValue::from_redis_value(connection.send(key, &eval)?).map_err(|_| malformed())?;
            let lock = |message| TaskMessage::parse(&without_cut_payload(&bytes(message)?)).ok()?.lock();
            let released = Vec::from_iter(messages.into_iter().filter_map(lock))
                .chunks(store.locks_per_call())
                .try_for_each(|locks| store.release_locks(connection, locks).collect::<Result<(), _>>());
            if count > 0 {
                on_deleted(count);
            }
            released?;
            cursor = bytes(next);
        }
        Ok(())
    }
}
