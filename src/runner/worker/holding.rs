//! Holding entries, from their delivery until they are settled or handed back.
//!
//! An entry waits for a worker in the [`pool`], and gets a [`heartbeat`] for as long as it is held. The instance [`returns`]
//! the entries that it cannot start soon. [`custody`] keeps all this in step with the server through a failover.
//!
//! A *batch* is some entries that were delivered together, and `queue.fetched` lists the batches that are held. A
//! *confirmation* is the server's word, valid until a deadline, that this instance owns them. To *withdraw* an entry is to
//! keep it from starting here, and to list it for handing back.
//!
//! This part imports no other. It fetches nothing, and never calls a handler or acknowledges an entry.

pub(super) mod cap;
pub(super) mod confirm;
pub(super) mod custody;
mod expected;
pub(super) mod heartbeat;
pub(crate) mod pool;
pub(crate) mod returns;
pub(super) mod run_lock;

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
/// The delivery is split into batches of a bounded size. Returns the last batch, so that the caller can see later whether
/// its entries still wait for a worker, or `None` for an empty delivery.
pub(super) fn hold(
    instance: &Instance,
    queue: &QueueState,
    consumer: &Arc<str>,
    delivery: Delivery,
    cancelled: &HashSet<String>,
) -> Option<Arc<EntryBatch>> {
    let mut batches = EntryBatch::split(consumer, delivery.entries, queue.heartbeat_interval());

    for batch in &batches {
        batch.confirm(delivery.confirmation);
        batch.cancel(cancelled);
        queue.fetched.add(batch, delivery.confirmation.deadline.saturating_sub(queue.confirmation_lasts()));

        // The pool refuses a batch only once a stop has closed it. The stop then hands the withdrawn entries back.
        let is_added = instance.pool.add(queue.index, queue.cap.as_ref(), batch);
        if !is_added {
            queue.fetched.withdraw(batch);
        }
    }
    batches.pop()
}

/// Takes a queue's waiting entries out of the pool, so that [`returns::return_withdrawn`] hands them back.
///
/// A batch stays if one of its entries has waited in vain for an instance that knows its task, since handing the entry back
/// would restart that wait.
pub(super) fn withdraw_waiting(instance: &Instance, queue: &QueueState) {
    for shared in instance.pool.remove_waiting(|shared| shared.queue == queue.index && shared.can_be_returned)
    {
        queue.fetched.withdraw(&shared.batch);
    }
}
