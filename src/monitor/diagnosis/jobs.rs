//! The problems of a command's runs.

use std::time::{Duration, SystemTime};

use super::outages;
use super::streaks::{failed_runs, may_be_chance};
use crate::base::text::{relative, span};
use crate::election::instance_name;
use crate::jobs::undone::{UndoneWork, hang_limit, is_scheduled};
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::{FailedRuns, GroupStatus, RunOutcome, RunRecord, are_agents};
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::{Check, MANY_FAILURES};
use crate::runner::model::{Streak, commonest_error};
use crate::runner::{Problem, ProblemKind, Severity};

/// Leaves time for a takeover with the default ttl of `taskrunner run`.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// A shorter run does not suggest that a job hangs.
const SHORT_RUN: Duration = Duration::from_secs(60);
/// A supervisor starts a service again sooner than this. Kubernetes backs off for up to five minutes.
const BETWEEN_RUNS: Duration = Duration::from_secs(6 * 60);
/// A deploy rarely interrupts one run this often.
const MANY_INTERRUPTIONS: usize = 5;

const FOREIGN_CAUSE: &str = "Another program holds its lease, and records no runs here.";
const FOREIGN_ADVICE: &str =
    "Check whether that program does the job. To let an instance take over, stop it.";

/// Makes sure that a scheduled job whose work is not being done is critical. The known causes only say why.
pub(super) fn with_outcome(group: &GroupSnapshot, mut causes: Vec<Problem>) -> Vec<Problem> {
    let now = group.status.now;
    let undone = UndoneWork::of(&group.status, &group.runs).filter(|undone| undone.problem_at <= now);
    let Some(UndoneWork { since, .. }) = undone else { return causes };
    if causes.iter().any(|cause| cause.severity == Severity::Critical) {
        return causes;
    }

    let outcome = format!("No run has succeeded since it was due {}.", relative(since, now));
    match causes.iter_mut().find(|cause| matches!(cause.kind, ProblemKind::JobFailed | ProblemKind::LongRun))
    {
        Some(cause) => {
            (cause.severity, cause.since) = (Severity::Critical, Some(since));
            cause.cause += &format!(" {outcome}");
        }
        None => causes.push(unexplained(group, &outcome).since(since)),
    }
    causes
}

/// While another program leads, our records cannot show that the work is not being done. So nothing is critical.
pub(super) fn allow_for_another_program(group: &GroupSnapshot, mut problem: Problem) -> Problem {
    if problem.severity != Severity::Critical || !group.status.is_led_by_another_program() {
        return problem;
    }

    problem.severity = Severity::Warning;
    if !problem.cause.starts_with(FOREIGN_CAUSE) {
        problem.cause += &format!(" {FOREIGN_CAUSE}");
        // A job's own failure needs its remedy whoever leads.
        if problem.kind != ProblemKind::Failing {
            problem.advice = format!("{FOREIGN_ADVICE} See what the instances did last:");
            problem.command = Some(GroupAction::ShowHistory.command(group.name()));
        }
    }
    problem
}

/// Without a known cause, it says what was seen last.
fn unexplained(group: &GroupSnapshot, outcome: &str) -> Problem {
    let problem =
        Problem::critical(ProblemKind::Overdue, format!("Job {} is not getting done", group.name()));
    let problem = match group.runs.iter().find(|run| run.outcome != RunOutcome::Running) {
        Some(run) if run.outcome != RunOutcome::Succeeded => {
            problem.cause(format!("{outcome} Its history ends with: {}.", run.outcome)).error(&run.detail)
        }
        _ if group.status.lease.leader.is_none() => problem.cause(format!("{outcome} It has no leader.")),
        _ => problem.cause(outcome),
    };
    problem
        .advice(
            "Find out why its runs do not start or finish. The next success clears this. See its last runs:",
        )
        .command(GroupAction::ShowHistory.command(group.name()))
}

