//! `taskrunner job`: an operator's requests to a scheduled command.

use super::status::report_if_missing;
use crate::cli::args::JobCommand;
use crate::cli::output::group_status::control_outcome;
use crate::cli::output::{CliError, print, report};
use crate::election::ErrorKind;
use crate::jobs::JobControl;
use crate::jobs::control::{Reply, request};
use crate::records::group_status;

pub(crate) fn run(command: &JobCommand) -> Result<(), CliError> {
    let (target, control) = match command {
        JobCommand::Run(target) => (target, JobControl::RunNow),
        JobCommand::Pause(target) => (target, JobControl::Pause),
        JobCommand::Resume(target) => (target, JobControl::Resume),
        JobCommand::Abort(target) => (target, JobControl::Abort),
    };
    let store = target.store()?;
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
    let outcome = match reply {
        Reply::Withdrawn => "withdrew the requested run",
        _ => control_outcome(control, reply == Reply::Passed),
    };
    print(outcome.to_owned())
}
