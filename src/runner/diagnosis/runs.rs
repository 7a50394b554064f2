//! Runs that do not end, and the tasks that wait behind them for a concurrency limit.

use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use super::snapshot::{Holder, Line};
use crate::runner::model::LongRun;
use crate::runner::text::{counted, duration, relative, span, task_name};

/// At most one for each limit, and one for all other hung runs.
pub(super) fn problems(queue: &QueueView<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for limit in queue.stats.limits.iter().filter(|limit| limit.period.is_none()) {
        let lines = queue
            .details
            .lines
            .iter()
            .filter(|line| line.limit.task == limit.task && line.limit.kind() == limit.kind());
        let blocked = Vec::from_iter(lines.filter_map(|line| blocked(queue, line)));
        let others = blocked.len().saturating_sub(1);
        if let Some(mut worst) =
            blocked.into_iter().min_by_key(|it| (std::cmp::Reverse(it.severity), it.since))
        {
            if others > 0 {
                worst.cause += &format!(
                    " At least {} too.",
                    counted(others, "other key") + if others == 1 { " is blocked" } else { " are blocked" }
                );
            }
            problems.push(worst);
        }
    }
    let is_named = |run: &LongRun| problems.iter().any(|it| it.task_id.as_ref() == Some(&run.report.id));
    let hung = Vec::from_iter(queue.details.runs.iter().filter(|run| run.report.is_hung && !is_named(run)));
    if let Some(run) = hung.first() {
        let summary = format!("{} has {}", queue.subject, counted(hung.len(), "hung task"));
        problems.push(caused_by(
            queue,
            run,
            Problem::warning(ProblemKind::Hung, summary).since(run.started),
            "",
        ));
    }
    problems
}

/// Whether a run's length is no surprise: earlier runs of its task took as long, or else its timeout allows it.
pub(super) fn is_expected(queue: &QueueView<'_>, run: &LongRun) -> bool {
    // Only successes count, or one run that hung would hide the next.
    let usual = run.usual.as_ref().map(|usual| usual.longest.saturating_mul(3));
    !run.report.is_hung && usual.map_or(run.report.has_timeout, |usual| queue.age(run.started) < usual)
}

/// An unexpected run may just be slow if no earlier one says otherwise, or if its timeout will end it.
pub(super) fn is_surely_stuck(run: &LongRun) -> bool {
    run.report.is_hung || run.usual.is_some() && !run.report.has_timeout
}

fn blocked(queue: &QueueView<'_>, line: &Line) -> Option<Problem> {
    let Line { limit, .. } = line;
    let problem = |since| {
        let summary = format!("{} is blocked by a limit of {}", queue.subject, task_name(Some(&limit.task)));
        Problem::warning(ProblemKind::Blocked, summary).since(line.since.max(since))
    };
    let held = format!(" The limit is {limit}, and holds back {}.", tasks(limit.limited));
    if let [Holder { id, backoff: Some(backoff) }] = &line.holders[..]
        && line.admitted == 1
    {
        let is_long = backoff.end.duration_since(backoff.start).is_ok_and(|time| time >= queue.stuck_after);
        // Many short backoffs or postponements add up, too.
        let runs =
            queue.details.history.iter().flat_map(|history| &history.tasks).find(|it| it.task == limit.task);
        let is_futile =
            runs.is_some_and(|runs| runs.last_success.is_none_or(|at| queue.age(at) >= queue.stuck_after));
        let stands_still = (is_long || is_futile) && queue.too_late(Some(line.since)).is_some();
        return stands_still.then(|| {
            let retry = relative(backoff.end, queue.now());
            problem(line.since)
                .task(id)
                .cause(format!("Task {id} has failed or postponed itself, and keeps its turn until its retry {retry}.{held}"))
                .advice("Read its error with queue show. Fix the cause and retry it, or cancel it:")
                .command(queue.command("cancel", Some(id)))
        });
    }
    let is_stuck = |run: &&LongRun| {
        line.holders.iter().any(|holder| holder.id == run.report.id)
            && (run.report.is_hung || !is_expected(queue, run) && queue.too_late(Some(run.started)).is_some())
    };
    let stuck = Vec::from_iter(queue.details.runs.iter().filter(is_stuck));
    let run = stuck.first().filter(|_| stuck.len() >= line.admitted)?;
    let problem = problem(stuck.last()?.started).critical_if(is_surely_stuck(run));
    Some(caused_by(queue, run, problem, &held))
}

fn caused_by(queue: &QueueView<'_>, run: &LongRun, problem: Problem, consequence: &str) -> Problem {
    let (LongRun { report, host, .. }, age) = (run, span(run.started, queue.now()));
    let detail = match &run.usual {
        _ if report.is_cancelled => ", and ignores its cancellation".to_owned(),
        _ if report.is_hung && report.has_timeout => ", and ignores its timeout".to_owned(),
        Some(usual) => format!("; its longest recent success took {}", duration(usual.longest)),
        None => String::new(),
    };
    let name = task_name(Some(&report.task));
    let cause =
        format!("Task {} ({name}) has been running on {host} for {age}{detail}.{consequence}", report.id);
    with_advice(queue, run, problem.cause(cause))
}

/// Says how to end a run.
pub(super) fn with_advice(queue: &QueueView<'_>, run: &LongRun, problem: Problem) -> Problem {
    let LongRun { report, host, usual, .. } = run;
    let start = match (report.has_timeout, report.is_hung) {
        _ if report.is_cancelled => {
            let advice = format!("Restart {host}, and make the task check for cancellation.");
            return problem.task(&report.id).advice(advice);
        }
        (true, false) => "Wait for the task's end or its timeout, or cancel",
        (false, is_hung) if is_hung || usual.is_none() => {
            "If that is normal, give the task a timeout. Otherwise cancel"
        }
        _ => "Cancel",
    };
    problem
        .task(&report.id)
        .advice(format!("{start} it, and restart {host} if it runs on:"))
        .command(queue.command("cancel", Some(&report.id)))
}
