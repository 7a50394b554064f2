//! Holding entries, from their delivery until they are settled or handed back.
//!
//! An entry waits for a worker in the [`pool`], and gets a [`heartbeat`] for as long as it is held. The instance [`returns`]
//! the entries that it cannot start soon. [`custody`] keeps all this in step with the server through a failover.
//!
//! This part imports no other. It fetches nothing, and never calls a handler or acknowledges an entry.

pub(super) mod cap;
pub(super) mod confirm;
pub(super) mod custody;
pub(super) mod heartbeat;
pub(crate) mod pool;
pub(crate) mod returns;

use std::collections::HashSet;
use std::sync::Arc;

use super::instance::Instance;
use super::instance::queue::QueueState;
use crate::runner::model::Entry;
use crate::runner::shared::fetched::{Confirmation, EntryBatch};

/// Entries that the server has delivered to one of this instance's consumers.
pub(super) struct Delivery {
    pub(super) entries: Vec<Entry>,
    pub(super) confirmation: Confirmation,
}

/// Adds a delivery to the pool, and begins its heartbeats. The tasks with the ids in `cancelled` will not run.
///
/// Returns the last of the batches that it is split into.
pub(super) fn hold(
    instance: &Instance,
    queue: &QueueState,
    consumer: &Arc<str>,
    delivery: Delivery,
    cancelled: &HashSet<String>,
) -> Option<Arc<EntryBatch>> {
    let priority = if instance.settings.is_strict { queue.store.options.weight } else { 0 };
    let mut batches = EntryBatch::split(consumer, delivery.entries, queue.heartbeat_interval());

    for batch in &batches {
        batch.confirm(delivery.confirmation);
        batch.cancel(cancelled);
        queue.fetched.add(batch);

        // A stop has closed the pool, and hands the withdrawn entries back.
        let is_added = instance.pool.add(queue.index, priority, queue.cap.as_ref(), batch);
        if !is_added {
            queue.fetched.withdraw(batch);
        }
    }
    batches.pop()
}

/// Takes a queue's waiting entries out of the pool, so that [`returns::return_withdrawn`] hands them back.
pub(super) fn withdraw_waiting(instance: &Instance, queue: &QueueState) {
    for shared in instance.pool.remove_waiting(|shared| shared.can_return_to(queue.index)) {
        queue.fetched.withdraw(&shared.batch);
    }
}
