//! Heartbeats, which keep other instances from reclaiming the entries that wait or run here.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::instance::Instance;
use super::limits::{LimitUpkeep, run_timers};
use super::queue::QueueState;
use crate::clock::Instant;
use crate::redis::CallError;
use crate::runner::error::{Error, counted};
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::shared::fetched::DueHeartbeat;
use crate::runner::store::{BoundedConnection, HeartbeatReply, MAX_IDS, Topic};

/// The longest time between two looks for entries that need a heartbeat.
const LONGEST_HEARTBEAT_PAUSE: Duration = Duration::from_secs(1);

/// How often the pause is read, in case a message was missed.
const READ_PAUSE_EVERY: Duration = Duration::from_secs(4);

/// Sends a queue's heartbeats, reads its pause and cancellations, and does the chores of its limits, until `exiting` is
/// set. Each queue has a thread for this, so that a cluster node that hangs costs no other queue its tasks.
pub(crate) fn keep_alive(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    let (now, chore) =
        (Instant::now(), Chore::<(&Instance, &QueueState, &mut BoundedConnection, LimitUpkeep)>::new);
    let chores = vec![
        // Entries cannot wait long for their heartbeats, even after a failure.
        chore(now, |(instance, queue, connection, _)| Ok(send_heartbeats(instance, queue, connection)?))
            .with_longest_pause(heartbeat_pause(queue)),
        chore(now, |(_, queue, connection, _)| {
            queue.set_paused(queue.store.is_queue_paused(connection)?);
            // The poll misses a pause that begins and ends between two of its looks.
            Ok(Instant::now()
                + if queue.is_paused() {
                    READ_PAUSE_EVERY
                } else {
                    queue.store.unless_polled(READ_PAUSE_EVERY)
                })
        })
        .woken_by(Topic::PauseChanged),
        // If the notification is lost, the next heartbeat finds the cancelled tasks.
        chore(now, |(_, queue, connection, _)| {
            queue.fetched.cancel(&queue.store.read_cancelled(connection)?);
            Ok(Instant::NEVER)
        })
        .woken_by(Topic::TaskCancelled),
        chore(now, |(instance, queue, connection, upkeep)| Ok(upkeep.run(instance, queue, connection)?))
            .woken_by(Topic::LimitTimerSet),
        chore(Instant::NEVER, |(_, queue, connection, _)| Ok(run_timers(queue, connection)?)),
    ];
    let limit_timer = chores.len() - 1;
    let mut chores = ChoreLoop {
        chores,
        wakeups: &queue.wakeups,
        callbacks: &instance.callbacks,
        exiting: &instance.exiting,
    };
    let mut state = (instance, queue, connection, LimitUpkeep::default());
    loop {
        match chores.wait(&queue.limit_timer.1) {
            WakeReason::Ending | WakeReason::Received(None) => return,
            WakeReason::Received(Some(at)) => chores.chores[limit_timer].reschedule(at),
            WakeReason::Chore => {}
        }
        chores.run_most_overdue(&mut state);
    }
}

/// The longest time between two looks for entries that need a heartbeat. New entries may have been fetched since the
/// last one.
fn heartbeat_pause(queue: &QueueState) -> Duration {
    (queue.heartbeat_interval() / 4).clamp(Duration::from_millis(5), LONGEST_HEARTBEAT_PAUSE)
}

/// Sends heartbeats for the entries that wait or run here, so that no other instance reclaims them.
fn send_heartbeats(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    let (due, next) = queue.fetched.due(Instant::now());
    let mut by_consumer: HashMap<Arc<str>, Vec<&DueHeartbeat>> = HashMap::new();
    due.iter().for_each(|due| by_consumer.entry(Arc::clone(&due.batch.consumer)).or_default().push(due));
    let mut first_error = None;
    // All calls that fail take together no longer than one.
    let mut left = connection.call_limit();
    for (consumer, due) in by_consumer {
        // Small batches share a call.
        let ids: Vec<_> =
            due.iter().flat_map(|due| due.batch.ids().into_iter().map(move |id| (*due, id))).collect();
        for chunk in ids.chunks(MAX_IDS) {
            let from = Instant::now();
            if let Err(error) = heartbeat(instance, queue, connection, left, &consumer, chunk) {
                left = left.saturating_sub(Instant::now().saturating_duration_since(from));
                chunk.iter().for_each(|(due, _)| queue.fetched.heartbeat_failed(due));
                let (tasks, stream) = (counted(chunk.len(), "task"), &queue.store.keys.stream);
                // Later calls may only have had no time left.
                first_error
                    .get_or_insert(Error::call(format!("keep {tasks} of the stream {stream:?}"), error));
            }
        }
    }
    first_error.map_or(Ok(next.min(Instant::now() + heartbeat_pause(queue))), Err)
}

/// Sends heartbeats for some of a consumer's entries, and marks those that it has lost or that were deleted.
fn heartbeat(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    limit: Duration,
    consumer: &str,
    entries: &[(&DueHeartbeat, Arc<str>)],
) -> Result<(), CallError> {
    let ids = entries.iter().map(|(_, id)| &**id);
    let HeartbeatReply { lost, deleted, cancelled } =
        queue.store.heartbeat(connection, limit, consumer, ids)?;
    queue.fetched.cancel(&cancelled);
    for (due, id) in entries {
        if lost.contains(&**id) {
            due.batch.set_lost(id);
        } else if deleted.contains(&**id) && due.batch.set_deleted(id) {
            instance.report_deleted(queue, id);
        }
    }
    Ok(())
}
