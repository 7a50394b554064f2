//! `Builder::every`: leader work that runs a job once in each period.
//!
//! `period.rs` says when a run is due, and `ledger.rs` keeps the runs in the group's record. This file has the loop of a term.

mod ledger;
mod period;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use self::ledger::{LastSuccess, Ledger, Next};
use self::period::Period;
use super::run_log::RunLog;
use crate::base::{Backoff, Instant, locked, log, message_of, with_causes};
use crate::election::store::{Backend, LeaseStore};
use crate::election::{Builder, Error, Leadership, RunScope, Setback, WorkResult};
use crate::records::{RunOutcome, RunRecord};

/// The pause after a call that has failed. During a term, it doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

impl Builder {
    /// Sets a job that the group runs once in each period, however often its leader changes.
    ///
    /// Periods are multiples of `period` since 1970, by the store's clock: an hour begins at minute 0, and a day at 0:00
    /// UTC. The leader runs the job as soon as a period has begun in which no run has succeeded. So a new group runs it at
    /// once, and any number of missed periods get one run. A run belongs to the period in which it started, and runs never overlap.
    ///
    /// This is [leader work](Self::lead), and follows the same rules:
    ///
    /// - A run succeeds if the job returns `Ok(())`, even after its term has ended. A long job must therefore return the
    ///   *error* of [`Leadership::check`] or [`Leadership::sleep`] when it stops early. The next leader then repeats the run.
    /// - After any other error, a panic or a call of [`Leadership::fail`], another instance takes over and repeats the run at
    ///   once. Each instance tries at most once in each [`wait`](Self::wait), until a run succeeds. The start of the error's text
    ///   is stored in Redis.
    /// - A run includes the jobs that it [spawns](Leadership::spawn): it waits for them, and succeeds only if they do.
    /// - Under a [`heartbeat`](Self::heartbeat), only the runs are watched.
    ///
    /// A successful run is repeated only if its result does not reach the store before another instance leads: its process
    /// dies, is cut off, or outlasts the [`grace_period`](Self::grace_period), or the store loses data. While the group's record cannot be
    /// read, the job waits, and [`on_error`](Self::on_error) gets the cause.
    ///
    /// The runs appear in the group's [`history`](crate::election::history). The leader has one more connection for that,
    /// which is idle between runs.
    ///
    /// `period` is from 1 ms to ten years, and is truncated to whole milliseconds. A builder takes only one of `every`,
    /// [`lead`](Self::lead) and [`service`](Self::service). Otherwise [`start`](Self::start) returns an error.
    ///
    /// Defaults to no job.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, Leadership, MemoryStore, WorkResult};
    ///
    /// fn send_report(leadership: Leadership) -> WorkResult {
    ///     for page in 1..=3 {
    ///         leadership.check()?;
    ///         println!("sending page {page}");
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "report")
    ///     .every(Duration::from_secs(3600), send_report)
    ///     .start()?;
    /// elector.stop()?;
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn every(self, period: Duration, job: impl FnMut(Leadership) -> WorkResult + Send + 'static) -> Self {
        self.every_with(|store, group| {
            let period = Period::new(period)?;
            let open_log = log_opener(store, group);
            let last_success = LastSuccess::default();
            // Nobody waits for this lock, since no term begins while the work of an earlier one runs.
            let job = Mutex::new(job);
            Ok(move |leadership: Leadership| {
                let ledger = Ledger::new(open_log()?, period, &leadership, &last_success);
                run_each_period(&ledger, &leadership, |leadership| locked(&job)(leadership))
            })
        })
    }
}

/// Each term opens its own log, so that a follower keeps no connection for it.
fn log_opener(store: &dyn LeaseStore, group: &str) -> Box<dyn Fn() -> Result<RunLog, Error> + Send + Sync> {
    let group = group.to_owned();
    match store.backend() {
        Backend::Redis(store) => {
            let store = store.clone();
            Box::new(move || RunLog::open(&store, &group))
        }
        Backend::Memory(store) => {
            let store = store.clone();
            Box::new(move || RunLog::open(&store, &group))
        }
    }
}

