//! A queue's tasks in one state, a page at a time.

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::link::Link;
use crate::cli::dashboard::source::{OpenQueue, Source};
use crate::cli::dashboard::text;
use crate::runner::{TaskPage, TaskQuery, TaskState};

const PAGE_SIZE: u32 = 25;

#[derive(Template)]
#[template(path = "tasks.html", config = "src/cli/dashboard/askama.toml")]
struct TasksPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    state: TaskState,
    /// The task name to filter by.
    name: Option<&'a str>,
    first_page: Link,
    page: TaskPage,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let state: TaskState = frame.here.require("state")?.parse().map_err(PageError::invalid)?;
    let name = frame.here.get("task").filter(|name| !name.is_empty());
    let mut query = TaskQuery::new(state).limit(PAGE_SIZE);
    if let Some(name) = name {
        query = query.task(name);
    }
    if let Some(cursor) = frame.here.get("after") {
        query = query.after(cursor);
    }
    let queue = source.queue(&frame.here)?;
    let page = source.list(&queue.client, &query)?;
    let first_page = frame.here.to("tasks").with("state", state).with_some("task", name);
    Ok(render("200 OK", &TasksPage { frame, queue, state, name, first_page, page }))
}

impl TasksPage<'_> {
    fn bulk_label(&self, verb: &str) -> String {
        format!("{verb} all{}", if self.name.is_some() { " that match" } else { "" })
    }
}

/// What a task's `due` time means in this state, or else its `since`.
pub(crate) fn time_label(state: TaskState) -> &'static str {
    match state {
        TaskState::Delayed => "Due",
        TaskState::Failing => "Next attempt",
        TaskState::Dead => "Failed",
        _ => "Queued",
    }
}
