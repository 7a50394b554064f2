//! The problems of a group with one leader.

use std::time::Duration;

use super::streaks::failing_terms;
use super::{fences, jobs, outages, overruns, services};
use crate::base::text::{prefix_hint, relative, with_prefix_flag};
use crate::election::model::NO_EXPIRY_ADVICE;
use crate::election::{GroupKind, Reason, UNSTABLE_TERMS, instance_name};
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::{RunOutcome, TermEnd, TermRecord};
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::{Check, HANDOVER};
use crate::runner::model::{QueueSnapshot, commonest_error};
use crate::runner::{Problem, ProblemKind};

/// A group's record never expires, so one that was shut down on purpose must stop being a problem at some point.
const RETIRED_AFTER: Duration = Duration::from_secs(7 * 86400);

pub(super) fn problems(group: &GroupSnapshot, check: Check) -> Vec<Problem> {
    let term = group.last_term.as_ref();
    let vacant_for = term.and_then(|term| group.status.now.duration_since(term.ended_at?).ok());
    let was_stopped = term.is_some_and(|term| term.end == Some(TermEnd::Released(Reason::Stopped)));
    // Go and formats 1 and 2 record too little to tell an idle group from a broken one.
    if group.status.name.is_none() || was_stopped && vacant_for > Some(RETIRED_AFTER) {
        return Vec::new();
    }
    let failing = failing(group, check);
    // Instances pause after a failed term, and a crontab's jobs record no end of their terms.
    let vacancy = leaderless(group, check).filter(|_| failing.is_none() && !group.has_machine(check));
    let unattended = jobs::overdue(group, check).or(vacancy).filter(|_| !group.is_between_leaders(HANDOVER));
    let of_work = jobs::failed(group, check)
        .or(failing)
        .or_else(|| unstable(group, check))
        .or_else(|| services::restarting(group, check));
    let causes = [
        fences::with_rejections(group, of_work, check),
        unattended,
        held_without_expiry(group),
        shared_with_other_kind(group),
        overruns::of_election(group, check),
        jobs::overrunning(group, check),
        jobs::leftovers(group),
        jobs::paused(group),
        jobs::disagreement(group),
    ];
    let problems = jobs::with_outcome(group, causes.into_iter().flatten().collect());
    problems.into_iter().map(|problem| jobs::allow_for_another_program(group, problem)).collect()
}

/// Another program may do the job under such a lock, so this is only a warning.
fn held_without_expiry(group: &GroupSnapshot) -> Option<Problem> {
    let status = &group.status;
    if !status.is_taken_for_good() {
        return None;
    }
    let summary = format!("No instance can lead group {}", group.name());
    let cause = format!("Another program has set the key {} without an expiry.", status.lease.key);
    let advice = format!("Find out what the key is for: {NO_EXPIRY_ADVICE}.");
    Some(Problem::warning(ProblemKind::NoLeader, summary).cause(cause).advice(advice))
}

/// A task runner and an elector have the same group name, and the later one is refused.
fn shared_with_other_kind(group: &GroupSnapshot) -> Option<Problem> {
    let refused = instance_name(group.status.refused_instance.as_ref()?);
    let (who, cause) = match group.status.kind {
        Some(GroupKind::Queue) => {
            ("An elector or a command", "A task runner uses that name, so this one's job does not run.")
        }
        _ => (
            "A task runner",
            "An elector or a command uses that name, so delayed and periodic tasks do not run.",
        ),
    };
    let summary = format!("{who} on {refused} cannot lead group {}", group.name());
    let advice = "Give the elector or command a group of its own. This clears once one of the two has gone.";
    Some(Problem::critical(ProblemKind::NoLeader, summary).cause(cause).advice(advice))
}

fn failing(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let terms = group.status.failed_terms.as_ref().filter(|it| group.status.last_success < Some(it.first))?;
    let summary = format!("The leader work of group {} keeps failing", group.name());
    let problem = check.problem(ProblemKind::Failing, summary, &failing_terms(check, terms)?, "term");
    let advice = "Fix the cause. A term that lasts clears this. See where it failed:";
    Some(problem.advice(advice).command(GroupAction::ShowHistory.command(group.name())))
}