/// Returns when the term has ended, or a run has failed.
fn run_each_period(
    ledger: &Ledger<'_>,
    leadership: &Leadership,
    job: impl Fn(Leadership) -> WorkResult,
) -> WorkResult {
    leadership.with_heartbeat(|heartbeat| heartbeat.await_start());
    let next_step = || retry_during_term(leadership, || ledger.start_if_due());
    let mut next = next_step()?;
    if let Next::Wait(pause) = next {
        log::info!(
            "group {:?}: this period's run is done, and the next is due in {pause:.0?}",
            ledger.group()
        );
    }

    loop {
        let pause = match next {
            Next::Wait(pause) => pause,
            Next::Run(run) => perform(run, ledger, leadership, &job)?,
        };
        leadership.sleep(pause)?;
        next = next_step()?;
    }
}

/// Calls the job, and records its outcome. After a success, returns the time until the next run.
fn perform(
    run: RunRecord,
    ledger: &Ledger<'_>,
    leadership: &Leadership,
    job: impl Fn(Leadership) -> WorkResult,
) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    let began_at = Instant::now();
    let (of_run, scope) = leadership.for_run();
    leadership.alive();
    let result = catch_unwind(AssertUnwindSafe(|| {
        leadership.check()?;
        job(of_run)?;
        scope.wait();
        Ok(())
    }));
    leadership.with_heartbeat(|heartbeat| heartbeat.await_start());

    let (outcome, detail) = outcome_of(&result, &scope, leadership);
    log::debug!("group {:?}: the run has ended: {outcome}", ledger.group());
    let run = RunRecord { outcome, detail, ended_at: Some(run.started_at + began_at.elapsed()), ..run };
    if outcome == RunOutcome::Succeeded {
        ledger.remember(&run);
        return Ok(record_success(&run, ledger, leadership));
    }

    // The handover must not wait for the store.
    if let Err(error) = ledger.end(&run) {
        log::debug!("{error}; the history shows this run as abandoned");
    }
    result.unwrap_or_else(|panic| resume_unwind(panic))?;
    // A part of the run has failed the term, or has seen it end.
    leadership.wait_until_ended();
    Ok(Duration::ZERO)
}

/// A run's outcome, and its detail for the history.
fn outcome_of(
    result: &thread::Result<WorkResult>,
    scope: &RunScope,
    leadership: &Leadership,
) -> (RunOutcome, String) {
    match result {
        Err(panic) => (RunOutcome::Failed, format!("panicked: {}", message_of(&**panic))),
        Ok(Err(error)) if !leadership.only_says_term_ended(&**error) => {
            (RunOutcome::Failed, with_causes(&error.to_string(), error.source()))
        }
        Ok(result) => match scope.setback() {
            Some(Setback::Failed(error)) => (RunOutcome::Failed, error),
            None if result.is_ok() => (RunOutcome::Succeeded, String::new()),
            _ => (RunOutcome::Interrupted, "its term ended".to_owned()),
        },
    }
}

/// Only this write keeps the next leader from repeating the run. So it is tried for as long as the lease lasts.
fn record_success(run: &RunRecord, ledger: &Ledger<'_>, leadership: &Leadership) -> Duration {
    if let Ok(pause) = retry_during_term(leadership, || ledger.end(run)) {
        return pause;
    }

    loop {
        let Err(error) = ledger.end(run) else { return Duration::ZERO };
        if !leadership.is_protected() || leadership.lease_remaining() < 2 * FIRST_PAUSE {
            leadership.report(Error::success_unrecorded(error));
            return Duration::ZERO;
        }
        thread::sleep(FIRST_PAUSE);
    }
}

/// Reports each failure of the call. Fails only when the term has ended.
fn retry_during_term<T>(leadership: &Leadership, call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let mut backoff = Backoff::doubling(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        leadership.check()?;
        match call() {
            Ok(result) => return Ok(result),
            Err(error) => {
                leadership.check()?;
                leadership.report(error);
            }
        }
        leadership.sleep(backoff.next())?;
    }
}
