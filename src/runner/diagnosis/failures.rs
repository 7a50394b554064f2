//! Tasks that fail, expire, or have failed for good.

use std::time::{Duration, SystemTime};

use super::action::{QueueAction, timestamp};
use super::outcomes::MANY_FAILURES;
use super::problem::{Problem, ProblemKind};
use super::queue::{QueueView, tasks};
use crate::base::text::{counted, duration, number, relative};
use crate::base::{from_unix_ms, unix_ms};
use crate::runner::model::{
    NAMED_SUSPECTS, NewDeadLetters, Outage, TaskHistory, TaskInfo, TaskStreaks, UNKNOWN_TASK_WAIT, WaitReason,
};
use crate::runner::text::{BEFORE_ERROR, NOT_REGISTERED, cause, task_name};

/// A suspect that has run for this long is not blamed, since the task that crashed it may be gone.
const SURVIVED: Duration = Duration::from_secs(60);
/// Among very many keys, an instance can miss the success between two failures.
const MIN_KEY_FAILURES: u64 = 5;
/// More dead letters than this take at least 50 MB.
const MANY_DEAD_LETTERS: u64 = 100_000;

pub(super) fn problems(queue: &QueueView<'_>) -> impl Iterator<Item = Problem> {
    let streaks = queue.details.streaks.iter();
    let failing =
        streaks.map(|(name, it)| failing_task(queue, name, it).or_else(|| failing_key(queue, name, it)));
    let refused = queue.details.dead_letters.iter().map(|dead| refused_task(queue, dead));
    let expiring = queue.details.history.iter().flat_map(|it| &it.tasks).map(|it| expiring(queue, it));
    let problems = failing.chain(refused).chain(expiring).chain([crashing(queue)]).flatten();
    problems.chain(dead_letters(queue)).chain(many_dead_letters(queue))
}

fn failing_task(queue: &QueueView<'_>, name: &str, streaks: &TaskStreaks) -> Option<Problem> {
    let retry = queue.details.retry_of(name);
    let dead = queue.details.dead_letters.iter().find(|dead| dead.latest.task.as_deref() == Some(name));
    let is_pending = retry.is_some() || dead.is_some();
    let streak = streaks.runs.as_ref().filter(|it| queue.check().keeps_failing(it, is_pending))?;
    let share = if streak.last_success > Some(streak.since) { "most runs" } else { "every run" };
    let summary = format!("{} is failing {share} of {}", queue.subject, task_name(Some(name)));
    let mut problem = queue.check().problem(ProblemKind::Failing, summary, streak, "run");
    let attempts = dead.and_then(|dead| dead.latest.attempts).map(u64::from);
    if retry.is_none() && streak.succeeded == 0 && attempts == Some(streak.failed) {
        problem.cause += " These were the attempts of one task, so its payload may be the cause. \
                          The next success of this name clears this.";
    }
    // A streak that is derived from an older format has no error.
    let example = retry.map(|wait| &*wait.error).or_else(|| dead?.latest.error.as_deref());
    let example = example.filter(|_| streak.error.is_empty());
    let problem = problem.about(name).error(example.map_or(&*streak.error, cause));
    Some(match (retry, dead) {
        (Some(_), _) => problem
            .advice("Fix the cause, and then retry the tasks without waiting for their backoff:")
            .command(queue.command(QueueAction::RetryAll { task: name })),
        (None, Some(dead)) => with_requeue(queue, dead, problem),
        (None, None) => problem.advice("Fix the cause. The next success clears this."),
    })
}

/// Tasks that no instance can run never reach a handler, so only their dead letters show that they fail.
fn refused_task(queue: &QueueView<'_>, dead: &NewDeadLetters) -> Option<Problem> {
    let name = dead.latest.task.as_deref()?;
    let error = dead.latest.error.as_deref()?;
    let reason = match WaitReason::of_refusal(error) {
        WaitReason::UnreadablePayload => "no instance can read their payloads",
        _ if error.contains(NOT_REGISTERED) => "no instance has their handler",
        _ => return None,
    };

    let last_run = queue.details.last_run(name);
    let has_stopped = match last_run {
        // None has run since the latest letter's task began to wait.
        Some(at) => at + UNKNOWN_TASK_WAIT <= dead.latest.failed_at?,
        // A single task with a new name may be a typo. Without the history, any name looks new.
        None => dead.are_several && queue.details.history.is_some(),
    };
    let is_reported = queue.details.streaks.get(name).and_then(|it| failing_task(queue, name, it)).is_some();
    if !has_stopped || is_reported {
        return None;
    }

    let summary = format!("{} is failing every task of {}", queue.subject, task_name(Some(name)));
    let ran = last_run.map(|at| format!(" The last one ran {}.", relative(at, queue.now())));
    let problem = Problem::critical(ProblemKind::Failing, summary)
        .about(name)
        .since(dead.outage.map(|outage| outage.began).or(dead.since).max(last_run))
        .cause(format!("They become dead letters, because {reason}.{}", ran.unwrap_or_default()))
        .error(cause(error));
    Some(with_requeue(queue, dead, problem))
}

