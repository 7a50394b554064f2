//! Turning a delayed task into an entry of the stream.
//!
//! A task's *declaration* is its options as this instance knows them. The producer may have had others, or this instance none.
//! A *workflow* task is a follow-up of another task, or a member of a batch, which counts its members as they end.

use std::time::Duration;

use sha1::{Digest, Sha1};

use super::moves::MoveTarget;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, DelayedMessage, Retried, Task, TaskMessage, TasksByName, UniqueLock};

/// The values of an entry's fields besides its message.
#[derive(Default)]
pub(crate) struct EntryFields {
    pub(crate) retry: String,
    /// Empty if there are none.
    pub(crate) headers: String,
}

impl EntryFields {
    pub(crate) fn of(delayed: &DelayedMessage<'_>) -> Self {
        // Spaces separate the parts of the field, and another producer's id can be any text.
        let retry = Retried { first_id: &delayed.id.replace(' ', "_"), attempts: 0, group: "" }.to_field();
        let headers = (!delayed.headers.is_empty()).then(|| serde_json::json!(delayed.headers).to_string());
        Self { retry, headers: headers.unwrap_or_default() }
    }
}

/// Writes the message with which a delayed task enters this stream, and finds the lock that it needs. `entry` is its member
/// of the set, and `tasks` has those that are declared here. It may call the user's closure for a unique key.
pub(crate) fn plan_task(
    stream: &str,
    tasks: &TasksByName<AnyTask>,
    delayed: &DelayedMessage<'_>,
    entry: &[u8],
    is_workflow: bool,
) -> Result<MoveTarget, Error> {
    let stored_lock = delayed.lock.as_ref().map(|(name, ms)| (name.clone(), Duration::from_millis(ms.get())));

    // Chooses the task's options and its lock, a name and a duration.
    let undeclared;
    let mut needs_lock = delayed.needs_lock;
    let (task, lock) = match tasks.get(&*delayed.task) {
        // In a workflow, a declaration applies only if it agrees with the entry on whether the task is unique. The entry's
        // lock is kept: computing one could fail in the user's closure, and the task's batch would then never count it.
        Some(task) if is_workflow && task.is_unique() == stored_lock.is_some() => (task, stored_lock),
        // Elsewhere the declaration also decides on the lock, unless that would drop the one that the entry has.
        Some(task) if !is_workflow && (task.is_unique() || stored_lock.is_none()) => {
            match task.lock(delayed.payload) {
                // Another version of the program may read the payload.
                Err(error) if error.kind() == ErrorKind::Payload => {
                    needs_lock = true;
                    (task, stored_lock)
                }
                lock => (task, lock?),
            }
        }
        // No declaration applies, so the task gets the default options and the entry's lock.
        _ => {
            undeclared = undeclared_task(&delayed.task, stored_lock.as_ref().map(|(_, lasts)| *lasts))?;
            (&undeclared, stored_lock)
        }
    };

    // The lock's value is made from the entry, so that every later attempt recognises it.
    let new_lock = |name| UniqueLock::new(stream, &delayed.task, name, &Sha1::digest(entry));
    let lock = lock.map(|(name, lasts)| (new_lock(name), lasts));
    let name_and_value = lock.as_ref().map(|(lock, _)| (lock.name.as_str(), lock.value.as_str()));
    let declared = task.message(name_and_value, delayed.payload);
    let mut message = TaskMessage {
        idempotency_key: delayed.idempotency_key.clone(),
        expires_at: delayed.expires_at,
        max_retries: delayed.max_retries.or(declared.max_retries),
        timeout_ms: delayed.timeout_ms.or(declared.timeout_ms),
        ..declared
    };
    // This instance cannot name the lock, so the worker takes it.
    if needs_lock && lock.is_none() {
        message.owe_lock(&new_lock(String::new()).value);
    }
    Ok(MoveTarget::Stream { message: message.to_json(), lock })
}

/// A task with the default options, and with a lock if its entry says how long that lasts.
fn undeclared_task(name: &str, lock_lasts: Option<Duration>) -> Result<AnyTask, Error> {
    let task = Task::<()>::new(name);
    let Some(lasts) = lock_lasts else { return Ok(task.into()) };

    let task = AnyTask::from(task.unique(lasts));
    task.check()?;
    Ok(task)
}
