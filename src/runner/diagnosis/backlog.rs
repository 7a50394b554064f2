//! Why a queue's tasks wait for a worker.

use std::time::{Duration, SystemTime};

use super::action::QueueAction;
use super::outcomes::HANDOVER;
use super::problem::{Problem, ProblemKind, Severity};
use super::queue::{QueueView, tasks};
use super::runs::{Pace, breaks_users_limit, pace, with_advice};
use crate::base::text::{counted, duration, number};
use crate::runner::model::{LimitInfo, Stats, WaitReason};
use crate::runner::text::task_name;

/// The most fundamental reason only. A stall that no instance reports is inferred, so it does not replace the backlog.
pub(super) fn problems(queue: &QueueView<'_>) -> Vec<Problem> {
    let reported_stall = || stalled(queue, queue.stats.stalled, "every worker has been on the same task");
    if let Some(problem) = paused(queue).or_else(|| unserved(queue)).or_else(reported_stall) {
        return vec![problem];
    }

    inferred_stall(queue).into_iter().chain(backed_up(queue).or_else(|| growing(queue))).collect()
}

fn paused(queue: &QueueView<'_>) -> Option<Problem> {
    queue.stats.is_paused.then(|| {
        Problem::warning(ProblemKind::Paused, format!("{} is paused", queue.subject))
            .since(queue.stats.paused_since)
            .cause(format!("{}. Nothing starts until it is resumed.", waiting(queue)))
            .advice("Resume it:")
            .command(queue.command(QueueAction::Resume))
    })
}

fn unserved(queue: &QueueView<'_>) -> Option<Problem> {
    let (stats, details) = (queue.stats, queue.details);
    // A stopping instance with `autoscale` reports no workers, but finishes its tasks.
    let is_draining = !stats.load.pools.is_empty() && stats.waiting == 0;
    if stats.queue_workers > 0 || is_draining {
        return None;
    }
    let ago = |age: Option<_>| queue.ago(age?);
    let (since, allowed, count) = if queue.is_led_by_go() {
        // Go instances do not report their workers, so only a long wait shows that none serves this queue.
        (ago(stats.unattended)?, queue.stuck_after, stats.waiting)
    } else {
        let lines = details.lines.iter().map(|line| Some(line.since));
        // The leader forwards the outbox.
        let outbox = details.outbox.first_due.filter(|_| stats.instances == 0);
        let since = lines.chain([ago(stats.oldest), details.retries.first_due, outbox]).flatten().min()?;
        // Running tasks may be in the hands of a Go follower.
        let allowed = if stats.instances > 0 && stats.running > 0 { queue.stuck_after } else { HANDOVER };
        (since, allowed.min(queue.stuck_after), stats.length + stats.limited + stats.failing + stats.outbox)
    };
    let note = if queue.is_led_by_go() { " Go instances are not counted." } else { "" };
    (since <= queue.now() && queue.age(since) >= allowed).then(|| {
        Problem::critical(ProblemKind::NoWorkers, format!("{} has no workers", queue.subject))
            .since(unserved_since(queue, since))
            .cause(format!("It has {}.{note}", counted(number(count), "unfinished task")))
            .advice("Start an instance that serves this queue.")
    })
}

/// Tasks can be far older than the loss of their workers, so this is the latest sign of a worker since `oldest_work`.
fn unserved_since(queue: &QueueView<'_>, oldest_work: SystemTime) -> SystemTime {
    let points = queue.details.history.iter().flat_map(|history| &history.points);
    let runs = points.filter(|point| point.succeeded.max(point.failed) > Some(0)).map(|point| point.start);
    runs.chain(queue.details.worker_seen).filter(|at| *at <= queue.now()).fold(oldest_work, Ord::max)
}

fn stalled(queue: &QueueView<'_>, time: Option<Duration>, state: &str) -> Option<Problem> {
    let (stats, runs) = (queue.stats, &queue.details.runs);
    let time = time.filter(|_| stats.waiting > 0 && Stats { stalled: time, ..stats.clone() }.is_stalled())?;
    // The queue's average says little about a kind of task that is always slow.
    if !runs.is_empty() && runs.iter().all(|run| pace(queue, run) == Pace::Expected) {
        return None;
    }
    let problem = Problem::warning(ProblemKind::Stalled, format!("{} is stalled", queue.subject))
        .since(queue.ago(time));
    let cause = format!("{}, and {state} for {}.", waiting(queue), duration(time));
    Some(match runs.iter().find(|run| pace(queue, run) != Pace::Expected) {
        Some(run) => {
            let cause = format!("{cause} One is {} on {}.", task_name(Some(&run.report.task)), run.host);
            let is_stuck = runs.iter().any(|run| pace(queue, run) == Pace::Stuck);
            with_advice(queue, run, problem.cause(cause).critical_if(is_stuck))
        }
        None => problem
            .critical_if(true)
            .cause(cause)
            .advice("Add workers, or cancel a task. See what they are running:")
            .command(queue.command(QueueAction::ListWorkers)),
    })
}

