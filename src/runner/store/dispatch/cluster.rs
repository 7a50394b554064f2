//! Dispatching a unique task on a cluster.

use redis::Value;

use super::parts::{PartSender, error_of_later, is_unknown};
use super::{duplicate, entry_id};
use crate::clock::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, Fingerprint, PreparedTask};
use crate::runner::store::locks::LockRequest;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const RECALL: Script = script!("dispatch/recall");

impl QueueStore {
    pub(super) fn dispatch_unique_on_cluster(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let mut failed: Option<Error> = None;
        let add_one = |prepared: Result<PreparedTask, Error>| {
            failed.clone().map_or(Ok(()), Err)?;
            let added = self.lock_and_add(connection, replicas, task, prepared?);
            failed = added.as_ref().err().and_then(|error| error_of_later(task, error));
            added
        };
        tasks.map(add_one).collect()
    }

    /// The lock and the stream can be on different nodes. If the process dies in between, the lock stays until it expires.
    fn lock_and_add(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        mut prepared: PreparedTask,
    ) -> Result<String, Error> {
        let (keys, (lock, lasts)) = (&self.keys, &prepared.lock.take().expect("a unique task has a lock"));
        let has_key = prepared.fingerprint.is_some();
        let deadline = Instant::now() + connection.call_limit() * (1 + u32::from(has_key));
        // Each step leaves time for those after it.
        let quarters = |count: u32| deadline.saturating_duration_since(Instant::now()) / 4 * count;
        let recall = |connection: &mut BoundedConnection, fingerprint: Option<Fingerprint>| {
            let (sent, _) = keys.idempotency_keys([fingerprint]);
            let script = |_: &[()]| RECALL.eval(&[&sent[0], &sent[1]]);
            let send = |connection: &mut BoundedConnection| {
                PartSender::new(connection, replicas, &keys.stream).send_repeating(
                    &[()],
                    1,
                    |()| true,
                    script,
                )
            };
            let first =
                fingerprint.map(|_| connection.until(Instant::now() + quarters(2), send).swap_remove(0));
            first.filter(|first| !matches!(first, Ok(Value::Nil)))
        };
        // Otherwise the first task's lock would make its repeat a duplicate.
        if let Some(first) = recall(connection, prepared.fingerprint) {
            return entry_id(task, &prepared, first);
        }
        let lock_keys = keys.lock_keys(&lock.name, lock.scope());
        let request =
            LockRequest { keys: lock_keys, value: &lock.value, lasts: *lasts, ignores_maxmemory: false };
        let mut taken = request.take(connection, quarters(2));
        let may_be_taken = taken.as_ref().is_err_and(|error: &CallError| error.outcome() == Outcome::Unknown);
        if may_be_taken {
            // If the first attempt has taken the lock, the script recognises its value.
            taken = request.take(connection, quarters(2));
        }
        // Another producer may have sent the same key meanwhile. No task would then release this lock.
        if let Some(first) = recall(connection, prepared.fingerprint.filter(|_| taken.is_ok())) {
            request.release(connection, quarters(4)).ok();
            return entry_id(task, &prepared, first);
        }
        prepared.message = match taken {
            Ok(None) => return Err(duplicate(task, &lock.name)),
            Ok(Some(taken)) => taken.lock.put_into(&prepared.message).into_owned(),
            Err(error) => {
                let (task, lock) = (task.name(), &lock.name);
                let mut action = format!("take the lock {lock:?}, so task {task:?} was not dispatched");
                if may_be_taken && request.release(connection, quarters(4)).is_err() {
                    action.push_str(&format!("; the lock may be held until it expires, in {lasts:?}"));
                }
                // Whether or not the lock is taken, the task was not added.
                return Err(Error::call(action, error.with_outcome(Outcome::NotSent)));
            }
        };
        let add = |connection: &mut BoundedConnection| {
            self.send_by_rules(&mut PartSender::new(connection, replicas, &keys.stream), &[&prepared], 1)
        };
        let added = connection.until(Instant::now() + quarters(3), add).swap_remove(0);
        if added.is_err() && !is_unknown(&added) {
            // If this fails, the lock expires.
            request.release(connection, quarters(4)).ok();
        }
        entry_id(task, &prepared, added)
    }
}
