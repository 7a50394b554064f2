//! Passes an operator's requests to a scheduled command.

use std::time::SystemTime;

use crate::election::store::{IntoLeaseStore, group_in};
use crate::election::{Error, keys};
use crate::records::groups::{names_of_job, read};
use crate::records::store::lend_records;
use crate::records::value::Update;
use crate::records::{RunOutcome, fields};

/// A request to a command that `taskrunner run` or `taskrunner cron` runs on a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobControl {
    /// Run it once, as soon as no other run is in progress, even if it is paused. A run that is cut off is repeated.
    RunNow,
    /// Skip its due times from now on. A run in progress goes on.
    Pause,
    /// Go on with the next due time.
    Resume,
    /// Stop the run in progress. It counts as failed, and is neither repeated nor retried.
    Abort,
}

/// Passes a request to the job's leader, which acts within about a second, or else to the next one. A job of a crontab has
/// the group `GROUP/JOB`. Returns false if there is nothing to do: the job is in that state already, or is not running.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](crate::election::ErrorKind::Permanent) if no instance has followed a
/// schedule in this group, or if the job to run was removed from its crontab.
pub fn control_job(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    control: JobControl,
) -> Result<bool, Error> {
    request(store, group, control, None)
}

/// Aborts the run that started at this time. The request names that run, so a later one ignores it.
#[cfg(feature = "cli")]
pub(crate) fn abort_run(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    started_at: SystemTime,
) -> Result<bool, Error> {
    request(store, group, JobControl::Abort, Some(started_at))
}

fn request(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    control: JobControl,
    only_run: Option<SystemTime>,
) -> Result<bool, Error> {
    let store = &*store.as_store()?;
    let named = group_in(store, group)?;
    let (lease, record) = read(store, &named, &fields::of_status(), "read the job of")?;
    let status = record.status(&lease, Some(group));
    let is_unscheduled = status.schedule.is_none() || !status.job.is_obeyed_by(status.lease.leader.as_ref());
    // A pause can outlive its schedule.
    if is_unscheduled && !(control == JobControl::Resume && status.paused_since.is_some()) {
        if status.job.is_embedded() {
            return Err(Error::options(format!(
                "the job of group {group:?} runs inside a program, by Builder::every, and cannot be run, paused or aborted from outside"
            )));
        }
        return Err(Error::options(format!(
            "group {group:?} has no scheduled command, or its leader does not run it; a job of a crontab is GROUP/JOB"
        )));
    }
    let (now, run) = (status.now, record.last_start());
    let is_running =
        status.last_run.iter().any(|run| run.outcome == RunOutcome::Running || status.is_in_background(run));
    let updates = match (control, status.paused_since) {
        (JobControl::RunNow, _) if !status.job.is_run_requested => vec![fields::RUN_REQUEST.set(run)],
        (JobControl::Pause, None) => vec![fields::PAUSED.set(now)],
        (JobControl::Resume, Some(_)) => vec![fields::PAUSED.set(None), fields::RESUMED.set(now)],
        (JobControl::Abort, _) if is_running && only_run.is_none_or(|it| Some(it) == run) => {
            vec![fields::ABORT.set(run)]
        }
        _ => return Ok(false),
    };
    let mut session = lend_records(store)?;
    let crontab: Option<(&str, &str)> = group.rsplit_once('/').filter(|_| lease != named.lease());
    if let (JobControl::RunNow, None, Some((crontab, name))) = (control, &status.lease.leader, crontab)
        && let Some(names) = names_of_job(&mut *session, &group_in(store, crontab)?, name)
        && names.iter().all(|entry| entry.removed_at.is_some())
    {
        return Err(Error::options(format!("job {group:?} was removed from its crontab; restore it first")));
    }
    let mut set = |lease: &str, updates: &[Update]| {
        session.set(lease, updates).map_err(|error| Error::reading("send a request to", group, error))
    };
    set(&lease, &updates)?;
    // The instances of a crontab poll only its own record.
    if crontab.is_some() {
        set(&keys::crontab(keys::group_of(&lease)), &[fields::REQUESTED.set(now)])?;
    }
    Ok(true)
}
