//! `taskrunner job`: an operator's requests to a scheduled command.

use crate::cli::args::JobCommand;
use crate::cli::output::group_status::control_outcome;
use crate::cli::output::{CliError, print, report};
use crate::jobs::{JobControl, control_job};
use crate::records::group_status;

pub(crate) fn run(command: &JobCommand) -> Result<(), CliError> {
    let (target, control) = match command {
        JobCommand::Run(target) => (target, JobControl::RunNow),
        JobCommand::Pause(target) => (target, JobControl::Pause),
        JobCommand::Resume(target) => (target, JobControl::Resume),
        JobCommand::Abort(target) => (target, JobControl::Abort),
    };
    let store = target.store()?;
    let has_changed = control_job(&store, &target.group, control)?;
    if control == JobControl::RunNow
        && group_status(&store, &target.group).is_ok_and(|it| it.lease.leader.is_none())
    {
        report("no machine has this job now, so it runs when one does");
    }
    print(control_outcome(control, has_changed).to_owned())
}
