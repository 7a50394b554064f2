//! A queue's summary: charts, instances, schedules and limits.

use std::cmp::Reverse;
use std::time::Duration;

use askama::Template;

use super::schedules::ScheduleList;
use super::{Frame, PageResult, render};
use crate::cli::dashboard::chart::Chart;
use crate::cli::dashboard::link::Link;
use crate::cli::dashboard::problems::{self, ProblemRow};
use crate::cli::dashboard::source::{OpenQueue, Source};
use crate::cli::dashboard::text;
use crate::runner::{HistorySpan, InstanceInfo, TaskHistory, TaskState};

/// How many running tasks are shown for each instance.
const RUNNING_SHOWN: usize = 6;

#[derive(Template)]
#[template(path = "queue.html", config = "src/cli/dashboard/askama.toml")]
struct QueuePage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    problems: Vec<ProblemRow>,
    limited_wait: Option<Duration>,
    decided_workers: Option<u32>,
    /// The largest pool, if no instance runs the decided number.
    smaller_pool: Option<u32>,
    /// The slowest first.
    tasks: Vec<TaskHistory>,
    shows_day: bool,
    charts: [Chart; 3],
    instances: Vec<InstanceInfo>,
    schedules: ScheduleList<'a>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let queue = source.queue(&frame.here)?;
    let shows_day = frame.here.get("span") == Some("day");
    let mut history = queue.client.history(if shows_day { HistorySpan::Day } else { HistorySpan::Hour })?;
    // The leader's last sample can be a minute old.
    if let Some(current) = history.points.last_mut() {
        current.depth = current.depth.max(Some(queue.backlog()));
    }
    let snapshot = source.monitor.snapshot_of(&queue.group)?;
    let mut problems = problems::rows(source, &snapshot);
    problems.retain(|row| {
        row.concerns_group()
            && !row.is_about_shards()
            && row.problem.queue.iter().all(|it| *it == queue.stats.queue)
    });
    let mut read = snapshot.groups.iter().filter_map(|group| group.queues.get(&queue.stats.queue)).flatten();
    let limited_wait = read.find_map(|queue| queue.longest_limited_wait);
    let mut instances = queue.client.inspector().instances()?;
    // Tasks of other queues stay, because they occupy the same workers.
    instances.retain(|instance| instance.queues.contains(&queue.stats.queue));
    for instance in &mut instances {
        instance
            .running
            .sort_by_key(|task| (task.queue != queue.stats.queue, task.started.is_none(), task.started));
    }
    let charts = Chart::all(&history, queue.backlog());
    let schedules = ScheduleList::read(&queue.client, "")?;
    let mut tasks = history.tasks;
    tasks.sort_by_key(|task| Reverse(task.average));
    let decided_workers = queue.client.decided_workers(&queue.stats);
    let smaller_pool = decided_workers.and_then(|decided| queue.stats.load.largest_pool_below(decided));
    let page = QueuePage {
        frame,
        queue,
        problems,
        limited_wait,
        decided_workers,
        smaller_pool,
        tasks,
        shows_day,
        charts,
        instances,
        schedules,
    };
    Ok(render("200 OK", &page))
}

/// The share of the runs that failed, if any did.
fn failure_rate(task: &TaskHistory) -> Option<String> {
    let percent = 100.0 * task.failed as f64 / task.succeeded.saturating_add(task.failed) as f64;
    (task.failed > 0).then(|| format!("{percent:.1}%"))
}

/// Many tasks take less than the millisecond that other durations are rounded to.
fn run_time(time: &Duration) -> String {
    match time.as_millis() {
        ..10 => format!("{:.2}ms", time.as_secs_f64() * 1e3),
        1000..60_000 => format!("{:.1}s", time.as_secs_f64()),
        _ => text::duration(time),
    }
}
