//! The subcommands of `taskrunner queue`, and the options that they share.

use clap::Subcommand;

pub(crate) use self::control::{AdmitOptions, CancelOptions, PauseOptions, PurgeOptions, RetryOptions};
pub(crate) use self::dead::{DeadChangeOptions, DeadCommand, DeadLetterOptions, DeadListOptions};
pub(crate) use self::dispatch::DispatchOptions;
pub(crate) use self::inspect::{ShowOptions, StatsOptions, TaskListOptions};
pub(crate) use self::migrate::MigrateOptions;
pub(crate) use self::schedules::{ScheduleAction, ScheduleDefinition, ScheduleOptions};
use super::GroupOptions;
use crate::cli::output::Format;

mod control;
mod dead;
mod dispatch;
mod inspect;
mod migrate;
mod schedules;

#[derive(Subcommand)]
pub(crate) enum QueueCommand {
    /// Show one queue in detail, and the size and status of all the group's queues
    #[command(after_long_help = QUEUE_NOTES)]
    Stats(StatsOptions),

    /// List tasks in any state
    #[command(after_long_help = inspect::LIST_NOTES, mut_arg("queue", all_by_default))]
    List(TaskListOptions),

    /// Show a task's state, payload, progress and error or result, or a batch's counts
    #[command(after_long_help = inspect::SHOW_NOTES, mut_arg("queue", all_by_default))]
    Show(ShowOptions),

    /// List the batches that have not finished
    #[command(after_long_help = inspect::BATCHES_NOTES, mut_arg("queue", all_by_default))]
    Batches(ListOptions),

    /// List the group's instances and the tasks they are running
    #[command(after_long_help = inspect::WORKERS_NOTES, mut_arg("queue", all_by_default))]
    Workers(QueueOptions),

    /// Dispatch a task, or one for each line of standard input
    #[command(after_long_help = dispatch::NOTES)]
    Dispatch(DispatchOptions),

    /// Stop workers from starting a queue's tasks
    #[command(after_long_help = control::PAUSE_NOTES)]
    Pause(PauseOptions),

    /// Resume a paused queue
    #[command(after_long_help = control::PAUSE_NOTES)]
    Resume(QueueOptions),

    /// Permanently delete a queue's tasks
    #[command(after_long_help = control::PURGE_NOTES)]
    #[command(mut_arg("queue", |queue| queue.required(true).help("The queue's name; the default queue is called `queue`")))]
    Purge(PurgeOptions),

    /// Move the tasks that limits hold back into the queue, without their limits
    #[command(after_long_help = control::ADMIT_NOTES)]
    Admit(AdmitOptions),

    /// Move stranded tasks to where Go instances can see them
    #[command(after_long_help = control::HAND_OVER_NOTES, mut_arg("queue", all_by_default))]
    HandOver(QueueOptions),

    /// List failed tasks that are waiting for a retry, soonest first
    #[command(after_long_help = QUEUE_NOTES)]
    Failing(ListOptions),

    /// Retry failed tasks now, without waiting for their backoff
    #[command(after_long_help = control::RETRY_NOTES)]
    Retry(RetryOptions),

    /// List delayed tasks, soonest first
    #[command(after_long_help = QUEUE_NOTES)]
    Delayed(ListOptions),

    /// Cancel tasks or batches by id
    ///
    /// A waiting task is removed. A fetched or running task is asked to stop and is not retried.
    #[command(after_long_help = control::CANCEL_NOTES)]
    Cancel(CancelOptions),

    /// List the schedules of periodic tasks, or run, pause, resume, set or remove one
    #[command(after_long_help = schedules::NOTES)]
    Schedules(ScheduleOptions),

    /// List, requeue or delete dead letters (tasks that failed permanently)
    #[command(arg_required_else_help = true, disable_help_subcommand = true)]
    Dead {
        #[command(subcommand)]
        command: DeadCommand,
    },

    /// Move a group's tasks and dead letters out of the old default stream, default:queue
    #[command(after_long_help = migrate::NOTES)]
    Migrate(MigrateOptions),
}

const QUEUE_NOTES: &str = "\
This command is read-only. A queue that does not exist yet is shown as empty.
Long payloads are truncated on a terminal, but not in a pipe.

Exit status:
  0  success
  1  Redis timed out or returned an error, or standard output was closed
  2  invalid option or URL";

/// A queue of a group.
#[derive(clap::Args)]
// The queue refuses a lease prefix, and says why.
#[command(mut_arg("lease_prefix", |arg| arg.hide(true)))]
pub(crate) struct QueueOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// The queue's prefix: its stream is PREFIX:QUEUE [default: the group]
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<String>,

    /// The queue's name [default: queue; but a task's id and lists of tasks cover all]
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,

    /// Count only unacknowledged entries; use this if the queue keeps finished ones
    #[arg(long)]
    pub(crate) keep_acknowledged: bool,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

impl QueueOptions {
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_ref().unwrap_or(&self.target.group)
    }

    pub(crate) fn queue(&self) -> &str {
        self.queue.as_deref().unwrap_or("queue")
    }

    /// Whether the user chose a queue explicitly.
    pub(crate) fn names_queue(&self) -> bool {
        self.prefix.is_some() || self.queue.is_some()
    }

    pub(crate) fn is_default_queue(&self) -> bool {
        self.prefix.is_none() && self.queue() == "queue"
    }
}

#[derive(clap::Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    pub(crate) target: QueueOptions,

    /// Maximum number of entries to list; 0 lists none
    #[arg(long, value_name = "NUMBER", default_value_t = 20)]
    pub(crate) limit: u32,
}

fn all_by_default(queue: clap::Arg) -> clap::Arg {
    queue.help("The queue's name [default: all queues]")
}
