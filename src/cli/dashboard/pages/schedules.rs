//! A queue's schedules, in pages by name.

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::source::{OpenQueue, Source};
use crate::cli::dashboard::text;
use crate::runner::{Client, Error, ScheduleInfo, TaskState};

const PAGE_SIZE: usize = 25;

#[derive(Template)]
#[template(path = "schedules.html", config = "src/cli/dashboard/askama.toml")]
struct SchedulesPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    schedules: ScheduleList<'a>,
}

/// One page of schedules. The queue's summary shows the first.
pub(super) struct ScheduleList<'a> {
    /// The name at which it starts, which need not exist. Empty for the first page.
    pub(super) from: &'a str,
    pub(super) rows: Vec<ScheduleInfo>,
    /// The first name of the next page.
    pub(super) next: Option<String>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let queue = source.queue(&frame.here)?;
    let schedules = ScheduleList::read(&queue.client, frame.here.get("from").unwrap_or_default())?;
    Ok(render("200 OK", &SchedulesPage { frame, queue, schedules }))
}

impl<'a> ScheduleList<'a> {
    pub(super) fn read(client: &Client, from: &'a str) -> Result<Self, Error> {
        let mut rows = client.schedules_from(from, PAGE_SIZE + 1)?;
        let next = rows.get(PAGE_SIZE).map(|schedule| schedule.name.clone());
        rows.truncate(PAGE_SIZE);
        Ok(Self { from, rows, next })
    }
}
