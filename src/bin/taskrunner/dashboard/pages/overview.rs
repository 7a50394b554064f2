//! The front page: every problem, then every group.

use std::time::SystemTime;

use askama::Template;
use taskrunner::election::{GroupKind, GroupStatus, history, inspect_shards};
use taskrunner::runner::Stats;

use super::{Frame, PageResult, render};
use crate::dashboard::error::PageError;
use crate::dashboard::link::Link;
use crate::dashboard::problems::{self, Problem, Tone};
use crate::dashboard::source::{OpenQueue, Source};
use crate::dashboard::text;
use crate::record::{instance_name, until_due};

/// Further problems are folded away, so that the groups stay within reach.
const UNFOLDED: usize = 12;

#[derive(Template)]
#[template(path = "overview.html", config = "src/bin/askama.toml")]
struct OverviewPage<'a> {
    frame: &'a Frame,
    now: SystemTime,
    problems: Vec<Problem>,
    queues: Vec<QueueRow>,
    groups: Vec<GroupRow>,
    /// Why the server's settings could not be checked.
    unchecked: Option<String>,
}

type Badge = (Tone, &'static str);

struct QueueRow {
    name: String,
    link: Link,
    badge: Badge,
    stats: Stats,
}

struct GroupRow {
    link: Link,
    badge: Badge,
    /// The leader, or how the shards are held.
    holder: Option<String>,
    next_due: Option<String>,
    status: GroupStatus,
}

pub(super) fn show(source: &Source, frame: &Frame) -> PageResult {
    let groups = source.monitor.groups()?;
    let now = groups.first().map_or_else(SystemTime::now, |group| group.now);
    let mut page = OverviewPage {
        frame,
        now,
        problems: Vec::new(),
        queues: Vec::new(),
        groups: Vec::new(),
        unchecked: None,
    };
    for status in &groups {
        let mut row = GroupRow::new(status);
        if let Some(name) = &status.name
            && let Err(error) = page.read_group(source, name, &mut row)
        {
            row.badge = page.report_unreadable(source, name, error)?;
        }
        page.groups.push(row);
    }
    page.check_server(source, groups.iter().find_map(|group| group.name.as_deref()).unwrap_or("dashboard"));
    page.problems.sort_by_key(|problem| problem.tone);
    Ok(render("200 OK", &page))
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
            next_due: status.next_due.map(|due| until_due(due, status)),
            status: status.clone(),
        }
    }
}

impl OverviewPage<'_> {
    fn read_group(&mut self, source: &Source, name: &str, row: &mut GroupRow) -> Result<(), PageError> {
        let found = if row.status.kind == Some(GroupKind::Shards) {
            let found = inspect_shards(source.store(), name)?;
            let held = found.shards.iter().filter(|shard| shard.leader.is_some()).count();
            row.holder = Some(format!(
                "{} on {}",
                text::counted(held, "shard"),
                text::counted(found.members.len(), "instance")
            ));
            problems::of_shards(name, &found)
        } else if row.status.lease.leader.is_none() {
            let history = history(source.store(), name)?;
            problems::of_election(name, &history.status, history.terms.first())
        } else {
            problems::of_election(name, &row.status, None)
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

    fn check_server(&mut self, source: &Source, group: &str) {
        match source.findings(group) {
            Ok(findings) => {
                self.problems.extend(findings.iter().filter_map(Problem::of_server));
                if !findings.iter().any(|finding| finding.subject == "eviction") {
                    self.unchecked = findings.last().map(|finding| finding.text.clone());
                }
            }
            Err(error) => self.unchecked = Some(error.detail),
        }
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

    fn headline(&self) -> String {
        match self.problems.len() {
            0 => "No problems".to_owned(),
            1 => "1 problem needs attention".to_owned(),
            count => format!("{count} problems need attention"),
        }
    }

    fn split_problems(&self) -> (&[Problem], &[Problem]) {
        self.problems.split_at(self.problems.len().min(UNFOLDED))
    }
}
