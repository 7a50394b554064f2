//! One read of the crontab's record each second, which spares the idle jobs a poll of their own.

use std::time::{Duration, SystemTime};

use super::slot::SlotState;
use super::{JobTable, PollResult, ROUND};
use crate::base::{Instant, since_epoch};
use crate::cli::cron::scheduled_job::{announce_end_of_wait, note_wait_for_redis, pause_after_redis_errors};
use crate::cli::output::report_repeated;
use crate::election::{Error, LockoutWatch, is_record_inaccessible};
use crate::jobs::crontab::CrontabRecord;
use crate::jobs::crontab::evidence::{Evidence, failing_since};
use crate::jobs::planner::POLL_INTERVAL;
use crate::records::crontab::{MachineFailure, MachineState};

/// If the server's clock moves this many seconds against ours, all jobs are planned again.
const CLOCK_TOLERANCE: f64 = 0.5;
/// Fewer failed polls in a row may be just machines that reload at the same time.
const QUIET_POLLS: u32 = 5;

impl JobTable<'_> {
    /// Finds out whether any job has a request, whether the catalog has changed, and whether the clock has jumped.
    pub(super) fn poll(&mut self) {
        let was_last_resort = self.is_last_resort;
        let result = match self.sync_record() {
            Ok(record) => {
                if self.failed_polls >= QUIET_POLLS {
                    announce_end_of_wait();
                }
                self.failed_polls = 0;
                self.lockout.reset();
                self.volunteer_if_asked(&record);
                self.follow_catalog(record.now);
                Some(PollResult::of(&record))
            }
            Err(error) => {
                self.count_failed_poll(&error);
                self.make_way_if_locked_out(&error);
                None
            }
        };

        let is_unchanged = self.last_poll.zip(result).is_some_and(|(old, new)| old.is_same_as(new));
        if !is_unchanged || self.is_last_resort != was_last_resort {
            self.visit_all_soon();
            self.last_poll = result;
        }
        self.forget_ended_terms();

        let pause = match result {
            Some(_) => POLL_INTERVAL,
            None => pause_after_redis_errors(self.failed_polls),
        };
        self.poll_at = Instant::now() + pause;
    }

    /// Publishes this machine's state, reads the record, and decides whether this machine is a last resort.
    fn sync_record(&mut self) -> Result<CrontabRecord, Error> {
        let evidence = self.slots.values().filter_map(|slot| slot.evidence);
        let failing_since = failing_since(evidence, &self.failures_elsewhere);
        let state = if self.is_stopping() {
            MachineState::Stopping
        } else if failing_since.is_some() {
            MachineState::Failing
        } else {
            MachineState::Running
        };
        let failure = failing_since.and_then(|since| self.failure_at(since));

        let record = self.catalog_sync.poll(state, failure);
        self.is_last_resort = failing_since.is_some() || self.catalog_sync.is_stale;
        record
    }

    /// The job whose failure at this time made this machine count as failing. `None` while it runs again.
    fn failure_at(&self, since: SystemTime) -> Option<MachineFailure> {
        let evidence = Some(Evidence::FailedOnlyHere(since));
        let (name, slot) = self.slots.iter().find(|(_, slot)| slot.evidence == evidence)?;
        let SlotState::Idle(job) = &slot.state else { return None };
        Some(MachineFailure {
            machine: self.shards.id().to_owned(),
            since,
            job: name.clone(),
            error: job.last_error.clone(),
        })
    }

    fn count_failed_poll(&mut self, error: &Error) {
        self.failed_polls = self.failed_polls.saturating_add(1);
        if self.failed_polls >= QUIET_POLLS {
            let what = "the jobs are waiting for Redis";
            if report_repeated(&format!("{what}: {:?}", error.kind()), &format!("{what}: {error}")) {
                note_wait_for_redis();
            }
        }
    }

    /// Tells a machine that is locked out that this one could run its jobs.
    fn volunteer_if_asked(&self, record: &CrontabRecord) {
        if record.seeks_volunteer && !self.is_stopping() {
            // If this fails, the next poll tries again.
            self.log.volunteer_for_crontab(self.shards.id(), record.now).ok();
        }
    }

    /// No job is visited while the polls fail, so none would step down by itself.
    fn make_way_if_locked_out(&mut self, error: &Error) {
        let mut terms = self.slots.values().filter_map(|slot| slot.leadership.as_ref());
        let Some(any_term) = terms.find(|term| term.is_valid()) else { return };
        if !self.lockout.should_make_way(any_term, is_record_inaccessible(error).then_some(error)) {
            return;
        }

        // A run in progress keeps its lease, since it may yet record its result.
        for (name, slot) in self.slots.iter_mut().filter(|(_, slot)| !slot.is_busy()) {
            slot.offer(name, self.shards);
            // The other machines may not hear of the offer, since that needs a connection too.
            if let Some(leadership) = &slot.leadership {
                report_repeated(
                    LockoutWatch::MESSAGE,
                    &format!("{name}: {}: {error}", LockoutWatch::MESSAGE),
                );
                leadership.step_down();
            }
        }
    }

    /// Applies a file that was waiting to be recorded, and gives each job its entry in the catalog.
    fn follow_catalog(&mut self, server_now: SystemTime) {
        if let Some(crontab) = self.pending.take() {
            self.apply(crontab, server_now);
        }

        for (name, listing) in self.catalog_sync.take_listings() {
            if let Some(slot) = self.slots.get_mut(name)
                && slot.listing != listing
            {
                slot.listing = listing;
                slot.is_changed = true;
            }
        }

        if self.is_stopping() {
            self.drop_jobs_removed_elsewhere();
        }
    }

    /// A standby has to know of a pause too, in case Redis loses it. The leaders go first.
    fn visit_all_soon(&mut self) {
        for slot in self.slots.values_mut() {
            let delay = if slot.leadership.is_some() { Duration::ZERO } else { ROUND };
            slot.visit_at = slot.visit_at.min(Instant::now() + delay);
        }
    }

    /// A job that has moved away gets a visit, from which on this machine follows it as a standby.
    fn forget_ended_terms(&mut self) {
        for slot in self.slots.values_mut() {
            if slot.leadership.as_ref().is_some_and(|leadership| !leadership.is_valid()) {
                slot.leadership = None;
                slot.visit_at = Instant::now();
            }
        }
    }
}

impl PollResult {
    fn of(record: &CrontabRecord) -> Self {
        let server_now = since_epoch(record.now);
        Self {
            clock_offset: server_now.as_secs_f64() - Instant::now().since_origin().as_secs_f64(),
            requested_at: record.requested,
        }
    }

    fn is_same_as(self, other: Self) -> bool {
        let clock_shift = (self.clock_offset - other.clock_offset).abs();
        clock_shift < CLOCK_TOLERANCE && self.requested_at == other.requested_at
    }
}
