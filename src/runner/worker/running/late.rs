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

/// The pause between two questions to a server that does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LateCheck {
    /// If the task is lost, its batch now says so.
    Done,
    /// The instance is stopping, and does not know whether it still holds the task.
    Unanswered,
}

/// Asks the server whether this instance still holds a failed task, if it may not and a callback would be called for it.
///
/// An outage is waited out, up to the instance's stop. Giving up earlier would run the task again.
pub(super) fn confirm_for_callbacks(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) -> LateCheck {
    let HeldTask { instance, queue, fetched, .. } = task;
    let has_callback = instance.failed_task_callback.is_some() || instance.hooks.dead_letter.is_some();
    if !has_callback || !fetched.batch.may_be_taken_over() || !task.is_given_up_by(kind, error) {
        return LateCheck::Done;
    }

    while !task.is_cancelled() && !fetched.batch.is_lost(fetched.index) && !queue.is_confirmed(&fetched.batch)
    {
        // The heartbeats fail in the same way, and report that.
        let Err(error) = confirm_batch(instance, queue, &fetched.batch) else { break };
        log::debug!("{error}");
        // A server that refuses heartbeats will never answer, and the task must still end.
        if !error.may_pass() {
            break;
        }
        if instance.stopping.wait(RETRY_PAUSE) {
            return LateCheck::Unanswered;
        }
    }
    LateCheck::Done
}
