//! Tasks with a deadline to start.
//!
//! A crash hides which fetched tasks had started. So a task with a deadline gets a record on the server once it has run
//! for a while. After a crash, one without that record counts as not started.

use std::time::{Duration, UNIX_EPOCH};

use super::instance::Instance;
use super::queue::QueueState;
use crate::clock::Instant;
use crate::runner::error::Error;
use crate::runner::model::{TaskMessage, millis};
use crate::runner::shared::fetched::{FetchedEntry, TaskRun};
use crate::runner::store::{BoundedConnection, MAX_IDS};

/// Tasks that end sooner need no record.
pub(super) const RECORD_AFTER: Duration = Duration::from_millis(250);

/// Whether the task has missed its deadline to start. The server has to agree, since this machine's clock may be ahead.
pub(super) fn is_expired(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    message: &TaskMessage<'_>,
) -> bool {
    let entry = fetched.entry();
    let Some(deadline) = message.expires_at.filter(|_| !entry.has_run()) else { return false };
    if millis(UNIX_EPOCH.elapsed().unwrap_or_default()) <= deadline {
        return false;
    }
    let (store, connection) = (&queue.store, &mut instance.worker_connection(queue));
    store.server_millis(connection).is_ok_and(|now| now > deadline)
        && !(fetched.may_have_run()
            && store.has_run_record(connection, entry.task_id()).unwrap_or(entry.deliveries > 1))
}

/// Records the starts of the tasks that have run for a while. Returns when to do so again.
pub(super) fn record_long_runs(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    // Read first, so that a worker can tell from the length of a run whether it may have a record.
    let (now, running) = (Instant::now(), queue.fetched.running());
    let due =
        running.iter().filter(|fetched| fetched.run().is_some_and(|run| run.began + RECORD_AFTER <= now));
    record_starts(instance, queue, connection, due).map(|()| now + 2 * RECORD_AFTER)
}

/// Records the starts of those tasks that could expire and have no record yet.
pub(super) fn record_starts<'a>(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    tasks: impl IntoIterator<Item = &'a FetchedEntry>,
) -> Result<(), Error> {
    let needs_record = |fetched: &&FetchedEntry| {
        !fetched.is_foreign() && fetched.run().is_some_and(|run| run.could_expire && !run.is_recorded())
    };
    for part in Vec::from_iter(tasks.into_iter().filter(needs_record)).chunks(MAX_IDS) {
        queue.store.save_starts(
            connection,
            part.iter().map(|fetched| (fetched.entry(), &*fetched.batch.consumer)),
        )?;
        instance.note_records(queue);
        part.iter().filter_map(|fetched| fetched.run()).for_each(TaskRun::set_recorded);
    }
    Ok(())
}
