//! The loop of one term: wait until a run is due, call the job, and record the outcome.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::Duration;

use super::job::EveryJob;
use super::ledger::{DueCheck, Ledger, UpcomingRun};
use crate::base::{
    Backoff, Failure, Instant, UNFINISHED, between, defer_on_this_thread, locked, log, message_of,
    retry_with_pauses, since_epoch, unix_us, with_causes,
};
use crate::election::{
    Error, ErrorKind, GroupAddress, Leadership, LockoutWatch, RunScope, Setback, WorkResult,
    is_record_inaccessible,
};
use crate::records::{RunOutcome, RunRecord};

/// The pause after a call that has failed. During a term, it doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// How often a leader reads a manual clock while it waits.
const MANUAL_CLOCK_POLL: Duration = Duration::from_millis(1);

const MISROUTED: &str =
    "this instance steps down, because its work reaches another server than the one with its lease";

pub(super) struct EveryTerm<'a> {
    job: &'a EveryJob,
    leadership: &'a Leadership,
    ledger: Ledger<'a>,
}

impl<'a> EveryTerm<'a> {
    pub(super) fn new(job: &'a EveryJob, leadership: &'a Leadership) -> Result<Self, Error> {
        Ok(Self { job, leadership, ledger: Ledger::open(job, leadership)? })
    }

    /// Returns when the term has ended, a run has failed, or this instance is locked out.
    pub(super) fn run_each_period(&self, function: impl Fn(Leadership) -> WorkResult) -> WorkResult {
        self.leadership.with_heartbeat(|heartbeat| heartbeat.await_start());
        let mut next = self.start_if_due()?;
        self.log_first_wait(&next);

        loop {
            let next_run = match next {
                DueCheck::Period(next_run) | DueCheck::Retry(next_run) => next_run,
                DueCheck::Run { run, asked_at } => {
                    let success = self.perform(run, asked_at, &function)?;
                    self.record_success(&success, asked_at)?
                }
            };
            self.wait_for(next_run)?;
            next = self.start_if_due()?;
        }
    }

    fn start_if_due(&self) -> Result<DueCheck, Error> {
        self.retry_during_term(Instant::now(), || self.ledger.start_if_due())
    }

    /// Says why a new leader does not start a run.
    fn log_first_wait(&self, next: &DueCheck) {
        let (state, pause) = match next {
            DueCheck::Period(next_run) => ("is done", next_run.pause),
            DueCheck::Retry(next_run) => ("has failed", next_run.pause),
            DueCheck::Run { .. } => return,
        };
        log::info!(
            "group {:?}: this period's run {state}, and the next is due in {pause:.0?}",
            self.job.group.name()
        );
    }

    /// Fails if the term ends first. Returns early if the record may have been lost, so that it is written again.
    fn wait_for(&self, next_run: UpcomingRun) -> Result<(), Error> {
        self.leadership.with_heartbeat(|heartbeat| heartbeat.set_between_runs(true));
        if let Some(clock) = self.job.manual_clock() {
            while clock.date(self.job.group.lease()) < next_run.at {
                self.leadership.sleep(MANUAL_CLOCK_POLL)?;
            }
        } else {
            // The warning for a daily job should not have to wait for tomorrow.
            let end = Instant::now() + next_run.pause;
            let recheck_at = end.min(Instant::now() + GroupAddress::RECHECK_AFTER);
            self.leadership.sleep_unless_restored(recheck_at)?;
            if recheck_at.time_left().is_zero() {
                self.job.address.warn_if_shared();
                self.leadership.sleep_unless_restored(end)?;
            }
        }
        self.leadership.with_heartbeat(|heartbeat| heartbeat.set_between_runs(false));
        Ok(())
    }

    /// Calls the job, and returns the run if it has succeeded. Any other outcome is recorded here, and ends the term.
    fn perform(
        &self,
        run: RunRecord,
        asked_at: Instant,
        function: impl Fn(Leadership) -> WorkResult,
    ) -> Result<RunRecord, Box<dyn std::error::Error + Send + Sync>> {
        let began_at = Instant::now();
        let due = self.job.period.start_of(run.started_at);
        let (of_run, scope) = self.leadership.begin_run(since_epoch(due));
        let result = catch_unwind(AssertUnwindSafe(|| {
            self.leadership.check()?;
            function(of_run)?;
            scope.wait();
            Ok(())
        }));
        self.leadership.end_run();
        let took = began_at.elapsed();

        let (outcome, detail) = self.outcome_of(&result, &scope);
        let run = RunRecord { outcome, detail, ended_at: Some(run.started_at + took), ..run };
        self.log_end(&run, took);
        if outcome == RunOutcome::Succeeded {
            return Ok(run);
        }

        // `ended_at` lacks the time that it took to record the start, so a pause that counted from it would be too short.
        let ended_by = run.started_at + asked_at.elapsed();
        // There is only one attempt, since the handover must not wait for the store.
        if let Err(error) = self.ledger.end_without_success(&run, ended_by) {
            log::debug!("{error}; the history shows this run as abandoned");
        }
        result.unwrap_or_else(|panic| resume_unwind(panic))?;
        // A part of the run has failed the term, or has seen it end.
        self.leadership.wait_until_ended();
        Err(Error::not_leading(self.leadership.token()).into())
    }

