//! Tasks that fail, have failed for good, or cannot be run.

use std::time::Duration;

use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::runner::model::QueueHistory;
use crate::runner::text::{cause, number, task_name};

pub(crate) const NEW_DEAD_LETTER: Duration = Duration::from_secs(3600);
const FAILING_MINUTES: usize = 5;
const MIN_FAILURES: u64 = 10;

pub(super) fn problems(queue: &QueueView<'_>) -> impl Iterator<Item = Problem> {
    [failing(queue), dead_letters(queue), unhandled(queue)].into_iter().flatten()
}

/// The number of failed runs and of all runs, if most recent ones have failed.
pub(crate) fn recent_failures(history: &QueueHistory) -> Option<(u64, u64)> {
    let recent = || history.points.iter().rev().take(FAILING_MINUTES);
    let failed = recent().filter_map(|point| point.failed).fold(0, u64::saturating_add);
    let runs = recent().filter_map(|point| point.succeeded).fold(failed, u64::saturating_add);
    (failed >= MIN_FAILURES && failed > runs / 2).then_some((failed, runs))
}

/// Retries can hide an outage for days before the first dead letter appears.
fn failing(queue: &QueueView<'_>) -> Option<Problem> {
    let (history, next) = (queue.details.history.as_ref()?, queue.details.next_retry.as_ref()?);
    let (failed, runs) = recent_failures(history)?;
    let recent = history.points.iter().rev().take(FAILING_MINUTES);
    let since = recent.filter(|point| point.failed > Some(0)).map(|point| point.start).min();
    let (failed, runs, name) = (number(failed), number(runs), task_name(next.task.as_deref()));
    let problem =
        Problem::critical(ProblemKind::Failing, format!("{} is failing most of its runs", queue.subject))
            .since(since)
            .cause(format!(
                "{failed} of {runs} runs failed in {FAILING_MINUTES} minutes. The next retry is {name}."
            ))
            .error(cause(&next.error))
            .advice("Fix the cause, and then retry the tasks without waiting for their backoff:");
    Some(problem.command(queue.command("retry --all", None)))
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
