//! Tasks with a deadline to start.
//!
//! A crash hides which fetched tasks had started. So a task with a deadline gets a record on the server once it has run
//! for a while, and one without that record expires.

use std::time::{Duration, UNIX_EPOCH};

use super::instance::Instance;
use super::queue::QueueState;
use crate::clock::Instant;
use crate::runner::error::Error;
use crate::runner::model::{Entry, TaskMessage, millis};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{BoundedConnection, RunUpdate};

/// Tasks that end sooner need no record.
pub(super) const RECORD_AFTER: Duration = Duration::from_millis(250);

/// Whether the task has missed its deadline to start. The server has to agree, since this machine's clock may be ahead.
pub(super) fn is_expired(
    instance: &Instance,
    queue: &QueueState,
    entry: &Entry,
    message: &TaskMessage<'_>,
) -> bool {
    let Some(deadline) = message.expires_at.filter(|_| !entry.has_run()) else { return false };
    if millis(UNIX_EPOCH.elapsed().unwrap_or_default()) <= deadline {
        return false;
    }
    let (store, connection) = (&queue.store, &mut instance.worker_connection(queue));
    store.server_millis(connection).is_ok_and(|now| now > deadline)
        && (entry.counts().crashes == 0
            || store.has_run_record(connection, entry.task_id()).is_ok_and(|has| !has))
}

/// Records the starts of the tasks that could expire, and have been running for at least this long.
pub(super) fn record_starts(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    age: Duration,
) -> Result<(), Error> {
    // Read first, so that a worker can tell from the length of a run whether it may have a record.
    let now = Instant::now();
    let is_due = |fetched: &&FetchedEntry| fetched.run().is_some_and(|run| run.began + age <= now);
    queue
        .fetched
        .running()
        .iter()
        .filter(is_due)
        .try_for_each(|fetched| record_start(instance, queue, connection, fetched))
}

/// Records the start of a task, if it could expire and has no record yet.
pub(super) fn record_start(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    fetched: &FetchedEntry,
) -> Result<(), Error> {
    if let Some(run) =
        fetched.run().filter(|run| run.could_expire && !run.is_recorded() && !fetched.is_foreign())
    {
        queue.store.save_run(connection, fetched.entry(), &fetched.batch.consumer, RunUpdate::Start)?;
        instance.note_records(queue);
        run.set_recorded();
    }
    Ok(())
}
