//! Work outside the stream that nobody moves on: delayed tasks, retries, outboxes, schedules and batches.

use std::time::{Duration, SystemTime};

use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use super::snapshot::{IdleBatch, STUCK_AFTER};
use crate::runner::model::{Missed, ScheduleInfo};
use crate::runner::text::{counted, excerpt, instance_name, number, shell_option, task_name};

/// How long a dispatcher may take to seal its batch.
const UNSEALED_FOR: Duration = Duration::from_secs(10 * 60);
/// How long a batch may go without the end of a member while other tasks run.
const IDLE_FOR: Duration = Duration::from_secs(60 * 60);

pub(super) fn problems(queue: &QueueView<'_>) -> Vec<Problem> {
    let (stats, details) = (queue.stats, queue.details);
    let stranded = stranded(queue);
    let hidden = [details.own_delayed.first_due, details.workflow_delayed.first_due];
    let delayed = stats.next_due.filter(|due| stranded.is_none() || !hidden.contains(&Some(*due)));
    // Without any instance, the queue has no workers, which is the problem to report.
    let is_moved = stats.instances > 0 && !queue.has_only_older_instances();
    let delayed = queue.too_late(delayed).map(|due| overdue(queue, "delayed tasks", due));
    let retries = queue.too_late(details.retries.first_due).filter(|_| is_moved);
    let outbox = queue.too_late(details.outbox.first_due).filter(|_| is_moved);
    let late = [
        delayed,
        retries.map(|due| overdue(queue, "retries", due)),
        outbox.map(|since| refused(queue, since)),
    ];
    let others = [unseen_limit(queue), late_schedule(queue), paused_schedule(queue), stuck_batch(queue)];
    [stranded].into_iter().chain(late).chain(others).flatten().collect()
}

/// What Go instances or older releases cannot see.
fn stranded(queue: &QueueView<'_>) -> Option<Problem> {
    let (stats, details) = (queue.stats, queue.details);
    // Release 4f39bc6 moves retries. Its instances look like those of 39bf2e0, which do not.
    let is_stuck = stats.instances == 0 || queue.too_late(details.retries.first_due).is_some();
    let retries = Some(details.retries).filter(|_| is_stuck).unwrap_or_default();
    let counts = [
        (stats.limited, "held-back task"),
        (details.own_delayed.count + details.workflow_delayed.count, "delayed task"),
        (retries.count, "failing task"),
        (stats.outbox, "follow-up"),
    ];
    let parts =
        Vec::from_iter(counts.iter().filter(|it| it.0 > 0).map(|(count, noun)| counted(number(count), noun)));
    if parts.is_empty() || !queue.has_only_older_instances() {
        return None;
    }
    let sets = [details.own_delayed, details.workflow_delayed, details.outbox, retries];
    let due = sets.iter().filter_map(|set| set.first_due).chain(details.lines.iter().map(|line| line.since));
    let since = due.min().filter(|due| *due <= queue.now());
    let left = if stats.instances == 0 { "Go instances" } else { "older releases" };
    let problem = Problem::warning(ProblemKind::Stranded, format!("{} has stranded tasks", queue.subject))
        .critical_if(since.is_some())
        .since(since)
        .cause(format!("Only {left} are left, which cannot see these: {}.", parts.join(", ")))
        .advice("Start an instance of this version, or hand the tasks over:");
    Some(problem.command(format!("taskrunner queue hand-over {}", shell_option("group", queue.group))))
}

/// Instances that have a task declare its limits every second.
fn unseen_limit(queue: &QueueView<'_>) -> Option<Problem> {
    let stats = queue.stats;
    let limit =
        stats.limits.iter().find(|limit| limit.limited > 0 && queue.age(limit.declared_at) >= STUCK_AFTER)?;
    (stats.queue_workers > 0 && !queue.has_only_older_instances()).then(|| {
        Problem::critical(ProblemKind::Stranded, format!("{} has stranded tasks", queue.subject))
            .since(limit.declared_at)
            .cause(format!("No worker can see the held-back tasks of {}.", task_name(Some(&limit.task))))
            .advice("Deploy a worker that has this task, or let the tasks past their limits:")
            .command(queue.command("admit --all", None))
    })
}

