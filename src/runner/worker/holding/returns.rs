//! Returning entries that this instance has not run to the group, so that others take them over at once and not after
//! the reclaim delay.
//!
//! A delivery that is handed back does not count as an attempt. Entries are handed back in three cases:
//!
//! - They were *withdrawn*: taken out of the pool before they started, as when the queue is paused or they wait too long.
//! - The instance stops.
//! - A *recovery* finds them pending under this instance's name, although it does not hold them. A recovery follows each
//!   *interruption*: a replaced connection, a moved cluster slot or a lost reply. `queue.custody` knows when one is due.
//!
//! To *confirm* a batch of entries is to ask the server whether this instance still owns them. A *generation* is a period
//! in which the connections have reached the same server. In a new one, each batch must be confirmed before its tasks
//! start.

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
/// An error is returned only if the call is safe to repeat. Otherwise it is reported, and the result is `Ok`.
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

pub(crate) fn is_recovery_due(queue: &QueueState) -> bool {
    queue.custody.needs_recovery(queue.store.interruptions())
}

/// Runs a recovery if one is due: hands back the entries that are pending under this instance's name although it does not
/// hold them. Their delivery never arrived, or a failover has lost their acknowledgement.
pub(crate) fn recover(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), CallError> {
    let custody = &queue.custody;
    if !is_recovery_due(queue) {
        return Ok(());
    }

    // First learn which entries are still held. The lock then keeps heartbeats and claims away from those being handed
    // back.
    let interruptions = confirm_outdated(instance, queue, connection)?;
    let _lock = custody.lock(connection)?;
    // Another thread may have run the recovery meanwhile.
    if !custody.needs_recovery(interruptions) {
        return Ok(());
    }

    for consumer in instance.consumers() {
        // A missing consumer group is no error, since it has no pending entries.
        if let Err(error) = return_unheld(instance, queue, connection, &consumer)
            && !may_lack_group(&error)
        {
            return Err(error);
        }
    }
    custody.set_recovered(interruptions);
    Ok(())
}

/// Confirms the held batches whose last confirmation is from an earlier generation, as after a failover.
///
/// Returns the total of interruptions before the server was asked. The recovery covers only those, so a later interruption
/// causes another recovery.
fn confirm_outdated(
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

/// Hands back the entries that the server shows as pending for one consumer, except the *known* ones: those that wait or
/// run here, are being read, are withdrawn, or stay pending on purpose.
///
/// Deliveries from before this instance began to serve the queue (`since`) went to an earlier process, and stay too.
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

    // A fetch in flight may bring some of `unheld`. Those that have arrived by now stay. For the rest, a new generation makes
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

/// At a stop, hands back some of the tasks that still run after the grace period, so that their run uses no attempt.
///
/// It skips a task that another instance has taken over, one that has exceeded its timeout, and one with an expiry that is
/// on its first delivery. Their attempts count. If the last kind were handed back, and its start was not recorded, the next
/// worker would let it expire.
///
/// The returned tasks still run here, so other instances take them over only after the reclaim delay.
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

/// Whether a stop may hand a running task back, so that its run uses no attempt.
fn may_take_back_attempt(fetched: &FetchedEntry) -> bool {
    // Another instance has taken the task over.
    if fetched.batch.is_lost(fetched.index) {
        return false;
    }
    let Some(run) = fetched.run() else { return true };

    // A task with an expiry must keep one counted delivery. If its start could not be recorded, nothing else
    // shows that it has run.
    if run.could_expire && fetched.entry().deliveries <= 1 {
        return false;
    }

    // Exceeding the timeout is the task's own failure, which uses an attempt.
    run.deadline().is_none_or(|deadline| deadline > Instant::now())
}

/// At a stop, hands back the entries that no worker has started, and those whose delivery never arrived.
///
/// It tries every step, and returns the first error. The entries of all consumers are handed back; of `consumers`, it needs
/// only the first, under whose name this instance reclaims idle entries.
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

        // Only one consumer of the group searches for idle entries at a time. If ours has that turn, it gives the turn up.
        let ended = queue.store.session(connection).pending().end_search(consumer);
        outcome = outcome.and(explain_failure(queue, "leave", consumer, ended));
    }
    outcome
}

/// Repeats the recovery at the end of a stop, since the server can still serve a read that the stop has abandoned. If
/// this call fails, such an entry only waits for the reclaim delay.
pub(crate) fn return_late(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    // An abandoned read counts as an interruption, so no read was abandoned.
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

/// Names the action, the stream and the consumer in a call's error. A missing consumer group becomes `Ok`, since it has no
/// entries to return and no consumer to remove.
fn explain_failure(
    queue: &QueueState,
    action: &str,
    consumer: &str,
    call_result: Result<(), CallError>,
) -> Result<(), Error> {
    match call_result {
        Err(error) if !may_lack_group(&error) => {
            let stream = &queue.store.keys.stream;
            Err(Error::call(format!("{action} the stream {stream:?} as the consumer {consumer:?}"), error))
        }
        _ => Ok(()),
    }
}
