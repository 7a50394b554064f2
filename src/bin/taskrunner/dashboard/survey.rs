//! Reads every group and queue for the overview.

use std::{panic, thread};

use taskrunner::election::{GroupKind, GroupStatus, inspect_shards};
use taskrunner::runner::Stats;

use super::error::PageError;
use super::link::Link;
use super::problems::{self, Problem, Tone};
use super::source::{OpenQueue, Source};
use super::text;
use crate::record::{instance_name, standby_count, until_due};

/// Each group takes a few round trips, so several are read at once. The monitor keeps enough connections for this.
const READERS: usize = 4;

#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) problems: Vec<Problem>,
    pub(crate) queues: Vec<QueueRow>,
    pub(crate) groups: Vec<GroupRow>,
}

type Badge = (Tone, &'static str);

pub(crate) struct QueueRow {
    pub(crate) name: String,
    pub(crate) link: Link,
    pub(crate) badge: Badge,
    pub(crate) stats: Stats,
}

pub(crate) struct GroupRow {
    pub(crate) link: Link,
    pub(crate) badge: Badge,
    /// The leader, or how the shards are held.
    pub(crate) holder: Option<String>,
    /// The number of standbys, unless the group is sharded or unreadable.
    pub(crate) standbys: Option<String>,
    pub(crate) next_due: Option<String>,
    pub(crate) status: GroupStatus,
}

impl Survey {
    pub(crate) fn read(source: &Source, groups: &[GroupStatus]) -> Result<Self, PageError> {
        thread::scope(|scope| {
            let shares = groups.chunks(groups.len().div_ceil(READERS).max(1));
            let readers = shares.map(|share| {
                thread::Builder::new()
                    .name("tr-survey".to_owned())
                    .spawn_scoped(scope, move || Self::read_share(source, share))
            });
            let mut all = Self::default();
            for reader in Vec::from_iter(readers) {
                let reader =
                    reader.map_err(|error| PageError::failed(format!("cannot start a thread: {error}")))?;
                let share = reader.join().unwrap_or_else(|payload| panic::resume_unwind(payload))?;
                all.problems.extend(share.problems);
                all.queues.extend(share.queues);
                all.groups.extend(share.groups);
            }
            Ok(all)
        })
    }

    fn read_share(source: &Source, groups: &[GroupStatus]) -> Result<Self, PageError> {
        let mut survey = Self::default();
        for status in groups {
            let mut row = GroupRow::new(status);
            if let Some(error) = &status.error {
                row.badge = survey.report_unreadable(
                    source,
                    &format!("Group {}", status.lease.key),
                    PageError::failed(error),
                )?;
            } else if let Some(name) = &status.name
                && let Err(error) = survey.read_group(source, name, &mut row)
            {
                row.badge = survey.report_unreadable(source, &format!("Group {name}"), error)?;
            }
            survey.groups.push(row);
        }
        Ok(survey)
    }

    fn read_group(&mut self, source: &Source, name: &str, row: &mut GroupRow) -> Result<(), PageError> {
        let found = if row.status.kind == Some(GroupKind::Shards) {
            let found = inspect_shards(source.store(), name)?;
            let held = found.shards.iter().filter(|shard| shard.leader.is_some()).count();
            row.holder = Some(format!(
                "{} on {}",
                text::counted(held, "shard"),
                text::counted(found.members.len(), "instance")
            ));
            problems::of_shards(source, name, &found)
        } else {
            problems::of_group(source, name, &row.status)?
        };
        let (own, before_queues) = (self.report(found), self.problems.len());
        for (queue, stats) in source.monitor.queues(&row.status)? {
            let read = stats.map_err(PageError::from).and_then(|stats| {
                let client = source.client(name, &queue)?;
                self.add_queue(OpenQueue {
                    group: name.to_owned(),
                    status: row.status.clone(),
                    stats,
                    client,
                })
            });
            if let Err(error) = read {
                self.report_unreadable(source, &format!("Queue {name} / {queue}"), error)?;
            }
        }
        let of_queues =
            self.problems[before_queues..].iter().map(|problem| (problem.tone, "See queues")).min();
        row.badge = own.or(of_queues).unwrap_or(row.badge);
        Ok(())
    }

    fn add_queue(&mut self, queue: OpenQueue) -> Result<(), PageError> {
        let badge = self.report(problems::of_queue(&queue)?).unwrap_or(match queue.stats.queue_workers {
            0 => (Tone::Neutral, "No workers"),
            _ => (Tone::Good, "OK"),
        });
        self.queues.push(QueueRow { name: queue.name(), link: queue.link(), badge, stats: queue.stats });
        Ok(())
    }

    /// Returns the badge of the first problem.
    fn report(&mut self, found: Vec<Problem>) -> Option<Badge> {
        let badge = found.first().map(|problem| (problem.tone, problem.label));
        self.problems.extend(found);
        badge
    }

    /// One broken group must not hide the others. But if Redis has just gone down, each would wait for its own timeout,
    /// so the whole page fails.
    fn report_unreadable(
        &mut self,
        source: &Source,
        name: &str,
        error: PageError,
    ) -> Result<Badge, PageError> {
        if error.is_outage() {
            source.monitor.groups()?;
        }
        let problem = Problem::unreadable(name, error.detail);
        let badge = (problem.tone, problem.label);
        self.problems.push(problem);
        Ok(badge)
    }
}

impl GroupRow {
    fn new(status: &GroupStatus) -> Self {
        let is_sharded = status.kind == Some(GroupKind::Shards);
        let leader = status.lease.leader.as_ref();
        Self {
            link: Link::new(if is_sharded { "shards" } else { "election" })
                .with_some("group", status.name.as_ref()),
            badge: if is_sharded || leader.is_some() { (Tone::Good, "OK") } else { (Tone::Neutral, "Idle") },
            holder: leader.map(|leader| instance_name(&leader.id).to_owned()),
            standbys: (!is_sharded && status.error.is_none()).then(|| standby_count(status)),
            next_due: status.next_due.map(|due| until_due(due, status)),
            status: status.clone(),
        }
    }
}
