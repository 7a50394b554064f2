//! A queue's summary: charts, instances, schedules and limits.

use askama::Template;
use taskrunner::runner::{HistorySpan, InstanceInfo, ScheduleInfo, TaskState};

use super::{Frame, PageResult, render};
use crate::dashboard::chart::Chart;
use crate::dashboard::link::Link;
use crate::dashboard::problems::{self, Problem};
use crate::dashboard::source::{OpenQueue, Source};
use crate::dashboard::text;
use crate::record;

/// How many running tasks are shown for each instance.
const RUNNING_SHOWN: usize = 6;

#[derive(Template)]
#[template(path = "queue.html", config = "src/bin/askama.toml")]
struct QueuePage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    problems: Vec<Problem>,
    shows_day: bool,
    charts: [Chart; 3],
    instances: Vec<InstanceInfo>,
    schedules: Vec<ScheduleInfo>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let queue = source.queue(&frame.here)?;
    let shows_day = frame.here.get("span") == Some("day");
    let mut history = queue.client.history(if shows_day { HistorySpan::Day } else { HistorySpan::Hour })?;
    // The leader's last sample can be a minute old.
    if let Some(current) = history.points.last_mut() {
        current.depth = current.depth.max(Some(queue.backlog()));
    }
    let mut problems = problems::of_group(source, &queue.group, &queue.status)?;
    problems.extend(problems::of_queue(&queue)?);
    let mut instances = queue.client.inspector().instances()?;
    // Older releases do not report their queues. Tasks of other queues stay, because they occupy the same workers.
    instances.retain(|instance| instance.queues.is_empty() || instance.queues.contains(&queue.stats.queue));
    for instance in &mut instances {
        instance.running.sort_by_key(|task| (task.queue != queue.stats.queue, task.since));
    }
    let (charts, schedules) = (Chart::all(&history, queue.backlog()), queue.client.schedules()?);
    Ok(render("200 OK", &QueuePage { frame, queue, problems, shows_day, charts, instances, schedules }))
}
