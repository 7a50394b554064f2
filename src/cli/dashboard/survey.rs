//! The rows of the overview.

use std::time::Duration;

use super::link::Link;
use super::problems::{ProblemRow, Tone};
use super::text;
use crate::cli::output::group_status::{may_be_service, standby_count, until_due};
use crate::election::GroupKind;
use crate::records::GroupStatus;
use crate::runner::{GroupSnapshot, Snapshot, Stats};

type Badge = (Tone, String);

pub(crate) struct QueueRow {
    pub(crate) name: String,
    pub(crate) link: Link,
    pub(crate) badge: Badge,
    pub(crate) stats: Stats,
    /// For a worker or for a limit.
    pub(crate) longest_wait: Option<Duration>,
}

pub(crate) struct GroupRow<'a> {
    pub(crate) link: Link,
    pub(crate) badge: Badge,
    pub(crate) kind: &'static str,
    /// The leader, or how the shards are held.
    pub(crate) holder: Option<String>,
    /// The number of standbys, unless the group is sharded, a job of a crontab, or unreadable.
    pub(crate) standbys: Option<String>,
    pub(crate) next_due: Option<String>,
    /// Why it has no leader for now, unless its crontab says so.
    pub(crate) wait: Option<String>,
    pub(crate) status: &'a GroupStatus,
}

/// The queues that could be read. The most urgent problem comes first in `problems`.
pub(crate) fn queue_rows(group: &GroupSnapshot, problems: &[ProblemRow]) -> Vec<QueueRow> {
    let name = group.status.name.as_deref().unwrap_or_default();
    let rows = group.queues.values().flatten().map(|queue| {
        let stats = queue.stats.clone();
        let own =
            of_group(&group.status, problems).find(|row| row.problem.queue.as_ref() == Some(&stats.queue));
        let (tone, label) = match own {
            Some(row) => (row.tone, &*row.label),
            None if stats.queue_workers == 0 => (Tone::Neutral, "No workers"),
            None => (Tone::Good, "OK"),
        };
        QueueRow {
            name: format!("{name} / {}", stats.queue),
            link: Link::queue(name, &stats.queue),
            badge: (tone, label.to_owned()),
            longest_wait: stats.longest_wait.max(queue.longest_limited_wait),
            stats,
        }
    });
    rows.collect()
}

pub(crate) fn group_row<'a>(
    group: &'a GroupSnapshot,
    snapshot: &Snapshot,
    problems: &[ProblemRow],
) -> GroupRow<'a> {
    let (status, leader) = (&group.status, group.status.lease.leader.as_ref());
    let is_sharded = status.kind == Some(GroupKind::Shards);
    let own = if group.is_crontab() {
        problems.iter().find(|row| row.is_about_crontab(group.name(), snapshot))
    } else {
        of_group(status, problems).find(|row| row.problem.queue.is_none())
    };
    let (tone, label) = match (own, of_group(status, problems).next()) {
        (Some(row), _) => (row.tone, &*row.label),
        (None, Some(row)) => (row.tone, "See queues"),
        _ if group.is_skipped => (Tone::Neutral, "Not checked"),
        _ if status.parking.is_some() => (Tone::Active, "Parked"),
        _ if group.why_waiting().is_some() => (Tone::Active, "Waiting"),
        _ if is_sharded || leader.is_some() => (Tone::Good, "OK"),
        _ => (Tone::Neutral, "Idle"),
    };
    let shards = group.shards.as_ref().map(|found| {
        let held = found.shards.iter().filter(|shard| shard.leader.is_some()).count();
        let (part, member) = if group.is_crontab() { ("job", "machine") } else { ("shard", "instance") };
        format!("{} on {}", text::counted(held, part), text::counted(found.members.len(), member))
    });
    GroupRow {
        link: Link::new(if is_sharded { "shards" } else { "election" })
            .with_some("group", status.name.as_ref()),
        badge: (tone, label.to_owned()),
        kind: if group.is_crontab() { "crontab" } else { kind(status).map_or("", GroupKind::as_str) },
        holder: shards.or_else(|| status.leader_name().map(str::to_owned)),
        standbys: (!is_sharded && group.crontab_name().is_none() && status.error.is_none())
            .then(|| standby_count(status)),
        next_due: status.next_due.map(|due| until_due(due, status)),
        wait: group.why_waiting().filter(|_| !snapshot.is_job_of_listed_crontab(group)),
        status,
    }
}

/// A service records runs too, but is no job.
pub(crate) fn kind(status: &GroupStatus) -> Option<GroupKind> {
    match status.kind {
        Some(GroupKind::Job) if may_be_service(status) => Some(GroupKind::Election),
        kind => kind,
    }
}

fn of_group<'a>(status: &'a GroupStatus, problems: &'a [ProblemRow]) -> impl Iterator<Item = &'a ProblemRow> {
    let (name, is_sharded) = (status.label(), status.kind == Some(GroupKind::Shards));
    problems
        .iter()
        .filter(move |row| row.problem.group.as_deref() == Some(name) && row.is_about_shards() == is_sharded)
}
