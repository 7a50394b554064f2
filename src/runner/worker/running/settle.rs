//! A worker's last step: choosing the [`Settlement`] for a task that has ended, and passing it to the
//! [settler](crate::runner::worker::settling). [`failure`](super::failure) does that for a task that has failed.
//!
//! A task's *effects* are written with its acknowledgement: its result or error, and its *follow-ups*, the tasks that it
//! dispatches by succeeding. A task is *tracked* if its end takes a script instead of a plain acknowledgement. Its *record*
//! is what the server keeps about its runs until it ends.

use super::admission::is_limited;
use super::held_task::HeldTask;
use crate::base::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Effects, Ending, MIN_CRASHES};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::settling::settlement::{Acknowledgement, EndedTask, Settlement};

/// Ends a task whose handler has returned `Ok`: as a success, unless it was cancelled meanwhile.
pub(super) fn settle_success(task: HeldTask<'_>, effects: Effects) {
    // A cancelled task may have returned early, so nothing must follow from it.
    if task.is_cancelled() {
        return end_without_effects(task, Ending::Cancelled);
    }

    let effects = Effects { result_ms: task.result_ms(), ..effects };
    end(task, Ending::Succeeded, effects);
}

/// Ends a task that was cancelled before it started.
pub(super) fn settle_cancelled(task: HeldTask<'_>) {
    log::debug!("the task {} was cancelled before it began here", task.full_id());
    end_without_effects(task, Ending::Cancelled);
}

/// Reports and ends a task that has missed its deadline to start. If its result is kept, that says only that it expired.
pub(super) fn settle_expired(task: HeldTask<'_>) {
    if let Some(handler) = task.handler {
        handler.metrics.of(task.queue.index).record_expired();
    }

    let name = task.name();
    let id = task.full_id();
    let what = format!("task {name:?} ({id}) has expired, because it did not start in time");
    task.report(Error::new(ErrorKind::Cancelled, what));

    end_without_effects(task, Ending::Expired);
}

/// Acknowledges an entry that is meant for another group. Its lock is that group's to release.
pub(super) fn settle_other_group(instance: &Instance, queue: &QueueState, entry: FetchedEntry) {
    instance.settle(queue, Settlement::Acknowledge(Acknowledgement { entry, lock: None }));
}

/// Ends a task without a value, an error or follow-ups. If its result is kept, that says only how the task ended.
pub(super) fn end_without_effects(task: HeldTask<'_>, ending: Ending) {
    let effects = Effects::of_failure(task.result_ms(), String::new());
    end(task, ending, effects);
}

/// Has the settler end a task for good and release its unique lock, without a dead letter.
pub(super) fn end(task: HeldTask<'_>, ending: Ending, effects: Effects) {
    let lock = task.unique_lock();
    let settlement = if is_tracked(&task, ending, &effects) {
        Settlement::End(Box::new(EndedTask { entry: task.fetched, ending, effects, lock }))
    } else {
        Settlement::Acknowledge(Acknowledgement { entry: task.fetched, lock })
    };
    task.instance.settle(task.queue, settlement);
}

/// Whether the server has more to do at this task's end than to acknowledge it. That takes a script.
fn is_tracked(task: &HeldTask<'_>, ending: Ending, effects: &Effects) -> bool {
    let HeldTask { queue, fetched, .. } = task;
    let entry = fetched.entry();

    // A record must be deleted with its task. It may hold an earlier run's checkpoint, the task's crashes, or its start.
    let may_have_checkpoint = queue.upkeep.may_have_records() && fetched.may_have_run();
    // Crashes are recorded only from the `MIN_CRASHES`th on.
    let may_have_crashes = entry.deliveries > MIN_CRASHES;
    let has_recorded_start = fetched.run().is_some_and(|run| run.could_expire);
    let may_have_record = may_have_checkpoint || may_have_crashes || has_recorded_start;

    // The tag names the task's batch, and says how long its result is kept.
    let is_in_workflow = !effects.is_empty() || !entry.tag().is_empty();
    let keeps_finished_tasks = queue.store.options.finished.is_some();

    ending != Ending::Succeeded
        || may_have_record
        || is_in_workflow
        || keeps_finished_tasks
        || is_limited(task.handler, entry)
}
