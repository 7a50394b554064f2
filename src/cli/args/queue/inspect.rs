//! The options of `taskrunner queue stats`, `list`, `show` and `workers`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::{ListOptions, QueueOptions};
use crate::cli::args::duration;
use crate::runner::TaskState;

pub(super) const LIST_NOTES: &str = "\
A task is `limited` while a rate or concurrency limit holds it back, `unhandled`
if no instance has a handler for it, and `failing` while it waits for a retry. A
task that changes state during the listing may appear twice or not at all. Long
payloads are truncated on a terminal, but not in a pipe.

Exit status:
  0  success, even if no task matched
  1  the group or queue does not exist, Redis timed out or returned an error,
     or standard output was closed
  2  invalid option, cursor or URL";

pub(super) const SHOW_NOTES: &str = "\
Ids from other producers can repeat across queues. Without --queue, every match is shown.
A task that has ended is shown only while it is a dead letter or has a result.

Exit status:
  0  success
  1  the task, group or queue was not found, Redis timed out or returned an
     error, or standard output was closed
  2  invalid option or URL";

pub(super) const BATCHES_NOTES: &str = "\
A batch belongs to the queue of its final task.

Exit status:
  0  success, even if there are none
  1  the group or queue was not found, Redis timed out or returned an error,
     or standard output was closed
  2  invalid option or URL";

pub(super) const WORKERS_NOTES: &str = "\
Exit status:
  0  success, even if no instance is running
  1  the group or queue does not exist, Redis timed out or returned an error,
     or standard output was closed
  2  invalid option or URL";

#[derive(clap::Args)]
pub(crate) struct StatsOptions {
    #[command(flatten)]
    pub(crate) target: QueueOptions,

    /// Report a queue as stuck once a task has waited this long
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    pub(crate) stuck_after: Duration,
}

#[derive(clap::Args)]
pub(crate) struct TaskListOptions {
    /// List only tasks in these states
    #[arg(long = "state", value_name = "STATE", value_delimiter = ',', value_parser = state_parser(|_| true))]
    pub(crate) states: Vec<TaskState>,

    /// List only tasks with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) task: Option<String>,

    /// List only tasks whose id, name, keys, host, payload, headers or error contain this text, in any case
    #[arg(long, value_name = "TEXT")]
    pub(crate) search: Option<String>,

    /// List only the tasks of this batch
    #[arg(long, value_name = "ID")]
    pub(crate) batch: Option<String>,

    /// Continue from the cursor that the previous page printed
    #[arg(long, value_name = "CURSOR")]
    pub(crate) cursor: Option<String>,

    /// List every matching task, without a limit
    #[arg(long, conflicts_with = "limit")]
    pub(crate) all: bool,

    #[command(flatten)]
    pub(crate) list: ListOptions,
}

#[derive(clap::Args)]
pub(crate) struct ShowOptions {
    /// The task's id, as returned by dispatch and shown in the log, or a batch's id
    #[arg(value_name = "ID")]
    pub(crate) id: String,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

pub(super) fn state_parser(is_allowed: fn(&TaskState) -> bool) -> impl TypedValueParser<Value = TaskState> {
    let names = TaskState::ALL.iter().copied().filter(is_allowed).map(TaskState::as_str);
    PossibleValuesParser::new(names).try_map(|name| name.parse::<TaskState>())
}
