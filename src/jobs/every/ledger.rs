//! Keeps the runs of `every` in the group's record, in the fields that a scheduled command uses.
//!
//! Each method makes one attempt of at most two round trips, and is safe to repeat.

use std::time::{Duration, SystemTime};

use super::job::EveryJob;
use crate::base::{Instant, between, caught, locked, unix_us};
use crate::election::{Error, ErrorKind, Leadership};
use crate::jobs::run_log::{EndedRun, RunLog, begin_run, next_due_updates};
use crate::records::store::RawRecord;
use crate::records::value::Update;
use crate::records::{FailedRuns, RunOutcome, RunRecord, fields};

/// The record, as one term writes it.
pub(super) struct Ledger<'a> {
    log: RunLog,
    job: &'a EveryJob,
    leadership: &'a Leadership,
}

pub(super) enum DueCheck {
    /// This run is recorded as started. The store read its clock for that after `asked_at`.
    Run { run: RunRecord, asked_at: Instant },
    /// This period's run is done.
    Period(UpcomingRun),
    /// This period's last run has failed, and its backoff has not passed.
    Retry(UpcomingRun),
}

/// When the next run is due.
#[derive(Clone, Copy)]
pub(super) struct UpcomingRun {
    /// By the store's clock.
    pub(super) at: SystemTime,
    /// The time until then.
    pub(super) pause: Duration,
}

impl<'a> Ledger<'a> {
    pub(super) fn open(job: &'a EveryJob, leadership: &'a Leadership) -> Result<Self, Error> {
        Ok(Self { log: job.open_log()?, job, leadership })
    }

    /// Starts a run if one is due, and otherwise announces the next.
    pub(super) fn start_if_due(&self) -> Result<DueCheck, Error> {
        let period = self.job.period;
        let asked_at = Instant::now();
        self.update(|record, updates| {
            // A jump of a manual clock has expired the lease, so another instance could start the same run.
            if self.job.manual_clock().is_some() && record.current_token().is_none() {
                return Err(Error::not_leading(self.leadership.token()));
            }

            let now = record.now();
            self.declare(record, updates);
            if let Some(run) = self.unrecorded_success(record) {
                return Ok(DueCheck::Period(self.write_success(&run, record, updates)));
            }

            let last_success = record.get(fields::PERIODIC_RUN);
            let due = period.next_run(last_success, now);
            if let Some(started_at) = last_success.filter(|_| due > now) {
                self.leadership.note_completed_period(unix_us(started_at));
                return Ok(DueCheck::Period(announce(due, record, updates)));
            }

            let last = record.last_run();
            if let Some(last) = &last {
                if let Some(retry_at) = self.back_off(last, self.latest_end(last, record), record, updates) {
                    return Ok(DueCheck::Retry(announce(retry_at, record, updates)));
                }
                self.job.warnings.run_is_due(last, record);
            }

            // No run is in progress, so one that this term has started is from an attempt whose reply was lost.
            let is_repeat = last.is_some_and(|last| last.outcome == RunOutcome::Running);
            announce(period.end_of(now), record, updates);
            let run = begin_run(record, Some(period.start_of(now)), is_repeat, updates);
            Ok(DueCheck::Run { run, asked_at })
        })
    }

    pub(super) fn end_with_success(&self, run: &RunRecord) -> Result<UpcomingRun, Error> {
        self.update(|record, updates| Ok(self.write_success(run, record, updates)))
    }

    /// Records a run that has failed or was interrupted. It has ended no later than `ended_by`.
    pub(super) fn end_without_success(&self, run: &RunRecord, ended_by: SystemTime) -> Result<(), Error> {
        self.update(|record, updates| {
            write_end(run, record, updates);
            let retry_at = self.back_off(run, ended_by, record, updates);
            announce(retry_at.unwrap_or(record.now()), record, updates);
            Ok(())
        })
    }

    fn write_success(&self, run: &RunRecord, record: &RawRecord, updates: &mut Vec<Update>) -> UpcomingRun {
        write_end(run, record, updates);
        updates.push(fields::LAST_DUE.set(run.due));
        announce(self.job.period.next_run(Some(run.started_at), record.now()), record, updates)
    }

