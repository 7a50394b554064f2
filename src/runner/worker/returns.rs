//! Returning entries that this instance has not run to the group, so that others take them over at once and not after
//! the reclaim delay.

use super::confirm::confirm;
use super::instance::Instance;
use super::queue::QueueState;
use crate::clock::Instant;
use crate::log;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{NextInstance, ReturnedEntry};
use crate::runner::store::{BoundedConnection, Topic, may_lack_group, on_one_server};
use crate::runner::text::counted;

/// Hands a consumer's entries back, and reports those that were deleted meanwhile.
pub(super) fn hand_back(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    to: &NextInstance,
    entries: &[ReturnedEntry],
) -> Result<(), CallError> {
    let may_claim_again = || !instance.stopping.is_set() && consumer == instance.consumers()[0];
    if *to == NextInstance::AnyAfterDelay {
        entries.iter().for_each(|(id, _)| queue.leave_pending(id));
    }
    match queue.store.return_entries(connection, consumer, to, entries) {
        Ok(deleted) => deleted.iter().for_each(|id| instance.report_deleted(queue, id)),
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
pub(super) fn recover(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), CallError> {
    let (custody, store) = (&queue.custody, &queue.store);
    if !custody.needs_recovery(store.interruptions()) {
        return Ok(());
    }
    let interruptions = on_one_server(connection, &queue.store.keys.stream, |connection, generation| {
        let (interruptions, all) = (store.interruptions(), queue.fetched.all());
        let all = Vec::from_iter(all.iter().map(|batch| &**batch));
        confirm(instance, queue, connection, generation, &all, |batch| {
            batch.confirmation().generation != generation
        })?;
        Ok::<_, CallError>(interruptions)
    })?;
    let _turn = custody.take_turn(connection)?;
    // Another thread may have done it meanwhile.
    if !custody.needs_recovery(interruptions) {
        return Ok(());
    }
    for consumer in instance.consumers() {
        match return_unheld(instance, queue, connection, &consumer) {
            Err(error) if !may_lack_group(&error) => return Err(error),
            _ => {}
        }
    }
    custody.set_recovered(interruptions);
    Ok(())
}

fn return_unheld(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
) -> Result<(), CallError> {
    let known = || {
        let mut ids = queue.custody.spared();
        ids.extend(queue.fetched.ids_of(consumer));
        ids
    };
    let (before, mut unheld) =
        (known(), queue.store.list_pending(connection, consumer, queue.custody.since)?);
    unheld.retain(|(id, _)| !before.contains(id));
    if unheld.is_empty() {
        return Ok(());
    }
    // A delivery that is still on its way must now be confirmed before it starts, and then turns out to be lost.
    queue.store.changes().begin_generation();
    let after = known();
    unheld.retain(|(id, _)| !after.contains(id));
    log::debug!(
        "handing back {} that the consumer {consumer:?} does not hold",
        counted(unheld.len(), "task")
    );
    hand_back(instance, queue, connection, consumer, &NextInstance::AnyAtOnce, &unheld)?;
    queue.wakeups.wake(Topic::EntriesReturned);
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
        check(queue, "return entries to", &consumer, returned)
            .inspect_err(|_| queue.fetched.return_later(&consumer, entries))?;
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
    running.retain(|fetched| {
        !fetched.batch.is_lost(fetched.index)
            // For e903b6a8, only a counted delivery shows that it has started.
            && !fetched.run().is_some_and(|run| run.could_expire && fetched.entry().deliveries <= 1)
            && fetched.run().and_then(|run| run.deadline()).is_none_or(|end| end > Instant::now())
    });
    for same in running.chunk_by(|one, other| one.batch.consumer == other.batch.consumer) {
        let (consumer, entries) =
            (&same[0].batch.consumer, Vec::from_iter(same.iter().map(|fetched| fetched.entry().returned())));
        let returned =
            hand_back(instance, queue, connection, consumer, &NextInstance::AnyAfterDelay, &entries);
        check(queue, "return entries to", consumer, returned)?;
    }
    Ok(())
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
        outcome =
            outcome.and(check(queue, "return entries to", consumer, recover(instance, queue, connection)));
        let ended = queue.store.end_search(connection, consumer);
        outcome = outcome.and(check(queue, "leave", consumer, ended));
    }
    outcome
}

/// Deletes this instance's consumers, except those that have pending entries.
pub(crate) fn delete_consumers(
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumers: &[String],
) -> Result<(), Error> {
    let mut outcome = Ok(());
    for consumer in consumers {
        let deleted = queue.store.delete_consumer(connection, consumer);
        outcome = outcome.and(check(queue, "leave", consumer, deleted));
    }
    outcome
}

/// Adds the consumer to an error. If the group does not exist there was nothing to do.
fn check(queue: &QueueState, action: &str, consumer: &str, done: Result<(), CallError>) -> Result<(), Error> {
    match done {
        Err(error) if !may_lack_group(&error) => {
            let stream = &queue.store.keys.stream;
            Err(Error::call(format!("{action} the stream {stream:?} as the consumer {consumer:?}"), error))
        }
        _ => Ok(()),
    }
}
