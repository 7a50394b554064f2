//! Heartbeats, which keep other instances from reclaiming the entries that wait or run here.

use std::time::Duration;

use super::confirm::confirm;
use super::returns::recover;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::store::{BoundedConnection, Topic, on_one_server, unless_polled};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::upkeep::limits::{LimitUpkeep, run_timers};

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
            queue.set_paused(queue.store.session(connection).consumer_group().is_paused()?);
            // The poll misses a pause that begins and ends between two of its looks.
            Ok(Instant::now()
                + if queue.is_paused() {
                    READ_PAUSE_EVERY
                } else {
                    unless_polled(&queue.store, READ_PAUSE_EVERY)
                })
        })
        .woken_by(Topic::PauseChanged),
        // If the notification is lost, the next heartbeat finds the cancelled tasks.
        chore(now, |(_, queue, connection, _)| {
            queue.fetched.cancel(&queue.store.session(connection).cancellations().read_ids()?);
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
    let (batches, stream) = (Vec::from_iter(due.iter().map(|due| &*due.batch)), &queue.store.keys.stream);
    if !due.is_empty() {
        on_one_server(connection, stream, |connection, generation| {
            confirm(instance, queue, connection, generation, &batches, |_| true)
        })
        .map_err(|error| {
            due.iter().for_each(|due| queue.fetched.heartbeat_failed(due));
            let tasks = counted(batches.iter().map(|batch| batch.held().count()).sum::<usize>(), "task");
            Error::call(format!("keep {tasks} of the stream {stream:?}"), error)
        })?;
    }
    // A fetcher does this too, unless all workers are busy. It reports the errors.
    if let Err(error) = recover(instance, queue, connection) {
        log::debug!("could not check the pending entries of the stream {stream:?}: {error}");
    }
    Ok(next.min(Instant::now() + heartbeat_pause(queue)))
}
