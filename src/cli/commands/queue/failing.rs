//! `taskrunner queue failing` and `retry`: tasks that are waiting for their next attempt.

use std::collections::BTreeMap;
use std::time::SystemTime;

use super::console::Console;
use super::target::{Target, write_error};
use super::text::{NO_PAYLOAD, UNREADABLE, or_empty_notice, short, without_task};
use crate::base::text::counted;
use crate::base::{between, escape_controls, unix_us};
use crate::cli::args::queue::{ListOptions, RetryOptions};
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::{Client, Error, FailingTask, TaskQuery, TaskState};

pub(super) fn list(options: &ListOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    console.begin("listing tasks");
    let (mut found, outcome) =
        target.read_each(console, |stats| stats.failing > 0, |client| client.failing(options.limit))?;
    found.sort_by_key(|(_, task)| (task.due.is_none(), task.due));
    found.truncate(options.limit as usize);
    let lines = match options.target.format {
        Format::Json => found.iter().map(|(queue, task)| json(task, queue)).collect(),
        Format::Text => found.iter().flat_map(|(queue, task)| text(task, queue, console)).collect(),
    };
    console.print(or_empty_notice(lines, options, || {
        format!("no failing tasks in {}", target.describe_scope())
    }))?;
    if found.is_empty() {
        target.note_if_missing(console);
    }
    outcome
}

pub(super) fn retry(options: &RetryOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    console.begin("retrying tasks");
    let (mut by_queue, mut missing) = (BTreeMap::<String, u64>::new(), Vec::new());
    if options.ids.is_empty() {
        let task = options.task.as_deref();
        target.refuse_if_others_match(
            console,
            |stats| stats.failing > 0,
            |client| has_failing(client, task),
        )?;
        by_queue.insert(target.queue().to_owned(), target.client.retry_now(task).map_err(write_error)?);
    } else {
        let ids = Vec::from_iter(options.ids.iter().map(String::as_str));
        for (id, locations) in ids.iter().zip(target.locate(&ids)?) {
            match target.client.retry_at(id, &locations).map_err(write_error)? {
                Some(client) => *by_queue.entry(client.queue_name().to_owned()).or_default() += 1,
                None => missing.push(*id),
            }
        }
    }

    let count = by_queue.values().sum::<u64>();
    if by_queue.is_empty() {
        by_queue.insert(target.queue().to_owned(), 0);
    }
    let json = |(queue, count): (String, u64)| JsonObject::new("retried", count).field("queue", queue).end();
    match options.target.format {
        Format::Json => console.print(by_queue.into_iter().map(json))?,
        Format::Text => console.print([format!("retried {}", counted(count, "task"))])?,
    }
    if count == 0 {
        target.note_if_missing(console);
    }
    if missing.is_empty() {
        return Ok(());
    }
    target.note_unreadable_queues(console);
    let (place, missing) = (target.describe_scope(), missing.join(", "));
    Err(CliError::Runtime(format!("these tasks are not waiting for a retry in {place}: {missing}")))
}

/// Whether a queue that has failing tasks has one of this name.
fn has_failing(client: &Client, task: Option<&str>) -> Result<bool, Error> {
    let Some(task) = task else { return Ok(true) };
    let mut query = TaskQuery::new(TaskState::Failing).task(task).limit(1);
    loop {
        let page = client.inspector().list(client.queue_name(), &query)?;
        match page.next {
            Some(next) if page.tasks.is_empty() => query = query.after(next),
            _ => return Ok(!page.tasks.is_empty()),
        }
    }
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