/// One long task in a healthy queue looks the same. So until `stuck_after`, only a limit that the user has set makes it critical.
fn inferred_stall(queue: &QueueView<'_>) -> Option<Problem> {
    let time = standstill(queue)?;
    let mut problem = stalled(queue, Some(time), "none of its running tasks has ended")?;
    if time < queue.stuck_after && !queue.details.runs.iter().any(|run| breaks_users_limit(queue, run)) {
        problem.severity = Severity::Warning;
    }
    Some(problem)
}

/// For how long tasks have waited while none has started or ended. Instances report a stall only if all their workers are
/// busy, but a queue with `max_workers` can stand still beside idle ones.
fn standstill(queue: &QueueView<'_>) -> Option<Duration> {
    let runs = &queue.details.runs;
    // A task that is not reported has only just started, or runs on a Go instance.
    if queue.stats.running > runs.len() as u64 {
        return None;
    }

    let last_start = runs.iter().map(|run| run.started).max()?;
    let last_change = queue.details.last_runs.values().copied().fold(last_start, Ord::max);
    Some(queue.age(last_change).min(queue.stats.unattended?))
}

fn backed_up(queue: &QueueView<'_>) -> Option<Problem> {
    let wait = queue.stats.unattended.filter(|wait| *wait >= queue.stuck_after)?;
    let problem = Problem::warning(ProblemKind::Backlog, format!("{} is backed up", queue.subject));
    Some(too_few_workers(queue, problem.since(queue.ago(wait)), &waiting(queue)))
}

fn growing(queue: &QueueView<'_>) -> Option<Problem> {
    let (stats, start) = (queue.stats, queue.details.history.as_ref()?.growing_since()?);
    // The history lags by up to a minute, in which the queue may have drained.
    let depth = start.depth.filter(|depth| *depth < queue.backlog())?;
    let problem =
        Problem::warning(ProblemKind::Growing, format!("{} is growing", queue.subject)).since(start.start);
    let growth = format!("{}, up from {}", waiting(queue), number(depth));
    Some(match stats.limits.iter().max_by_key(|limit| limit.limited) {
        Some(limit) if limit.limited > stats.waiting => held_back(queue, problem, limit, &growth),
        _ => too_few_workers(queue, problem, &growth),
    })
}

fn held_back(queue: &QueueView<'_>, problem: Problem, limit: &LimitInfo, state: &str) -> Problem {
    let task = &limit.task;
    let problem = problem.cause(format!("{state}. Task {} is limited to {limit}.", task_name(Some(task))));
    let is_serial = limit.period.is_none() && limit.count == 1;
    let has_failed = queue.details.retry_of(task).is_some();
    let is_refused = queue
        .details
        .waits
        .iter()
        .any(|it| it.task == *task && !matches!(it.reason, WaitReason::Backoff | WaitReason::HandedBack));
    if is_refused && !has_failed {
        problem.advice("Some of these tasks cannot start, and use up its turns. Fix that first.")
    } else if is_serial && has_failed {
        problem
            .advice("Its failed tasks keep their turns. Fix the cause, and then retry them:")
            .command(queue.command(QueueAction::RetryAll { task }))
    } else if is_serial {
        // A higher limit would give up their order.
        problem.advice("Make these tasks quicker, or dispatch fewer of them.")
    } else {
        problem.advice("Raise that limit, or dispatch fewer of these tasks.")
    }
}

fn too_few_workers(queue: &QueueView<'_>, problem: Problem, state: &str) -> Problem {
    if queue.is_server_full {
        return problem
            .cause(format!("{state}. Redis is full, so tasks whose end adds data wait."))
            .advice("Raise maxmemory, or free some memory.");
    }
    problem
        .cause(format!("{state}. That is too much for {}.", counted(queue.stats.queue_workers, "worker")))
        .advice("Add workers or instances. See what they are running:")
        .command(queue.command(QueueAction::ListWorkers))
}

fn waiting(queue: &QueueView<'_>) -> String {
    let verb = if queue.backlog() == 1 { "is" } else { "are" };
    let limited = if queue.stats.limited > 0 { " or limited" } else { "" };
    format!("{} {verb} waiting{limited}", tasks(queue.backlog()))
}
