//! Heartbeats, which keep other instances from reclaiming the entries that wait or run here.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::instance::Instance;
use super::queue::QueueState;
use crate::clock::Instant;
use crate::redis::CallError;
use crate::runner::error::{Error, counted};
use crate::runner::shared::held::DueHeartbeat;
use crate::runner::store::{BoundedConnection, HeartbeatReply, MAX_IDS};

/// The longest time between two looks for entries that need a heartbeat.
const LONGEST_HEARTBEAT_PAUSE: Duration = Duration::from_secs(1);

/// The longest time between two looks for entries that need a heartbeat. New entries may have been fetched since the
/// last one.
pub(super) fn heartbeat_pause(instance: &Instance) -> Duration {
    let shortest = instance.queues.iter().map(QueueState::heartbeat_interval).min().unwrap_or_default();
    (shortest / 4).min(LONGEST_HEARTBEAT_PAUSE).max(Duration::from_millis(5))
}

/// Sends heartbeats for the entries that wait or run here, so that no other instance reclaims them.
pub(super) fn send_heartbeats(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    let (due, next) = queue.held.due(Instant::now());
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
                chunk.iter().for_each(|(due, _)| queue.held.heartbeat_failed(due));
                let (tasks, stream) = (counted(chunk.len(), "task"), &queue.store.keys.stream);
                // Later calls may only have had no time left.
                first_error
                    .get_or_insert(Error::call(format!("keep {tasks} of the stream {stream:?}"), error));
            }
        }
    }
    first_error.map_or(Ok(next.min(Instant::now() + heartbeat_pause(instance))), Err)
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
    queue.held.cancel(&cancelled);
    for (due, id) in entries {
        if lost.contains(&**id) {
            due.batch.set_lost(id);
        } else if deleted.contains(&**id) && due.batch.set_deleted(id) {
            instance.report_deleted(queue, id);
        }
    }
    Ok(())
}
