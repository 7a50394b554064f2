//! The problems of a queue. A healthy, empty queue needs no reads beyond its statistics.

use std::time::Duration;

use taskrunner::runner::{DeadLetterFilter, Error, HistorySpan, TaskState};

use super::{Problem, Tone};
use crate::dashboard::source::OpenQueue;
use crate::dashboard::text::{self, counted};
use crate::record::span;

/// A shorter wait is normal while workers are busy.
const LONG_WAIT: Duration = Duration::from_secs(60);
const NEW_DEAD_LETTER: Duration = Duration::from_secs(3600);

/// The most urgent comes first.
pub(in crate::dashboard) fn of_queue(queue: &OpenQueue) -> Result<Vec<Problem>, Error> {
    let backlog = match blocked(queue) {
        None => growing(queue)?,
        problem => problem,
    };
    let problems =
        [backlog.map(|problem| problem.link(queue.link())), dead_letters(queue)?, unhandled(queue)];
    Ok(problems.into_iter().flatten().collect())
}

fn blocked(queue: &OpenQueue) -> Option<Problem> {
    let (stats, name) = (&queue.stats, queue.name());
    // Go instances do not report their workers, so only progress shows that they serve the queue.
    let is_moving = stats.instances > 0 && stats.running > 0 && stats.longest_wait < Some(LONG_WAIT);
    let (tone, label, state, why) = if stats.is_paused {
        (Tone::Warning, "Paused", "is paused", "Nothing starts until it is resumed.".to_owned())
    } else if queue.backlog() == 0 {
        return None;
    } else if stats.queue_workers == 0 && !is_moving {
        (
            Tone::Critical,
            "No workers",
            "has no workers",
            "Start an instance that serves this queue.".to_owned(),
        )
    } else {
        let stalled = text::duration(stats.stalled.filter(|_| stats.waiting > 0 && stats.is_stalled())?);
        let why = format!("Every worker is busy, and none has started a task for {stalled}.");
        (Tone::Critical, "Stalled", "is stalled", why)
    };
    let problem =
        Problem::new(tone, label, format!("Queue {name} {state}"), format!("{}. {why}", waiting(queue)));
    let paused = stats.paused_since.map(|since| format!("for {}", span(since, queue.status.now)));
    Some(
        problem
            .when(paused.or(stats.longest_wait.map(|wait| format!("waiting for {}", text::duration(wait))))),
    )
}

fn growing(queue: &OpenQueue) -> Result<Option<Problem>, Error> {
    if queue.backlog() == 0 {
        return Ok(None);
    }
    Ok(queue.client.history(HistorySpan::Hour)?.growing_since().map(|start| {
        let why = match queue.stats.limits.iter().max_by_key(|limit| limit.limited) {
            Some(limit) if limit.limited > queue.stats.waiting => {
                format!("Task {} is limited to {limit}.", limit.task)
            }
            _ => format!("Its {} cannot keep up.", counted(queue.stats.queue_workers, "worker")),
        };
        let detail = format!("{}, up from {}. {why}", waiting(queue), text::number(start.depth.unwrap_or(0)));
        let problem =
            Problem::new(Tone::Warning, "Growing", format!("Queue {} is growing", queue.name()), detail);
        problem.when(Some(format!("for {}", span(start.start, queue.status.now))))
    }))
}

fn dead_letters(queue: &OpenQueue) -> Result<Option<Problem>, Error> {
    let now = queue.status.now;
    let last = queue.stats.last_dead_letter;
    let Some(last) = last.filter(|at| now.duration_since(*at).unwrap_or_default() < NEW_DEAD_LETTER) else {
        return Ok(None);
    };
    Ok(queue.client.dead_letters(&DeadLetterFilter::all(), 1)?.pop().map(|letter| {
        let task = letter.task.as_deref();
        let total = counted(queue.stats.dead_letters, "task");
        let detail = format!("{total} failed for good. The latest is {}:", text::task_name(task));
        Problem::new(
            Tone::Warning,
            "Dead letters",
            format!("Queue {} has new dead letters", queue.name()),
            detail,
        )
        .quote(letter.error.map(|error| text::cause(&error, task)))
        .when(Some(text::relative(last, now)))
        .link(queue.link().to("dead"))
    }))
}

fn unhandled(queue: &OpenQueue) -> Option<Problem> {
    (queue.stats.unhandled > 0).then(|| {
        let title = format!(
            "Queue {} has {} without a handler",
            queue.name(),
            counted(queue.stats.unhandled, "task")
        );
        Problem::new(Tone::Warning, "Unhandled", title, "Deploy an instance that registers the task's name.")
            .link(queue.link().to("tasks").with("state", TaskState::Unhandled))
    })
}

fn waiting(queue: &OpenQueue) -> String {
    format!(
        "{} {} waiting",
        counted(queue.backlog(), "task"),
        if queue.backlog() == 1 { "is" } else { "are" }
    )
}
