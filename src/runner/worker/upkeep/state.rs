//! What upkeep knows about one queue, and the events that the other parts report to it.
//!
//! - An *admission* moves a task that a limit has held back into the stream.
//! - A *follow-up* is a task that another task's end dispatches. If the script that ends the task cannot write it, as to
//!   another queue, it waits in the queue's *outbox* until an instance *forwards* it.
//! - *Records* are the results, batches of tasks and checkpoints that a queue stores. Here the word also covers the rest of
//!   what `records.rs` maintains: finished tasks, the outbox, and the unreleased locks of unique tasks that have ended.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::{Instant, locked};
use crate::runner::error::Error;
use crate::runner::store::{BoundedConnection, Forwarder, QueueStore};

/// Timers of limits that are closer than this run together.
pub(super) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The chores that one queue needs.
pub(crate) struct QueueUpkeep {
    admission_sender: Sender<Instant>,
    admission_times: Receiver<Instant>,
    may_have_records: AtomicBool,
    has_record_thread: AtomicBool,
    /// Whether the last report to the queue's history had runs in progress.
    has_reported_runs: AtomicBool,
    forwarder: Mutex<Forwarder>,
}

impl QueueUpkeep {
    pub(crate) fn new() -> Self {
        let (admission_sender, admission_times) = bounded(16);
        Self {
            admission_sender,
            admission_times,
            may_have_records: AtomicBool::new(true),
            has_record_thread: AtomicBool::new(false),
            has_reported_runs: AtomicBool::new(false),
            forwarder: Mutex::default(),
        }
    }

    /// Tells `tr-heartbeat` to ask for an admission after `time`, when the server expects a limit to allow another task.
    pub(crate) fn admission_due_in(&self, time: Duration) {
        // If the channel is full, `tr-heartbeat` is about to set its timer anyway.
        self.admission_sender.try_send(Instant::now() + time.max(TIMER_RESOLUTION)).ok();
    }

    /// Whether the queue may have records. That is assumed until the server is first asked.
    pub(crate) fn may_have_records(&self) -> bool {
        self.may_have_records.load(Ordering::Relaxed)
    }

    /// Whether the queue's `tr-records` runs.
    pub(crate) fn has_record_thread(&self) -> bool {
        self.has_record_thread.load(Ordering::Relaxed)
    }

    /// Notes that this instance has written a record. Returns true if the queue was believed to have none: the chore for
    /// records then runs rarely, and the caller must wake it.
    pub(crate) fn record_written(&self) -> bool {
        !self.may_have_records.swap(true, Ordering::Relaxed)
    }

    /// Forwards the queue's outbox and releases the locks of ended unique tasks, once a stop has settled the last tasks.
    /// This may be the queue's last instance, so the regular chore may not run again soon.
    ///
    /// Whatever does not fit into the time limit is left to other instances. `report` gets the errors that do not end the
    /// forwarding.
    pub(crate) fn last_tasks_settled(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
        report: impl Fn(Error),
    ) -> Result<(), Error> {
        // Without records, the outbox is empty and no lock waits.
        if !self.may_have_records() {
            return Ok(());
        }

        // The stop waits only one call's time limit and a second after the last settlement, so these two steps share half of that
        // limit.
        let time_per_step = connection.call_limit() / 4;
        let mut forwarder = self.forwarder();
        store.session(connection).outbox().forward_and_leave(&mut forwarder, time_per_step, &report)?;
        store.session(connection).locks().release_ended(time_per_step)?;
        Ok(())
    }

    /// Receives the times from [`admission_due_in`](Self::admission_due_in).
    pub(super) fn admission_times(&self) -> &Receiver<Instant> {
        &self.admission_times
    }

    pub(super) fn record_thread_started(&self) {
        self.has_record_thread.store(true, Ordering::Relaxed);
    }

    /// Notes the server's answer to whether the queue has records.
    pub(super) fn records_checked(&self, has_records: bool) {
        self.may_have_records.store(has_records, Ordering::Relaxed);
    }

    /// Notes whether the next report to the queue's history lists running tasks. Returns whether the last report did, in
    /// which case even an empty one must be sent to clear that list.
    pub(super) fn swap_reported_runs(&self, has_runs: bool) -> bool {
        self.has_reported_runs.swap(has_runs, Ordering::Relaxed)
    }

    /// Locks the forwarding of the queue's outbox, so that a stop waits for the regular chore instead of racing it.
    pub(super) fn forwarder(&self) -> MutexGuard<'_, Forwarder> {
        locked(&self.forwarder)
    }
}