/// A command runs rarely, so its first failure is a problem already.
pub(super) fn failed(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let status = &group.status;
    let mut last = status.last_run.clone()?;
    // Its instance may be alive, and about to record the result or to run it again.
    if last.outcome == RunOutcome::Abandoned && outages::explains_vacancy(group, check) {
        last.outcome = RunOutcome::Interrupted;
    }
    let last = &last;
    let earlier =
        group.runs.iter().filter(|run| run.number < last.number && run.outcome != RunOutcome::Skipped);
    let runs = Vec::from_iter([last].into_iter().chain(earlier));
    let is_scheduled = status.schedule.is_some() || last.due.is_some();
    let mut failed = failed_runs(check, &runs, is_scheduled);
    if failed.is_empty() && status.job.is_embedded() {
        failed = repeated_interruptions(&runs);
    }
    let (run, first) = (*failed.first()?, *failed.last()?);
    let end = |run: &RunRecord| run.ended_at.unwrap_or(run.started_at);
    let is_given_up = run.detail.starts_with(RunRecord::GIVEN_UP);
    let errors = Vec::from_iter(failed.iter().map(|run| run.detail_with_last_line()));
    let streak = Streak {
        failed: failed.len() as u64,
        succeeded: 0,
        // The history may no longer have the first failure.
        since: status.last_success.filter(|_| runs.last() == Some(&first)).unwrap_or(end(first)),
        last_failure: end(run),
        last_success: status.last_success,
        // Most runs of a job that is given up were abandoned, and those have no error.
        error: if is_given_up { run.detail.clone() } else { commonest_error(&errors) },
    };
    let verb = match run.outcome {
        RunOutcome::TimedOut => "timed out",
        RunOutcome::Abandoned => "was abandoned",
        RunOutcome::Interrupted => "was interrupted again",
        _ => "failed",
    };
    let machine = instance_name(&run.instance);
    // The instance that gives a job up has not run it.
    let ending = if is_given_up { "was given up".to_owned() } else { format!("{verb} on {machine}") };
    let summary = format!("Job {} {ending}", group.name());
    let mut problem = check.problem(ProblemKind::JobFailed, summary, &streak, "run");
    if is_paused(status) || is_handled(status, &failed, check) {
        problem.severity = Severity::Warning;
    }
    if first.outcome == RunOutcome::Abandoned && first.due.is_none() {
        // A service worked until its machine died.
        let next_start = runs.iter().rfind(|run| run.number > first.number).map(|next| next.started_at);
        problem.since = next_start.or(last_alive(status, first)).max(Some(first.started_at));
    }
    let retry_at =
        status.next_due.filter(|at| *at > status.now && last.has_failed() && last.due > status.last_due);
    let retry_at = retry_at.filter(|_| !status.job.is_embedded());
    problem.cause += &aftermath(status, run, last);
    if let Some(at) = retry_at {
        problem.cause += &format!(" It is retried in {}.", span(status.now, at));
    }
    let remedy = match run.output.is_empty() {
        _ if status.job.is_embedded() => "Fix the cause",
        _ if !is_scheduled && last.outcome == RunOutcome::Abandoned => {
            "Find out why that instance stopped, and start it again unless cron or a supervisor does"
        }
        _ if is_scheduled && run.outcome == RunOutcome::Abandoned && run.due.is_none() => {
            "That instance's log says if the run ended while Redis was away. If it did not, find out why it stopped"
        }
        _ if run.outcome == RunOutcome::Abandoned || is_given_up => {
            "Find out why the instances that ran it stopped, and fix the cause"
        }
        true => &format!("Read its output on {machine}, and fix the cause"),
        false => "Read its output, and fix the cause",
    };
    let sooner = match retry_at {
        Some(_) => "; `taskrunner job run` then retries it at once",
        None if is_paused(status) => "; `taskrunner job run` then tries it despite the pause",
        None if is_scheduled && takes_requests(status) && running(status).is_none() => {
            "; `taskrunner job run` then runs it without waiting for its next due time"
        }
        None => "",
    };
    // A command without a schedule may be a service, which never succeeds.
    let recovery = if is_scheduled { "The next success" } else { "A run that lasts or succeeds" };
    let advice = format!("{remedy}{sooner}. {recovery} clears this. See its last runs:");
    Some(problem.advice(advice).command(GroupAction::ShowHistory.command(group.name())))
}

