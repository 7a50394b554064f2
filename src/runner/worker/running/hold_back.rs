//! Holding back many fetched tasks with one call.
//!
//! Requeued, delayed and retried tasks enter the stream without a *permit* from their limits, often in thousands. Each would
//! take a round trip only to learn that it has to wait. So once that has happened to one, its worker asks for those behind it.

use crate::base::log;
use crate::runner::model::{LaneList, TaskMessage, belongs_to_other_group};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{HoldRequest, fits_script};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// Holds back the next tasks that wait for a worker, if their limits are full. The workers check all others as usual.
pub(super) fn hold_back_waiting(instance: &Instance, queue: &QueueState) {
    queue.fetched.preview(|waiting| {
        let limited =
            Vec::from_iter(waiting.iter().filter_map(|it| Some((it, lanes_to_check(instance, queue, it)?))));
        // A call for a single task would save nothing.
        if limited.len() > 1 {
            hold_back(instance, queue, &limited);
        }
    });
}

fn hold_back(instance: &Instance, queue: &QueueState, tasks: &[(&FetchedEntry, LaneList)]) {
    let requests = Vec::from_iter(tasks.iter().map(|(fetched, lanes)| HoldRequest {
        entry: fetched.entry(),
        consumer: &fetched.batch.consumer,
        lanes,
    }));
    let reply =
        match queue.store.session(&mut instance.worker_connection(queue)).limits().hold_back(&requests) {
            Ok(reply) => reply,
            // Each task's own check follows, and reports the error if it lasts.
            Err(error) => return log::debug!("{error}"),
        };

    for (fetched, _) in reply.held_back.iter().filter_map(|&position| tasks.get(position)) {
        // If a worker has taken it meanwhile, the server tells that worker that it is gone.
        fetched.batch.withdraw(fetched.index);
    }
    if let Some(timer) = reply.timer {
        queue.upkeep.admission_due_in(timer);
    }
}

/// The lanes of a task that has no permit. `None` unless asking for one is the first thing that a worker would do with it.
fn lanes_to_check(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) -> Option<LaneList> {
    let entry = fetched.entry();
    let message = TaskMessage::parse(entry.message()?).ok()?;
    let task = &instance.handlers.get(&*message.task_name)?.task;
    if task.limits().is_empty() || task.limits().coalesces() {
        return None;
    }

    let store = &queue.store;
    let is_ours = queue.is_confirmed(&fetched.batch)
        && !belongs_to_other_group(entry, &store.keys.group, store.options.delete_on_ack);
    let counts = entry.counts();
    let needs_other_checks = entry.deliveries != 1
        || fetched.batch.is_reclaimed()
        || message.expires_at.is_some()
        || message.owed_lock_value().is_some()
        || counts.given_up.is_some()
        || counts.unreadable_ms > 0;
    if !is_ours || needs_other_checks || !fits_script(entry) {
        return None;
    }

    task.limits().lanes(task.name(), message.payload).ok().filter(|lanes| !entry.is_admitted(lanes))
}