    fn log_end(&self, run: &RunRecord, took: Duration) {
        // A blocked logger must not keep the outcome from the store.
        let _defers = defer_on_this_thread();
        log::debug!("group {:?}: the run has ended: {}", self.job.group.name(), run.outcome);
        self.job.warnings.run_has_ended(run, took, self.leadership.lease_remaining().is_zero());
    }

    /// A run's outcome, and its detail for the history.
    fn outcome_of(&self, result: &thread::Result<WorkResult>, scope: &RunScope) -> (RunOutcome, String) {
        let was_told = scope.may_know_end() && !self.leadership.is_valid();
        match result {
            Err(panic) => (RunOutcome::Failed, format!("panicked: {}", message_of(&**panic))),
            Ok(Err(error)) if !self.leadership.only_says_term_ended(&**error) => {
                (RunOutcome::Failed, with_causes(&error.to_string(), error.source()))
            }
            Ok(result) => match scope.setback() {
                Some(Setback::Failed(error)) => (RunOutcome::Failed, error),
                None if result.is_ok() && !was_told => (RunOutcome::Succeeded, String::new()),
                // As an interruption, a run that always hangs would escape its backoff.
                _ if self.leadership.has_run_missed_heartbeat() => {
                    (RunOutcome::Failed, "it missed its heartbeat".to_owned())
                }
                None if result.is_ok() => (RunOutcome::Interrupted, UNFINISHED.to_owned()),
                _ => (RunOutcome::Interrupted, "its term ended".to_owned()),
            },
        }
    }

    /// Only this write keeps the next leader from repeating the run. So it is tried for as long as the lease lasts. Fails only
    /// when the term has ended, or this instance is locked out.
    fn record_success(&self, run: &RunRecord, asked_at: Instant) -> Result<UpcomingRun, Error> {
        // This instance does not repeat the run, whatever happens to the record.
        *locked(&self.job.last_success) = Some(run.clone());
        self.leadership.note_completed_period(unix_us(run.started_at));
        // Until then, a handover would only get this run repeated.
        let period_end = asked_at + between(run.started_at, self.job.period.end_of(run.started_at));
        let end_of_term = match self.retry_during_term(period_end, || self.ledger.end_with_success(run)) {
            Err(error) if error.kind() == ErrorKind::NotLeading => error,
            recorded_or_locked_out => return recorded_or_locked_out,
        };

        let attempt = || self.ledger.end_with_success(run).map_err(Failure::Passing);
        let result = retry_with_pauses(Backoff::constant(FIRST_PAUSE), attempt, |pause, error| {
            if !self.leadership.is_protected() || self.leadership.lease_remaining() < 2 * pause {
                return Err(error);
            }
            thread::sleep(pause);
            Ok(())
        });
        if let Err(error) = result {
            self.job
                .warnings
                .may_be_repeated(run, "its run has succeeded here, but that could not be recorded");
            self.leadership.report(Error::success_unrecorded(error));
        }
        Err(end_of_term)
    }

    /// Reports each failure of the call. Fails when the term has ended, or to make way for a standby after `due_at`.
    fn retry_during_term<T>(&self, due_at: Instant, call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let mut lockout = LockoutWatch::default();
        let attempt = || {
            self.leadership.check()?;
            let error = match call() {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            self.leadership.check()?;

            let is_misrouted = error.is_term_unknown();
            let cause = (is_misrouted || is_record_inaccessible(&error)).then_some(&error);
            if Instant::now() >= due_at && lockout.should_make_way(self.leadership, cause) {
                let message = if is_misrouted { MISROUTED } else { LockoutWatch::MESSAGE };
                return Err(Error::locked_out(message, error).into());
            }
            Err(Failure::Passing(error))
        };
        retry_with_pauses(Backoff::doubling(FIRST_PAUSE, LONGEST_PAUSE), attempt, |pause, error| {
            self.leadership.report(error);
            self.leadership.sleep(pause)
        })
    }
}
