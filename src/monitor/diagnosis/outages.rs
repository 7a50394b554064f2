//! What an outage of Redis explains, and the parking that may follow it.
//!
//! Time in which Redis was away, or a lease was parked, is no evidence against an instance. So the time for a handover
//! counts from the end of both. A parking ends by itself, and is a problem only if that takes minutes.

use crate::base::text::{capitalized, with_prefix_flag};
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::ParkingReason;
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::{Problem, ProblemKind};

/// Whether it says nothing about the group's instances that nobody leads.
pub(super) fn explains_vacancy(group: &GroupSnapshot, check: Check) -> bool {
    let status = &group.status;
    // Strict mode parks a lease again and again while a replica is missing.
    let may_last = status.is_strict && status.parking.is_some_and(|parking| !parking.is_long());
    status.awaits_leader(check.handover()) && !may_last
}

/// Whether this problem of one of the group's queues only says that its instances have yet to return.
pub(super) fn explains(group: &GroupSnapshot, problem: &Problem, check: Check) -> bool {
    match problem.kind {
        ProblemKind::NoWorkers => group.status.awaits_instances(check.handover()),
        ProblemKind::Overdue => explains_vacancy(group, check),
        _ => false,
    }
}

/// Only the operator can know that no earlier leader works. So the text offers to end the parking, and the command does not.
pub(super) fn long_parking(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let (status, name) = (&group.status, group.name());
    let parking = status.parking.filter(|parking| parking.is_long())?;
    let (kind, summary) = match parking.shards {
        None => (ProblemKind::NoLeader, format!("The lease of group {name} is parked")),
        Some(_) => (ProblemKind::UnheldShards, format!("Group {name} has parked {}s", group.shard_noun())),
    };
    // A live leader puts its lease back when it reconnects. If the lease has only vanished, that takes until its renewal.
    let is_abandoned = parking.since.is_some_and(|since| check.age(since) >= check.handover());
    let length = match parking.reason {
        ParkingReason::Vanished => "The wait lasts until that lease would have expired.",
        _ => "The wait is as long as the longest ttl that an instance has used.",
    };
    let end = with_prefix_flag(&GroupAction::EndParking.command(name), status.lease_prefix());
    let advice = format!(
        "Wait, or end the parking with `{end}`. Do that only if you know that no earlier leader is still working, \
         or two will work at once. See who is waiting:"
    );
    let problem = Problem::warning(kind, summary).critical_if(is_abandoned).since(parking.since);
    let cause = format!("{}. {length}", capitalized(parking.describe(group.shard_noun())));
    Some(problem.cause(cause).advice(advice).command(GroupAction::ShowStatus.command(name)))
}
