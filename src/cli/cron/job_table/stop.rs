//! The table's part in a stop of this machine.

use std::thread;
use std::time::Duration;

use signal_hook::consts::SIGTERM;

use super::JobTable;
use super::slot::SlotState;
use crate::base::Instant;
use crate::records::crontab::MachineState;

/// For how long a failed record of the stop is retried, and the pause between the attempts.
const RECORD_LIMIT: Duration = Duration::from_millis(300);
const RECORD_PAUSE: Duration = Duration::from_millis(15);

impl JobTable<'_> {
    /// Sends each run its first SIGTERM, which lets it go on for `--finish`. A second one would interrupt it.
    pub(crate) fn ask_runs_to_finish(&mut self) {
        for slot in self.slots.values_mut() {
            if let SlotState::Busy(busy) = &mut slot.state
                && !busy.is_finishing
            {
                busy.is_finishing = true;
                // Its thread may just have ended.
                busy.signals.send(SIGTERM).ok();
            }
        }
    }

    /// Whether a run that was asked to finish is still going.
    pub(crate) fn has_finishing_run(&self) -> bool {
        self.slots.values().any(|slot| matches!(&slot.state, SlotState::Busy(busy) if busy.is_finishing))
    }

    /// Passes a stop signal to all runs.
    pub(crate) fn signal_runs(&self, signal: i32) {
        for slot in self.slots.values() {
            if let SlotState::Busy(busy) = &slot.state {
                // Its thread may just have ended.
                busy.signals.send(signal).ok();
            }
        }
    }

    /// Leaves each job to another machine as soon as there is one. Until then, only runs that end by `finish_by` start.
    pub(crate) fn offer_all(&mut self, finish_by: Instant) {
        self.finish_by = Some(finish_by);
        self.poll_at = Instant::ORIGIN;

        for (name, slot) in &mut self.slots {
            self.shards.set_last_resort(name, true);
            slot.is_changed = true;
        }
        self.drop_jobs_removed_elsewhere();
    }

    /// Records that this machine has stopped on purpose. Others that stop with it can make a write fail.
    pub(crate) fn record_stop(&mut self) {
        let give_up_at = Instant::now() + RECORD_LIMIT;
        while self.catalog_sync.poll(MachineState::Stopping, None).is_err() && Instant::now() < give_up_at {
            thread::sleep(RECORD_PAUSE);
        }
    }

    /// A stopping machine gets no reload, so it follows the removals of the others.
    pub(super) fn drop_jobs_removed_elsewhere(&mut self) {
        for (name, slot) in &mut self.slots {
            if slot.listing.is_removed {
                // An instance that has ended holds no job anyway.
                self.shards.remove(name).ok();
                slot.line = None;
            }
        }
        self.forget_removed();
    }
}