/// Each replacement starts with its first attempt, so a busy key never leaves a dead letter.
fn failing_key(queue: &QueueView<'_>, name: &str, streaks: &TaskStreaks) -> Option<Problem> {
    let keys = streaks.keys.values().filter(|streak| streak.failed >= MIN_KEY_FAILURES);
    let keys = Vec::from_iter(keys.filter(|streak| queue.check().keeps_failing(streak, false)));
    let streak = keys.iter().max_by_key(|streak| streak.failed)?;
    let summary = format!(
        "{} is failing every run of {} for {}",
        queue.subject,
        task_name(Some(name)),
        counted(keys.len(), "key")
    );
    let problem = queue.check().problem(ProblemKind::Failing, summary, streak, "run");
    let advice = "Fix the cause. A key's next success clears this. See the tasks that wait for a retry:";
    Some(problem.advice(advice).command(queue.command(QueueAction::ListFailing { task: name })))
}

/// Expired tasks are lost, so like dead letters they remain a warning after their streak.
fn expiring(queue: &QueueView<'_>, hour: &TaskHistory) -> Option<Problem> {
    let streak = queue.details.streaks.get(&hour.task).and_then(|it| it.starts.as_ref());
    // The end of one backlog expires in a single moment.
    let lasting = streak.filter(|it| {
        let is_lasting = it.last_failure.duration_since(it.since).is_ok_and(|it| it >= queue.stuck_after);
        is_lasting && queue.check().keeps_failing(it, queue.age(it.last_failure) < queue.stuck_after)
    });
    let (expired, started) = match (lasting, hour.succeeded.saturating_add(hour.failed)) {
        (Some(streak), _) => (streak.failed, streak.succeeded),
        (None, started) if hour.expired >= MANY_FAILURES && hour.expired > started => (hour.expired, started),
        _ => return None,
    };
    let summary =
        format!("{} is losing most tasks of {} to expiry", queue.subject, task_name(Some(&hour.task)));
    let problem = Problem::warning(ProblemKind::Expiring, summary)
        .about(&hour.task)
        .critical_if(lasting.is_some())
        .since(streak.map(|it| it.since))
        .cause(format!(
            "{} of {} did not start in time.",
            number(expired),
            tasks(expired.saturating_add(started))
        ));
    Some(problem.advice("Add workers, raise the task's limits, or give it more time to start."))
}

fn crashing(queue: &QueueView<'_>) -> Option<Problem> {
    let all = &queue.details.suspects;
    let culprit = queue.details.culprit.map(|at| &all[at]).filter(|(task, _)| !is_surviving(queue, task));
    let Some((task, deliveries)) = culprit else { return (!all.is_empty()).then(|| suspects(queue)) };
    let name = task_name(task.task.as_deref());
    let problem = Problem::critical(ProblemKind::Crashing, format!("{} has a task that never ends", queue.subject))
        .about(task.task.as_deref().unwrap_or_default())
        .since(task.since)
        .task(&task.id)
        .cause(format!(
            "Task {} ({name}) has been delivered {deliveries} times{}. Each earlier instance crashed, froze or was cut off.",
            task.id,
            crashes(task)
        ))
        .advice(
            "Read the end of their logs. If this task is the cause, fix it, end it with `queue cancel`, or wait until it \
             becomes a dead letter. See the task:",
        );
    Some(problem.command(queue.command(QueueAction::Show { id: &task.id })))
}

/// Whose logs to read. It continues a sentence.
fn crashes(task: &TaskInfo) -> String {
    let earlier = task.describe_crashes().map(|crashes| format!(" with {crashes}"));
    let now = task.host.as_ref().map(|host| format!(", and is now on {host}"));
    earlier.into_iter().chain(now).collect()
}

fn is_surviving(queue: &QueueView<'_>, task: &TaskInfo) -> bool {
    task.started.is_some_and(|at| queue.age(at) >= SURVIVED)
}

