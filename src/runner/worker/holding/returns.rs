//! Returning entries that this instance has not run to the group, so that others take them over at once and not after
//! the reclaim delay.
//!
//! That happens to entries that were *withdrawn* from the pool, to all entries at a stop, and in a *recovery*. A recovery follows
//! each *interruption*, which is a connection that had to be replaced, or a fetch whose reply was lost.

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

/// Hands a consumer's entries back to the group, and reports those that were deleted meanwhile. `to` says who may take them over,
/// and when.
///
/// It returns an error only if the call is safe to repeat.
pub(crate) fn hand_back(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    to: &NextInstance,
    entries: &[ReturnedEntry],
) -> Result<(), CallError> {
    // A recovery would otherwise hand them back again, without the delay.
    if *to == NextInstance::AnyAfterDelay {
        for (id, _) in entries {
            queue.leave_pending(id);
        }
    }

    let may_claim_again = || !instance.stopping.is_set() && consumer == instance.claiming_consumer();
    match queue.store.session(connection).pending().return_entries(consumer, to, entries) {
        Ok(deleted) => {
            for id in &deleted {
                instance.report_deleted(queue, id);
            }
        }
        // The call may have worked, and this consumer may have claimed the entries again since. Repeating it would then give
        // away tasks that run here.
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

/// Asks the server about the held batches that were last confirmed before the connections changed, as in a failover.
///
/// Returns the number of interruptions so far, which this check covers.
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
        let mut ids = queue.custody.exempt_from_recovery();
        ids.extend(queue.fetched.ids_of(consumer));
        ids
    };

    // Read before the server is asked, so that an entry that is settled meanwhile does not look unknown.
    let known_before = known_ids();
    let mut unheld = queue.store.session(connection).pending().list(consumer, queue.custody.since())?;
    unheld.retain(|(id, _)| !known_before.contains(id));
    if unheld.is_empty() {
        return Ok(());
    }

    // A fetch in flight may be bringing some of them. Those that have arrived by now stay. For the rest, a new generation makes
    // their worker ask the server first, and learn that they were handed back.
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
        if let Err(error) = explain_failure(queue, "return entries to", &consumer, returned) {
            queue.fetched.return_later(&consumer, entries);
            return Err(error);
        }
    }
    Ok(())
}

/// At a stop, hands back the tasks that still run after the grace period, so that this run uses no attempt.
///
/// Since they still run here, other instances take them over only after the reclaim delay.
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
        explain_failure(queue, "return entries to", consumer, returned)?;
    }
    Ok(())
}

/// Whether a stop may leave a running task's attempt uncounted. It may not if another instance has taken the task over, or if
/// the run has exceeded its timeout, which is the task's own failure.
fn may_take_back_attempt(fetched: &FetchedEntry) -> bool {
    if fetched.batch.is_lost(fetched.index) {
        return false;
    }
    let Some(run) = fetched.run() else { return true };

    // Older workers (format 4) take a task without a counted delivery for one that never started, and would let it expire.
    if run.could_expire && fetched.entry().deliveries <= 1 {
        return false;
    }
    run.deadline().is_none_or(|deadline| deadline > Instant::now())
}

/// At a stop, hands back the entries that no worker has started, and those whose delivery never arrived.
///
/// It tries every step, and returns the first error. The first of `consumers` is the one that claims.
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
        outcome = outcome.and(explain_failure(queue, "return entries to", consumer, recovered));

        // One consumer at a time searches for idle entries. If it is this one, another instance can now take that over.
        let ended = queue.store.session(connection).pending().end_search(consumer);
        outcome = outcome.and(explain_failure(queue, "leave", consumer, ended));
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
        outcome = outcome.and(explain_failure(queue, "leave", consumer, deleted));
    }
    outcome
}

/// Names the action, the stream and the consumer in a call's error. A missing group is no error, since there was nothing to do.
fn explain_failure(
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
