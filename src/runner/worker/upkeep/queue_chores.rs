//! The chores of one queue. Each queue has a thread for them, so that a cluster node that hangs costs no other queue its
//! heartbeats.
//!
//! A *chore* is a function that returns when to run it next, or `NEVER` to sleep until it is woken, as by a notification on
//! its *topic*. To *admit* a task is to move it into the stream after a limit has held it back.

use std::time::Duration;

use super::limits::{LimitUpkeep, run_timers};
use crate::base::Instant;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::store::{BoundedConnection, ChoreError, Topic, unless_polled};
use crate::runner::worker::holding::heartbeat;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// How often the pause is read, in case a message was missed.
const READ_PAUSE_EVERY: Duration = Duration::from_secs(4);

/// The thread `tr-heartbeat`. Until `exiting` is set, it sends a queue's heartbeats, and reads whether the queue is paused and
/// which tasks are cancelled. It also declares this instance's limits, frees the permits of vanished tasks, and admits
/// held-back tasks that are due.
pub(crate) fn run(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    let now = Instant::now();
    let chores = vec![
        // Entries cannot wait long for their heartbeats, even after a failure.
        Chore::new(now, QueueChores::send_heartbeats).with_longest_pause(heartbeat::check_interval(queue)),
        Chore::new(now, QueueChores::read_pause).woken_by(Topic::PauseChanged),
        Chore::new(now, QueueChores::read_cancellations).woken_by(Topic::TaskCancelled),
        Chore::new(now, QueueChores::maintain_limits).woken_by(Topic::LimitTimerSet),
        Chore::new(Instant::NEVER, QueueChores::admit_due_tasks),
    ];
    // `admit_due_tasks` has no interval. The times at which it is due arrive through `admission_times`.
    let admit_index = chores.len() - 1;

    let Instance { callbacks, exiting, .. } = instance;
    let mut chore_loop = ChoreLoop { chores, wakeups: &queue.wakeups, callbacks, exiting };
    let mut state = QueueChores { instance, queue, connection, limits: LimitUpkeep::default() };
    loop {
        match chore_loop.wait(queue.upkeep.admission_times()) {
            WakeReason::Ending | WakeReason::Received(None) => return,
            WakeReason::Received(Some(at)) => chore_loop.chores[admit_index].reschedule(at),
            WakeReason::Chore => {}
        }
        // In an outage, a chore's call must not keep a task from hearing that it is cut off.
        let cut_off_at = queue.fetched.end_cut_off_waits(state.connection.call_limit());
        state.connection.set_deadline(cut_off_at);
        chore_loop.run_most_overdue(&mut state);
        queue.fetched.end_cut_off_waits(Duration::ZERO);
    }
}

/// Each method is one chore, and returns when to run it again.
struct QueueChores<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    connection: &'a mut BoundedConnection,
    limits: LimitUpkeep,
}

impl QueueChores<'_> {
    /// Sends the heartbeats that are due, and hands back any entries whose delivery was lost.
    fn send_heartbeats(&mut self) -> Result<Instant, ChoreError> {
        Ok(heartbeat::send_due(self.instance, self.queue, self.connection)?)
    }

    /// Reads whether an operator has paused the queue, and tells intake.
    fn read_pause(&mut self) -> Result<Instant, ChoreError> {
        let store = &self.queue.store;
        let is_paused = store.session(self.connection).consumer_group().is_paused()?;
        self.queue.intake.pause_read(is_paused);

        // Except on a cluster, the instance's poll wakes this chore, so `unless_polled` gives a much longer interval. A
        // paused queue cannot rely on that, since the poll sees no change if a pause begins and ends between two polls.
        let interval = if is_paused { READ_PAUSE_EVERY } else { unless_polled(store, READ_PAUSE_EVERY) };
        Ok(Instant::now() + interval)
    }

    /// Reads the ids of the cancelled tasks, and marks those that wait or run here.
    ///
    /// This chore runs again only when it is woken. If a notification is lost, the next heartbeat brings the same ids.
    fn read_cancellations(&mut self) -> Result<Instant, ChoreError> {
        let cancelled = self.queue.store.session(self.connection).cancellations().read_ids()?;
        self.queue.fetched.cancel(&cancelled);
        Ok(Instant::NEVER)
    }

    /// Tells the server that this instance's limits still apply, and releases the permits of tasks that are gone.
    fn maintain_limits(&mut self) -> Result<Instant, ChoreError> {
        Ok(self.limits.run(self.instance, self.queue, self.connection)?)
    }

    /// Admits the held-back tasks whose time has come.
    fn admit_due_tasks(&mut self) -> Result<Instant, ChoreError> {
        Ok(run_timers(self.queue, self.connection)?)
    }
}
