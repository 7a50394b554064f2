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
use crate::runner::store::{BoundedConnection, need_upkeep};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The interval while a queue has records. It also bounds the wait after another instance died while forwarding.
const UPKEEP_EVERY: Duration = Duration::from_secs(2);
/// The interval while no queue has any, in case a notification was lost.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(5 * 60);
/// For how many round trips forwarding, or releasing locks, may keep the other chores waiting. With fewer, most would go to
/// starting and ending the step.
const ROUND_TRIPS_PER_STEP: u32 = 8;
/// The bounds of that time.
const SHORTEST_STEP: Duration = Duration::from_millis(50);
const LONGEST_STEP: Duration = Duration::from_millis(400);

/// Maintains the records, locks and outbox of every queue, even if one fails. Returns the earliest time at which a queue
/// needs that again, or the first error.
pub(super) fn maintain_records(
    instance: &Instance,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    let began = Instant::now();
    let needs = need_upkeep(connection, &instance.stores());
    let time_per_step = (began.elapsed() * ROUND_TRIPS_PER_STEP).clamp(SHORTEST_STEP, LONGEST_STEP);

    let mut queues = Vec::new();
    for (queue, needs_upkeep) in instance.queues.iter().zip(&needs) {
        if let &Ok(needs_upkeep) = needs_upkeep {
            queue.upkeep.records_checked(needs_upkeep);
            queues.extend(needs_upkeep.then_some(queue));
        }
    }
    let pauses = connection
        .call_each(&queues, |queue, connection| maintain_queue(instance, queue, connection, time_per_step));

    Result::<Vec<_>, _>::from_iter(needs)?;
    let until_next = Result::<Vec<_>, _>::from_iter(pauses)?.into_iter().min();
    Ok(Instant::now() + until_next.unwrap_or(IDLE_CHECK_EVERY))
}

/// Deletes a queue's expired records and finished tasks, releases the locks of its ended tasks, and forwards its outbox.
/// Reports each batch that has expired before it finished.
///
/// Each step is bounded. Returns the time until the next call, which is zero if a step has work left.
fn maintain_queue(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    time_per_step: Duration,
) -> Result<Duration, Error> {
    let mut session = queue.store.session(connection);
    let pruned = session.records().prune()?;
    for id in pruned.expired_batches {
        let what = format!(
            "batch {id} has expired, and its final task will not run; its dispatcher died before sealing it, or a member \
             was deleted, waited for 30 days, or ran on a Go instance"
        );
        instance.callbacks.report_of(Some(&"expired batches".into()), Error::new(ErrorKind::Lost, what));
    }

    // Locks come before the outbox, so that a unique follow-up finds its lock free. An error in releasing them is returned
    // only at the end, so that it does not hold up the other steps.
    let has_more_locks = session.locks().release_ended(time_per_step);
    let report = |error| instance.report_unless(&instance.exiting, error);
    let has_more_messages = session.outbox().forward(&mut queue.upkeep.forwarder(), time_per_step, report)?;
    let has_more_finished = session.finished().prune()?;

    let has_more = has_more_locks? || pruned.has_more || has_more_finished || has_more_messages;
    Ok(if has_more { Duration::ZERO } else { UPKEEP_EVERY })
}
