//! Turning a delayed task into an entry of the stream.

use std::time::Duration;

use sha1::{Digest, Sha1};

use super::due::MoveTarget;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedMessage, Retried, Task, TaskMessage, TasksByName, UniqueLock};

/// The values of the fields `retry` and `headers`. The second is empty if there are none.
pub(crate) fn entry_fields(delayed: &DelayedMessage<'_>) -> (String, String) {
    // Spaces separate the parts of the field, and another producer's id can be any text.
    let retry = Retried { first_id: &delayed.id.replace(' ', "_"), attempts: 0, group: "" }.to_field();
    let headers = (!delayed.headers.is_empty()).then(|| serde_json::json!(delayed.headers).to_string());
    (retry, headers.unwrap_or_default())
}

pub(crate) fn plan_task(
    stream: &str,
    tasks: &TasksByName<AnyTask>,
    delayed: &DelayedMessage<'_>,
    entry: &[u8],
    is_workflow: bool,
) -> Result<MoveTarget, Error> {
    // A task that is not declared here has the default options, and the lock that its entry names.
    let undeclared;
    let stored = delayed.lock.as_ref().map(|(name, ms)| (name.clone(), Duration::from_millis(ms.get())));
    let (task, lock) = match (tasks.get(&*delayed.task), stored) {
        // A batch has to count it, so this must not depend on a closure that can fail.
        (Some(task), lock) if is_workflow && task.is_unique() == lock.is_some() => (task, lock),
        (Some(task), lock) if !is_workflow && (task.is_unique() || lock.is_none()) => {
            (task, task.lock(delayed.payload)?)
        }
        (_, lock) => {
            let task = Task::<()>::new(&*delayed.task);
            undeclared = AnyTask::from(if let Some((_, lasts)) = lock { task.unique(lasts) } else { task });
            if lock.is_some() {
                undeclared.check()?;
            }
            (&undeclared, lock)
        }
    };
    // The value is made from the entry, so that every later attempt recognises the lock.
    let new_lock = |name| UniqueLock::new(stream, &delayed.task, name, &Sha1::digest(entry));
    let lock = lock.map(|(name, lasts)| (new_lock(name), lasts));
    let named = lock.as_ref().map(|(lock, _)| (lock.name.as_str(), lock.value.as_str()));
    let message = TaskMessage {
        idempotency_key: delayed.idempotency_key.clone(),
        expires_at: delayed.expires_at,
        ..task.message(named, delayed.payload)
    };
    Ok(MoveTarget::Stream { message: message.to_json(), lock })
}
