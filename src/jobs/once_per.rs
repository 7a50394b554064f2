//! Work that a group does once in each period, whichever of its instances asks first.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::run_log::{BACKOFF, RunLog};
use crate::base::{Failure, Instant, log, retry, retry_with_pauses};
use crate::election::{
    Elector, Error, IntoLeaseStore, Leadership, LockoutWatch, Operation, RenewErrorPolicy, WorkResult,
    instance_name, is_record_inaccessible,
};
use crate::records::store::RawRecord;
use crate::records::{RunOutcome, fields};
use crate::redis::ErrorClass;
use crate::redis::{CallError, ErrorCode};

/// The longest time for which a question to the store is tried again.
const RETRY_LIMIT: Duration = Duration::from_secs(60);

/// Does work once in each period, on one instance of a group. Made for jobs that every machine starts at the same time, for
/// example by cron.
///
/// The first instance that gets the lease does the work, and the others wait for it. They skip their run if the work has
/// succeeded, and one of them does it if it has failed, or if its machine has died. Returns who has done the work: `None` if
/// this instance did.
///
/// There are no fixed slots. A run is skipped if a successful one was requested less than half a period before it, or after
/// it. So the instances may start up to half a period apart.
///
/// The run and its outcome appear in the group's [`history`](crate::election::history).
///
/// # Errors
///
/// - [`Failed`](crate::election::ErrorKind::Failed) if the work returned an error.
/// - [`NotLeading`](crate::election::ErrorKind::NotLeading) if this instance lost the lease during the work. Another one may do it again.
/// - [`Permanent`](crate::election::ErrorKind::Permanent) if the group is a task runner's, or its record is damaged.
/// - Why the store did not answer, after a quarter of the period or a minute.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{MemoryStore, once_per};
///
/// let store = MemoryStore::new();
/// let backup = || once_per(&store, "backup", Duration::from_secs(900), |_| Ok(println!("backing up")));
/// assert!(backup()?.is_none(), "this call has done the work");
/// assert!(backup()?.is_some(), "and so this one skips it");
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub fn once_per(
    store: &(impl IntoLeaseStore + ToOwned<Owned: IntoLeaseStore> + ?Sized),
    group: &str,
    period: Duration,
    work: impl FnOnce(&Leadership) -> WorkResult,
) -> Result<Option<PastRun>, Error> {
    let run = PeriodicRun::request(store, group, period)?;
    if let Some(past) = run.past_run()? {
        return Ok(Some(past));
    }
    // A single failed renewal must not make another instance repeat the work.
    let elector = Elector::builder(store.to_owned(), group).renew_error(RenewErrorPolicy::Retry).start()?;
    // A missing permission or another program's lock may pass, so `run` waits those out.
    if let Err(error) = elector.wait_until_obstacle()
        && CallError::code_in(&error) == Some(ErrorCode::Invalid)
    {
        elector.note_listener();
        return Err(error);
    }
    let (mut work, mut result) = (Some(work), None);
    let ended = elector.run(|leadership| {
        if let Some(work) = work.take() {
            result = Some(match run.past_run() {
                Ok(None) => run_recorded(&run, &leadership, work).map(|()| None),
                done => done,
            });
        }
        // From within the work it returns at once, without an error.
        elector.stop().ok();
        Ok(())
    });
    result.unwrap_or_else(|| Err(ended.err().unwrap_or_else(Error::stopped)))
}

/// Runs the work even if it cannot be recorded. Its error is not stored, because it may contain secrets.
fn run_recorded(
    request: &PeriodicRun,
    leadership: &Leadership,
    work: impl FnOnce(&Leadership) -> WorkResult,
) -> Result<(), Error> {
    let run = request.log.start(leadership, None);
    leadership.check()?;
    let result = work(leadership);
    let outcome = match &result {
        _ if !leadership.is_valid() => RunOutcome::Interrupted,
        Ok(()) => RunOutcome::Succeeded,
        Err(_) => RunOutcome::Failed,
    };
    // The check comes first, because work that loses its leadership returns an error of its own.
    let result = leadership.check().and_then(|()| result.map_err(Error::work_failed));
    // Before the history: this write keeps others from repeating the work, and it waits out an outage.
    let result = result.and_then(|()| request.record(leadership));
    if let Err(error) = run.and_then(|run| request.log.finish(&run, outcome, "")) {
        log::warn!("the history lacks the outcome of a run: {error}");
    }
    result
}

