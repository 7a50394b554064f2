//! Dispatching a unique task on a cluster.

use super::{dispatching, duplicate, entry_id};
use crate::clock::Instant;
use crate::redis::{CallError, Outcome, Request};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, PreparedTask};
use crate::runner::store::locks::LockRequest;
use crate::runner::store::reply::malformed;
use crate::runner::store::{BoundedConnection, QueueKeys};

/// Takes the lock of a unique task and adds its message, on a cluster, where they can be on different nodes. If the process
/// dies in between, the lock stays until it expires.
pub(super) fn add_unique_on_cluster(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    replicas: u32,
    task: &AnyTask,
    prepared: &PreparedTask,
) -> Result<String, Error> {
    let (lock, lasts) = prepared.lock.as_ref().expect("a unique task has a lock");
    let deadline = Instant::now() + connection.call_limit();
    // Each step leaves time for those after it.
    let quarters = |count: u32| deadline.saturating_duration_since(Instant::now()) / 4 * count;
    let lock_keys = keys.lock_keys(&lock.name, lock.scope());
    let request =
        LockRequest { keys: lock_keys, value: &lock.value, lasts: *lasts, ignores_maxmemory: false };
    let is_unknown = |error: &CallError| error.outcome() == Outcome::Unknown;
    let mut taken = request.take(connection, quarters(2));
    let may_be_taken = taken.as_ref().is_err_and(is_unknown);
    if may_be_taken {
        // If the first attempt has taken the lock, the script recognises its value.
        taken = request.take(connection, quarters(2));
    }
    let message = match taken {
        Ok(None) => return Err(duplicate(task, &lock.name)),
        Ok(Some(taken)) => taken.lock.put_into(&prepared.message),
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
    let add = match prepared.lanes.is_empty() {
        true => prepared.xadd(&keys.stream, &message),
        false => keys.add_limited(&[(prepared, &message)]),
    };
    let add = Request::one(&keys.stream, &add);
    let added = connection.send_durably(quarters(3), &add, replicas).swap_remove(0);
    if added.as_ref().is_err_and(|error| !is_unknown(error)) {
        // If this fails, the lock expires.
        request.release(connection, quarters(4)).ok();
    }
    entry_id(task, added)?.ok_or_else(|| Error::call(dispatching(task), malformed()))
}
