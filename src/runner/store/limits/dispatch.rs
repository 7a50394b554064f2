//! Dispatching tasks that have limits.

use std::iter;

use redis::{Cmd, Value};

use crate::redis::Request;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, FIELD, PreparedTask, millis};
use crate::runner::store::dispatch::{MAX_BYTES_IN_PART, duplicate, entry_id, error_of_later};
use crate::runner::store::pack::Packer;
use crate::runner::store::reply::{list, malformed};
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore, Script, script};

const DISPATCH: Script = script!("limits/dispatch");

/// How many tasks one script adds. The tasks of other keys wait while it runs.
const MAX_TASKS_IN_SCRIPT: usize = 100;

impl QueueStore {
    /// Like [`dispatch`](Self::dispatch). Each script is sent after the one before has succeeded, so that a failure
    /// leaves no gap in the order.
    pub(crate) fn dispatch_limited(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let (mut tasks, mut results) = (tasks.fuse(), Vec::new());
        while let Some(part) = next_part(&mut tasks) {
            let valid = Vec::from_iter(part.iter().flatten().map(|task| (task, &*task.message)));
            let (stream, eval) = (&self.keys.stream, self.keys.add_limited(&valid));
            let reply = match replicas {
                _ if valid.is_empty() => Ok(Value::Nil),
                0 => connection.send(stream, &eval),
                _ => connection
                    .send_durably(connection.call_limit(), &Request::one(stream, &eval), replicas)
                    .swap_remove(0),
            };
            let mut ids = reply.map(|ids| list(ids).unwrap_or_default().into_iter());
            let first = results.len();
            results.extend(part.into_iter().map(|prepared| {
                let lock = prepared?.lock.map(|(lock, _)| lock.name);
                let id = ids
                    .as_mut()
                    .map_err(|error| error.clone())
                    .and_then(|ids| ids.next().ok_or_else(malformed));
                entry_id(task, id)?.ok_or_else(|| duplicate(task, &lock.unwrap_or_default()))
            }));
            if let Some(error) =
                results[first..].iter().find_map(|added| error_of_later(task, added.as_ref().err()?))
            {
                results.extend(iter::repeat_n(Err(error), tasks.by_ref().count()));
            }
        }
        results
    }
}

fn next_part(
    tasks: &mut impl Iterator<Item = Result<PreparedTask, Error>>,
) -> Option<Vec<Result<PreparedTask, Error>>> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    while part.len() < MAX_TASKS_IN_SCRIPT
        && bytes < MAX_BYTES_IN_PART
        && let Some(task) = tasks.next()
    {
        bytes += task.as_ref().map_or(0, |task| task.message.len());
        part.push(task);
    }
    (!part.is_empty()).then_some(part)
}

impl QueueKeys {
    /// The command that adds these tasks with these messages. On a cluster, the caller takes their unique locks.
    pub(crate) fn add_limited(&self, tasks: &[(&PreparedTask, &str)]) -> Cmd {
        let (mut values, mut keys) = (Packer::default(), vec![self.stream.clone()]);
        values.list(tasks.len());
        for (task, message) in tasks {
            let lock = task.lock.as_ref().filter(|_| !self.is_cluster);
            let fields = Vec::from_iter(iter::once((FIELD, *message)).chain(task.headers_field()));
            values.list(if lock.is_some() { 4 } else { 2 }).list(2 * fields.len());
            fields.into_iter().for_each(|(field, value)| _ = values.text(field).text(value));
            values.text(task.lanes.as_str());
            if let Some((lock, lasts)) = lock {
                values.text(&lock.value).text(millis(*lasts).to_string());
                keys.extend(self.lock_keys(&lock.name, lock.scope()));
            }
        }
        self.eval_limits(DISPATCH, &Vec::from_iter(keys.iter().map(String::as_str))).arg(values.0).take()
    }
}