/// The election's scripts decide what is unstable, so this is reported when priorities yield. A job is judged by its runs.
fn unstable(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let terms = group.status.unstable_terms.as_ref().filter(|_| group.status.kind != Some(GroupKind::Job))?;
    if check.age(terms.last) > check.stuck_after.max(2 * terms.lasted) || works_in_bursts(group, check) {
        return None;
    }
    let summary = format!("Group {} keeps changing its leader", group.name());
    let cause = format!(
        "At least {} terms in a row crashed, failed or lasted less than a minute. If the group has priorities, they are ignored meanwhile.",
        terms.count
    );
    let problem = Problem::warning(ProblemKind::Failing, summary).since(terms.first).cause(cause);
    let (problem, remedy) = match group
        .status
        .failed_terms
        .as_ref()
        .filter(|failed| failed.last >= terms.first)
    {
        Some(failed) => {
            (problem.error(&commonest_error(&failed.errors)), "Fix the cause of the job's error.")
        }
        None if group.status.kind == Some(GroupKind::Queue) => (
            problem,
            "Look for workers that crash, exit early, or are stopped before their tasks are done, and for outages of Redis.",
        ),
        None => (
            problem,
            "Look for instances that exit and are restarted, and for outages of Redis; a program that is meant to be short should use once_per.",
        ),
    };
    let advice = format!("{remedy} A term that lasts clears this. See who has led:");
    Some(problem.advice(advice).command(GroupAction::ShowHistory.command(group.name())))
}

/// Whether a task queue's short terms were successes: tasks have run, each worker has stopped cleanly, and the last has left
/// no task undone.
fn works_in_bursts(group: &GroupSnapshot, check: Check) -> bool {
    let ended = Vec::from_iter(group.terms.iter().filter(|term| term.end.is_some()).take(UNSTABLE_TERMS));
    let (Some(latest), Some(first)) = (ended.first(), ended.last()) else { return false };
    let is_clean =
        |term: &&TermRecord| matches!(term.end, Some(TermEnd::Released(Reason::Stopped) | TermEnd::Unused));
    // A task that arrived during that term may have come too late for it.
    let has_older_task = |queue: &QueueSnapshot| queue.stats.oldest > Some(check.age(latest.started_at));
    // The time of a run is rounded down to a second.
    let has_run_task = |queue: &QueueSnapshot| {
        queue.details.last_runs.values().any(|at| *at + Duration::from_secs(1) >= first.started_at)
    };

    let queues = || group.queues.values().flatten();
    ended.iter().all(is_clean) && queues().any(has_run_task) && !queues().any(has_older_task)
}

fn leaderless(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let (status, term) = (&group.status, group.last_term.as_ref());
    // A job that cron starts has no leader between its runs.
    let is_between_runs = status.kind == Some(GroupKind::Job)
        && status.next_due.is_none()
        && status.last_run.as_ref().is_none_or(|run| run.outcome != RunOutcome::Interrupted);
    let is_idle = |queue: &QueueSnapshot| queue.unfinished() == 0 && !queue.details.has_active_schedule();
    let is_scaled_to_zero = status.kind == Some(GroupKind::Queue)
        && group.queues.values().all(|queue| queue.as_ref().is_ok_and(is_idle));
    let is_explained = outages::explains_vacancy(group, check);
    if status.lease.leader.is_some() || is_explained || is_between_runs || is_scaled_to_zero {
        return None;
    }
    let mut cause =
        match term.and_then(|term| Some((instance_name(&term.instance), term.started_at, term.end?))) {
            _ if !status.exists => "The server knows of no election in this group.".to_owned(),
            _ if status.lease.remaining.is_some() => {
                "Strict mode is holding the lease back for now. If that lasts, look for a replica that \
                 is missing or keeps restarting its sync."
                    .to_owned()
            }
            // Redis does not record when a lease expired.
            Some((leader, elected, TermEnd::Abandoned)) => format!(
                "Its last leader, {leader} (elected {}), crashed, hung or was cut off, and nobody took over.",
                relative(elected, status.now)
            ),
            Some((leader, _, TermEnd::Released(Reason::Stopped))) => {
                format!("Its last leader, {leader}, was stopped, and nobody took over.")
            }
            Some((leader, _, end)) => format!("The term of {leader} ended ({end}), and nobody took over."),
            None => "No instance holds the lease.".to_owned(),
        };
    if status.kind == Some(GroupKind::Queue) {
        cause += " Delayed and periodic tasks are on hold.";
    }
    let problem = Problem::critical(ProblemKind::NoLeader, format!("Group {} has no leader", group.name()));
    let advice = match status.exists {
        true => "Start an instance, or read the log of those that are running.".to_owned(),
        false => format!(
            "Check the name against {}, or start an instance{}.",
            with_prefix_flag("taskrunner groups", status.lease_prefix()),
            // A task queue cannot have a prefix.
            if group.queues.is_empty() { prefix_hint(status.lease_prefix()) } else { "" }
        ),
    };
    Some(problem.since(term.and_then(|term| term.ended_at)).cause(cause).advice(advice))
}
