//! Keeping a unique task's lock for as long as the task runs.
//!
//! A lock must outlast its entry's confirmation, so that a run which is cut off from Redis is asked to end before another task can
//! take the lock. On a cluster the lock can be on another node, and a failure of only that node ends no run.

use std::sync::Arc;
use std::time::Duration;

use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{Entry, TaskMessage};
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry, TaskRun};
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// Extends the lock of a task that is about to start, unless enough of it is left.
///
/// The task runs even if a later one has its lock by now. In a backlog that outlasts the locks, no task of that key would run otherwise.
pub(crate) fn secure_lock(instance: &Instance, queue: &QueueState, entry: &Entry, message: &TaskMessage<'_>) {
    if !message.unique {
        return;
    }
    // The lock was taken at the dispatch or later. A quarter of its time allows for a difference between the clocks.
    let age = entry.dispatch_time().map(|time| time.elapsed().unwrap_or_default());
    if age.is_some_and(|age| age + shortest_lock(queue) <= message.lock_lasts() / 4 * 3) {
        return;
    }

    let Some(lock) = message.lock() else { return };
    let lasts = message.lock_lasts().max(shortest_lock(queue));
    if let Err(error) =
        queue.store.session(&mut instance.worker_connection(queue)).locks().restore(&lock, lasts)
    {
        instance.report_unless(&instance.exiting, error);
    }
}

/// Extends the locks of the tasks that run in these batches. It follows each of their heartbeats.
pub(super) fn extend_locks(
    queue: &QueueState,
    connection: &mut BoundedConnection,
    batches: &[&Arc<EntryBatch>],
) -> Result<(), Error> {
    let mut locks = Vec::new();
    for &batch in batches {
        for index in batch.held() {
            let fetched = FetchedEntry { batch: Arc::clone(batch), index };
            if fetched.run().is_some_and(keeps_its_lock)
                && let Some(Ok(message)) = fetched.entry().message().map(TaskMessage::parse)
                && let Some(lock) = message.lock()
            {
                locks.push((lock, message.lock_lasts().max(shortest_lock(queue))));
            }
        }
    }
    if locks.is_empty() {
        return Ok(());
    }

    // On a cluster, a lock's node may hang, and must not hold up the next heartbeat.
    let limit = queue.heartbeat_interval().min(connection.remaining());
    let extended = queue.store.session(connection).locks().extend(&Vec::from_iter(&locks), limit);
    extended.map_err(|error| Error::call("extend the unique locks of running tasks", error))
}

/// A run that hangs beyond its timeout has been asked to end, and must not hold up its key for good.
fn keeps_its_lock(run: &TaskRun) -> bool {
    run.is_exclusive && !run.has_ended() && run.deadline().is_none_or(|deadline| Instant::now() < deadline)
}

/// How long a run's lock lasts at least. Other calls than heartbeats confirm an entry too, and extend no lock.
fn shortest_lock(queue: &QueueState) -> Duration {
    queue.store.options.reclaim_delay + queue.heartbeat_interval()
}
