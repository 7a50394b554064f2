//! The options of `taskrunner queue dead`.

use clap::Subcommand;

use super::dispatch::time;
use super::{ListOptions, QUEUE_NOTES, QueueOptions};
use crate::cli::args::{duration, usage};
use crate::cli::output::CliError;
use crate::runner::DeadLetterFilter;
use crate::runner::model::{Cutoff, is_task_id};

#[derive(Subcommand)]
pub(crate) enum DeadCommand {
    /// List dead letters, newest first
    #[command(after_long_help = QUEUE_NOTES)]
    List(DeadListOptions),

    /// Requeue dead letters, starting again from the first attempt
    ///
    /// A coalescing task is skipped if a newer one with its key has succeeded, which is no error. Select it by an id to
    /// run its old payload anyway.
    #[command(after_long_help = DEAD_NOTES)]
    Requeue(DeadChangeOptions),

    /// Delete dead letters
    #[command(after_long_help = DEAD_NOTES)]
    Delete(DeadChangeOptions),
}

const DEAD_NOTES: &str = "\
If this command is interrupted, run it again to finish. By default, dead letters
stay until you requeue or delete them.

Exit status:
  0  success, even if no dead letter matched
  1  an id was not found or is in several queues, a requeue found a unique lock
     taken, Redis timed out or returned an error, or standard output was closed
  2  invalid option or URL, no selection was given, or --queue is needed";

/// Which dead letters.
#[derive(clap::Args)]
pub(crate) struct DeadLetterOptions {
    /// Ids of dead letters, as `dead list` shows them, or of their tasks; to delete a task that another program has added, use --task-id
    #[arg(value_name = "ID", value_parser = id)]
    pub(crate) ids: Vec<String>,

    /// Select by task id, as returned by dispatch; can be repeated
    #[arg(long = "task-id", value_name = "ID", conflicts_with = "ids")]
    pub(crate) task_ids: Vec<String>,

    /// Select only tasks with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) task: Option<String>,

    /// Select only dead letters newer than this age or time, such as 2h or 2030-01-31T09:00:00Z
    #[arg(long, value_name = "WHEN", value_parser = cutoff)]
    pub(crate) newer_than: Option<Cutoff>,

    /// Select only dead letters older than this age or time, such as 7d
    #[arg(long, value_name = "WHEN", value_parser = cutoff)]
    pub(crate) older_than: Option<Cutoff>,
}

impl DeadLetterOptions {
    pub(crate) fn has_ids(&self) -> bool {
        !self.ids.is_empty() || !self.task_ids.is_empty()
    }

    /// The filter with these options. `None` if there are none.
    pub(crate) fn filter(&self) -> Option<DeadLetterFilter> {
        let Self { ids, task_ids, task, newer_than, older_than } = self;
        if ids.is_empty()
            && task_ids.is_empty()
            && task.is_none()
            && newer_than.is_none()
            && older_than.is_none()
        {
            return None;
        }
        let mut filter = if ids.is_empty() { DeadLetterFilter::all() } else { DeadLetterFilter::ids(ids) };
        filter = task_ids.iter().fold(filter, DeadLetterFilter::task_id);
        if let Some(task) = task {
            filter = filter.task(task);
        }
        filter.newer_than = *newer_than;
        filter.older_than = *older_than;
        Some(filter)
    }
}

#[derive(clap::Args)]
pub(crate) struct DeadListOptions {
    #[command(flatten)]
    pub(crate) which: DeadLetterOptions,

    #[command(flatten)]
    pub(crate) list: ListOptions,
}

#[derive(clap::Args)]
pub(crate) struct DeadChangeOptions {
    #[command(flatten)]
    pub(crate) which: DeadLetterOptions,

    /// Select all dead letters
    #[arg(long, conflicts_with_all = ["ids", "task_ids", "task", "newer_than", "older_than"])]
    pub(crate) all: bool,

    /// Count the selected dead letters by task, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

impl DeadChangeOptions {
    pub(crate) fn filter(&self) -> Result<DeadLetterFilter, CliError> {
        let filter = self.which.filter().or_else(|| self.all.then(DeadLetterFilter::all));
        filter.ok_or_else(|| {
            usage("say which dead letters: give their ids, --task-id, --task, --newer-than, --older-than, or --all")
        })
    }
}

/// An age, or a time in RFC 3339.
fn cutoff(text: &str) -> Result<Cutoff, String> {
    let is_year = |part: &str| part.len() == 4 && part.bytes().all(|byte| byte.is_ascii_digit());
    match text.trim().split_once('-') {
        Some((first, _)) if is_year(first) => Ok(Cutoff::Time(time(text)?)),
        _ => duration(text).map(Cutoff::Age),
    }
}

/// Letters have stream ids, as many tasks do.
fn id(text: &str) -> Result<String, String> {
    match is_task_id(text) {
        true => Ok(text.to_owned()),
        false => {
            Err("an id is written like 1797530744294-0; `taskrunner queue dead list` shows them".to_owned())
        }
    }
}
