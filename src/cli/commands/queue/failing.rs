//! `taskrunner queue failing` and `retry`: tasks that are waiting for their next attempt.

use std::time::SystemTime;

use super::console::Console;
use super::target::{Target, read_error, write_error};
use super::text::{NO_PAYLOAD, UNREADABLE, or_empty_notice, short, without_task};
use crate::base::text::counted;
use crate::base::{between, escape_controls, unix_us};
use crate::cli::args::queue::{ListOptions, RetryOptions};
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::FailingTask;

pub(super) fn list(options: &ListOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    console.begin("listing tasks");
    let found = target.client.failing(options.limit).map_err(read_error)?;
    let lines = match options.target.format {
        Format::Json => found.iter().map(|task| json(task, target.queue())).collect(),
        Format::Text => found.iter().flat_map(|task| text(task, target.queue(), console)).collect(),
    };
    console
        .print(or_empty_notice(lines, options, || format!("no failing tasks in {}", target.describe())))?;
    add_notes(&target, found.is_empty(), console);
    Ok(())
}

pub(super) fn retry(options: &RetryOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    console.begin("retrying tasks");
    let mut missing = Vec::new();
    for id in &options.ids {
        if !target.client.retry_task(id).map_err(write_error)? {
            missing.push(id.as_str());
        }
    }
    let count = match options.ids.len() {
        0 => target.client.retry_now(options.task.as_deref()).map_err(write_error)?,
        named => (named - missing.len()) as u64,
    };
    console.print([match options.target.format {
        Format::Json => JsonObject::new("retried", count).field("queue", target.queue()).end(),
        Format::Text => format!("retried {}", counted(count, "task")),
    }])?;
    add_notes(&target, count == 0, console);
    if missing.is_empty() {
        return Ok(());
    }
    Err(CliError::Runtime(format!(
        "these tasks are not waiting for a retry in this queue: {}",
        missing.join(", ")
    )))
}

fn add_notes(target: &Target<'_>, is_empty: bool, console: &Console) {
    if is_empty {
        target.note_if_missing(console);
    }
    target.note_other_queues(console, "have failing tasks", |stats| stats.failing > 0);
}

fn json(failing: &FailingTask, queue: &str) -> String {
    let FailingTask { id, task, attempts, error, due, payload, .. } = failing;
    JsonObject::new("due_us", due.map(unix_us))
        .field("task", task.as_deref())
        .field("id", id.as_str())
        .field("attempts", *attempts)
        .field("error", error.as_str())
        .json("payload", payload.as_deref())
        .field("queue", queue)
        .end()
}

fn text(failing: &FailingTask, queue: &str, console: &Console) -> [String; 2] {
    let FailingTask { id, task, error, due, payload, .. } = failing;
    let left = due.map(|due| between(SystemTime::now(), due));
    let due = left.map_or_else(|| "never".to_owned(), |left| format!("in {}", short(left)));
    let columns = format!("{id:<15}  {due:>6}  {} ", task.as_deref().unwrap_or(UNREADABLE));
    [
        console.with_payload(&columns, payload.as_deref().unwrap_or(NO_PAYLOAD)),
        escape_controls(&format!("    queue {queue:?}: {}", without_task(error, task.as_deref()))),
    ]
}
