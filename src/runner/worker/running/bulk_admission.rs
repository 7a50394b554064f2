//! Checking many fetched tasks against their limits with one call.
//!
//! Requeued, delayed and retried tasks enter the stream without a *permit* from their limits, often in thousands. Each would
//! take a round trip to get one, or to be held back. So the worker that meets the first asks for those behind it too.

use std::collections::HashSet;
use std::sync::Arc;

use super::handler::Handler;
use super::held_task::HeldTask;
use crate::base::log;
use crate::runner::model::{LaneList, TaskMessage, belongs_to_other_group};
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};
use crate::runner::store::{PermitRequest, fits_script};
use crate::runner::worker::holding::confirm::confirm_batches;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// What a call for many tasks has decided about one of them.
pub(super) enum BulkAnswer {
    /// It has its permits.
    Admitted,
    /// It has left the stream, and waits for its limits.
    HeldBack,
    /// Its worker has to ask for it alone.
    Undecided,
}

/// Asks for the permits of this task and of the next ones, unless another worker has.
pub(super) fn ask_with_others(
    task: &HeldTask<'_>,
    handler: &Handler,
    message: &TaskMessage<'_>,
) -> BulkAnswer {
    let HeldTask { instance, queue, fetched, .. } = task;
    if !can_share_call(queue, fetched, handler, message) {
        return BulkAnswer::Undecided;
    }

    let is_confirmed = |batch: &EntryBatch| queue.is_confirmed(batch);
    let confirm = || renew_confirmations(instance, queue);
    queue.fetched.preview(fetched, instance.settings.call_limit, confirm, is_confirmed, |entries| {
        let tasks = without_permits(instance, queue, entries);
        // A call for a single task would save nothing.
        if tasks.len() > 1 {
            admit_or_hold_back(instance, queue, &tasks);
        }
    });

    if fetched.is_settled() {
        BulkAnswer::HeldBack
    } else if fetched.is_admitted(queue.store.interruptions()) {
        BulkAnswer::Admitted
    } else {
        BulkAnswer::Undecided
    }
}

/// Each new connection voids the confirmations, and a burst of tasks opens several. A single unconfirmed batch
/// would then make all tasks behind it ask alone.
fn renew_confirmations(instance: &Instance, queue: &QueueState) {
    let batches = queue.fetched.all();
    let unconfirmed =
        Vec::from_iter(batches.iter().map(Arc::as_ref).filter(|batch| !queue.is_confirmed(batch)));
    if !unconfirmed.is_empty()
        && let Err(error) = confirm_batches(instance, queue, &unconfirmed, instance.settings.call_limit)
    {
        // Each task's own check follows, and reports the error if it lasts.
        log::debug!("{error}");
    }
}

fn admit_or_hold_back(instance: &Instance, queue: &QueueState, tasks: &[(&FetchedEntry, LaneList)]) {
    let requests = Vec::from_iter(tasks.iter().map(|(fetched, lanes)| PermitRequest {
        entry: fetched.entry(),
        consumer: &fetched.batch.consumer,
        lanes,
    }));
    let interruptions = queue.store.interruptions();
    let reply =
        match queue.store.session(&mut instance.worker_connection(queue)).limits().admit_many(&requests) {
            Ok(reply) => reply,
            // Each task's own check follows, and reports the error if it lasts.
            Err(error) => return log::debug!("{error}"),
        };

    for (fetched, _) in reply.held_back.iter().filter_map(|&position| tasks.get(position)) {
        fetched.end_heartbeats();
    }
    for (fetched, _) in reply.admitted.iter().filter_map(|&position| tasks.get(position)) {
        fetched.set_admitted(interruptions);
    }
    if let Some(timer) = reply.timer {
        queue.upkeep.admission_due_in(timer);
    }
}

/// The tasks among these entries that one call can check, with their lanes.
fn without_permits<'a>(
    instance: &Instance,
    queue: &QueueState,
    entries: &'a [FetchedEntry],
) -> Vec<(&'a FetchedEntry, LaneList)> {
    let mut tasks = Vec::new();
    // The names of the tasks that have to ask alone. Later ones must not take a permit before them.
    let mut asking_alone = HashSet::new();
    for fetched in entries {
        let entry = fetched.entry();
        let Some(message) = entry.message().and_then(|text| TaskMessage::parse(text).ok()) else { continue };
        let Some(handler) = instance.handlers.get(&*message.task_name) else { continue };
        let (name, limits) = (handler.task.name(), handler.task.limits());
        if limits.is_empty() || asking_alone.contains(name) {
            continue;
        }

        if !can_share_call(queue, fetched, handler, &message) {
            asking_alone.insert(name);
        } else if let Ok(lanes) = limits.lanes(name, message.payload)
            && !entry.is_admitted(&lanes)
        {
            tasks.push((fetched, lanes));
        }
    }
    tasks
}

/// Whether a task has limits, and asking for a permit is the first thing that a worker would do with it.
fn can_share_call(
    queue: &QueueState,
    fetched: &FetchedEntry,
    handler: &Handler,
    message: &TaskMessage<'_>,
) -> bool {
    let entry = fetched.entry();
    let store = &queue.store;
    let limits = handler.task.limits();
    let is_ours = !belongs_to_other_group(entry, &store.keys.group, store.options.delete_on_ack);
    let counts = entry.counts();
    let needs_other_checks = limits.coalesces()
        || entry.deliveries != 1
        || fetched.batch.is_reclaimed()
        || message.expires_at.is_some()
        || handler.task.is_unique() && !message.unique
        || counts.given_up.is_some()
        || counts.unreadable_ms > 0;
    !limits.is_empty() && is_ours && !needs_other_checks && fits_script(entry)
}
