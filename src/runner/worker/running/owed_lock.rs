//! Taking the unique lock of a delayed task whose key the leader could not compute.
//!
//! The lock's name depends on the payload, so such a task enters the stream without it, and *owes* it: its message has the
//! value for the lock, but is not marked as unique yet. The first worker that can read the payload takes the lock, and puts
//! the task back with a message that names the lock. So whatever ends the task releases the lock.

use std::time::Duration;

use super::admission::{failure_to_start, hand_back_unchecked};
use super::check::Verdict;
use super::held_task::HeldTask;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Counts, FailureKind, TaskMessage, UniqueLock};
use crate::runner::store::fits_script;
use crate::runner::worker::settling::settlement::{ScheduledRetry, Settlement};

/// Takes the lock that a task owes, and puts the task back to run on a later delivery. If another task holds the lock, this
/// one is a duplicate and ends as cancelled.
///
/// `None` means that the caller's checks go on: the task owes no lock, is unknown or not unique on this instance, will not
/// run anyway, or has too many fields for a script to put it back.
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
                "a delayed task was dropped, because another one with its unique key has not ended: {:?} ({})",
                task.name(),
                task.full_id(),
            );
            task.report(Error::new(ErrorKind::Duplicate, what));
            return Some(Verdict::Cancelled);
        }
        Err(error) => hand_back_unchecked(task, error),
    }
    Some(Verdict::Done)
}

/// Returns the task to the stream with a message that names this lock, as a retry that has no delay and uses no attempt.
fn put_back(task: &HeldTask<'_>, declared: &AnyTask, message: &TaskMessage<'_>, lock: &UniqueLock) {
    let with_lock = TaskMessage {
        idempotency_key: message.idempotency_key.clone(),
        expires_at: message.expires_at,
        ..declared.message(Some((&lock.name, &lock.value)), message.payload)
    };
    // A retry normally cannot expire. This flag keeps the deadline of a task that has yet to start.
    let is_unstarted = task.start_deadline().is_some();
    let retry = ScheduledRetry {
        entry: task.fetched.clone(),
        delay: Duration::ZERO,
        // The wait for an instance that can read the payload is over.
        counts: Counts { is_unstarted, unreadable_ms: 0, ..task.entry().counts().without_attempt() },
        // The lock was just taken, and needs no extension.
        lock: None,
        error: String::new(),
        message: Some(with_lock.to_json()),
    };
    task.instance.settle(task.queue, Settlement::Retry(Box::new(retry)));
}
