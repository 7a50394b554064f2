//! Taking the unique lock of a task that has entered the stream without it.
//!
//! A delayed task *owes* its lock if the leader could not compute its key: its message has the value for the lock, but is not
//! marked as unique yet. A task from a producer that does not know its rules has neither. The first worker that can read the
//! payload takes the lock, and puts the task back with a message that names the lock. So whatever ends the task releases the lock.
//!
//! While another task has the lock, these tasks wait in a *line*: a lane of the limits, with one permit for each lock. Only the task
//! with that permit asks for the lock. It keeps the permit until it ends, so the next one asks just as the lock is released.
//! Only `concurrency_by` takes that permit's place, and the next one then has to poll.

use std::time::Duration;

use sha1::{Digest, Sha1};

use super::admission::{LimitCheck, failure_to_start, hand_back_unchecked, join_lock_line};
use super::check::Verdict;
use super::held_task::HeldTask;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, Counts, FailureKind, LaneList, NextInstance, TaskMessage, UniqueLock, lane_of_lock,
};
use crate::runner::store::{LockClaim, fits_script};
use crate::runner::worker::settling::settlement::{ScheduledRetry, Settlement};

/// The bounds of the pause before the first in a line asks again. An expiry, or a holder from outside the line, wakes nobody.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Takes the lock that a task lacks, and puts the task back to run on a later delivery. If another task holds the lock, a
/// delayed one is a duplicate and ends as cancelled. Any other waits, since its producer was told that it will run.
///
/// `None` means that the caller's checks go on: the task has its lock, is unknown or not unique on this instance, will not
/// run anyway, or has too many fields for a script to put it back.
pub(super) fn check_owed_lock<'a>(task: &HeldTask<'a>) -> Option<Verdict<'a>> {
    let HeldTask { instance, queue, .. } = *task;
    let message = task.message.ok()?;
    let declared = &task.handler?.task;
    if !declared.is_unique() || message.unique {
        return None;
    }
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

    let lane = lane_of_lock(declared.name(), &name);
    let owed_value = message.owed_lock_value();
    let lock = match owed_value {
        Some(value) => UniqueLock { name, value: value.to_owned() },
        // The value is made from the id, so that a later delivery recognises the lock.
        None => UniqueLock::new(
            &queue.store.keys.stream,
            declared.name(),
            name,
            &Sha1::digest(task.entry().task_id()),
        ),
    };
    let first_for = task.entry().time_since_admission(&lane);
    let line = (owed_value.is_none() && first_for.is_none()).then_some(&lane);
    match take_in_turn(task, &lock, lasts, line) {
        Ok(Some(lock)) => put_back(task, Duration::ZERO, "", Some(with_lock(declared, message, &lock))),
        Ok(None) if line.is_some() => {
            return Some(match join_lock_line(task, message, &lane) {
                LimitCheck::Cancelled => Verdict::Cancelled,
                LimitCheck::Failed(failure) => Verdict::Fail(failure),
                LimitCheck::Passed | LimitCheck::Done => Verdict::Done,
            });
        }
        Ok(None) if owed_value.is_none() && task.stores_retry() => {
            let pause = (first_for.unwrap_or_default() / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            put_back(task, pause, "it waits for another task with its unique key", None);
        }
        Ok(None) if owed_value.is_none() => {
            instance.reassign(queue, task.fetched.clone(), NextInstance::AnyAfterDelay);
        }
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

/// Takes the lock, unless another task has it or is in this `line`.
fn take_in_turn(
    task: &HeldTask<'_>,
    lock: &UniqueLock,
    lasts: Duration,
    line: Option<&LaneList>,
) -> Result<Option<UniqueLock>, Error> {
    let mut connection = task.instance.worker_connection(task.queue);
    let mut session = task.queue.store.session(&mut connection);
    let claim = match line {
        // An earlier delivery may have taken it. The task would then wait in the line for its own lock.
        Some(line) if session.limits().is_in_use(line)? => LockClaim::IfOwn,
        _ => LockClaim::IfFree,
    };
    session.locks().take_late(lock, lasts, claim)
}

/// The task's message, naming this lock.
fn with_lock(declared: &AnyTask, message: &TaskMessage<'_>, lock: &UniqueLock) -> String {
    let with_lock = TaskMessage {
        idempotency_key: message.idempotency_key.clone(),
        expires_at: message.expires_at,
        ..declared.message(Some((&lock.name, &lock.value)), message.payload)
    };
    with_lock.to_json()
}

/// Returns the task to the stream after this delay, as a retry that uses no attempt. `message` replaces its own.
fn put_back(task: &HeldTask<'_>, delay: Duration, why: &str, message: Option<String>) {
    // A retry normally cannot expire. This flag keeps the deadline of a task that has yet to start.
    let is_unstarted = task.start_deadline().is_some();
    let retry = ScheduledRetry {
        entry: task.fetched.clone(),
        delay,
        // The wait for an instance that can read the payload is over.
        counts: Counts { is_unstarted, unreadable_ms: 0, ..task.entry().counts().without_attempt() },
        // A lock that was just taken needs no extension.
        lock: None,
        error: why.to_owned(),
        message,
    };
    task.instance.settle(task.queue, Settlement::Retry(Box::new(retry)));
}
