//! Keeps a late worker from calling the user's callbacks for a task that is no longer its own.
//!
//! A worker that was frozen or cut off for the reclaim delay may have lost its task to another instance, where it may have
//! succeeded. The server refuses that worker's writes, but cannot stop its callbacks. So the worker asks first.

use std::fmt::Display;
use std::time::Duration;

use super::held_task::HeldTask;
use crate::base::log;
use crate::redis::ErrorClass;
use crate::runner::error::Error;
use crate::runner::model::FailureKind;
use crate::runner::worker::holding::confirm::confirm_batch;

/// How long one question may take, so that a stop is noticed soon. A slower server's answer comes with the regular heartbeat.
const QUESTION_LIMIT: Duration = Duration::from_millis(500);
/// The pause between two questions to a server that does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

const OTHER_SERVER: &str =
    "Redis has restarted, failed over or moved the queue since it began, or the Redis user lacks +info";

/// Whether a failed task is no longer this instance's to settle.
///
/// If that is in doubt and a callback would be called, it asks the server first.
pub(super) fn has_lost(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) -> bool {
    let HeldTask { instance, fetched, .. } = task;
    let is_lost = || fetched.batch.is_lost(fetched.index);
    let has_callback = instance.has_failure_callback();
    if is_lost() || !has_callback || !fetched.batch.may_be_taken_over() || !task.is_given_up_by(kind, error) {
        return is_lost();
    }

    await_confirmation(task);
    // A foreign task was not taken over, but forgotten by the server. The callbacks may be its last trace.
    is_lost() && !fetched.is_foreign() && !may_be_forgotten(task)
}

/// Whether the server may have restarted or failed over since the task began. In a busy queue, a task that it has forgotten
/// looks taken over.
fn may_be_forgotten(task: &HeldTask<'_>) -> bool {
    let HeldTask { instance, queue, fetched, .. } = task;
    let Some(run) = fetched.run() else { return false };
    let cause = loop {
        let call_limit = instance.settings.call_limit;
        let mut connection = match instance.interrupting.is_set() {
            false => queue.store.connection(&instance.interrupting, call_limit),
            // One short try is left.
            true => queue.store.connection(&instance.exiting, QUESTION_LIMIT.min(call_limit)),
        };
        match queue.server.ask(&queue.store, &mut connection) {
            Ok(since) if since <= run.began => return false,
            Ok(_) => break OTHER_SERVER.to_owned(),
            Err(error)
                if error.class() == ErrorClass::Permanent || instance.interrupting.wait(RETRY_PAUSE) =>
            {
                break error.to_string();
            }
            // The heartbeats fail in the same way, and report that.
            Err(_) => {}
        }
    };
    warn_of_doubt(task, &cause);
    true
}

/// Waits until the server has said whether this instance still holds the task.
///
/// It gives up if the server refuses to say, or when a stop asks the running tasks to end. The task then counts as held,
/// since leaving it to another instance would run it again.
fn await_confirmation(task: &HeldTask<'_>) {
    let HeldTask { instance, queue, fetched, .. } = task;
    let limit = QUESTION_LIMIT.min(instance.settings.call_limit);
    while !task.is_cancelled() && !fetched.batch.is_lost(fetched.index) && !queue.is_confirmed(&fetched.batch)
    {
        // The heartbeats fail in the same way, and report that.
        let Err(error) = confirm_batch(instance, queue, &fetched.batch, limit) else { return };
        if !error.may_pass() || instance.interrupting.wait(RETRY_PAUSE) {
            return warn_of_doubt(task, &error);
        }
    }
}

fn warn_of_doubt(task: &HeldTask<'_>, cause: &dyn Display) {
    let id = task.full_id();
    log::warn!(
        "calling the callbacks for the failed task {id}, although another instance may have taken it over: {cause}"
    );
}
