//! Asking the server whether this instance still holds its entries. `custody.rs` says when that is needed.

use super::instance::Instance;
use super::queue::QueueState;
use crate::redis::{CallError, Generation};
use crate::runner::error::Error;
use crate::runner::shared::fetched::EntryBatch;
use crate::runner::store::{BoundedConnection, HeartbeatRequest, Holding, on_one_server};

/// Sends heartbeats for the batches that still need them once it is the caller's turn, and marks the entries that this
/// instance has lost. The connection must be kept [on one server](on_one_server) in this generation.
pub(super) fn confirm(
    instance: &Instance,
    queue: &QueueState,
    (connection, generation): (&mut BoundedConnection, Generation),
    batches: &[&EntryBatch],
    is_needed: impl Fn(&EntryBatch) -> bool,
) -> Result<(), CallError> {
    let _turn = queue.custody.take_turn(connection)?;
    let mut batches = Vec::from_iter(batches.iter().copied().filter(|batch| is_needed(batch)));
    batches.sort_by_key(|batch| (&batch.consumer, std::ptr::from_ref(*batch)));
    batches.dedup_by_key(|batch| std::ptr::from_ref(*batch));
    // Small batches share a call.
    for batches in batches.chunk_by(|one, other| one.consumer == other.consumer) {
        let (confirmation, mut entries) = (queue.confirmation(generation), Vec::new());
        for &batch in batches {
            match batch.confirmation().generation == generation {
                true => entries.extend(batch.held().map(|index| (batch, index, false))),
                false => entries.extend(batch.unsettled().map(|index| (batch, index, true))),
            }
        }
        let mut rest = &entries[..];
        while !rest.is_empty() {
            let requests = rest.iter().map(|&(batch, index, is_in_doubt)| HeartbeatRequest {
                entry: batch.entry(index),
                is_in_doubt,
                has_started: batch.has_started(index),
                could_expire: batch.could_expire(index),
            });
            let (found, cancelled) = queue.store.heartbeat(connection, &batches[0].consumer, requests)?;
            queue.fetched.cancel(&cancelled);
            for (holding, &(batch, index, _)) in found.iter().zip(rest) {
                match holding {
                    Holding::Lost => batch.set_lost(index),
                    Holding::Foreign => batch.set_foreign(index),
                    Holding::Deleted if batch.set_deleted(index) => {
                        instance.report_deleted(queue, &batch.entry(index).id);
                    }
                    Holding::Held | Holding::Deleted => {}
                }
            }
            rest = &rest[found.len()..];
        }
        batches.iter().for_each(|batch| batch.confirm(confirmation));
    }
    Ok(())
}

/// Confirms a batch before one of its tasks starts.
pub(super) fn confirm_for_start(
    instance: &Instance,
    queue: &QueueState,
    batch: &EntryBatch,
) -> Result<(), Error> {
    let stream = &queue.store.keys.stream;
    let mut connection = queue.store.connection(&instance.exiting, instance.settings.call_limit);
    on_one_server(&mut connection, stream, |connection, generation| {
        confirm(instance, queue, (connection, generation), &[batch], |batch| !queue.is_confirmed(batch))
    })
    .map_err(|error| {
        Error::call(format!("check that this instance still holds its tasks of the stream {stream:?}"), error)
    })
}
