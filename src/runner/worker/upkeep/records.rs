//! The chore that forwards each queue's outbox, releases the locks that scripts have left, and deletes its expired records.
//!
//! - *Records* are the results, batches of tasks and checkpoints that a queue stores.
//! - The *outbox* holds the messages that a script could not deliver itself, as to another queue. An example is a
//!   *follow-up*: a task that another task's end dispatches.
//! - A *lock* keeps a unique task from being dispatched twice. A script that ends the task and cannot release the lock
//!   lists it for this chore.

use std::time::Duration;

use crate::base::Instant;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::{QueueState, all_of};

/// The interval while a queue has records. It also bounds the wait after another instance died while forwarding.
const UPKEEP_EVERY: Duration = Duration::from_secs(2);
/// The interval while no queue has any, in case a notification was lost.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(5 * 60);
/// How long forwarding, or releasing locks, may keep the other chores waiting.
const TIME_PER_STEP: Duration = Duration::from_millis(50);

/// Maintains the records, locks and outbox of every queue, even if one fails. Returns the earliest time at which a queue
/// needs that again, or the first error.
pub(super) fn maintain_records(
    instance: &Instance,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    let mut until_next = IDLE_CHECK_EVERY;
    all_of(&instance.queues, |queue| {
        until_next = until_next.min(maintain_queue(instance, queue, connection)?);
        Ok(())
    })?;
    Ok(Instant::now() + until_next)
}

/// Deletes a queue's expired records and finished tasks, releases the locks of its ended tasks, and forwards its outbox.
/// Reports each batch that has expired before it finished.
///
/// Each step is bounded. Returns the time until the next call, which is zero if a step has work left.
fn maintain_queue(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Duration, Error> {
    let mut session = queue.store.session(connection);
    let needs_upkeep = session.records().needs_upkeep()?;
    queue.upkeep.records_checked(needs_upkeep);
    if !needs_upkeep {
        return Ok(IDLE_CHECK_EVERY);
    }

    let pruned = session.records().prune()?;
    for id in pruned.expired_batches {
        let what = format!(
            "batch {id} has expired, and its final task will not run; its dispatcher died before sealing it, or a member \
             was deleted, waited for 30 days, or ran on a Go or older instance"
        );
        instance.callbacks.report_of(Some(&"expired batches".into()), Error::new(ErrorKind::Lost, what));
    }

    // Locks come before the outbox, so that a unique follow-up finds its lock free. An error in releasing them is returned
    // only at the end, so that it does not hold up the other steps.
    let has_more_locks = session.locks().release_ended(TIME_PER_STEP);
    let report = |error| instance.report_unless(&instance.exiting, error);
    let has_more_messages = session.outbox().forward(&mut queue.upkeep.forwarder(), TIME_PER_STEP, report)?;
    let has_more_finished = session.finished().prune()?;

    let has_more = has_more_locks? || pruned.has_more || has_more_finished || has_more_messages;
    Ok(if has_more { Duration::ZERO } else { UPKEEP_EVERY })
}
