//! Returning entries that this instance has not run to the group, so that others take them over at once and not after
//! the reclaim delay.

use super::confirm::confirm;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{NextInstance, ReturnedEntry};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{BoundedConnection, may_lack_group, on_one_server};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// Hands a consumer's entries back, and reports those that were deleted meanwhile.
pub(crate) fn hand_back(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    to: &NextInstance,
    entries: &[ReturnedEntry],
) -> Result<(), CallError> {
    if *to == NextInstance::AnyAfterDelay {
        for (id, _) in entries {
            queue.leave_pending(id);
        }
    }

    // The first consumer is the one that reclaims.
    let may_claim_again = || !instance.stopping.is_set() && consumer == instance.consumers()[0];
    match queue.store.session(connection).pending().return_entries(consumer, to, entries) {
        Ok(deleted) => {
            for id in &deleted {
                instance.report_deleted(queue, id);
            }
        }
        // If this consumer has claimed them again, repeating the call would give away tasks that run here.
        Err(error) if error.outcome() == Outcome::Unknown && may_claim_again() => {
            let action = "hand tasks back to the group, so they may wait for the reclaim delay";
            instance.callbacks.report(Error::call(action, error));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// After an interruption, hands back the entries that are pending under this instance's name although it does not hold
/// them: their delivery never arrived, or a failover has lost their end. That delivery does not count as an attempt.
pub(crate) fn recover(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), CallError> {
    let custody = &queue.custody;
    if !custody.needs_recovery(queue.store.interruptions()) {
        return Ok(());
    }

    let interruptions = confirm_all(instance, queue, connection)?;
    let _lock = custody.lock(connection)?;
    // Another thread may have done it meanwhile.
    if !custody.needs_recovery(interruptions) {
        return Ok(());
    }

    for consumer in instance.consumers() {
        if let Err(error) = return_unheld(instance, queue, connection, &consumer)
            && !may_lack_group(&error)
        {
            return Err(error);
        }
    }
    custody.set_recovered(interruptions);
    Ok(())
}

/// Confirms all batches that are from an earlier generation. Returns how many interruptions there had been before that.
fn confirm_all(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<u64, CallError> {
    on_one_server(connection, &queue.store.keys.stream, |connection, generation| {
        let interruptions = queue.store.interruptions();
        let all = queue.fetched.all();
        let batches = Vec::from_iter(all.iter().map(|batch| &**batch));

        confirm(instance, queue, connection, generation, &batches, |batch| {
            batch.confirmation().generation != generation
        })?;
        Ok(interruptions)
    })
}

/// Hands back the pending entries of one consumer that this instance knows nothing of.
fn return_unheld(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
) -> Result<(), CallError> {
    let known_ids = || {
        let mut ids = queue.custody.spared();
        ids.extend(queue.fetched.ids_of(consumer));
        ids
    };

    let known_before = known_ids();
    let mut unheld = queue.store.session(connection).pending().list(consumer, queue.custody.since())?;
    unheld.retain(|(id, _)| !known_before.contains(id));
    if unheld.is_empty() {
        return Ok(());
    }

    // A delivery that is still on its way must now be confirmed before it starts, and then turns out to be lost.
    queue.store.changes().begin_generation();
    let known_after = known_ids();
    unheld.retain(|(id, _)| !known_after.contains(id));

    log::debug!(
        "handing back {} that the consumer {consumer:?} does not hold",
        counted(unheld.len(), "task")
    );
    hand_back(instance, queue, connection, consumer, &NextInstance::AnyAtOnce, &unheld)?;
    queue.intake.entries_recovered();
    Ok(())
}

/// Hands back the entries that were withdrawn from the workers. After an error they are kept for the next call.
pub(crate) fn return_withdrawn(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), Error> {
    while let Some((consumer, entries)) = queue.fetched.take_returned() {
        let returned = hand_back(instance, queue, connection, &consumer, &NextInstance::AnyAtOnce, &entries);
        if let Err(error) = consumer_error(queue, "return entries to", &consumer, returned) {
            queue.fetched.return_later(&consumer, entries);
            return Err(error);
        }
    }
    Ok(())
}

/// Takes back the attempts of the tasks that have outlived the grace period, unless they have also outlived their
/// timeout. They still run here, so other instances wait for the reclaim delay.
pub(crate) fn return_running(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), Error> {
    let mut running = queue.fetched.running();
    running.retain(may_take_back_attempt);

    for tasks in running.chunk_by(|one, other| one.batch.consumer == other.batch.consumer) {
        let consumer = &tasks[0].batch.consumer;
        let entries = Vec::from_iter(tasks.iter().map(|fetched| fetched.entry().returned()));
        let returned =
            hand_back(instance, queue, connection, consumer, &NextInstance::AnyAfterDelay, &entries);
        consumer_error(queue, "return entries to", consumer, returned)?;
    }
    Ok(())
}

fn may_take_back_attempt(fetched: &FetchedEntry) -> bool {
    if fetched.batch.is_lost(fetched.index) {
        return false;
    }
    let Some(run) = fetched.run() else { return true };

    // Workers of format 4 know only from a counted delivery that a task has started, and would let it expire.
    if run.could_expire && fetched.entry().deliveries <= 1 {
        return false;
    }
    run.deadline().is_none_or(|deadline| deadline > Instant::now())
}

/// Returns at a stop what the workers have not begun, and what the consumers have not received. Tries all consumers,
/// and returns the first error. The first consumer is the one that reclaims.
pub(crate) fn return_all(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumers: &[String],
) -> Result<(), Error> {
    queue.fetched.withdraw_all();
    let mut outcome = return_withdrawn(instance, queue, connection);

    if let Some(consumer) = consumers.first() {
        let recovered = recover(instance, queue, connection);
        outcome = outcome.and(consumer_error(queue, "return entries to", consumer, recovered));

        let ended = queue.store.session(connection).pending().end_search(consumer);
        outcome = outcome.and(consumer_error(queue, "leave", consumer, ended));
    }
    outcome
}

/// Repeats the recovery at the end of a stop, since the server can still serve a read that the stop has abandoned. If
/// this call fails, such an entry only waits for the reclaim delay.
pub(crate) fn return_late(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    if queue.store.interruptions() == 0 {
        return;
    }

    queue.custody.request_recovery();
    if let Err(error) = recover(instance, queue, connection) {
        log::debug!("could not look for late entries in the stream {:?}: {error}", queue.store.keys.stream);
    }
}

/// Deletes this instance's consumers, except those that have pending entries.
pub(crate) fn delete_consumers(
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumers: &[String],
) -> Result<(), Error> {
    let mut outcome = Ok(());
    for consumer in consumers {
        let deleted = queue.store.session(connection).consumer_group().delete_consumer(consumer);
        outcome = outcome.and(consumer_error(queue, "leave", consumer, deleted));
    }
    outcome
}

/// Adds the consumer to an error. If the group does not exist there was nothing to do.
fn consumer_error(
    queue: &QueueState,
    action: &str,
    consumer: &str,
    done: Result<(), CallError>,
) -> Result<(), Error> {
    match done {
        Err(error) if !may_lack_group(&error) => {
            let stream = &queue.store.keys.stream;
            Err(Error::call(format!("{action} the stream {stream:?} as the consumer {consumer:?}"), error))
        }
        _ => Ok(()),
    }
}
