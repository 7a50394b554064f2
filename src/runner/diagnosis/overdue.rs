//! Work outside the stream that nobody moves on: delayed tasks, retries, outboxes, schedules and batches.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use super::action::{GroupAction, QueueAction};
use super::outcomes::STUCK_AFTER;
use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::base::text::{counted, excerpt, number};
use crate::election::instance_name;
use crate::runner::model::{IdleBatch, ScheduleInfo};
use crate::runner::text::task_name;
use crate::schedule::Missed;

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
    let is_moved = stats.instances > 0;
    let delayed = queue.too_late(delayed).map(|due| overdue(queue, "delayed tasks", due));
    let retries = queue.too_late(details.retries.first_due).filter(|_| is_moved);
    let outbox = queue.too_late(details.outbox.first_due).filter(|_| is_moved);
    let late = [
        delayed,
        retries.map(|due| overdue(queue, "retries", due)),
        outbox.map(|since| refused(queue, since)),
    ];
    let others = [
        unseen_limit(queue),
        late_schedule(queue),
        late_stored_schedules(queue),
        paused_schedule(queue),
        stuck_batch(queue),
    ];
    [stranded].into_iter().chain(late).chain(others).flatten().collect()
}

/// What Go instances cannot see.
fn stranded(queue: &QueueView<'_>) -> Option<Problem> {
    let (stats, details) = (queue.stats, queue.details);
    let counts = [
        (stats.limited, "held-back task"),
        (details.own_delayed.count + details.workflow_delayed.count, "delayed task"),
        (details.retries.count, "failing task"),
        (stats.outbox, "follow-up"),
    ];
    let parts =
        Vec::from_iter(counts.iter().filter(|it| it.0 > 0).map(|(count, noun)| counted(number(count), noun)));
    if parts.is_empty() || !queue.has_only_go_instances() {
        return None;
    }
    let sets = [details.own_delayed, details.workflow_delayed, details.outbox, details.retries];
    let due = sets.iter().filter_map(|set| set.first_due).chain(details.lines.iter().map(|line| line.since));
    let since = due.min().filter(|due| *due <= queue.now());
    let problem = Problem::warning(ProblemKind::Stranded, format!("{} has stranded tasks", queue.subject))
        .critical_if(since.is_some())
        .since(since)
        .cause(format!("Only Go instances are left, which cannot see these: {}.", parts.join(", ")))
        .advice("Start a Rust instance, or hand the tasks over:");
    Some(problem.command(GroupAction::HandOver.command(queue.group)))
}

/// Instances that have a task declare its limits every second.
fn unseen_limit(queue: &QueueView<'_>) -> Option<Problem> {
    let stats = queue.stats;
    let limit =
        stats.limits.iter().find(|limit| limit.limited > 0 && queue.age(limit.declared_at) >= STUCK_AFTER)?;
    (stats.queue_workers > 0).then(|| {
        let admit = queue.command(QueueAction::AdmitAll);
        let choice = format!(
            "Deploy a worker that has this task. If order and rate no longer matter in this queue, \
             and no worker has a limit there, run {admit}."
        );
        Problem::critical(ProblemKind::Stranded, format!("{} has stranded tasks", queue.subject))
            .about(&limit.task)
            .since(limit.declared_at)
            .cause(format!("No worker can see the held-back tasks of {}.", task_name(Some(&limit.task))))
            .advice(choice + " See the tasks:")
            .command(queue.command(QueueAction::ListLimited { task: &limit.task }))
    })
}

fn overdue(queue: &QueueView<'_>, what: &str, due: SystemTime) -> Problem {
    let problem =
        Problem::critical(ProblemKind::Overdue, format!("{} has overdue {what}", queue.subject)).since(due);
    let Some(leader) = queue.leader else {
        return problem.cause("There is no leader to move them to the queue.").advice("Start an instance.");
    };
    let name = instance_name(&leader.id);
    if queue.is_server_full {
        problem.cause("Redis is full.").advice("Raise maxmemory, or free some memory.")
    } else if queue.is_led_by_go() {
        problem
            .cause("A Go instance leads, which does not move them.")
            .advice("Start a Rust instance if there is none, and restart the Go leader.")
    } else {
        problem
            .cause(format!("The leader, {name}, has not moved them to the queue."))
            .advice("Read its log, or let another instance take over:")
            .command(GroupAction::Resign.command(queue.group))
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
    let schedules = queue.details.schedules.iter();
    worst(
        schedules
            .filter_map(|schedule| Some(overdue_schedule(queue, schedule, queue.too_late(schedule.next)?))),
    )
}

/// The oldest of the most severe.
fn worst(problems: impl IntoIterator<Item = Problem>) -> Option<Problem> {
    problems.into_iter().min_by_key(|problem| (Reverse(problem.severity), problem.since))
}

fn overdue_schedule(queue: &QueueView<'_>, schedule: &ScheduleInfo, due: SystemTime) -> Problem {
    let mut problem = overdue(queue, "periodic tasks", due);
    problem.cause = format!("Schedule {} is late. {}", excerpt(&schedule.name, 200), problem.cause);
    if problem.command.is_some()
        && let Some(reason) = excuse(schedule)
    {
        problem = Problem::warning(ProblemKind::Overdue, problem.summary)
            .since(due)
            .cause(format!("Schedule {} is late. {reason}", excerpt(&schedule.name, 200)))
            .advice("If it stays behind, check whether its last task has ended, and read the leader's log.");
    }
    problem
}

/// Why a schedule can be late although the leader works.
fn excuse(schedule: &ScheduleInfo) -> Option<&'static str> {
    match schedule {
        ScheduleInfo { missed: Missed::All, .. } => Some("It may be catching up on missed runs."),
        ScheduleInfo { unique: true, .. } => Some("It may be waiting for a task that has its unique lock."),
        _ => None,
    }
}

