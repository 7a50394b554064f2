//! The problems of a queue. A healthy, empty queue needs no reads beyond its statistics.

use std::time::Duration;

use taskrunner::runner::{DeadLetterFilter, Error, HistorySpan, QueueHistory};

use super::{HANDOVER, Problem, Tone};
use crate::dashboard::source::OpenQueue;
use crate::dashboard::text::{self, counted};
use crate::record::span;

/// A shorter wait is normal while workers are busy.
const LONG_WAIT: Duration = Duration::from_secs(60);
const NEW_DEAD_LETTER: Duration = Duration::from_secs(3600);
const FAILING_MINUTES: usize = 5;
const MIN_FAILURES: u64 = 10;

/// The most urgent comes first.
pub(crate) fn of_queue(queue: &OpenQueue) -> Result<Vec<Problem>, Error> {
    let (mut backlog, mut failures) = (
        paused(queue).or_else(|| unserved(queue)).or_else(|| stranded(queue)).or_else(|| stalled(queue)),
        None,
    );
    if queue.backlog() + queue.stats.failing > 0 {
        let history = queue.client.history(HistorySpan::Hour)?;
        backlog = backlog.or_else(|| behind(queue, &history));
        failures = failing(queue, &history)?;
    }
    let backlog = backlog.map(|problem| problem.link(queue.link()));
    Ok([failures, overdue(queue), backlog, dead_letters(queue)?, unhandled(queue)]
        .into_iter()
        .flatten()
        .collect())
}

fn paused(queue: &OpenQueue) -> Option<Problem> {
    queue.stats.is_paused.then(|| {
        let detail = format!("{}. Nothing starts until it is resumed.", waiting(queue));
        Problem::new(Tone::Warning, "Paused", format!("Queue {} is paused", queue.name()), detail)
            .when(queue.stats.paused_since.map(|since| format!("for {}", span(since, queue.status.now))))
    })
}

fn unserved(queue: &OpenQueue) -> Option<Problem> {
    let stats = &queue.stats;
    let unfinished = queue.backlog() + stats.running + stats.failing;
    // Go instances do not report their workers, so running tasks may be in good hands.
    let allowed = if stats.instances > 0 && stats.running > 0 { LONG_WAIT } else { HANDOVER };
    if stats.queue_workers > 0 || unfinished == 0 || stats.oldest.is_some_and(|age| age < allowed) {
        return None;
    }
    let tone = if stats.longest_wait >= Some(allowed) { Tone::Critical } else { Tone::Warning };
    let detail =
        format!("It has {}. Start an instance that serves it.", counted(unfinished, "unfinished task"));
    let problem = Problem::new(tone, "No workers", format!("Queue {} has no workers", queue.name()), detail);
    Some(problem.when(stats.oldest.map(|age| format!("waiting for {}", text::duration(age)))))
}

fn stranded(queue: &OpenQueue) -> Option<Problem> {
    let limit = crate::queue::stranded(&queue.stats, queue.status.now)?;
    let detail = format!(
        "No worker can see the held-back tasks of {}. Upgrade one, or run taskrunner queue admit --all.",
        limit.task
    );
    let problem = Problem::new(Tone::Critical, "Stuck", format!("Queue {} is stuck", queue.name()), detail);
    Some(problem.when(Some(format!("for {}", span(limit.declared_at, queue.status.now)))))
}

fn stalled(queue: &OpenQueue) -> Option<Problem> {
    let time = queue.stats.stalled.filter(|_| queue.stats.waiting > 0 && queue.stats.is_stalled())?;
    let detail = format!("{}. Every worker is still busy with an earlier one.", waiting(queue));
    let problem =
        Problem::new(Tone::Critical, "Stalled", format!("Queue {} is stalled", queue.name()), detail);
    Some(problem.when(Some(format!("for {}", text::duration(time)))))
}

