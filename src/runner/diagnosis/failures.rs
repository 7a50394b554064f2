//! Tasks that fail, have failed for good, or cannot be run.

use std::time::{Duration, SystemTime};

use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::runner::model::{HistoryPoint, QueueHistory, TaskHistory, TaskInfo, from_unix_ms};
use crate::runner::text::{UNREADABLE_PAYLOAD, cause, number, shell_option, task_name};

pub(crate) const NEW_DEAD_LETTER: Duration = Duration::from_secs(3600);
/// One or two crashes can have any cause.
pub(crate) const CRASHES: u64 = 3;
const FAILING_MINUTES: usize = 5;
const MIN_FAILURES: u64 = 10;

pub(super) fn problems(queue: &QueueView<'_>) -> impl Iterator<Item = Problem> {
    let failing = failing(queue).or_else(|| failing_task(queue));
    [failing, crashing(queue), dead_letters(queue), unhandled(queue), unreadable(queue)].into_iter().flatten()
}

/// The task with the most failures among those that have had no success for five minutes.
pub(crate) fn never_succeeding(history: &QueueHistory, now: SystemTime) -> Option<&TaskHistory> {
    let is_old = |at: SystemTime| at + Duration::from_secs(60 * FAILING_MINUTES as u64) <= now;
    let tasks = history
        .tasks
        .iter()
        .filter(|task| task.failed >= MIN_FAILURES && task.last_success.is_none_or(is_old));
    tasks.filter(|task| task.failed > task.succeeded).max_by_key(|task| task.failed)
}

/// Retries can hide an outage for days before the first dead letter appears.
fn failing(queue: &QueueView<'_>) -> Option<Problem> {
    let (points, next) = (&queue.details.history.as_ref()?.points, queue.details.failing.first()?);
    let recent = || points.iter().rev().take(FAILING_MINUTES);
    let failed = recent().filter_map(|point| point.failed).fold(0, u64::saturating_add);
    let runs = recent().filter_map(|point| point.succeeded).fold(failed, u64::saturating_add);
    if failed < MIN_FAILURES || failed <= runs / 2 {
        return None;
    }
    let is_bad = |point: &&HistoryPoint| point.failed > point.succeeded;
    let earlier = points.iter().rev().skip(FAILING_MINUTES).take_while(is_bad);
    let since = recent().filter(is_bad).chain(earlier).map(|point| point.start).min();
    let (failed, runs, name) = (number(failed), number(runs), task_name(next.task.as_deref()));
    let problem =
        Problem::critical(ProblemKind::Failing, format!("{} is failing most of its runs", queue.subject))
            .since(since)
            .cause(format!(
                "{failed} of {runs} runs failed in {FAILING_MINUTES} minutes. The next retry is {name}."
            ));
    Some(retry_advice(queue, problem, next, "retry --all"))
}

/// Other tasks' successes can hide one that always fails.
fn failing_task(queue: &QueueView<'_>) -> Option<Problem> {
    let runs = never_succeeding(queue.details.history.as_ref()?, queue.now())?;
    // A first retry may still succeed.
    let task = queue
        .details
        .failing
        .iter()
        .find(|task| task.task.as_ref() == Some(&runs.task) && task.attempts > 1)?;
    let summary = format!("{} is failing every run of {}", queue.subject, task_name(Some(&runs.task)));
    let problem = Problem::critical(ProblemKind::Failing, summary)
        .since(runs.last_success.or_else(|| dispatched_at(task)))
        .cause(format!(
            "{} of its runs failed in the last hour, and none has succeeded lately.",
            number(runs.failed)
        ));
    Some(retry_advice(queue, problem, task, &format!("retry {}", shell_option("task", &runs.task))))
}

fn retry_advice(queue: &QueueView<'_>, problem: Problem, example: &TaskInfo, command: &str) -> Problem {
    problem
        .error(cause(example.error.as_deref().unwrap_or_default()))
        .advice("Fix the cause, and then retry the tasks without waiting for their backoff:")
        .command(queue.command(command, None))
}

fn crashing(queue: &QueueView<'_>) -> Option<Problem> {
    let (task, deliveries) = queue.details.crashing.as_ref()?;
    let name = task_name(task.task.as_deref());
    let problem = Problem::critical(ProblemKind::Crashing, format!("{} has a task that never ends", queue.subject))
        .since(task.since)
        .task(&task.id)
        .cause(format!(
            "Task {} ({name}) has been delivered {deliveries} times. Each earlier instance crashed, froze or was cut off.",
            task.id
        ))
        .advice("Read the end of their logs. If this task is the cause, cancel it:");
    Some(problem.command(queue.command("cancel", Some(&task.id))))
}

/// Such a task waits an hour for an instance that can read it, and uses no attempt.
fn unreadable(queue: &QueueView<'_>) -> Option<Problem> {
    let is_unreadable =
        |task: &&TaskInfo| task.error.as_ref().is_some_and(|error| error.starts_with(UNREADABLE_PAYLOAD));
    let task = queue.details.failing.iter().filter(is_unreadable).min_by_key(|task| dispatched_at(task))?;
    let since = dispatched_at(task);
    if since.is_some() {
        queue.too_late(since)?;
    }
    let problem =
        Problem::warning(ProblemKind::Unhandled, format!("{} has unreadable payloads", queue.subject))
            .since(since)
            .task(&task.id)
            .cause(format!(
                "The payload of task {} does not fit the handler of {}.",
                task.id,
                task_name(task.task.as_deref())
            ))
            .error(task.error.as_deref()?)
            .advice("Deploy a handler that can read it, or fix its producer and cancel it:");
    Some(problem.command(queue.command("cancel", Some(&task.id))))
}

/// `None` for a task that was delayed, whose id is a UUID.
fn dispatched_at(task: &TaskInfo) -> Option<SystemTime> {
    let (ms, number) = task.id.split_once('-')?;
    from_unix_ms(number.parse::<u64>().and(ms.parse()).ok()?)
}

fn dead_letters(queue: &QueueView<'_>) -> Option<Problem> {
    let letter = queue.details.new_dead_letter.as_ref()?;
    let (total, name) = (tasks(queue.stats.dead_letters), task_name(letter.task.as_deref()));
    let problem =
        Problem::warning(ProblemKind::DeadLetters, format!("{} has new dead letters", queue.subject))
            .since(letter.failed_at)
            .cause(format!("{total} failed for good. The latest is {name}."))
            .error(cause(letter.error.as_deref().unwrap_or_default()))
            .advice("Fix the cause, and then run those of the last hour again:");
    Some(problem.command(queue.command("dead requeue --newer-than 1h", None)))
}

/// During a deploy, tasks may wait a moment for the first new instance.
fn unhandled(queue: &QueueView<'_>) -> Option<Problem> {
    let task = queue.details.unhandled.as_ref()?;
    let summary = format!("{} has {} without a handler", queue.subject, tasks(queue.stats.unhandled));
    let problem = Problem::warning(ProblemKind::Unhandled, summary)
        .since(queue.too_late(task.since)?)
        .cause(format!("No instance can run tasks such as {}.", task_name(task.task.as_deref())))
        .advice("Deploy an instance that registers them, or delete them:");
    Some(problem.command(queue.command("purge --state unhandled", None)))
}
