//! Heartbeats, which keep other instances from reclaiming the entries that wait or run here.
//!
//! A heartbeat resets an entry's idle time on the server, and *confirms* that this instance still owns the entry. A
//! *recovery* hands back the entries that the server shows under this instance's name although it does not hold them, as
//! after a lost reply.

use std::time::Duration;

use super::confirm::confirm;
use super::returns::recover;
use super::run_lock::extend_locks;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::store::{BoundedConnection, on_one_server};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The longest time between two checks for entries that need a heartbeat.
const LONGEST_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two checks for this queue's due heartbeats.
///
/// A fetch does not wake `tr-heartbeat`, so only a check finds new entries. Four checks per heartbeat interval find them
/// well before their first heartbeat is due. The lower bound keeps a tiny reclaim delay from causing a busy loop.
pub(crate) fn check_interval(queue: &QueueState) -> Duration {
    (queue.heartbeat_interval() / 4).clamp(Duration::from_millis(5), LONGEST_CHECK_INTERVAL)
}

/// Sends the heartbeats that are due, and then runs a recovery if one is due. Returns when to call again.
pub(crate) fn send_due(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Instant, Error> {
    let stream = &queue.store.keys.stream;
    let (due, next_due) = queue.fetched.due(Instant::now());

    if !due.is_empty() {
        let batches = Vec::from_iter(due.iter().map(|due| &*due.batch));
        let sent = on_one_server(connection, stream, |connection, generation| {
            confirm(instance, queue, connection, generation, &batches, |_| true)
        });
        if let Err(error) = sent {
            // `fetched.due` has counted these heartbeats as sent, so they must be made due again.
            for heartbeat in &due {
                queue.fetched.heartbeat_failed(heartbeat);
            }
            let tasks = counted(batches.iter().map(|batch| batch.held().count()).sum::<usize>(), "task");
            return Err(Error::call(
                format!("send the heartbeat for {tasks} of the stream {stream:?}"),
                error,
            ));
        }
        if let Err(error) = extend_locks(queue, connection, &Vec::from_iter(due.iter().map(|due| &due.batch)))
        {
            instance.report_unless(&instance.exiting, error);
        }
    }

    // Usually a fetcher runs the recovery and reports its errors, but the fetchers sleep while all workers are busy.
    if let Err(error) = recover(instance, queue, connection) {
        log::debug!("could not check the pending entries of the stream {stream:?}: {error}");
    }
    Ok(next_due.min(Instant::now() + check_interval(queue)))
}
