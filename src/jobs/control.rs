//! Passes an operator's requests to a scheduled command.

use std::thread;
use std::time::{Duration, SystemTime};

use crate::base::{Instant, between};
use crate::election::store::{IntoLeaseStore, LeaseStore, group_in};
use crate::election::{Error, Group, keys};
use crate::records::groups::{names_of_job, read};
use crate::records::store::{RawRecord, lend_records};
use crate::records::value::Update;
use crate::records::{GroupStatus, RunOutcome, RunRecord, fields};

/// A requested run that was cut off longer ago than this is not repeated, since nobody expects it any more.
const REPEAT_LIMIT: Duration = Duration::from_hours(24);
/// How long a request waits for a new leader to declare its command, and how often it checks.
const DECLARES_WITHIN: Duration = Duration::from_secs(3);
const DECLARATION_POLL: Duration = Duration::from_millis(20);

/// A request to a command that `taskrunner run` or `taskrunner cron` runs on a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobControl {
    /// Run it once, as soon as no other run is in progress, even if it is paused. A run that is cut off is repeated,
    /// within a day.
    RunNow,
    /// Skip its due times from now on. A run in progress goes on.
    Pause,
    /// Go on with the next due time.
    Resume,
    /// Stop the run in progress. It counts as failed, and is neither repeated nor retried.
    ///
    /// If no run is in progress, withdraw a requested run that is waiting to start or to be repeated.
    Abort,
}

/// What became of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    Passed,
    /// An abort has found no run in progress, and has withdrawn a requested one.
    Withdrawn,
    NothingToDo,
}

/// Passes a request to the job's leader, which acts within about a second, or else to the next one. A job of a crontab has
/// the group `GROUP/JOB`. Returns false if there is nothing to do: the job is in that state already, or has no run to abort.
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
    Ok(request(store, group, control, None)? != Reply::NothingToDo)
}

/// Aborts the run that started at this time. The request names that run, so a later one ignores it.
#[cfg(feature = "cli")]
pub(crate) fn abort_run(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    started_at: SystemTime,
) -> Result<bool, Error> {
    Ok(request(store, group, JobControl::Abort, Some(started_at))? != Reply::NothingToDo)
}

/// The last run, if it was a requested one that has been cut off and may still be repeated.
///
/// A run without a due time may also be that of a plain `run` in this group, but such an instance declares no schedule.
pub(super) fn cut_off_request(status: &GroupStatus) -> Option<&RunRecord> {
    let run = status.last_run.as_ref()?;
    let was_requested =
        run.due.is_none() && status.job.declared.as_ref().is_some_and(|(_, id)| *id == run.instance);
    let is_cut_off = matches!(run.outcome, RunOutcome::Interrupted | RunOutcome::Abandoned);
    // A crash records no end.
    let is_recent = between(run.ended_at.unwrap_or(run.started_at), status.now) < REPEAT_LIMIT;

    (was_requested && is_cut_off && is_recent && !status.job.is_abort_requested).then_some(run)
}

/// Reads a job's lease and record. After a takeover, it first gives the new leader time to declare its command, which tells it
/// from a leader that runs no schedule.
fn read_once_declared(
    store: &impl LeaseStore,
    named: &Group,
    group: &str,
) -> Result<(String, RawRecord), Error> {
    let deadline = Instant::now() + DECLARES_WITHIN;
    loop {
        let (lease, record) = read(store, named, &fields::of_status(), "read the job of")?;
        let status = record.status(&lease, Some(group));
        let is_new = status.leader_since.is_some_and(|since| between(since, status.now) < DECLARES_WITHIN);
        let may_declare = is_new && status.schedule.is_some() && !status.job.is_embedded();
        if !may_declare || status.job.is_obeyed_by(status.lease.leader.as_ref()) || Instant::now() >= deadline
        {
            return Ok((lease, record));
        }
        thread::sleep(DECLARATION_POLL);
    }
}

/// With `only_run`, an abort concerns only the run in progress that started at that time.
pub(crate) fn request(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    control: JobControl,
    only_run: Option<SystemTime>,
) -> Result<Reply, Error> {
    let store = &*store.as_store()?;
    let named = group_in(store, group)?;
    let (lease, record) = read_once_declared(store, &named, group)?;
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
    let is_waiting = status.job.is_run_requested || cut_off_request(&status).is_some();
    let updates = match (control, status.paused_since) {
        (JobControl::RunNow, _) if !status.job.is_run_requested => vec![fields::RUN_REQUEST.set(run)],
        (JobControl::Pause, None) => vec![fields::PAUSED.set(now)],
        (JobControl::Resume, Some(_)) => vec![fields::PAUSED.set(None), fields::RESUMED.set(now)],
        (JobControl::Abort, _) if is_running && only_run.is_none_or(|it| Some(it) == run) => {
            vec![fields::ABORT.set(run)]
        }
        (JobControl::Abort, _) if is_waiting && only_run.is_none() => {
            vec![(fields::RUN_REQUEST.name.to_string(), String::new()), fields::ABORT.set(run)]
        }
        _ => return Ok(Reply::NothingToDo),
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
    Ok(if control == JobControl::Abort && !is_running { Reply::Withdrawn } else { Reply::Passed })
}
