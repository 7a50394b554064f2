//! One task in full.

use std::time::Duration;

use askama::Template;
use taskrunner::runner::{TaskInfo, TaskLookup, TaskState};

use super::{Frame, PageResult, render, tasks};
use crate::dashboard::error::PageError;
use crate::dashboard::source::{OpenQueue, Source};
use crate::dashboard::text;

/// Looking for a task that has ended can scan the whole queue.
const LOOKUP_LIMIT: Duration = Duration::from_millis(100);
/// How many characters of a JSON value are shown.
const MAX_JSON: usize = 100_000;

#[derive(Template)]
#[template(path = "task.html", config = "src/bin/askama.toml")]
struct TaskDetailPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    task: TaskInfo,
}

pub(super) fn show(source: &Source, frame: &Frame) -> PageResult {
    let id = frame.here.require("id")?.trim();
    let queue = source.queue(&frame.here)?;
    let detail = match queue.client.inspector().task_within(&queue.stats.queue, id, LOOKUP_LIMIT)? {
        TaskLookup::Found(task) => {
            return Ok(render("200 OK", &TaskDetailPage { frame, queue, task: *task }));
        }
        TaskLookup::NotFound => "has succeeded, was cancelled or deleted, or never existed.",
        _ => "has probably ended. Reload this page to search more of the queue.",
    };
    Err(PageError::not_found("This task is not in the queue", format!("Task “{id}” {detail}")))
}

fn json(value: &str) -> String {
    let is_cut = value.chars().nth(MAX_JSON).is_some();
    let note = if is_cut { "\n\nTruncated. `taskrunner queue show` prints all of it." } else { "" };
    text::indented(&text::excerpt(value, MAX_JSON)) + note
}