fn late_stored_schedules(queue: &QueueView<'_>) -> Option<Problem> {
    queue.leader?;
    let stored = &queue.details.stored_schedules;
    let late = Vec::from_iter(stored.sample.iter().filter_map(|it| Some((queue.too_late(it.next)?, it))));
    // One with an excuse must not hide the others.
    let (due, example) = late.iter().min_by_key(|(due, schedule)| (excuse(schedule).is_some(), *due))?;

    // Those that the leader has put off are only in the sample.
    let count = counted(number(stored.due.max(late.len() as u64)), "due stored schedule");
    let mut problem = overdue_schedule(queue, example, *due);
    if stored.due == 0 && problem.command.take().is_some() {
        // The leader keeps looking at it, so another would do no better.
        let name = excerpt(&example.name, 200);
        problem.cause =
            format!("Schedule {name} is late. Another task has its unique lock, or Redis refuses its task.");
        problem = problem.advice("Read the leader's log, which says which it is.");
    }
    problem.summary = format!("{} is behind with {count}", queue.subject);
    Some(problem)
}

fn paused_schedule(queue: &QueueView<'_>) -> Option<Problem> {
    queue.leader?;
    let declared = &queue.details.schedules;
    let stored = &queue.details.stored_schedules;
    let first = declared.iter().chain(&stored.sample).find(|it| it.paused)?;
    let count = declared.iter().filter(|it| it.paused).count() as u64 + stored.paused;

    let summary = format!("{} has {}", queue.subject, counted(number(count), "paused schedule"));
    let problem = Problem::warning(ProblemKind::PausedSchedule, summary)
        .cause(format!("Schedule {} adds no tasks until it is resumed.", excerpt(&first.name, 200)))
        .advice("Resume it:");
    Some(problem.command(queue.command(QueueAction::ResumeSchedule { name: &first.name })))
}

fn stuck_batch(queue: &QueueView<'_>) -> Option<Problem> {
    let stuck = Vec::from_iter(queue.details.batches.iter().filter_map(|batch| idle_batch(queue, batch)));
    let are_several = stuck.len() > 1;
    let mut problem = worst(stuck)?;
    if are_several {
        problem.summary = format!("{} has stuck batches", queue.subject);
    }
    Some(problem)
}

fn idle_batch(queue: &QueueView<'_>, IdleBatch { info, changed_at }: &IdleBatch) -> Option<Problem> {
    let id = &*info.id;
    let idle = queue.age(*changed_at);
    let summary = format!("{} has a stuck batch", queue.subject);
    let problem = Problem::warning(ProblemKind::StuckBatch, summary).since(*changed_at);

    let Some(total) = info.total else {
        return (idle >= UNSEALED_FOR && !info.is_cancelled).then(|| {
            problem
                .cause(format!("The batch {id} was never sealed: its dispatcher may have crashed, or a failover has lost the seal. Its final task will not run."))
                .advice("If its dispatcher is gone or done, end it with `queue cancel`, and dispatch it again. See the batch:")
                .command(queue.command(QueueAction::Show { id }))
        });
    };
    let left = tasks(total.saturating_sub(info.succeeded + info.dead + info.cancelled));
    if queue.details.is_group_idle {
        return (idle >= queue.stuck_after).then(|| {
            problem
                .critical_if(true)
                .cause(format!("The batch {id} waits for {left} that no queue has: deleted, lost in a failover, or ended by Go."))
                .advice("Cancel it, which counts them as cancelled and runs its final task:")
                .command(queue.command(QueueAction::CancelLostBatch { id }))
        });
    }
    (idle >= IDLE_FOR && queue.details.workflow_delayed.count == 0).then(|| {
        problem
            .cause(format!("The batch {id} waits for {left}, and none has ended for an hour."))
            .advice("Find them with `queue list --batch`. To give them up and run its final task, use `queue cancel`. See the batch:")
            .command(queue.command(QueueAction::Show { id }))
    })
}
