//! The problems of elections and shards.

use std::time::Duration;

use taskrunner::election::{
    Error, GroupKind, GroupStatus, Reason, RunOutcome, RunRecord, ShardsInspection, TermEnd, TermRecord,
    history,
};

use super::jobs::{failed, overdue, overrunning, running};
use super::{HANDOVER, Problem, Tone};
use crate::dashboard::link::Link;
use crate::dashboard::source::Source;
use crate::dashboard::text;
use crate::record::{instance_name, span};

/// A group's record never expires, so one that was shut down on purpose must stop being a problem at some point.
const RETIRED_AFTER: Duration = Duration::from_secs(7 * 86400);

/// Like [`of_election`], but reads the history itself if that matters.
pub(crate) fn of_group(source: &Source, name: &str, status: &GroupStatus) -> Result<Vec<Problem>, Error> {
    let problems = of_election(name, status, None, &[]);
    if running(status).is_none() && (problems.is_empty() || status.lease.leader.is_some()) {
        return Ok(problems);
    }
    let history = history(source.store(), name)?;
    Ok(of_election(name, &history.status, history.terms.first(), &history.runs))
}

/// `last_term` tells why nobody leads, and since when.
pub(crate) fn of_election(
    name: &str,
    status: &GroupStatus,
    last_term: Option<&TermRecord>,
    runs: &[RunRecord],
) -> Vec<Problem> {
    let vacant_for = last_term.and_then(|term| status.now.duration_since(term.ended_at?).ok());
    let was_stopped = last_term.is_some_and(|term| term.end == Some(TermEnd::Released(Reason::Stopped)));
    if was_stopped && vacant_for > Some(RETIRED_AFTER) {
        return Vec::new();
    }
    let leaderless =
        leaderless(name, status, last_term).filter(|_| vacant_for.is_none_or(|time| time >= HANDOVER));
    let link = Link::new("election").with("group", name);
    let problems =
        [failed(name, status, runs), overdue(name, status).or(leaderless), overrunning(name, status, runs)];
    problems.into_iter().flatten().map(|problem| problem.link(link.clone())).collect()
}

pub(crate) fn of_shards(source: &Source, name: &str, found: &ShardsInspection) -> Vec<Problem> {
    let failing = found.members.iter().filter(|member| member.is_failing).map(|member| {
        let title = format!("Work keeps failing on {} in group {name}", instance_name(&member.id));
        let detail = "The same shards run on other instances, so this one is offered them ever more rarely. Check its log.";
        Problem::new(Tone::Warning, "Failing instance", title, detail)
    });
    let problems = unheld(source, name, found).into_iter().chain(failing);
    problems.map(|problem| problem.link(Link::new("shards").with("group", name))).collect()
}

fn unheld(source: &Source, name: &str, found: &ShardsInspection) -> Option<Problem> {
    let free: Vec<_> =
        found.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.name.as_str()).collect();
    let has_only_drained = !found.members.is_empty() && found.members.iter().all(|it| !it.is_candidate);
    let unheld_for = source.unheld_for(name, !free.is_empty() || has_only_drained);
    let (title, detail) = match found.members.len() {
        0 => (format!("Group {name} has no instances"), "Nobody is working on its shards.".to_owned()),
        _ if free.is_empty() && !has_only_drained => return None,
        _ if free.is_empty() => (
            format!("Group {name} has no candidates"),
            "All of its instances are drained or only route requests.".to_owned(),
        ),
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
    let (tone, when) = match unheld_for < HANDOVER {
        true => (Tone::Warning, "may be a handover".to_owned()),
        false => (Tone::Critical, format!("first seen {} ago", text::duration(unheld_for))),
    };
    Some(Problem::new(tone, "Unheld shards", title, detail).when(Some(when)))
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