/// A request to do something once in a period. [`once_per`] does all of these steps.
pub struct PeriodicRun {
    log: RunLog,
    period: Duration,
    /// By the store's clock.
    requested: SystemTime,
    /// One period after the request.
    next_due_at: Instant,
}

impl fmt::Debug for PeriodicRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeriodicRun")
            .field("group", &self.log.group.name())
            .field("period", &self.period)
            .finish_non_exhaustive()
    }
}

/// A run that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PastRun {
    /// The id of the instance that did it.
    pub by: String,
    /// When it was requested, by the store's clock.
    pub requested_at: SystemTime,
}

impl PastRun {
    /// The name that the instance was given: the part of its id before the last slash. Without a name, the id.
    #[must_use]
    pub fn name(&self) -> &str {
        instance_name(&self.by)
    }
}

impl PeriodicRun {
    /// Notes the store's time as that of the request. Call this before waiting for the leadership.
    ///
    /// # Errors
    ///
    /// Why the store did not answer.
    pub fn request(
        store: &(impl IntoLeaseStore + ?Sized),
        group: &str,
        period: Duration,
    ) -> Result<Self, Error> {
        let mut run = Self {
            log: RunLog::open(store, group)?,
            period,
            requested: SystemTime::UNIX_EPOCH,
            next_due_at: Instant::now() + period,
        };
        run.requested = run.read()?.now();
        Ok(run)
    }

    /// The run that makes this one unnecessary, if there is one. Call this again once this instance leads.
    ///
    /// # Errors
    ///
    /// Why the store did not answer.
    pub fn past_run(&self) -> Result<Option<PastRun>, Error> {
        let record = self.read()?;
        let is_recent =
            |at: SystemTime| at.checked_add(self.period / 2).is_none_or(|end| end > self.requested);
        // A run in the future was recorded before the store's clock was set back.
        let requested = record.get(fields::PERIODIC_RUN).filter(|at| *at <= record.now() && is_recent(*at));
        Ok(requested
            .zip(record.get(fields::PERIODIC_RUN_BY))
            .map(|(requested_at, by)| PastRun { by, requested_at }))
    }

    /// Whether the history has a success for that run. The command line also records failures that must not be repeated.
    #[cfg(feature = "cli")]
    pub(crate) fn has_succeeded(&self, past: &PastRun) -> bool {
        self.read().is_ok_and(|record| record.last_success() >= Some(past.requested_at))
    }

    /// Records that this run has succeeded, so that others skip theirs. Tries until the leadership ends.
    ///
    /// If this instance keeps its lease but cannot connect for this write, it gives up once the period has passed and a
    /// waiting instance can connect.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) if the leadership ended before, or why the store refused.
    pub fn record(&self, leadership: &Leadership) -> Result<(), Error> {
        let (lease, token, run) =
            (self.log.group.lease(), leadership.token(), fields::PERIODIC_RUN.set(self.requested));
        let mut lockout = LockoutWatch::default();
        let attempt = || {
            let result =
                self.log.call(|it| it.write_as_holder(lease, token, &run, &fields::PERIODIC_RUN_BY.name));
            let error = match result {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(Error::not_leading(token).into()),
                Err(error) => error,
            };
            let cause = is_record_inaccessible(&error).then_some(&error);
            // Before the next run is due, a handover would only get this one repeated.
            let is_final = error.class() == ErrorClass::Permanent
                || (Instant::now() >= self.next_due_at && lockout.should_make_way(leadership, cause));
            let error = self.log.write_error(error);
            Err(if is_final { Failure::Final(error) } else { Failure::Passing(error) })
        };
        retry_with_pauses(BACKOFF, attempt, |pause, _| leadership.sleep(pause))
    }

    /// A failover must not cost the run of a whole period, so this tries for a quarter of the period, and for a minute at most.
    fn read(&self) -> Result<RawRecord, Error> {
        let (group, until) = (&self.log.group, Instant::now() + RETRY_LIMIT.min(self.period / 4));
        let failed = |error| Error::reading("read the last run of", group.name(), error);
        let read = || self.log.call(|it| it.read_one(group.lease(), &fields::of_group(), true));
        let record = retry(BACKOFF, until, || read().map_err(|error| error.into_failure(failed)))?;
        // The machines' own clocks may differ by more than half a period.
        if record.time.is_none() {
            let message = format!(
                "could not read the last run of group {:?}: the Redis user needs +time",
                group.name()
            );
            return Err(Error::misconfigured(Operation::Look, message));
        }
        Ok(record)
    }
}
