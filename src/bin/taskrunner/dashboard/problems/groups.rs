//! The problems of elections, jobs and shards.

use std::time::Duration;

use taskrunner::election::{
    GroupKind, GroupStatus, Reason, RunOutcome, ShardsInspection, TermEnd, TermRecord,
};

use super::{Problem, Tone};
use crate::dashboard::link::Link;
use crate::dashboard::text;
use crate::record::{instance_name, span};

/// Leaves time for a takeover with the default ttl of `taskrunner run`.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// A group's record never expires, so one that was shut down on purpose must stop being a problem at some point.
const RETIRED_AFTER: Duration = Duration::from_secs(7 * 86400);

/// `last_term` is needed only if nobody leads.
pub(crate) fn of_election(name: &str, status: &GroupStatus, last_term: Option<&TermRecord>) -> Vec<Problem> {
    let is_retired = last_term.is_some_and(|term| {
        let age = term.ended_at.and_then(|end| status.now.duration_since(end).ok());
        term.end == Some(TermEnd::Released(Reason::Stopped)) && age > Some(RETIRED_AFTER)
    });
    let absent =
        overdue(name, status).or_else(|| leaderless(name, status, last_term)).filter(|_| !is_retired);
    let link = Link::new("election").with("group", name);
    failed(name, status).into_iter().chain(absent).map(|problem| problem.link(link.clone())).collect()
}

pub(crate) fn of_shards(name: &str, found: &ShardsInspection) -> Vec<Problem> {
    let free: Vec<_> =
        found.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.name.as_str()).collect();
    let (title, detail) = match found.members.len() {
        0 => (format!("Group {name} has no instances"), "Nobody is working on its shards.".to_owned()),
        _ if free.is_empty() => return Vec::new(),
        members => (
            format!(
                "Group {name} has no holder for {} of {}",
                free.len(),
                text::counted(found.shards.len(), "shard")
            ),
            format!(
                "It has {}, and nobody is working on {}.",
                text::counted(members, "instance"),
                text::excerpt(&free.join(", "), 100)
            ),
        ),
    };
    vec![
        Problem::new(Tone::Critical, "Unheld shards", title, detail)
            .link(Link::new("shards").with("group", name)),
    ]
}

fn failed(name: &str, status: &GroupStatus) -> Option<Problem> {
    let run = status.last_run.as_ref()?;
    let verb = match run.outcome {
        RunOutcome::Failed => "failed",
        RunOutcome::TimedOut => "timed out",
        RunOutcome::Abandoned => "was cut off",
        _ => return None,
    };
    let title = format!("Job {name} {verb} on {}", instance_name(&run.instance));
    let quote = (!run.detail.is_empty()).then(|| text::excerpt(&run.detail, 200));
    let detail = last_success(status) + if quote.is_some() { " This run ended with:" } else { "" };
    let when = text::relative(run.ended_at.unwrap_or(run.started_at), status.now);
    Some(Problem::new(Tone::Critical, "Job failed", title, detail).quote(quote).when(Some(when)))
}

fn overdue(name: &str, status: &GroupStatus) -> Option<Problem> {
    let late = status.now.duration_since(status.next_due?).ok()?;
    if late < OVERDUE_AFTER || status.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Running)
    {
        return None;
    }
    let why = match &status.lease.leader {
        Some(leader) => format!("Its leader, {}, has not started it.", instance_name(&leader.id)),
        None => "It has no leader to start it.".to_owned(),
    };
    let detail = format!("{why} {}", last_success(status));
    let problem = Problem::new(Tone::Critical, "Overdue", format!("Job {name} is overdue"), detail);
    Some(problem.when(Some(format!("for {}", text::duration(late)))))
}

fn leaderless(name: &str, status: &GroupStatus, last_term: Option<&TermRecord>) -> Option<Problem> {
    // A job that cron starts has no leader between its runs.
    let is_between_runs = status.kind == Some(GroupKind::Job)
        && status.next_due.is_none()
        && status.last_run.as_ref().is_none_or(|run| run.outcome != RunOutcome::Interrupted);
    if status.lease.leader.is_some() || is_between_runs {
        return None;
    }
    let mut detail = match last_term.and_then(|term| Some((instance_name(&term.instance), term.end?))) {
        _ if status.lease.remaining.is_some() => "Strict mode is holding the lease back for now.".to_owned(),
        Some((leader, TermEnd::Abandoned)) => {
            format!("Its last leader, {leader}, crashed, hung or was cut off, and nobody took over.")
        }
        Some((leader, TermEnd::Released(Reason::Stopped))) => {
            format!("Its last leader, {leader}, was stopped, and nobody took over.")
        }
        Some((leader, end)) => format!("The term of {leader} ended ({end}), and nobody took over."),
        None => "No instance holds the lease.".to_owned(),
    };
    if status.kind == Some(GroupKind::Queue) {
        detail += " Delayed and periodic tasks are on hold.";
    }
    // Redis does not record when a lease expired.
    let when = last_term.map(|term| match term.ended_at {
        Some(end) => format!("for {}", span(end, status.now)),
        None => format!("last elected {}", text::relative(term.started_at, status.now)),
    });
    Some(Problem::new(Tone::Critical, "No leader", format!("Group {name} has no leader"), detail).when(when))
}

fn last_success(status: &GroupStatus) -> String {
    match status.last_success {
        Some(time) => format!("It last succeeded {}.", text::relative(time, status.now)),
        None => "It has never succeeded.".to_owned(),
    }
}
