//! Keeps a late worker from calling the user's callbacks for a task that is no longer its own.
//!
//! A worker that was frozen or cut off for the reclaim delay may have lost its task to another instance, where it may have
//! succeeded. The server refuses that worker's writes, but cannot stop its callbacks. So the worker asks first.

use std::time::Duration;

use super::held_task::HeldTask;
use crate::base::log;
use crate::runner::error::Error;
use crate::runner::model::FailureKind;
use crate::runner::worker::holding::confirm::confirm_batch;

/// How long one question may take, so that a stop is noticed soon. A slower server's answer comes with the regular heartbeat.
const QUESTION_LIMIT: Duration = Duration::from_millis(500);
/// The pause between two questions to a server that does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Whether a failed task is no longer this instance's to settle.
///
/// If that is in doubt and a callback would be called, it asks the server first.
pub(super) fn has_lost(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) -> bool {
    let HeldTask { instance, fetched, .. } = task;
    let is_lost = || fetched.batch.is_lost(fetched.index);
    let has_callback = instance.failed_task_callback.is_some() || instance.hooks.dead_letter.is_some();
    if is_lost() || !has_callback || !fetched.batch.may_be_taken_over() || !task.is_given_up_by(kind, error) {
        return is_lost();
    }

    await_confirmation(task);
    // A foreign task was not taken over, but forgotten by the server. The callbacks may be its last trace.
    is_lost() && !fetched.is_foreign()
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
            let id = task.full_id();
            return log::warn!(
                "the failed task {id} is given up, although another instance may have taken it over: {error}"
            );
        }
    }
}