fn overdue(queue: &OpenQueue) -> Option<Problem> {
    let late =
        queue.status.now.duration_since(queue.stats.next_due?).ok().filter(|late| *late >= LONG_WAIT)?;
    let detail = match queue.stats.leader {
        Some(_) => "The leader has not moved them to the queue. Check its log.",
        None => "There is no leader to move them to the queue.",
    };
    let title = format!("Queue {} has overdue delayed tasks", queue.name());
    let problem = Problem::new(Tone::Critical, "Overdue", title, detail).link(queue.link().tasks("delayed"));
    Some(problem.when(Some(format!("for {}", text::duration(late)))))
}

fn behind(queue: &OpenQueue, history: &QueueHistory) -> Option<Problem> {
    let (stats, name, waiting) = (&queue.stats, queue.name(), waiting(queue));
    let why = match stats.limits.iter().max_by_key(|limit| limit.limited) {
        Some(limit) if limit.limited > stats.waiting => format!("Task {} is limited to {limit}.", limit.task),
        _ => format!("Its {} cannot keep up.", counted(stats.queue_workers, "worker")),
    };
    // The history lags by up to a minute, in which the queue may have drained.
    if let Some(start) = history.growing_since()
        && let Some(depth) = start.depth.filter(|depth| *depth < queue.backlog())
    {
        let detail = format!("{waiting}, up from {}. {why}", text::number(depth));
        let problem = Problem::new(Tone::Warning, "Growing", format!("Queue {name} is growing"), detail);
        return Some(problem.when(Some(format!("for {}", span(start.start, queue.status.now)))));
    }
    let wait = stats.longest_wait.filter(|wait| *wait >= LONG_WAIT)?;
    let problem = Problem::new(
        Tone::Warning,
        "Backlog",
        format!("Queue {name} is backed up"),
        format!("{waiting}. {why}"),
    );
    Some(problem.when(Some(format!("waiting for {}", text::duration(wait)))))
}

/// Retries can hide an outage for days before the first dead letter appears.
fn failing(queue: &OpenQueue, history: &QueueHistory) -> Result<Option<Problem>, Error> {
    let recent = || history.points.iter().rev().take(FAILING_MINUTES);
    let failed = recent().filter_map(|point| point.failed).fold(0, u64::saturating_add);
    let runs = recent().filter_map(|point| point.succeeded).fold(failed, u64::saturating_add);
    if failed < MIN_FAILURES || failed <= runs / 2 {
        return Ok(None);
    }
    Ok(queue.client.failing(1)?.pop().map(|next| {
        let (task, failed, runs) = (next.task.as_deref(), text::number(failed), text::number(runs));
        let detail = format!("{failed} of {runs} runs failed. The next retry is {}:", text::task_name(task));
        Problem::new(
            Tone::Critical,
            "Failing",
            format!("Most runs in queue {} are failing", queue.name()),
            detail,
        )
        .quote(Some(text::cause(&next.error, task)))
        .when(Some(format!("last {FAILING_MINUTES} minutes")))
        .link(queue.link().tasks("failing"))
    }))
}

fn dead_letters(queue: &OpenQueue) -> Result<Option<Problem>, Error> {
    let now = queue.status.now;
    let is_new = |at| now.duration_since(at).unwrap_or_default() < NEW_DEAD_LETTER;
    if !queue.stats.last_dead_letter.is_some_and(is_new) {
        return Ok(None);
    }
    // The statistics include other groups that share the stream.
    let own = DeadLetterFilter::all().own_group().newer_than(NEW_DEAD_LETTER);
    Ok(queue.client.dead_letters(&own, 1)?.pop().map(|letter| {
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
        .when(letter.failed_at.map(|at| text::relative(at, now)))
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
            .link(queue.link().tasks("unhandled"))
    })
}

fn waiting(queue: &OpenQueue) -> String {
    let verb = if queue.backlog() == 1 { "is" } else { "are" };
    let limited = if queue.stats.limited > 0 { " or limited" } else { "" };
    format!("{} {verb} waiting{limited}", counted(queue.backlog(), "task"))
}
