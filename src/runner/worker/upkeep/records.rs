//! The chore that forwards each queue's outbox, releases the locks that scripts have left, and deletes its expired records.

use std::time::Duration;

use crate::base::Instant;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::{QueueState, all_of};

/// While a queue has records. It also bounds the wait after another instance died while forwarding.
const UPKEEP_EVERY: Duration = Duration::from_secs(2);
/// While no queue has any, in case a notification was lost.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(5 * 60);
/// How long forwarding may keep the other chores waiting.
const FORWARD_FOR: Duration = Duration::from_millis(50);

/// Does this chore for every queue, even if one fails. Returns when to run again.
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

/// Deletes a queue's expired records, releases the locks of its ended tasks, and forwards the follow-ups in its outbox.
///
/// Each step is bounded. Returns the time until the next call, which is zero if a step has work left.
fn maintain_queue(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Duration, Error> {
    let mut session = queue.store.session(connection);
    let has_records = session.records().needs_upkeep()?;
    queue.upkeep.records_checked(has_records);
    if !has_records {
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

    // First, so that a unique follow-up finds its lock free.
    let has_locks = session.locks().release_ended(FORWARD_FOR);
    let report = |error| instance.report_unless(&instance.exiting, error);
    let has_messages = session.outbox().forward(&mut queue.upkeep.forwarder(), FORWARD_FOR, report)?;
    let has_finished = session.finished().prune()?;

    let has_more = has_locks? || pruned.has_more || has_finished || has_messages;
    Ok(if has_more { Duration::ZERO } else { UPKEEP_EVERY })
}
