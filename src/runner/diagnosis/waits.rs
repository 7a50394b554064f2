//! Task names whose work is not being done: a task has waited, and none has run meanwhile.
//!
//! That outcome decides whether a name is a problem. The known causes only say why, and may report it earlier.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::action::QueueAction;
use super::outcomes::MANY_FAILURES;
use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::base::text::excerpt;
use crate::runner::model::{Line, REPORT_DELAY, Wait, WaitReason};
use crate::runner::text::{cause, task_name};

/// `known` are the queue's other problems. A name that one of them explains is not reported twice.
pub(super) fn problems(queue: &QueueView<'_>, known: &[Problem]) -> Vec<Problem> {
    let mut problems = Vec::from_iter(unhandled(queue));
    let names = BTreeSet::from_iter(queue.details.waits.iter().map(|wait| &*wait.task));
    problems.extend(names.iter().filter_map(|name| unreadable(queue, name)));
    if known.iter().any(holds_up_all_tasks) || !has_history(queue) {
        return problems;
    }

    let named = known.iter().chain(&problems).filter_map(|problem| problem.task_name.as_deref());
    let without_handler = overdue_without_handler(queue).into_iter().map(|wait| &*wait.task);
    let explained = BTreeSet::from_iter(named.chain(without_handler));

    let in_lines = queue.details.lines.iter().map(|line| &*line.limit.task);
    let names = BTreeSet::from_iter(names.into_iter().chain(in_lines));
    let by_outcome = |name: &&str| not_starting(queue, name).or_else(|| held_back(queue, name));
    let unexplained = Vec::from_iter(names.difference(&explained).filter_map(by_outcome));
    [problems, unexplained].concat()
}

fn holds_up_all_tasks(problem: &Problem) -> bool {
    use ProblemKind::{Backlog, NoWorkers, Paused, Stalled, Stranded};
    matches!(problem.kind, Paused | NoWorkers | Stalled | Backlog | Stranded) && problem.task_name.is_none()
}

/// Go records no runs, and a user may lack the permission to read them.
fn has_history(queue: &QueueView<'_>) -> bool {
    let mut points = queue.details.history.iter().flat_map(|history| &history.points);
    points.any(|point| point.succeeded.is_some())
}

/// The rule of outcome, for a task that gets as far as an instance. It says what was seen.
fn not_starting(queue: &QueueView<'_>, name: &str) -> Option<Problem> {
    let waits = queue.details.waits.iter().filter(|it| it.task == name && it.reason != WaitReason::Backoff);
    let wait = waits.min_by_key(|wait| wait.since)?;
    let since = wait.since.max(queue.details.last_run(name));
    if since.is_some_and(|since| queue.age(since) < longest_wait(queue)) {
        return None;
    }

    let problem = not_running(queue, ProblemKind::Backlog, name)
        .since(since)
        .task(&wait.id)
        .cause(format!("Task {} was fetched, but did not start.", wait.id))
        .error(cause(&wait.error))
        .advice("Read the logs of the instances, and fix what keeps it from starting. See the task:");
    Some(problem.command(queue.command(QueueAction::Show { id: &wait.id })))
}

/// The same rule for a task that a limit holds back.
fn held_back(queue: &QueueView<'_>, name: &str) -> Option<Problem> {
    let lines = queue.details.lines.iter().filter(|line| line.limit.task == name);
    let since = lines.map(free_to_move_since).min()?.max(queue.details.last_run(name).unwrap_or(UNIX_EPOCH));
    if queue.age(since) < longest_wait(queue).saturating_add(longest_gap(queue, name)) {
        return None;
    }

    let problem = not_running(queue, ProblemKind::Blocked, name)
        .since(since)
        .cause("A limit holds its tasks back, although none is running.")
        .advice("Read the logs of the instances that have this task. See what is held back:");
    Some(problem.command(queue.command(QueueAction::ListLimited { task: name })))
}

