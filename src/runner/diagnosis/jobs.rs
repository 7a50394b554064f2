//! The problems of a command's runs.

use std::time::Duration;

use super::problem::{Problem, ProblemKind};
use super::snapshot::GroupSnapshot;
use crate::election::{GroupStatus, RunOutcome, RunRecord};
use crate::runner::text::{instance_name, relative, shell_option};

/// Leaves time for a takeover with the default ttl of `taskrunner run`.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// A shorter run proves neither that a service has recovered, nor that a job hangs.
const SHORT_RUN: Duration = Duration::from_secs(60);

pub(super) fn failed(group: &GroupSnapshot) -> Option<Problem> {
    let status = &group.status;
    let (run, state) = match running(status) {
        Some(current) => {
            // A run without an end lost its machine, and the current run is the takeover.
            let previous = group.runs.iter().filter(|run| run.outcome != RunOutcome::Skipped).nth(1)?;
            let has_outlasted = age(current, status) > SHORT_RUN.max(2 * duration(previous)?);
            if has_outlasted && current.due.is_none() {
                return None;
            }
            (previous, "It is running again.".to_owned())
        }
        None => (status.last_run.as_ref()?, last_success(status)),
    };
    let (verb, cause) = match run.outcome {
        RunOutcome::Failed => ("failed", state),
        RunOutcome::TimedOut => ("timed out", state),
        RunOutcome::Abandoned => (
            "was abandoned",
            "That instance crashed or lost Redis, and nobody is running the job now.".to_owned(),
        ),
        _ => return None,
    };
    let streak = group.runs.iter().take_while(|run| run.outcome != RunOutcome::Succeeded);
    let first = streak
        .filter(|run| {
            !matches!(run.outcome, RunOutcome::Running | RunOutcome::Interrupted | RunOutcome::Skipped)
        })
        .last();
    let first = first.unwrap_or(run);
    let place = if run.output.is_empty() { " on that machine" } else { "" };
    let summary = format!("Job {} {verb} on {}", group.name(), instance_name(&run.instance));
    let problem = Problem::critical(ProblemKind::JobFailed, summary)
        .since(first.ended_at.unwrap_or(first.started_at))
        .cause(cause)
        .error(&run.detail_with_last_line())
        .advice(format!(
            "Read its output{place}, and fix the cause. The next success clears this. See its last runs:"
        ));
    Some(problem.command(command("history", group)))
}

/// The schedule is not stored, so the time since the previous due time stands in for its interval.
pub(super) fn overrunning(group: &GroupSnapshot) -> Option<Problem> {
    let (status, run) = (&group.status, running(&group.status)?);
    let interval = run.due?.duration_since(status.last_due?).ok()?;
    let successes = group.runs.iter().filter(|run| run.outcome == RunOutcome::Succeeded);
    let usual = successes.filter_map(duration).fold(interval, Duration::max);
    (age(run, status) > SHORT_RUN.max(2 * usual)).then(|| {
        let summary = format!("Job {} is still running on {}", group.name(), instance_name(&run.instance));
        let (advice, action) = match status.schedule {
            Some(_) => ("If it hangs, give it a timeout. To stop this run:", "job abort"),
            None => (
                "If it hangs, add --timeout to its taskrunner run. To stop this run and start it again:",
                "resign",
            ),
        };
        Problem::warning(ProblemKind::LongRun, summary)
            .since(run.started_at)
            .cause("No later run can start until it ends.")
            .advice(advice)
            .command(command(action, group))
    })
}

pub(super) fn overdue(group: &GroupSnapshot) -> Option<Problem> {
    let (status, due) = (&group.status, group.status.next_due?);
    if status.now.duration_since(due).ok()? < OVERDUE_AFTER || running(status).is_some() {
        return None;
    }
    let problem =
        Problem::critical(ProblemKind::Overdue, format!("Job {} is overdue", group.name())).since(due);
    let success = last_success(status);
    Some(match &status.lease.leader {
        Some(leader) => problem
            .cause(format!("Its leader, {}, has not started it. {success}", instance_name(&leader.id)))
            .advice("Read that instance's log, or let another one take over:")
            .command(command("resign", group)),
        None => problem
            .cause(format!("It has no leader to start it. {success}"))
            .advice("Start its taskrunner run or cron on at least one machine."),
    })
}

pub(super) fn paused(group: &GroupSnapshot) -> Option<Problem> {
    let problem = Problem::warning(ProblemKind::Paused, format!("Job {} is paused", group.name()));
    let problem = problem.since(group.status.paused_since?).cause("Its due times are skipped.");
    Some(problem.advice("If that is no longer intended, resume it:").command(command("job resume", group)))
}

/// The machines disagree for a moment in every deploy that changes the job.
pub(super) fn disagreement(group: &GroupSnapshot) -> Option<Problem> {
    let (since, text) = group.status.lasting_disagreement()?;
    let problem =
        Problem::warning(ProblemKind::Disagreement, format!("The machines of job {} disagree", group.name()));
    let advice =
        "Give every machine the same schedule, time zone and command, and each job a group of its own.";
    Some(problem.since(*since).cause(format!("{text}.")).advice(advice))
}

fn command(name: &str, group: &GroupSnapshot) -> String {
    format!("taskrunner {name} {}", shell_option("group", group.name()))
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

fn age(run: &RunRecord, status: &GroupStatus) -> Duration {
    status.now.duration_since(run.started_at).unwrap_or_default()
}

fn duration(run: &RunRecord) -> Option<Duration> {
    run.ended_at?.duration_since(run.started_at).ok()
}