/// About when the machine of the last run has died. `None` if the record does not say, as in older formats.
fn last_alive(status: &GroupStatus, run: &RunRecord) -> Option<SystemTime> {
    // A schedule's later leaders renew the lease without starting a run.
    let has_had_other_leader = status.job.declared.as_ref().is_some_and(|(_, id)| *id != run.instance);
    if takes_requests(status) && (has_had_other_leader || status.lease.leader.is_some()) {
        return None;
    }
    status.leader_since.or(status.job.renewed_at)
}

/// The sentences that end the cause. `failed` is the newest run that has failed, and `last` the newest of all.
fn aftermath(status: &GroupStatus, failed: &RunRecord, last: &RunRecord) -> String {
    let backoff = backoff_after(status, last);
    if last.outcome == RunOutcome::Abandoned && backoff.is_none() {
        let vacancy = if status.has_foreign_holder() { "" } else { ", and nobody is running the job now" };
        return format!(" That instance crashed or lost Redis{vacancy}.");
    }

    let mut text = String::new();
    if failed.outcome == RunOutcome::Abandoned {
        text += " That instance crashed or lost Redis.";
    }
    if last.outcome == RunOutcome::Running {
        text += &format!(" It is running again on {}.", instance_name(&last.instance));
    } else if status.last_success.is_none() {
        text += " It has never succeeded.";
    }
    if let Some(backoff) = backoff
        && let Some(next) = status.next_due.filter(|next| *next > status.now)
    {
        let pause = span(status.now, next);
        text += &match backoff.has_retry {
            true => format!(" It is retried in {pause}."),
            false => format!(" Its backoff outlasts this period, and the next period begins in {pause}."),
        };
    }
    text
}

/// The pause that the backoff of `every` has set after this run.
fn backoff_after(status: &GroupStatus, run: &RunRecord) -> Option<FailedRuns> {
    status.job.failed_runs.filter(|failed| failed.last_start == run.started_at)
}

/// The runs that were interrupted since the last success, if there are many. A job that steps down or loses its lease in every
/// run never fails, and never succeeds.
fn repeated_interruptions<'a>(runs: &[&'a RunRecord]) -> Vec<&'a RunRecord> {
    let unsuccessful = runs.iter().copied().take_while(|run| run.outcome != RunOutcome::Succeeded);
    let interrupted = Vec::from_iter(unsuccessful.filter(|run| run.outcome == RunOutcome::Interrupted));
    if interrupted.len() < MANY_INTERRUPTIONS { Vec::new() } else { interrupted }
}

/// Whether a takeover or a retry is dealing with these failed runs, or an operator has started and aborted them. The newest
/// comes first.
fn is_handled(status: &GroupStatus, failed: &[&RunRecord], check: Check) -> bool {
    let [latest, ..] = failed else { return true };
    let count = failed.len() as u64;
    if let Some(backoff) = backoff_after(status, latest) {
        return backoff.has_retry && count < MANY_FAILURES;
    }
    if status.schedule.is_some() || latest.due.is_some() {
        // The last attempt completes its due time.
        let has_retry = |run: &RunRecord| run.ended_at.is_some() && run.due > status.last_due;
        let is_withdrawn = |run: &RunRecord| run.due.is_none() && run.detail.starts_with(RunRecord::ABORTED);
        return status.schedule.is_some()
            && count < MANY_FAILURES
            && failed.iter().all(|run| has_retry(run) || is_withdrawn(run));
    }

    let has_just_ended = latest.ended_at.is_some_and(|end| check.age(end) < check.handover());
    let is_taken_over = running(status).is_some() || has_just_ended && !status.standbys.is_empty();
    is_taken_over && (count == 1 || may_be_chance(count, latest.duration().unwrap_or_default()))
}

