//! What upkeep knows about one queue, and the events that the other parts report to it.
//!
//! - An *admission* moves a task that a limit has held back into the stream.
//! - A *follow-up* is a task that another task's end dispatches. If the script that ends the task cannot write it, as to
//!   another queue, it waits in the queue's *outbox* until an instance *forwards* it.
//! - *Records* are the results, batches of tasks and checkpoints that a queue stores. Here the word also covers the rest of
//!   what `records.rs` maintains: finished tasks, the outbox, and the unreleased locks of unique tasks that have ended.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
    /// Zero if the queue is known to have no records. Each record that this instance writes raises it.
    records_mark: AtomicU64,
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
            records_mark: AtomicU64::new(1),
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
        self.records_mark() > 0
    }

    /// Whether the queue's `tr-records` runs.
    pub(crate) fn has_record_thread(&self) -> bool {
        self.has_record_thread.load(Ordering::Relaxed)
    }

    /// Notes that this instance has written a record. Returns true if the queue was believed to have none: the chore for
    /// records then runs rarely, and the caller must wake it.
    pub(crate) fn record_written(&self) -> bool {
        self.records_mark.fetch_add(1, Ordering::Relaxed) == 0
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

    pub(super) fn records_mark(&self) -> u64 {
        self.records_mark.load(Ordering::Relaxed)
    }

    /// Notes the server's answer to whether the queue has records, and returns whether it may have some now. `mark` is from before
    /// the question, since the answer misses a record that was written meanwhile.
    pub(super) fn records_checked(&self, mark: u64, has_records: bool) -> bool {
        let is_unchanged = self
            .records_mark
            .compare_exchange(mark, has_records.into(), Ordering::Relaxed, Ordering::Relaxed)
            .is_ok();
        has_records || !is_unchanged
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_from_before_a_record_was_written_does_not_hide_it() {
        let upkeep = QueueUpkeep::new();
        let mark = upkeep.records_mark();
        upkeep.record_written();
        assert!(upkeep.records_checked(mark, false) && upkeep.may_have_records());

        assert!(!upkeep.records_checked(upkeep.records_mark(), false) && !upkeep.may_have_records());
        assert!(upkeep.record_written());
    }
}
