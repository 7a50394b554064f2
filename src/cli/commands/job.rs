//! `taskrunner job`: an operator's requests to a scheduled command.

use std::thread;
use std::time::Duration;

use super::status::report_if_missing;
use crate::cli::args::JobCommand;
use crate::cli::output::group_status::control_outcome;
use crate::cli::output::{CliError, print, report};
use crate::election::{Error, ErrorKind, RedisStore};
use crate::jobs::JobControl;
use crate::jobs::control::{Reply, abort_run, request};
use crate::records::{GroupStatus, group_status};

/// How long a leader may take from reading a request to recording the start of its run.
const START_LIMIT: Duration = Duration::from_secs(1);

pub(crate) fn run(command: &JobCommand) -> Result<(), CliError> {
    let (target, control) = match command {
        JobCommand::Run(target) => (target, JobControl::RunNow),
        JobCommand::Pause(target) => (target, JobControl::Pause),
        JobCommand::Resume(target) => (target, JobControl::Resume),
        JobCommand::Abort(target) => (target, JobControl::Abort),
    };
    let store = target.store()?;
    let before = (control == JobControl::Abort).then(|| group_status(&store, &target.group)).transpose()?;
    let reply = request(&store, &target.group, control, None).inspect_err(|error| {
        // A server that does not answer would cost the time limit again.
        if error.kind() != ErrorKind::Transient {
            report_if_missing(&store, &target.group);
        }
    })?;
    if control == JobControl::RunNow
        && group_status(&store, &target.group).is_ok_and(|it| it.lease.leader.is_none())
    {
        report("no machine has this job now, so it runs when one does");
    }
    let outcome = match (reply, before) {
        (Reply::Withdrawn, Some(before)) => finish_withdrawal(&store, &target.group, &before)?,
        _ => control_outcome(control, reply == Reply::Passed),
    };
    print(outcome.to_owned())
}

/// A leader may have read the request just before it was withdrawn. Aborts the run that it then starts, and says what has happened.
fn finish_withdrawal(store: &RedisStore, group: &str, before: &GroupStatus) -> Result<&'static str, Error> {
    if before.lease.leader.is_some() {
        thread::sleep(START_LIMIT);
    }
    let earlier_start = before.last_run.as_ref().map(|run| run.started_at);
    let last_run = group_status(store, group)?.last_run;

    Ok(match last_run.filter(|run| run.due.is_none() && Some(run.started_at) != earlier_start) {
        None => "withdrew the requested run",
        Some(run) if abort_run(store, group, run.started_at)? => control_outcome(JobControl::Abort, true),
        Some(_) => "too late: the requested run has ended",
    })
}
