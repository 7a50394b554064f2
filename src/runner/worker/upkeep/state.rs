//! What upkeep knows about one queue, and the events that the other parts report to it.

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
            has_reported_runs: AtomicBool::new(false),
            forwarder: Mutex::default(),
        }
    }

    /// The server has said that a limit can admit another task after this time. `tr-heartbeat` then asks it to.
    pub(crate) fn admission_due_in(&self, time: Duration) {
        // If the channel is full, the thread is about to set its timer anyway.
        self.admission_sender.try_send(Instant::now() + time.max(TIMER_RESOLUTION)).ok();
    }

    /// Whether the queue may have results, batches or checkpoints. It is assumed to until the first check.
    pub(crate) fn may_have_records(&self) -> bool {
        self.may_have_records.load(Ordering::Relaxed)
    }

    /// This instance has written a record. Returns whether the queue was believed to have none.
    pub(crate) fn record_written(&self) -> bool {
        !self.may_have_records.swap(true, Ordering::Relaxed)
    }

    /// A stop has settled the last tasks. Forwards their follow-ups and releases their locks now, since this may be the queue's
    /// last instance.
    pub(crate) fn last_tasks_settled(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
        report: impl Fn(Error),
    ) -> Result<(), Error> {
        if !self.may_have_records() {
            return Ok(());
        }

        let limit = connection.call_limit() / 4;
        let mut forwarder = self.forwarder();
        store.session(connection).outbox().forward_and_leave(&mut forwarder, limit, &report)?;
        store.session(connection).locks().release_ended(limit)?;
        Ok(())
    }

    /// Receives the times from [`admission_due_in`](Self::admission_due_in).
    pub(super) fn admission_times(&self) -> &Receiver<Instant> {
        &self.admission_times
    }

    /// The server has said whether the queue has records.
    pub(super) fn records_checked(&self, has_records: bool) {
        self.may_have_records.store(has_records, Ordering::Relaxed);
    }

    /// Notes whether the next report to the queue's history has runs in progress. Returns whether the last one had.
    pub(super) fn swap_reported_runs(&self, has_runs: bool) -> bool {
        self.has_reported_runs.swap(has_runs, Ordering::Relaxed)
    }

    /// Locks the forwarding of the queue's outbox, so that a stop waits for the regular chore instead of racing it.
    pub(super) fn forwarder(&self) -> MutexGuard<'_, Forwarder> {
        locked(&self.forwarder)
    }
}
