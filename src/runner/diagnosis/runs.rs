//! Runs that do not end, and the tasks that wait behind them for a concurrency limit.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use super::action::QueueAction;
use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::base::millis;
use crate::base::text::{counted, duration, relative, span};
use crate::runner::model::{DEFAULT_HUNG_AFTER, Holder, LimitInfo, Line, LongRun};
use crate::runner::text::task_name;

/// A run may take this many times as long as its task's longest recent success.
const SLOW_FACTOR: u32 = 3;
/// A run may pause for this long between two reports of progress, however short `stuck_after` is.
const SHORTEST_STALL: Duration = Duration::from_secs(10);

/// What the length of a run suggests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// It makes progress, earlier runs took as long, or else its timeout allows it.
    Expected,
    /// No earlier run says how long it should take, or its timeout will end it.
    Slow,
    Stuck,
}

/// At most one for each limit, and one for all other hung runs.
pub(super) fn problems(queue: &QueueView<'_>) -> Vec<Problem> {
    let limits = queue.stats.limits.iter().filter(|limit| limit.period.is_none());
    let mut problems = Vec::from_iter(limits.filter_map(|limit| blocked(queue, limit)));

    let is_named = |run: &LongRun| problems.iter().any(|it| it.task_id.as_ref() == Some(&run.report.id));
    let hung = Vec::from_iter(queue.details.runs.iter().filter(|run| run.report.is_hung && !is_named(run)));
    if let Some(run) = hung.first() {
        let summary = format!("{} has {}", queue.subject, counted(hung.len(), "hung task"));
        let problem = Problem::warning(ProblemKind::Hung, summary).since(run.started);
        problems.push(with_advice(queue, run, problem.cause(describe(queue, run))));
    }
    problems
}

pub(super) fn pace(queue: &QueueView<'_>, run: &LongRun) -> Pace {
    let report = &run.report;
    if breaks_users_limit(queue, run) {
        return Pace::Stuck;
    }
    if is_progressing(queue, run) {
        return Pace::Expected;
    }
    match usual_limit(run) {
        Some(limit) if queue.age(run.started) < limit => Pace::Expected,
        Some(_) if report.has_timeout => Pace::Slow,
        Some(_) => Pace::Stuck,
        None if report.has_timeout => Pace::Expected,
        None if report.is_hung => Pace::Stuck,
        None => Pace::Slow,
    }
}

/// Whether it has outlasted its timeout, its cancellation, or a `hung_after` that the user has set.
pub(super) fn breaks_users_limit(queue: &QueueView<'_>, run: &LongRun) -> bool {
    ignores_its_end(run) || is_past_users_limit(queue, run)
}

/// Only successes count, or one run that hung would hide the next.
fn usual_limit(run: &LongRun) -> Option<Duration> {
    run.usual.as_ref().map(|usual| usual.longest.saturating_mul(SLOW_FACTOR))
}

/// Any recent report counts until the run is hung. From then on, its reports have to change.
fn is_progressing(queue: &QueueView<'_>, run: &LongRun) -> bool {
    let allowed = queue.stuck_after.max(SHORTEST_STALL).max(usual_limit(run).unwrap_or_default());
    let report = &run.report;
    let is_reporting = run.progressed_at.is_some_and(|at| queue.age(at) < allowed);
    let repeats_itself = report.unchanged_ms.is_some_and(|ms| ms >= millis(allowed).min(report.age_ms));
    is_reporting && !(report.is_hung && repeats_itself)
}

/// Whether it runs on after its timeout or its cancellation.
fn ignores_its_end(run: &LongRun) -> bool {
    run.report.is_hung && (run.report.has_timeout || run.report.is_cancelled)
}

/// Instances do not report their `hung_after`. But if a run has outlasted it sooner than the default, the user has set it.
fn is_past_users_limit(queue: &QueueView<'_>, run: &LongRun) -> bool {
    let is_early = Duration::from_millis(run.report.age_ms) < DEFAULT_HUNG_AFTER;
    let is_usual = usual_limit(run).is_some_and(|limit| queue.age(run.started) < limit);
    run.report.is_hung && is_early && !is_usual && !ignores_its_end(run) && !is_progressing(queue, run)
}

/// The problem of the limit's worst key.
fn blocked(queue: &QueueView<'_>, limit: &LimitInfo) -> Option<Problem> {
    let lines = queue.details.lines.iter();
    let lines = lines.filter(|line| line.limit.task == limit.task && line.limit.kind() == limit.kind());
    let lines = Vec::from_iter(lines);
    let failed_keys = lines.iter().filter(|line| blocking_failure(queue, line).is_some()).count();
    let blocked = Vec::from_iter(lines.iter().filter_map(|line| {
        blocked_by_failure(queue, line, failed_keys).or_else(|| blocked_by_runs(queue, line))
    }));

    let others = blocked.len().saturating_sub(1);
    let mut worst = blocked.into_iter().min_by_key(|it| (Reverse(it.severity), it.since))?;
    if others > 0 {
        let verb = if others == 1 { "is" } else { "are" };
        worst.cause += &format!(" At least {} {verb} blocked too.", counted(others, "other key"));
    }
    Some(worst)
}

