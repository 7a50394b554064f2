//! One task in full, or what is left of it once it has ended.

use std::time::{Duration, SystemTime};

use askama::Template;

use super::{Frame, PageResult, render, tasks};
use crate::base::Instant;
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::source::{OpenQueue, Source, knows_task};
use crate::cli::dashboard::text;
use crate::cli::http::Response;
use crate::runner::{
    BatchInfo, Completion, DeadLetterFilter, Error, ErrorKind, FinalState, FinishedTask, TaskInfo,
    TaskLookup, TaskState,
};

/// Looking for a task that has ended can scan the whole queue.
const LOOKUP_LIMIT: Duration = Duration::from_millis(100);
/// How many characters of a JSON value are shown.
const MAX_JSON: usize = 100_000;

#[derive(Template)]
#[template(path = "task.html", config = "src/cli/dashboard/askama.toml")]
struct TaskDetailPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    task: TaskInfo,
    batch: Option<BatchInfo>,
}

#[derive(Template)]
#[template(path = "result.html", config = "src/cli/dashboard/askama.toml")]
struct ResultPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    id: &'a str,
    result: Completion<String>,
    payload: Option<String>,
}

#[derive(Template)]
#[template(path = "finished.html", config = "src/cli/dashboard/askama.toml")]
struct FinishedPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    id: &'a str,
    task: FinishedTask,
    times: [(&'a str, Option<SystemTime>); 3],
    result: Option<Completion<String>>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let id = frame.here.require("id")?.trim();
    let queue = source.queue(&frame.here)?;
    let detail = match queue.client.inspector().task_within(&queue.stats.queue, id, LOOKUP_LIMIT)? {
        TaskLookup::Found(mut task) => {
            source.hide_payload(&mut task);
            let batch = task.batch.as_ref().map_or(Ok(None), |id| queue.client.batch_info(id))?;
            return Ok(render("200 OK", &TaskDetailPage { frame, queue, task: *task, batch }));
        }
        TaskLookup::NotFound => "has succeeded, was cancelled or deleted, or never existed.",
        _ => "has probably ended, but this was a quick search. For a full one, use: taskrunner queue show",
    };
    // A dead letter of an older format has no index entry, so a quick search can miss it.
    if let Some(letter) = frame.here.get("letter")
        && let Some(letter) = source.letters(&queue, &DeadLetterFilter::ids([letter]).own_group(), 1)?.pop()
    {
        let result = Completion::Failed(letter.error.unwrap_or_default());
        return Ok(render("200 OK", &ResultPage { frame, queue, id, result, payload: letter.payload }));
    }
    let result = queue.client.result_json(id)?;
    if let Some(task) = queue.client.inspector().finished(&queue.stats.queue, id)? {
        let times = [
            ("Dispatched", task.dispatched_at),
            ("Started", task.started_at),
            ("Finished", Some(task.finished_at)),
        ];
        return Ok(render("200 OK", &FinishedPage { frame, queue, id, task, times, result }));
    }
    if let Some(mut result) = result {
        if let Completion::Failed(error) = &mut result {
            source.hide_quoted_payload(Some(error));
        }
        return Ok(render("200 OK", &ResultPage { frame, queue, id, result, payload: None }));
    }
    if let Some(other) = find_elsewhere(&queue, id)? {
        return Ok(Response::redirect(&frame.here.with("queue", other).to_string()));
    }
    let hint = "Queue::keep_finished sets whether and for how long finished tasks are kept.";
    Err(PageError::not_found("This task is not in the queue", format!("Task “{id}” {detail} {hint}")))
}

/// Another queue of the group that knows this id. One that cannot be read is a problem of its own.
fn find_elsewhere(queue: &OpenQueue, id: &str) -> Result<Option<String>, Error> {
    let (inspector, deadline) = (queue.client.inspector(), Instant::now() + LOOKUP_LIMIT);
    for name in inspector.queue_names()?.into_iter().filter(|name| *name != queue.stats.queue) {
        let limit = deadline.time_left();
        match queue.client.for_queue(&name).and_then(|client| knows_task(&client, id, limit)) {
            Ok(true) => return Ok(Some(name)),
            Err(error) if error.kind() != ErrorKind::Permanent => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

fn json(value: &str) -> String {
    let is_cut = value.chars().nth(MAX_JSON).is_some();
    let note = if is_cut { "\n\nTruncated. To see all of it, use: taskrunner queue show" } else { "" };
    text::indented(&text::excerpt(value, MAX_JSON)) + note
}
