//! `taskrunner queue show`.

use std::time::SystemTime;

use super::console::Console;
use super::limits;
use super::target::{Target, read_error};
use super::text::UNREADABLE;
use super::workflow::{self, Rows};
use crate::base::text::span;
use crate::base::{escape_controls, unix_us};
use crate::cli::args::queue::ShowOptions;
use crate::cli::output::group_status::timestamp;
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::{Completion, Error, FinishedTask, TaskInfo, TaskState};

pub(super) fn run(options: &ShowOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let (selection, mut found) = (target.select(console)?, Vec::new());
    console.begin("searching");
    found.extend(target.client.batch_info(&options.id).map_err(read_error)?.as_ref().map(workflow::batch));
    if found.is_empty() {
        for queue in &selection.queues {
            found.extend(find(&target, queue, &options.id).map_err(read_error)?);
        }
    }
    if found.is_empty() {
        selection.outcome?;
        let (id, place) = (&options.id, target.describe_scope());
        return Err(CliError::Runtime(format!(
            "no task {id:?} in {place}: it has finished, was deleted, or never existed; \
             Queue::keep_finished sets whether and for how long finished tasks are kept"
        )));
    }
    match options.target.format {
        Format::Json => console.print(found.into_iter().map(|(json, _)| json.end()))?,
        Format::Text => console
            .print(found.into_iter().map(|(_, rows)| text(rows)).collect::<Vec<_>>().join(&String::new()))?,
    }
    selection.outcome
}

/// Looks up a task, or else what is left of it.
fn find(target: &Target<'_>, queue: &str, id: &str) -> Result<Option<(JsonObject, Rows)>, Error> {
    let Some(task) = target.inspector.task(queue, id)? else {
        let result = target.client.for_queue(queue)?.result_json(id)?;
        return Ok(match target.inspector.finished(queue, id)? {
            Some(task) => Some(finished(queue, id, task, result)),
            None => result.map(|result| workflow::result(queue, id, &result)),
        });
    };
    let progress = task.progress.map(|it| JsonObject::new("done", it.done).field("total", it.total));
    Ok(Some((
        json(&task).field("progress", progress).json("checkpoint", task.checkpoint.as_deref()),
        rows(&task),
    )))
}

/// A task as `show`, `list` and `workers` print it.
pub(super) fn json(task: &TaskInfo) -> JsonObject {
    JsonObject::new("queue", task.queue.as_str())
        .field("id", task.id.as_str())
        .field("state", task.state.as_str())
        .field("task", task.task.as_deref())
        .field("attempts", task.attempts)
        .field("since_us", task.since.map(unix_us))
        .field("due_us", task.due.map(unix_us))
        .field("expires_us", task.expires_at.map(unix_us))
        .field("started_us", task.started.map(unix_us))
        .field("host", task.host.as_deref())
        .field("dead_letter_id", task.dead_letter_id.as_deref())
        .field("error", task.error.as_deref())
        .field("limit", task.limit.as_ref().map(limits::json))
        .field("waits_for", task.waits_for.as_deref())
        .field("limit_key", task.limit_key.as_deref())
        .field("batch", task.batch.as_deref())
        .field("idempotency_key", task.idempotency_key.as_deref())
        .field("headers", &task.headers)
        .json("payload", task.payload.as_deref())
}

fn finished(
    queue: &str,
    id: &str,
    task: FinishedTask,
    result: Option<Completion<String>>,
) -> (JsonObject, Rows) {
    let value = if let Some(Completion::Succeeded(value)) = result { Some(value) } else { None };
    let json = JsonObject::new("queue", queue)
        .field("id", id)
        .field("state", task.state.as_str())
        .field("task", &task.task)
        .field("attempts", task.attempts)
        .field("dispatched_us", task.dispatched_at.map(unix_us))
        .field("started_us", task.started_at.map(unix_us))
        .field("finished_us", unix_us(task.finished_at))
        .field("host", &task.host)
        .field("error", None::<&str>)
        .json("payload", task.payload.as_deref())
        .json("result", value.as_deref());
    let rows = vec![
        ("queue", Some(queue.to_owned())),
        ("id", Some(id.to_owned())),
        ("task", Some(task.task.unwrap_or_else(|| UNREADABLE.to_owned()))),
        ("state", Some(task.state.to_string())),
        ("attempts", Some(task.attempts.to_string())),
        ("dispatched", task.dispatched_at.map(time)),
        ("started", task.started_at.map(time)),
        ("finished", Some(time(task.finished_at))),
        ("host", task.host),
        ("payload", Some(task.payload.unwrap_or_else(|| "(not kept)".to_owned()))),
        ("result", value),
    ];
    (json, rows)
}

fn time(time: SystemTime) -> String {
    match SystemTime::now() {
        now if time < now => format!("{} ({} ago)", timestamp(time), span(time, now)),
        now => format!("{} (in {})", timestamp(time), span(now, time)),
    }
}

fn rows(task: &TaskInfo) -> Rows {
    let meaning = match task.state {
        TaskState::Unhandled => " (no instance has a handler for it)",
        TaskState::Failing => " (waiting for a retry)",
        TaskState::Limited => " (held back by a limit)",
        _ => "",
    };
    let mut fields = vec![
        ("queue", Some(task.queue.clone())),
        ("id", Some(task.id.clone())),
        ("task", Some(task.task.as_deref().unwrap_or(UNREADABLE).to_owned())),
        ("state", Some(format!("{}{meaning}", task.state))),
        ("limit", limits::reason(task)),
        ("attempts", Some(task.attempts.to_string())),
        ("crashes", task.describe_crashes()),
        (if task.state == TaskState::Dead { "failed" } else { "enqueued" }, task.since.map(time)),
        ("due", task.due.map(time)),
        ("expires", task.expires_at.map(time)),
        ("started", task.started.map(time)),
        ("host", task.host.clone()),
        ("dead letter", task.dead_letter_id.clone()),
        ("batch", task.batch.clone()),
        ("idempotency", task.idempotency_key.clone()),
        ("progress", task.progress.map(workflow::progress)),
        ("checkpoint", task.checkpoint.clone()),
    ];
    fields.extend(task.headers.iter().map(|(name, value)| ("header", Some(format!("{name}={value}")))));
    fields
        .push(("payload", Some(task.payload.as_deref().unwrap_or("(unreadable, or over 1 MiB)").to_owned())));
    fields.push(("error", task.error.clone()));
    fields
}

fn text(rows: Rows) -> Vec<String> {
    rows.into_iter()
        .filter_map(|(name, value)| Some(escape_controls(&format!("{name:<11}  {}", value?))))
        .collect()
}