fn not_running(queue: &QueueView<'_>, kind: ProblemKind, name: &str) -> Problem {
    Problem::warning(kind, format!("{} is not running {}", queue.subject, task_name(Some(name)))).about(name)
}

/// It allows for a run that its instance has yet to report.
fn longest_wait(queue: &QueueView<'_>) -> Duration {
    queue.stuck_after.saturating_add(REPORT_DELAY)
}

/// A line may stand still during a debounce, a postponement or the backoff of a task that keeps its turn.
fn free_to_move_since(line: &Line) -> SystemTime {
    let backoffs = line.holders.iter().filter_map(|holder| Some(holder.backoff.as_ref()?.end));
    backoffs.chain(line.held_until).fold(line.since, SystemTime::max)
}

/// A rate limit that is moving lets a task start at least this often. One that was just lowered can skip a turn.
fn longest_gap(queue: &QueueView<'_>, name: &str) -> Duration {
    let limits = queue.stats.limits.iter().filter(|limit| limit.task == name);
    let gaps = limits.filter_map(|limit| limit.period?.checked_div(limit.count));
    gaps.max().unwrap_or_default().saturating_mul(2)
}

/// One problem for all such names, since its command touches them all.
fn unhandled(queue: &QueueView<'_>) -> Option<Problem> {
    let overdue = overdue_without_handler(queue);
    let since = overdue.first()?.since;
    let names = Vec::from_iter(overdue.iter().map(|wait| task_name(Some(&wait.task))));
    // A task that keeps being replaced is not counted between two offers.
    let count = queue.stats.unhandled.max(overdue.len() as u64);
    let summary = format!("{} has {} without a handler", queue.subject, tasks(count));
    let problem = Problem::warning(ProblemKind::Unhandled, summary)
        .since(since)
        .cause(format!("No instance can run tasks such as {}.", excerpt(&names.join(", "), 300)))
        .advice("Deploy an instance that registers them, or delete them:");
    Some(problem.command(queue.command(QueueAction::PurgeUnhandled)))
}

/// The oldest first. During a deploy, tasks may wait a moment for the first new instance.
fn overdue_without_handler<'a>(queue: &QueueView<'a>) -> Vec<&'a Wait> {
    let mut overdue = Vec::from_iter(waits_for(queue, WaitReason::NoHandler));
    overdue.retain(|wait| queue.too_late(wait.since).is_some());
    overdue.sort_by_key(|wait| wait.since);
    overdue
}

/// Such a task waits an hour for an instance that can read it, and uses no attempt.
fn unreadable(queue: &QueueView<'_>, name: &str) -> Option<Problem> {
    let wait = waits_for(queue, WaitReason::UnreadablePayload).find(|wait| wait.task == name)?;
    // The task of a busy coalescing key is always new.
    let mut hours = queue.details.history.iter().flat_map(|history| &history.tasks);
    let busy = hours.find(|hour| hour.task == wait.task && hour.replaced >= MANY_FAILURES);
    let since = busy.map_or(wait.since, |hour| hour.last_success.min(wait.since));
    if since.is_some() {
        queue.too_late(since)?;
    }

    let name = task_name(Some(&wait.task));
    let summary = format!("{} has unreadable payloads for {name}", queue.subject);
    let problem = Problem::warning(ProblemKind::Unhandled, summary)
        .about(&wait.task)
        .since(since.or(wait.since))
        .task(&wait.id)
        .cause(format!("The payload of task {} does not fit the handler of {name}.", wait.id))
        .error(&wait.error)
        .advice("Deploy a handler that can read it, or fix its producer and end it with `queue cancel`. See its payload:");
    Some(problem.command(queue.command(QueueAction::Show { id: &wait.id })))
}

fn waits_for<'a>(queue: &QueueView<'a>, reason: WaitReason) -> impl Iterator<Item = &'a Wait> + use<'a> {
    queue.details.waits.iter().filter(move |wait| wait.reason == reason)
}
