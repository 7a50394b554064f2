//! Taking the unique lock of a delayed task whose payload the leader could not read.
//!
//! Such a task *owes* its lock: its message has a marked value for one, but is not unique yet. The first worker that can read
//! the key takes the lock, and puts the task back with a message that names it. So whatever ends the task releases the lock.

use std::time::Duration;

use super::admission::{failure_to_start, hand_back_unchecked};
use super::check::Verdict;
use super::held_task::HeldTask;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Counts, FailureKind, TaskMessage, UniqueLock};
use crate::runner::store::fits_script;
use crate::runner::worker::settling::settlement::{ScheduledRetry, Settlement};

/// Deals with a task that owes its lock. `None` for any other, and if the task is not unique on this instance.
pub(super) fn check_owed_lock<'a>(task: &HeldTask<'a>) -> Option<Verdict<'a>> {
    let HeldTask { instance, queue, .. } = *task;
    let message = task.message.ok()?;
    let value = message.owed_lock_value()?;
    let declared = &task.handler?.task;
    if task.is_cancelled() || task.entry().counts().given_up.is_some() || !fits_script(task.entry()) {
        return None;
    }

    let (name, lasts) = match declared.lock(message.payload) {
        Ok(lock) => lock?,
        Err(error) => {
            let is_unreadable = error.kind() == ErrorKind::Payload;
            let kind = if is_unreadable { FailureKind::UnreadablePayload } else { FailureKind::Permanent };
            return Some(Verdict::Fail(failure_to_start(task, kind, error)));
        }
    };

    let lock = UniqueLock { name, value: value.to_owned() };
    let taken = queue.store.session(&mut instance.worker_connection(queue)).locks().take_late(&lock, lasts);
    match taken {
        Ok(Some(lock)) => put_back(task, declared, message, &lock),
        Ok(None) => {
            let what = format!(
                "a delayed task was dropped, because another one with the lock {:?} has not ended: {}",
                lock.name,
                task.full_id(),
            );
            task.report(Error::new(ErrorKind::Duplicate, what));
            return Some(Verdict::Cancelled);
        }
        Err(error) => hand_back_unchecked(task, error),
    }
    Some(Verdict::Done)
}

/// Returns the task to the stream as the holder of this lock. That uses no attempt.
fn put_back(task: &HeldTask<'_>, declared: &AnyTask, message: &TaskMessage<'_>, lock: &UniqueLock) {
    let with_lock = TaskMessage {
        idempotency_key: message.idempotency_key.clone(),
        expires_at: message.expires_at,
        ..declared.message(Some((&lock.name, &lock.value)), message.payload)
    };
    let is_unstarted = task.start_deadline().is_some();
    let retry = ScheduledRetry {
        entry: task.fetched.clone(),
        delay: Duration::ZERO,
        counts: Counts { is_unstarted, unreadable_ms: 0, ..task.entry().counts().without_attempt() },
        lock: None,
        error: String::new(),
        message: Some(with_lock.to_json()),
    };
    task.instance.settle(task.queue, Settlement::Retry(Box::new(retry)));
}
