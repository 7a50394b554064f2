//! The problems of a sharded group.

use std::time::Duration;

use super::streaks::failing_terms;
use super::{crontabs, fences, overruns};
use crate::base::text::{capitalized, counted, excerpt};
use crate::election::{ShardsInspection, instance_name};
use crate::monitor::snapshot::GroupSnapshot;
use crate::runner::diagnosis::outcomes::{Check, HANDOVER};
use crate::runner::model::{Streak, commonest_error};
use crate::runner::{Problem, ProblemKind};

/// A parked shard gets a holder by itself, unless it is parked again and again.
const LONGEST_PARKING: Duration = Duration::from_secs(60);

/// The commonest error is that of this many shards.
const COMPARED_ERRORS: usize = 100;

/// `all` are the groups of the snapshot, among which a crontab has its jobs.
pub(super) fn problems(
    group: &GroupSnapshot,
    found: &ShardsInspection,
    all: &[GroupSnapshot],
    check: Check,
) -> Vec<Problem> {
    let failing = found.members.iter().filter(|member| member.is_failing).map(|member| {
        let summary =
            format!("Work keeps failing on {} in group {}", instance_name(&member.id), group.name());
        Problem::warning(ProblemKind::FailingInstance, summary)
            .cause("The same shards run on other instances, so this one is offered them ever more rarely.")
            .advice("Read its log, and fix or stop it.")
    });
    let unheld = if found.members.is_empty() { deserted(group, check) } else { unheld(group, found, check) };
    failing_shards(group, check)
        .into_iter()
        .chain(fences::rejected_shards(group, check))
        .chain(unheld)
        .chain(overruns::of_shards(group, found, check))
        .chain(failing)
        .chain(crontabs::problems(group, found, all, check))
        .collect()
}

fn failing_shards(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let failing =
        group.failed_shards.iter().filter_map(|(name, it)| Some((&**name, failing_terms(check, it)?)));
    let (names, streaks): (Vec<_>, Vec<_>) = failing.unzip();
    let streak = Streak {
        failed: streaks.iter().map(|it| it.failed).fold(0, u64::saturating_add),
        error: commonest_error(&Vec::from_iter(
            streaks.iter().take(COMPARED_ERRORS).map(|it| it.error.clone()),
        )),
        ..*streaks.iter().min_by_key(|it| it.since)?
    };
    let (count, names) = (counted(names.len(), "shard"), excerpt(&names.join(", "), 100));
    let summary = format!("Group {} keeps failing on {count}: {names}", group.name());
    let problem = check.problem(ProblemKind::FailingShards, summary, &streak, "term");
    Some(problem.advice("Fix the cause, or remove those shards. A term that lasts clears this."))
}

fn deserted(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let was_stopped = group.roster.as_ref().is_some_and(|roster| roster.is_stopped);
    if !was_stopped && group.status.awaits_instances(check.handover()) {
        return None;
    }
    let (since, cause) = match &group.roster {
        Some(roster) if check.age(roster.seen) < check.handover() => return None,
        Some(roster) => {
            let end = if roster.is_stopped { "was stopped" } else { "crashed, hung or was cut off" };
            (
                roster.seen,
                format!(
                    "The last one {end}, and nobody is working on its {}.",
                    counted(roster.shards.len(), group.shard_noun())
                ),
            )
        }
        None => (group.unheld_since?, format!("Nobody is working on its {}s.", group.shard_noun())),
    };
    let problem =
        Problem::critical(ProblemKind::UnheldShards, format!("Group {} has no instances", group.name()));
    Some(problem.since(since).cause(cause).advice("Start an instance."))
}

fn unheld(group: &GroupSnapshot, found: &ShardsInspection, check: Check) -> Option<Problem> {
    let (name, since) = (group.name(), group.unheld_since?);
    let free =
        Vec::from_iter(found.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.name.as_str()));
    let unheld_for = group.status.now.duration_since(since).ok()?;
    let is_parked = group.are_unheld_shards_parked();
    let parking = group.status.parking.filter(|_| is_parked);
    let is_explained = is_parked || group.status.awaits_leader(check.handover());
    let (summary, cause) = match found.members.len() {
        _ if unheld_for < HANDOVER || (is_explained && unheld_for < LONGEST_PARKING) => return None,
        // That is a problem of its own.
        _ if parking.is_some_and(|parking| parking.is_long()) => return None,
        _ if free.is_empty() => (
            format!("Group {name} has no candidates"),
            "All of its instances are drained or only route requests.".to_owned(),
        ),
        members => (
            format!(
                "Group {name} has no holder for {} of {}",
                free.len(),
                counted(found.shards.len(), group.shard_noun())
            ),
            format!(
                "It has {}, and nobody is working on {}.",
                counted(members, "instance"),
                excerpt(&free.join(", "), 100)
            ),
        ),
    };
    let problem = Problem::critical(ProblemKind::UnheldShards, summary).since(since).cause(cause);
    if let Some(parking) = parking {
        let cause = format!("{} {}.", problem.cause, capitalized(parking.describe(group.shard_noun())));
        let advice = "Wait. If the parking begins again, find out why Redis keeps losing data or replicas.";
        return Some(problem.cause(cause).advice(advice));
    }
    let failed =
        group.failed_shards.iter().find(|(name, terms)| free.contains(&name.as_str()) && terms.last >= since);
    Some(match (&group.crontab, failed) {
        (Some(_), _) => problem.advice("Read the logs of its machines, or start another one."),
        (None, Some((_, terms))) => problem
            .error(&commonest_error(&terms.errors))
            .advice("Fix the cause. Instances pause after a shard's work has failed."),
        (None, None) => {
            problem.advice("Start another instance that knows these shards, or raise max_per_instance. If the running ones have room, their logs say why they have given the shards up.")
        }
    })
}
