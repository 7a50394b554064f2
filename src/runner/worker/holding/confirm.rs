//! Asking the server whether this instance still holds its entries. `custody.rs` says when that is needed.
//!
//! A heartbeat asks that, and resets the entry's idle time. The answer *confirms* the entry's batch, whose tasks may then
//! start until a deadline, within the same generation. A *generation* is a period in which the connections have reached the
//! same server; a failover ends it.
//!
//! An entry that is no longer *held* is one of these:
//!
//! - *lost*: its consumer no longer owns it, usually because another instance has taken it over;
//! - *deleted*: it is gone from the stream, although its task may still run here;
//! - *foreign*: another server delivered it, and on this one its id may name another task.

use std::time::Duration;

use crate::redis::{CallError, Generation};
use crate::runner::error::Error;
use crate::runner::shared::fetched::EntryBatch;
use crate::runner::store::{BoundedConnection, HeartbeatRequest, Holding, WithCancelled, on_one_server};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// Sends heartbeats for these batches, marks the entries that are no longer held, and renews each batch's confirmation.
///
/// A batch is skipped if `is_needed` is false. That is checked under the lock, since another thread may have confirmed the
/// batch during the wait. The connection must be kept [on one server](on_one_server) in `generation`.
pub(crate) fn confirm(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    generation: Generation,
    batches: &[&EntryBatch],
    is_needed: impl Fn(&EntryBatch) -> bool,
) -> Result<(), CallError> {
    let _lock = queue.custody.lock(connection)?;

    let mut batches = Vec::from_iter(batches.iter().copied().filter(|batch| is_needed(batch)));
    // A batch may be listed several times. Sorting by address within each consumer makes the duplicates adjacent.
    batches.sort_by_key(|batch| (&batch.consumer, std::ptr::from_ref(*batch)));
    batches.dedup_by_key(|batch| std::ptr::from_ref(*batch));

    // The batches of one consumer share their calls.
    for batches in batches.chunk_by(|one, other| one.consumer == other.consumer) {
        // Made before the heartbeats are sent, so that its deadline passes before any other instance can reclaim the
        // entries.
        let confirmation = queue.confirmation(generation);
        let entries = entries_to_confirm(batches, generation);
        send_heartbeats(instance, queue, connection, &batches[0].consumer, &entries)?;

        for batch in batches {
            batch.confirm(confirmation);
        }
    }
    Ok(())
}

/// An entry that the server is asked about.
struct UnconfirmedEntry<'a> {
    batch: &'a EntryBatch,
    index: usize,
    /// It was last confirmed in another generation, so this server may have another task under its id.
    is_in_doubt: bool,
}

/// Lists the entries of these batches that the server has to be asked about. Usually those are the ones still held.
///
/// A batch from another generation may come from another server, where its ids can name other tasks. So all its entries that may
/// still be settled are listed, even the lost and deleted ones.
fn entries_to_confirm<'a>(batches: &[&'a EntryBatch], generation: Generation) -> Vec<UnconfirmedEntry<'a>> {
    let mut entries = Vec::new();
    for &batch in batches {
        let is_in_doubt = batch.confirmation().generation != generation;
        let unconfirmed = |index| UnconfirmedEntry { batch, index, is_in_doubt };
        if is_in_doubt {
            entries.extend(batch.unsettled().map(unconfirmed));
        } else {
            entries.extend(batch.held().map(unconfirmed));
        }
    }
    entries
}

/// Sends a heartbeat for each of a consumer's entries, and marks those that are lost, foreign or deleted. The replies also
/// list the cancelled tasks, which are marked too.
fn send_heartbeats(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    entries: &[UnconfirmedEntry<'_>],
) -> Result<(), CallError> {
    let mut remaining = entries;
    while !remaining.is_empty() {
        // For an entry from another generation (`is_in_doubt`), the server also compares the content and the number of
        // deliveries. `has_started` and `could_expire` tell it which number to expect.
        let requests =
            remaining.iter().map(|&UnconfirmedEntry { batch, index, is_in_doubt }| HeartbeatRequest {
                entry: batch.entry(index),
                is_in_doubt,
                has_started: batch.has_started(index),
                could_expire: batch.could_expire(index),
            });
        let WithCancelled { reply: holdings, cancelled } =
            queue.store.session(connection).pending().heartbeat(consumer, requests)?;
        queue.fetched.cancel(&cancelled);

        for (holding, &UnconfirmedEntry { batch, index, .. }) in holdings.iter().zip(remaining) {
            match holding {
                Holding::Held => {}
                // An earlier heartbeat found the entry deleted, which ended its delivery. So it only looks lost.
                Holding::Lost if batch.is_deleted(index) => {}
                Holding::Lost => batch.set_lost(index),
                Holding::Foreign => batch.set_foreign(index),
                Holding::Deleted => {
                    let is_news = batch.set_deleted(index);
                    if is_news {
                        instance.report_deleted(queue, &batch.entry(index).id);
                    }
                }
            }
        }
        // A call is bounded, and may have covered only the first entries.
        remaining = &remaining[holdings.len()..];
    }
    Ok(())
}

/// Confirms a batch before a worker acts on one of its tasks, unless its last confirmation is still valid.
///
/// `Ok` does not mean that every entry is still held: those that are not are marked in the batch.
pub(crate) fn confirm_batch(
    instance: &Instance,
    queue: &QueueState,
    batch: &EntryBatch,
    limit: Duration,
) -> Result<(), Error> {
    confirm_batches(instance, queue, &[batch], limit)
}

/// The same for several batches, which share their calls.
pub(crate) fn confirm_batches(
    instance: &Instance,
    queue: &QueueState,
    batches: &[&EntryBatch],
    limit: Duration,
) -> Result<(), Error> {
    let stream = &queue.store.keys.stream;
    let mut connection = queue.store.connection(&instance.exiting, limit);
    on_one_server(&mut connection, stream, |connection, generation| {
        confirm(instance, queue, connection, generation, batches, |batch| !queue.is_confirmed(batch))
    })
    .map_err(|error| {
        Error::call(format!("check that this instance still holds its tasks of the stream {stream:?}"), error)
    })
}