/// How long is too long is a guess, so this is a warning until the leader finds that the run blocks a due time.
pub(super) fn overrunning(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let (status, run) = (&group.status, running(&group.status)?);
    if !status.job.is_hung && check.age(run.started_at) <= longest_expected(group, run)? {
        return None;
    }

    // The record does not say whether the job has a timeout or a heartbeat.
    let remedy = match status.schedule {
        _ if status.job.is_embedded() => "restart that instance, or wait for its heartbeat to expire",
        Some(_) => "stop this run with `taskrunner job abort`, or wait for its timeout",
        None => "stop this run with `taskrunner resign`, or wait for its timeout",
    };
    let summary = format!("Job {} is still running on {}", group.name(), instance_name(&run.instance));
    let problem = Problem::warning(ProblemKind::LongRun, summary)
        .critical_if(status.job.is_hung && !is_paused(status))
        .since(run.started_at)
        .cause("No later run can start until it ends.")
        .advice(format!("If it hangs, {remedy} if it has one. See how long its runs take:"));
    Some(problem.command(GroupAction::ShowHistory.command(group.name())))
}

/// How long the run in progress may take. `None` for a service, which need not end.
fn longest_expected(group: &GroupSnapshot, run: &RunRecord) -> Option<Duration> {
    let status = &group.status;
    // The time since the previous due time stands in for the interval.
    let (from, to) = match status.job.is_embedded() {
        // Its run announces the end of its period.
        true => (run.due, status.next_due),
        // A run by hand has no due time of its own.
        false => (status.last_due, run.due.or(status.job.announced)),
    };
    let interval = to.and_then(|to| to.duration_since(from?).ok());
    let successes = group.runs.iter().filter(|run| run.outcome == RunOutcome::Succeeded);
    let longest_success = successes.filter_map(RunRecord::duration).max();
    let usual = interval.map(|interval| interval.max(longest_success.unwrap_or_default()));
    let by_interval = usual.map(|usual| SHORT_RUN.max(2 * usual));

    // Without a success, nothing says how long its runs should take.
    let should_end = run.due.is_some() || takes_requests(status) || is_started_by_timer(group);
    let by_history = (should_end && longest_success.is_some()).then(|| hang_limit(&group.runs));
    by_interval.into_iter().chain(by_history).min()
}

/// Whether the previous run was one of `once_per`, or the previous two have each succeeded long before the next one began.
fn is_started_by_timer(group: &GroupSnapshot) -> bool {
    let runs = &group.runs[..];
    if runs.get(1).is_some_and(|run| group.status.job.once_per_by.as_ref() == Some(&run.instance)) {
        return true;
    }

    let rests_between = |earlier: &RunRecord, later: &RunRecord| {
        earlier.outcome == RunOutcome::Succeeded
            && earlier.ended_at.is_some_and(|end| end + BETWEEN_RUNS <= later.started_at)
    };
    matches!(runs, [third, second, first, ..] if rests_between(first, second) && rests_between(second, third))
}

/// They may have been doing the job's work, whatever the shell's exit status.
pub(super) fn leftovers(group: &GroupSnapshot) -> Option<Problem> {
    let mut runs =
        group.status.last_run.iter().chain(&group.runs).filter(|run| !group.status.is_in_background(run));
    let run = runs.find(|run| matches!(run.outcome, RunOutcome::Succeeded | RunOutcome::Failed))?;
    let cause = match &*run.detail {
        RunRecord::IN_BACKGROUND => {
            "They were still running when that machine crashed or lost Redis.".to_owned()
        }
        detail => {
            let names = detail.split_once(RunRecord::LEFTOVERS)?.1.strip_prefix(": ")?;
            if are_agents(names) {
                return None;
            }
            format!("They outlived its shell, and had to be stopped: {names}.")
        }
    };
    let summary = format!("Job {} left processes behind on {}", group.name(), instance_name(&run.instance));
    let advice = "If their work matters, run them in the foreground. If not, end them in the job, or accept this \
                  with `--linger 3s`. In a crontab, that limits the background processes of every job.";
    Some(
        Problem::warning(ProblemKind::LeftoverProcesses, summary)
            .since(run.ended_at)
            .cause(cause)
            .advice(advice),
    )
}