    /// If the group's last run is a failure of this period, counts it once. Returns the end of its pause, unless that has passed.
    fn back_off(
        &self,
        run: &RunRecord,
        ended_by: SystemTime,
        record: &RawRecord,
        updates: &mut Vec<Update>,
    ) -> Option<SystemTime> {
        let now = record.now();
        // A run's `due` would not do, since the instances have different periods during a deploy.
        let this_period = self.job.period.start_of(now)..self.job.period.end_of(now);
        let is_failure = run.has_failed() || run.outcome == RunOutcome::Abandoned;
        if !is_failure || !this_period.contains(&run.started_at) {
            return None;
        }

        let failed =
            match record.get(fields::FAILED_RUNS).filter(|failed| this_period.contains(&failed.last_start)) {
                Some(failed) if failed.last_start == run.started_at => failed,
                earlier => {
                    let count = earlier.map_or(1, |failed| failed.count.saturating_add(1));
                    let pause = caught(|| self.job.pause_after(count)).unwrap_or_else(|panic| {
                        self.leadership.report(Error::panicked("retry_backoff", &panic));
                        Duration::ZERO
                    });
                    let retry_at = ended_by.min(now).checked_add(pause).filter(|at| *at < this_period.end);
                    let failed = FailedRuns {
                        count,
                        last_start: run.started_at,
                        pause_end: retry_at.unwrap_or(this_period.end),
                        has_retry: retry_at.is_some(),
                    };
                    updates.push(fields::FAILED_RUNS.set(failed));
                    failed
                }
            };

        // A deploy may have shortened the period since the pause was set.
        let pause_end = failed.pause_end.min(this_period.end);
        (pause_end > now).then_some(pause_end)
    }

    /// The latest time at which a run of an earlier term can have ended.
    fn latest_end(&self, run: &RunRecord, record: &RawRecord) -> SystemTime {
        match (run.ended_at, record.job_state().renewed_at) {
            (Some(ended_at), _) => ended_at,
            // Its process died before its next renewal. Our own lease stands in for the time until then, and `renewed_at`
            // is rounded down to the second.
            (None, Some(renewed_at)) => {
                run.started_at.max(renewed_at + Duration::from_secs(1)) + self.leadership.lease_remaining()
            }
            (None, None) => record.now(),
        }
    }

    /// This instance's last success, if the record has neither that nor a later one. The election puts back only its time.
    fn unrecorded_success(&self, record: &RawRecord) -> Option<RunRecord> {
        let counts = |started_at: &SystemTime| self.job.period.counts(*started_at, record.now());
        let recorded = record.get(fields::PERIODIC_RUN).filter(counts);
        let has_only_time = record.text(fields::PERIODIC_RUN) != record.text(fields::PERIODIC_RUN_SEEN);
        let run = locked(&self.job.last_success).clone().filter(|run| counts(&run.started_at))?;
        let is_unrecorded =
            Some(run.started_at) > recorded || (Some(run.started_at) == recorded && has_only_time);
        is_unrecorded.then_some(run)
    }

    /// Shows the period as the group's schedule. The empty `DECLARED_BY` says that no leader takes an operator's requests.
    fn declare(&self, record: &RawRecord, updates: &mut Vec<Update>) {
        let schedule = self.job.period.text();
        if record.schedule().as_ref() != Some(&schedule) || !record.job_state().is_embedded() {
            updates.push(fields::SCHEDULE.set(schedule));
            updates.extend([fields::COMMAND.set(String::new()), fields::DECLARED_BY.set(String::new())]);
        }
    }

    fn update<T>(
        &self,
        change: impl Fn(&RawRecord, &mut Vec<Update>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let left = self.leadership.lease_remaining();
        if left.is_zero() {
            return Err(Error::run_unrecorded(self.job.group.name(), "its lease has ended"));
        }

        // A call that outlasted the lease would be reported as a job that may have run twice.
        let deadline = Instant::now() + left.mul_f64(0.9);
        match self.log.update_once(self.leadership.token(), deadline, change) {
            Err(error) if error.kind() == ErrorKind::NotLeading => Err(self.term_is_gone()),
            result => result,
        }
    }

    /// Only the election may end the term, since this connection may have reached an old primary.
    fn term_is_gone(&self) -> Error {
        // A jump of a manual clock expires the lease. The test should not have to wait for the next renewal to find that out.
        if self.job.manual_clock().is_some() {
            self.leadership.renew_now();
            self.leadership.wait_until_ended();
        }
        Error::term_unknown(self.job.group.name())
    }
}

fn write_end(run: &RunRecord, record: &RawRecord, updates: &mut Vec<Update>) {
    EndedRun { run, outcome: run.outcome, detail: &run.detail, output: "", at: run.ended_at }
        .write(record, updates);
}

/// Announces the next run.
fn announce(at: SystemTime, record: &RawRecord, updates: &mut Vec<Update>) -> UpcomingRun {
    if !record.has(fields::NEXT_DUE, Some(at)) {
        updates.extend(next_due_updates(Some(at)));
    }
    UpcomingRun { at, pause: between(record.now(), at) }
}