/// The id and the backoff of a failed or postponed task, if its line has stood still behind it for too long.
fn blocking_failure<'a>(queue: &QueueView<'_>, line: &'a Line) -> Option<(&'a str, &'a Range<SystemTime>)> {
    let [Holder { id, backoff: Some(backoff) }] = &line.holders[..] else { return None };
    let is_long = backoff.end.duration_since(backoff.start).is_ok_and(|time| time >= queue.stuck_after);

    // Many short backoffs or postponements add up, too.
    let mut hours = queue.details.history.iter().flat_map(|history| &history.tasks);
    let hour = hours.find(|hour| hour.task == line.limit.task);
    let is_futile =
        hour.is_some_and(|hour| hour.last_success.is_none_or(|at| queue.age(at) >= queue.stuck_after));

    let stands_still = (is_long || is_futile) && queue.too_late(Some(line.since)).is_some();
    (line.admitted == 1 && stands_still).then_some((id, backoff))
}

/// `failed_keys` says how many lines of its limit are blocked in this way.
fn blocked_by_failure(queue: &QueueView<'_>, line: &Line, failed_keys: usize) -> Option<Problem> {
    let (id, backoff) = blocking_failure(queue, line)?;
    let retry = relative(backoff.end, queue.now());
    let cause =
        format!("Task {id} has failed or postponed itself, and keeps its turn until its retry {retry}.");
    let (which, action) = match failed_keys {
        1 => ("it", QueueAction::Retry { id }),
        _ => ("all failed tasks of this name", QueueAction::RetryAll { task: &line.limit.task }),
    };
    let advice = format!(
        "Read its error with `queue show`, and cancel it only if it can never succeed. Fix the cause, and then retry {which}:"
    );
    Some(blocked_line(queue, line, &cause).task(id).advice(advice).command(queue.command(action)))
}

fn blocked_by_runs(queue: &QueueView<'_>, line: &Line) -> Option<Problem> {
    let is_blocking = |run: &&LongRun| {
        let is_late = run.report.is_hung || queue.too_late(Some(run.started)).is_some();
        line.holders.iter().any(|holder| holder.id == run.report.id)
            && is_late
            && pace(queue, run) != Pace::Expected
    };
    let blocking = Vec::from_iter(queue.details.runs.iter().filter(is_blocking));
    let run = blocking.first().filter(|_| blocking.len() >= line.admitted)?;
    let problem = blocked_line(queue, line, &describe(queue, run))
        .since(line.since.max(blocking.last()?.started))
        .critical_if(pace(queue, run) == Pace::Stuck);
    Some(with_advice(queue, run, problem))
}

fn blocked_line(queue: &QueueView<'_>, line: &Line, cause: &str) -> Problem {
    let limit = &line.limit;
    let summary = format!("{} is blocked by a limit of {}", queue.subject, task_name(Some(&limit.task)));
    Problem::warning(ProblemKind::Blocked, summary)
        .about(&limit.task)
        .since(line.since)
        .cause(format!("{cause} The limit is {limit}, and holds back {}.", tasks(limit.limited)))
}

fn describe(queue: &QueueView<'_>, run: &LongRun) -> String {
    let LongRun { report, host, .. } = run;
    let detail = match &run.usual {
        _ if report.is_cancelled => ", and ignores its cancellation".to_owned(),
        _ if ignores_its_end(run) => ", and ignores its timeout".to_owned(),
        Some(usual) => format!("; its longest recent success took {}", duration(usual.longest)),
        None => String::new(),
    };
    let name = task_name(Some(&report.task));
    let age = span(run.started, queue.now());
    format!("Task {} ({name}) has been running on {host} for {age}{detail}.", report.id)
}

/// Says how to end a run. How long is too long is a guess, unless the user has said so.
pub(super) fn with_advice(queue: &QueueView<'_>, run: &LongRun, problem: Problem) -> Problem {
    let LongRun { report, host, .. } = run;
    let id = &*report.id;
    let problem = problem.task(id);
    let restart = format!("Restart {host}, and make the task check for cancellation.");
    if report.is_cancelled {
        return problem.advice(restart);
    }
    if is_past_users_limit(queue, run) {
        return problem
            .advice(format!("If that is normal, give the task a timeout. Otherwise cancel it, and restart {host} if it runs on:"))
            .command(queue.command(QueueAction::CancelHungTask { id }));
    }

    let if_it_hangs = format!("If it hangs, end it with `queue cancel`, and restart {host} if it runs on.");
    let advice = match report.has_timeout {
        // It would ignore a cancellation too, which would only cost it its retry.
        true if report.is_hung => restart,
        true => format!("Wait for the task's end or its timeout. {if_it_hangs}"),
        false => format!("If that is normal, give the task a timeout. {if_it_hangs}"),
    };
    problem.advice(advice + " See the task:").command(queue.command(QueueAction::Show { id }))
}
