//! Keeps the runs of `every` in the group's record, in the fields that a scheduled command uses.
//!
//! Each method makes one attempt of at most two round trips, and is safe to repeat.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use super::period::Period;
use crate::base::{Instant, between, locked};
use crate::election::{Error, ErrorKind, Leadership};
use crate::jobs::run_log::{EndedRun, RunLog, begin_run, next_due_updates};
use crate::records::store::RawRecord;
use crate::records::value::Update;
use crate::records::{RunOutcome, RunRecord, fields};

/// This instance's last successful run, in any term. The record may lack it, after an outage or a loss of data.
pub(super) type LastSuccess = Mutex<Option<RunRecord>>;

/// The record, as one term writes it.
pub(super) struct Ledger<'a> {
    log: RunLog,
    period: Period,
    leadership: &'a Leadership,
    last_success: &'a LastSuccess,
}

pub(super) enum Next {
    /// This run is recorded as started.
    Run(RunRecord),
    Wait(Duration),
}

impl<'a> Ledger<'a> {
    pub(super) fn new(
        log: RunLog,
        period: Period,
        leadership: &'a Leadership,
        last_success: &'a LastSuccess,
    ) -> Self {
        Self { log, period, leadership, last_success }
    }

    pub(super) fn group(&self) -> &str {
        self.log.group.name()
    }

    /// Starts a run if one is due, and otherwise announces the next.
    pub(super) fn start_if_due(&self) -> Result<Next, Error> {
        self.update(|record, updates| {
            let now = record.now();
            self.declare(record, updates);
            if let Some(run) = self.unrecorded_success(record) {
                return Next::Wait(self.write_end(&run, record, updates));
            }

            let due = self.period.next_run(record.get(fields::PERIODIC_RUN), now);
            if due > now {
                return Next::Wait(announce(due, record, updates));
            }

            // No run is in progress, so one that this term has started is from an attempt whose reply was lost.
            let is_repeat = record.last_run().is_some_and(|last| last.outcome == RunOutcome::Running);
            announce(self.period.end_of(now), record, updates);
            Next::Run(begin_run(record, Some(self.period.start_of(now)), is_repeat, updates))
        })
    }

    /// Keeps this instance from repeating a successful run, whatever happens to the record.
    pub(super) fn remember(&self, success: &RunRecord) {
        *locked(self.last_success) = Some(success.clone());
    }

    /// Records how a run has ended, and returns the time until the next one.
    pub(super) fn end(&self, run: &RunRecord) -> Result<Duration, Error> {
        self.update(|record, updates| self.write_end(run, record, updates))
    }

    fn write_end(&self, run: &RunRecord, record: &RawRecord, updates: &mut Vec<Update>) -> Duration {
        EndedRun { run, outcome: run.outcome, detail: &run.detail, output: "", at: run.ended_at }
            .write(record, updates);
        let has_succeeded = run.outcome == RunOutcome::Succeeded;
        if has_succeeded {
            updates.push(fields::LAST_DUE.set(run.due));
        }
        announce(self.period.next_run(has_succeeded.then_some(run.started_at), record.now()), record, updates)
    }

    /// This instance's last success, if the record has neither that nor a later one.
    fn unrecorded_success(&self, record: &RawRecord) -> Option<RunRecord> {
        let counts = |started_at: &SystemTime| self.period.counts(*started_at, record.now());
        let recorded = record.get(fields::PERIODIC_RUN).filter(counts);
        locked(self.last_success)
            .clone()
            .filter(|run| counts(&run.started_at) && Some(run.started_at) > recorded)
    }

    /// Shows the period as the group's schedule. The empty `DECLARED_BY` says that no leader takes an operator's requests.
    fn declare(&self, record: &RawRecord, updates: &mut Vec<Update>) {
        let schedule = self.period.text();
        if record.schedule().as_ref() != Some(&schedule) || !record.job_state().is_embedded() {
            updates.push(fields::SCHEDULE.set(schedule));
            updates.extend([fields::COMMAND.set(String::new()), fields::DECLARED_BY.set(String::new())]);
        }
    }

    fn update<T>(&self, change: impl Fn(&RawRecord, &mut Vec<Update>) -> T) -> Result<T, Error> {
        let (group, left) = (self.group(), self.leadership.lease_remaining());
        if left.is_zero() {
            return Err(Error::run_unrecorded(group, "its lease has ended"));
        }

        // A call that outlasted the lease would be reported as a job that may have run twice.
        let deadline = Instant::now() + left.mul_f64(0.9);
        let token = self.leadership.token();
        let result = self.log.update_once(token, deadline, |record, updates| Ok(change(record, updates)));
        result.map_err(|error| match error.kind() {
            // Only the election may end the term. This connection may have reached an old primary.
            ErrorKind::NotLeading => {
                Error::run_unrecorded(group, "the store no longer has this term, as after a loss of data")
            }
            _ => error,
        })
    }
}

/// Announces the next run, and returns the time until then.
fn announce(due: SystemTime, record: &RawRecord, updates: &mut Vec<Update>) -> Duration {
    if !record.has(fields::NEXT_DUE, Some(due)) {
        updates.extend(next_due_updates(Some(due)));
    }
    between(record.now(), due)
}