/// Names all suspects, and blames none.
fn suspects(queue: &QueueView<'_>) -> Problem {
    let all = &queue.details.suspects;
    let mut names = Vec::from_iter(all.iter().take(NAMED_SUSPECTS).map(|(task, deliveries)| {
        format!("{} ({}, {deliveries} deliveries){}", task.id, task_name(task.task.as_deref()), crashes(task))
    }));
    names.extend((all.len() > NAMED_SUSPECTS).then(|| format!("and {} more", all.len() - NAMED_SUSPECTS)));
    let summary = format!("{} has {} after repeated crashes", queue.subject, counted(all.len(), "suspect"));
    let cause =
        format!("Several instances crashed, froze or were cut off while they held {}.", names.join("; "));
    let advice = "Any suspect may be healthy, so cancel one only if those instances' logs show that it caused \
                  a crash. A task that keeps crashing becomes a dead letter by itself.";
    let since = all.iter().filter_map(|(task, _)| task.since).min();
    Problem::warning(ProblemKind::Crashing, summary)
        .critical_if(!all.iter().all(|(task, _)| is_surviving(queue, task)))
        .since(since)
        .cause(cause)
        .advice(advice)
}

/// By default, nothing limits them.
fn many_dead_letters(queue: &QueueView<'_>) -> Option<Problem> {
    let count = queue.stats.dead_letters;
    (count > MANY_DEAD_LETTERS && !queue.details.has_own_retention).then(|| {
        Problem::warning(ProblemKind::DeadLetters, format!("{} keeps too many dead letters", queue.subject))
            .cause(format!("{} failed for good, and use Redis's memory.", tasks(count)))
            .advice("Requeue or delete them, or set dead_letter_retention on the runner's builder. See them:")
            .command(queue.command(QueueAction::ListDeadLetters))
    })
}

/// One for each task name.
fn dead_letters(queue: &QueueView<'_>) -> impl Iterator<Item = Problem> {
    let all = &queue.details.dead_letters;
    all.iter().enumerate().map(move |(position, dead)| {
        let name = task_name(dead.latest.task.as_deref());
        let of_name = if all.len() > 1 { format!(" of {name}") } else { String::new() };
        let summary = format!("{} has new dead letters{of_name}", queue.subject);
        let total = tasks(queue.stats.dead_letters);
        let in_all = if all.len() > 1 { "In all, " } else { "" };
        let which = if position == 0 { "The latest is" } else { "Among them is" };
        let latest_error = dead.latest.error.as_deref().unwrap_or_default();
        let mut problem = Problem::warning(ProblemKind::DeadLetters, summary)
            .since(dead.since)
            .cause(format!("{in_all}{total} failed for good. {which} {name}."))
            .error(cause(latest_error));
        if let Some((count, error)) = dead.errors.more_frequent_than(latest_error) {
            problem.cause += &format!(" At least {} of that name{BEFORE_ERROR}{error}", number(count));
        }
        with_requeue(queue, dead, problem)
    })
}

/// Says how to run the dead letters of one outage again. The text offers the new letters that came before it.
fn with_requeue(queue: &QueueView<'_>, dead: &NewDeadLetters, problem: Problem) -> Problem {
    if let Some(batch) = dead.batch.as_ref().filter(|batch| batch.dead + batch.cancelled > 0) {
        let advice = format!(
            "It is the final task of batch {}, and a requeue would tell it again that {} did not succeed. If that is the \
             cause, see that they have succeeded since, let your program seal a new batch with this task and no members, \
             and delete this letter. Otherwise requeue it. See the letters:",
            batch.id,
            counted(number(batch.dead + batch.cancelled), "member")
        );
        return problem.advice(advice).command(queue.command(QueueAction::ListDeadLetters));
    }
    let (Some(task), Some(outage)) = (&dead.latest.task, dead.outage) else {
        return problem
            .advice("Fix the cause, and then choose which to run again with `queue dead requeue`. See them:")
            .command(queue.command(QueueAction::ListDeadLetters));
    };

    let newer_than = requeue_start(outage);
    let name = task_name(Some(task));
    let period = duration(queue.age(outage.began).max(Duration::from_secs(1)));
    let requeue =
        format!("Fix the cause, and then requeue the dead letters of {name} from the last {period}");
    let advice = match dead.since.filter(|first| *first < newer_than) {
        // Whether their causes are fixed too is a guess.
        Some(first) => format!(
            "Earlier ones have other errors, which `queue dead list` shows. To requeue those too, change the time below \
             to {}. {requeue}:",
            timestamp(first)
        ),
        None if newer_than < outage.began => {
            format!("{requeue}. The command reaches further back, but selects no others:")
        }
        None => format!("{requeue}:"),
    };
    problem.advice(advice).command(queue.command(QueueAction::Requeue { task, newer_than }))
}

/// The first whole second of the quiet time before an outage, or else its start. A migrated letter can be from that time,
/// since it is older than the id by which the search goes.
fn requeue_start(outage: Outage) -> SystemTime {
    let next_second =
        from_unix_ms((unix_ms(outage.quiet_since) / 1000).saturating_add(1).saturating_mul(1000));
    next_second.map_or(outage.began, |second| second.min(outage.began))
}
