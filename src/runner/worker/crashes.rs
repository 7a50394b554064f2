//! Charging a crash only to the tasks that had started, and finding the one that causes it.
//!
//! The server counts an entry's first delivery when it is fetched, so healthy tasks need no further call. It counts each
//! later one when the task starts. A task that was present at several crashes is a suspect, and an instance runs one suspect
//! at a time.

use std::time::Duration;

use super::admission::FAILURE_PAUSE;
use super::instance::Instance;
use super::queue::QueueState;
use crate::clock::Instant;
use crate::log;
use crate::runner::error::Error;
use crate::runner::model::{MIN_CRASHES, NextInstance};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::Holding;

/// How long a worker waits for another suspect to end, and how often it checks.
const LONGEST_WAIT: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_millis(5);
/// When a suspect that got no turn is offered again. If it came back at once, it would keep new tasks from the workers.
const OFFER_AFTER: Duration = Duration::from_secs(1);

/// Counts the delivery of an entry that has come back, or can expire. Returns whether the caller goes on with it.
pub(super) fn count_start(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) -> bool {
    let entry = fetched.entry();
    if is_suspect(instance, fetched)
        && let Err(to) = wait_for_turn(instance, queue, fetched)
    {
        instance.reassign(queue, fetched.clone(), to);
        return false;
    }
    let mut connection = instance.worker_connection(queue);
    match queue.store.count_delivery(&mut connection, &fetched.batch.consumer, &entry.id, entry.deliveries) {
        Ok(Holding::Held) => return true,
        Ok(Holding::Deleted) => {
            if fetched.batch.set_deleted(fetched.index) {
                instance.report_deleted(queue, &entry.id);
            }
            return true;
        }
        Ok(Holding::Lost | Holding::Foreign) => fetched.end_heartbeats(),
        Err(error) => {
            let action = format!("start the task {} in queue {:?}", entry.task_id(), queue.store.name);
            instance.report_unless(&instance.exiting, Error::call(action, error));
            instance.stopping.wait(FAILURE_PAUSE);
            instance.reassign(queue, fetched.clone(), NextInstance::AnyAtOnce);
        }
    }
    false
}

/// Under a Go leader, ordinary failures look like crashes. A cancelled task does not run.
fn is_suspect(instance: &Instance, fetched: &FetchedEntry) -> bool {
    fetched.entry().counts().crashes >= MIN_CRASHES
        && fetched.cancelled_at().is_none()
        && instance.go_leader().is_none()
}

/// Waits until no other suspect runs. On failure, returns how to hand the entry back.
fn wait_for_turn(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
) -> Result<(), NextInstance> {
    let end = Instant::now() + LONGEST_WAIT;
    while !instance.last_suspect.try_replace(fetched, instance.settings.hung_after) {
        if instance.stopping.wait(CHECK_EVERY) || queue.is_paused() {
            return Err(NextInstance::AnyAtOnce);
        }
        if Instant::now() >= end {
            return Err(NextInstance::AnyAfter(OFFER_AFTER));
        }
    }
    let (id, crashes) = (fetched.entry().task_id(), fetched.entry().counts().crashes);
    log::warn!(
        "task {id} in queue {:?} is a suspect after {crashes} crashes, so other suspects wait while it runs here",
        queue.store.name
    );
    Ok(())
}