pub(super) fn overdue(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let (status, due) = (&group.status, group.status.next_due?);
    if status.now.duration_since(due).ok()? < OVERDUE_AFTER || running(status).is_some() {
        return None;
    }
    if outages::explains_vacancy(group, check) {
        return None;
    }
    let problem =
        Problem::critical(ProblemKind::Overdue, format!("Job {} is overdue", group.name())).since(due);
    let success = last_success(status);
    Some(match &status.lease.leader {
        Some(_) if status.has_foreign_holder() => problem
            .cause(format!("{FOREIGN_CAUSE} {success}"))
            .advice(FOREIGN_ADVICE),
        Some(leader) => problem
            .cause(format!("Its leader, {}, has not started it. {success}", instance_name(&leader.id)))
            .advice(match status.job.is_embedded() {
                true => {
                    "If the program no longer calls every(), stop its instances or rename their group, and run `taskrunner forget`. \
                     Otherwise read that instance's log, or let another one take over:"
                }
                false => "Read that instance's log, or let another one take over:",
            })
            .command(GroupAction::Resign.command(group.name())),
        None if status.parking.is_some() => problem
            .cause(format!("Strict mode is holding its lease back. {success}"))
            .advice("If that lasts, look for a replica that is missing or keeps restarting its sync."),
        None => problem.cause(format!("It has no leader to start it. {success}")).advice(
            match status.job.is_embedded() {
                true => "Start its program on at least one machine.",
                false => "Start its `taskrunner run` or `taskrunner cron` on at least one machine.",
            },
        ),
    })
}

pub(super) fn paused(group: &GroupSnapshot) -> Option<Problem> {
    let (status, name, since) = (&group.status, group.name(), group.status.paused_since?);
    let problem = match status.lease.leader.as_ref().filter(|it| !status.job.is_obeyed_by(Some(it))) {
        Some(leader) => {
            Problem::warning(ProblemKind::Paused, format!("The pause of job {name} is not in force"))
                .cause(format!(
                    "Its leader, {}, runs no scheduled command, and ignores it.",
                    instance_name(&leader.id)
                ))
                .advice("Stop that instance, or end the pause:")
        }
        None => Problem::warning(ProblemKind::Paused, format!("Job {name} is paused"))
            .cause("Its due times are skipped.")
            .advice("If that is no longer intended, resume it:"),
    };
    Some(problem.since(since).command(GroupAction::ResumeJob.command(name)))
}

/// The machines disagree for a moment in every deploy that changes the job.
pub(super) fn disagreement(group: &GroupSnapshot) -> Option<Problem> {
    let (since, text) = group.status.lasting_disagreement()?;
    let problem =
        Problem::warning(ProblemKind::Disagreement, format!("The machines of job {} disagree", group.name()));
    let advice = match group.crontab_name() {
        Some(_) => "Give every machine the same crontab and time zone.",
        None => {
            "Give every machine the same schedule, time zone and command, and each job a group of its own."
        }
    };
    Some(problem.since(*since).cause(format!("{text}.")).advice(advice))
}

/// Whether `taskrunner job` can run, pause and abort it.
fn takes_requests(status: &GroupStatus) -> bool {
    let leader = status.lease.leader.as_ref();
    // A job that has moved to the system's cron keeps its old schedule, and has no leader between its runs.
    status.schedule.is_some() && status.job.is_obeyed_by(leader) && (leader.is_some() || is_scheduled(status))
}

/// While a pause is in force, nobody expects the job's work to be done.
fn is_paused(status: &GroupStatus) -> bool {
    status.paused_since.is_some() && takes_requests(status)
}

fn running(status: &GroupStatus) -> Option<&RunRecord> {
    status.last_run.as_ref().filter(|run| run.outcome == RunOutcome::Running)
}

fn last_success(status: &GroupStatus) -> String {
    match status.last_success {
        Some(time) => format!("It last succeeded {}.", relative(time, status.now)),
        None => "It has never succeeded.".to_owned(),
    }
}
