//! The options of `taskrunner queue pause`, `purge`, `admit`, `cancel` and `retry`.

use super::QueueOptions;
use super::inspect::state_parser;
use crate::runner::TaskState;

pub(super) const PAUSE_NOTES: &str = "\
A pause lasts until the queue is resumed, even across restarts. Running tasks
finish, and new ones can still be dispatched. Go instances ignore a pause.

Exit status:
  0  success, even if the queue was already in that state
  1  the group or queue does not exist, Redis timed out or returned an error,
     or standard output was closed
  2  invalid option or URL";

pub(super) const PURGE_NOTES: &str = "\
Shows what would be deleted, then asks you to type the queue's name. Running
tasks are never deleted, even if their instance has died; see forget --help.
Dead letters are deleted only with --state dead. Schedules stay. If this command
is interrupted, run it again to finish.

Exit status:
  0  success, even if there was nothing to delete
  1  the purge was not confirmed or is incomplete, the group or queue does not
     exist, Redis timed out or returned an error, or standard output was closed
  2  invalid option or URL, or there is no terminal and --yes is missing";

pub(super) const HAND_OVER_NOTES: &str = "\
Run it after the last Rust instance has stopped. Held-back tasks then run
without their limits, failing ones without their backoff, and delayed ones when
they are due. Go ignores headers, results and batches. Tasks that are not due
are moved only if a Go instance leads and no Rust instance runs.

Exit status:
  0  success, even if some tasks are left, which it then says
  1  the group or queue does not exist, Redis timed out or returned an error,
     or standard output was closed
  2  invalid option or URL";

pub(super) const ADMIT_NOTES: &str = "\
Go instances cannot see held-back tasks, nor can workers that lack the task's
definition. After this command, workers run those tasks as fast as they can, in
any order. One that no worker knows becomes a dead letter after an hour.

Remove the limits from all producers and workers first. If this command is
interrupted, run it again to finish.

Exit status:
  0  success, even if no task was held back
  1  a worker still has the limits, the group or queue does not exist, Redis
     timed out or returned an error, or standard output was closed
  2  invalid option or URL, --all is missing, or --queue is needed";

pub(super) const CANCEL_NOTES: &str = "\
Exit status:
  0  all tasks were cancelled
  1  a task was not found (it has finished or is a dead letter) or is in
     several queues, Redis timed out or returned an error, or standard output
     was closed
  2  invalid option or URL";

pub(super) const RETRY_NOTES: &str = "\
The retry counts as a normal attempt. Tasks with no attempts left are dead
letters; run them again with `taskrunner queue dead requeue`.

Exit status:
  0  success, even if --task or --all matched nothing
  1  an id was not found or is in several queues, Redis timed out or returned
     an error, or standard output was closed
  2  invalid option or URL, neither --task nor --all was given, or --queue is
     needed";

#[derive(clap::Args)]
pub(crate) struct PauseOptions {
    /// Pause the queue even if it does not exist yet
    #[arg(long)]
    pub(crate) force: bool,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(clap::Args)]
pub(crate) struct PurgeOptions {
    /// Delete the tasks in these states
    #[arg(long = "state", value_name = "STATE", value_delimiter = ',', default_values_t = TaskState::QUEUED.to_vec())]
    #[arg(value_parser = state_parser(|state| *state != TaskState::Running))]
    pub(crate) states: Vec<TaskState>,

    /// Count the tasks by state, without deleting anything
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(clap::Args)]
pub(crate) struct AdmitOptions {
    /// Admit all held-back tasks, whatever their limits
    #[arg(long, required = true)]
    all: bool,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(clap::Args)]
pub(crate) struct CancelOptions {
    /// Task ids, as returned by dispatch and shown in the log, or batch ids
    #[arg(value_name = "ID", required = true)]
    pub(crate) ids: Vec<String>,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(clap::Args)]
pub(crate) struct RetryOptions {
    /// Task ids, as `queue failing` shows them
    #[arg(value_name = "ID", conflicts_with_all = ["task", "all"])]
    pub(crate) ids: Vec<String>,

    /// Retry only tasks with this name
    #[arg(long, value_name = "NAME", required_unless_present_any = ["all", "ids"])]
    pub(crate) task: Option<String>,

    /// Retry all failed tasks
    #[arg(long, conflicts_with = "task")]
    all: bool,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}