fn overdue(queue: &QueueView<'_>, what: &str, due: SystemTime) -> Problem {
    let problem =
        Problem::critical(ProblemKind::Overdue, format!("{} has overdue {what}", queue.subject)).since(due);
    let Some(leader) = queue.leader else {
        return problem.cause("There is no leader to move them to the queue.").advice("Start an instance.");
    };
    let (name, group) = (instance_name(&leader.id), shell_option("group", queue.group));
    if queue.is_server_full {
        problem.cause("Redis is full.").advice("Raise maxmemory, or free some memory.")
    } else if queue.is_led_by_go() {
        problem
            .cause("A Go instance leads, which does not move them.")
            .advice("Start an instance of this version if there is none, and restart the Go leader.")
    } else if Some(due) == queue.details.workflow_delayed.first_due {
        problem
            .cause(format!(
                "The leader, {name}, has not moved them. If it is of release 9215a0f, it cannot see them."
            ))
            .advice("Check its version and its log, or move them yourself:")
            .command(format!("taskrunner queue hand-over {group}"))
    } else {
        problem
            .cause(format!("The leader, {name}, has not moved them to the queue."))
            .advice("Read its log, or let another instance take over:")
            .command(format!("taskrunner resign {group}"))
    }
}

/// Every instance forwards an outbox, so this does not depend on the leader.
fn refused(queue: &QueueView<'_>, since: SystemTime) -> Problem {
    let summary = format!("{} has overdue follow-ups or batch counts", queue.subject);
    let problem = Problem::critical(ProblemKind::Overdue, summary).since(since);
    match queue.is_server_full {
        true => problem.cause("Redis is full.").advice("Raise maxmemory, or free some memory."),
        false => problem
            .cause("They stay in its outbox, because the queue that they are for does not take them.")
            .advice("Fix that queue's node, permissions or keys. The log of an instance has the error."),
    }
}

fn late_schedule(queue: &QueueView<'_>) -> Option<Problem> {
    // A group without a leader is a problem of its own, unless it is retired.
    queue.leader?;
    let (due, schedule) = queue
        .details
        .schedules
        .iter()
        .filter_map(|it| Some((queue.too_late(it.next)?, it)))
        .min_by_key(|it| it.0)?;
    let mut problem = overdue(queue, "periodic tasks", due);
    problem.cause = format!("Schedule {} is late. {}", excerpt(&schedule.name, 200), problem.cause);
    if problem.command.is_some() && schedule.missed == Missed::All {
        // The leader works, and a unique task has to wait for the end of its last run.
        problem = Problem::warning(ProblemKind::Overdue, problem.summary)
            .since(due)
            .cause(format!(
                "Schedule {} is late. It may be catching up on missed runs.",
                excerpt(&schedule.name, 200)
            ))
            .advice("If it stays behind, check whether its last task has ended, and read the leader's log.");
    }
    Some(problem)
}

fn paused_schedule(queue: &QueueView<'_>) -> Option<Problem> {
    let paused: Vec<&ScheduleInfo> = queue.details.schedules.iter().filter(|it| it.paused).collect();
    let first = paused.first().filter(|_| queue.leader.is_some())?;
    let summary = format!("{} has {}", queue.subject, counted(number(paused.len()), "paused schedule"));
    let problem = Problem::warning(ProblemKind::PausedSchedule, summary)
        .cause(format!("Schedule {} adds no tasks until it is resumed.", excerpt(&first.name, 200)))
        .advice("Resume it:");
    Some(problem.command(queue.command("schedules resume", Some(&first.name))))
}

fn stuck_batch(queue: &QueueView<'_>) -> Option<Problem> {
    let details = queue.details;
    let why = |IdleBatch { info, changed_at }: &IdleBatch| {
        let (idle, ended) = (queue.age(*changed_at), info.succeeded + info.dead + info.cancelled);
        let left = tasks(info.total.unwrap_or(0).saturating_sub(ended));
        match info.total {
            None => (idle >= UNSEALED_FOR && !info.is_cancelled).then(|| {
                let cause = "was never sealed: its dispatcher may have crashed. Its final task will not run"
                    .to_owned();
                (false, cause, "Cancel it, and dispatch it again:")
            }),
            Some(_) if details.is_group_idle => (idle >= queue.stuck_after).then(|| {
                let cause = format!(
                    "waits for {left} that no queue has: deleted, or ended by Go or an older release"
                );
                (true, cause, "Cancel it, which counts them as cancelled and runs its final task:")
            }),
            Some(_) => (idle >= IDLE_FOR && details.workflow_delayed.count == 0).then(|| {
                let cause = format!("waits for {left}, and none has ended for an hour");
                (false, cause, "Find them with queue list --batch, or cancel them and run its final task:")
            }),
        }
    };
    let stuck = Vec::from_iter(details.batches.iter().filter_map(|batch| Some((batch, why(batch)?))));
    let (batch, (is_critical, cause, advice)) = stuck.first()?;
    let summary =
        format!("{} has {}", queue.subject, if stuck.len() == 1 { "a stuck batch" } else { "stuck batches" });
    let problem = Problem::warning(ProblemKind::StuckBatch, summary)
        .critical_if(*is_critical)
        .since(batch.changed_at)
        .cause(format!("The batch {} {cause}.", batch.info.id))
        .advice(*advice);
    Some(problem.command(queue.command("cancel", Some(&batch.info.id))))
}
