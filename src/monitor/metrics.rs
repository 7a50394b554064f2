//! The Prometheus page of all groups on a server.

use std::collections::{BTreeMap, BTreeSet};

use super::handle::Monitor;
use super::snapshot::GroupSnapshot;
use crate::base::log;
use crate::election::{self, GroupKind, join_metrics};
use crate::records::standby_metrics;
use crate::runner::{PageWriter, Problem};

impl Monitor {
    /// The metrics of all groups, in the Prometheus text format. The guide
    /// [lists them](crate::guide::monitoring#all-groups-on-a-server).
    ///
    /// If a group's queues or shards cannot be read, its `taskrunner_group_up` is 0 and the reason is logged. It is also 0
    /// if the groups before it have taken 5 s.
    ///
    /// # Errors
    ///
    /// Those of [`groups`](Self::groups).
    pub fn metrics(&self) -> Result<String, election::Error> {
        let snapshot = self.snapshot()?;
        let mut problems = snapshot.problems();
        let mut take =
            |name: Option<&str>| Vec::from_iter(problems.extract_if(.., |it| it.group.as_deref() == name));
        let server_page = problem_page("", &take(None));
        let shard_standbys = shard_standbys(&snapshot.groups);

        // Each group's pages are joined before the next are written, since most of their text is headers that repeat.
        let mut previous = String::new();
        let group_pages = snapshot.groups.into_iter().flat_map(|group| {
            let mut pages = Vec::new();
            let (name, status) = (group.name().to_owned(), &group.status);
            let failed_queue =
                || group.queues.values().find_map(|queue| Some(queue.as_ref().err()?.to_string()));
            let error = group.error.clone().or_else(failed_queue);
            if let Some(error) = &error {
                log::warn!("the metrics of group {name:?} are incomplete: {error}");
            }
            pages.push(if status.kind == Some(GroupKind::Job) {
                status.metrics()
            } else {
                status.standby_metrics()
            });
            // An election and a sharded group can have the same name.
            if name != previous {
                if let Some(&count) = shard_standbys.get(&name).filter(|_| !status.lists_standbys()) {
                    pages.push(standby_metrics(&name, count, &[]));
                }
                pages.push(problem_page(&name, &take(Some(&name))));
            }
            let is_up = error.is_none() && !group.is_skipped;
            pages.push(group_page(&group, is_up));
            previous = name;
            pages
        });
        Ok(join_metrics([server_page].into_iter().chain(group_pages)))
    }
}

/// The number of standbys of each sharded group, by name, unless its members could not be read.
fn shard_standbys(groups: &[GroupSnapshot]) -> BTreeMap<String, usize> {
    let mut by_name = BTreeMap::new();
    let crontabs = BTreeSet::from_iter(groups.iter().filter_map(GroupSnapshot::crontab_name));
    for group in groups {
        // Plain shards without a standby have no series, since a 0 would set off alerts on `< 1` that name no group.
        if let Some(found) = &group.shards
            && (found.standbys() > 0 || crontabs.contains(group.name()))
        {
            by_name.insert(group.name().to_owned(), found.standbys());
        }
    }
    by_name
}

fn problem_page(group: &str, problems: &[Problem]) -> String {
    let mut page = PageWriter::new(group);
    page.problems(problems);
    page.finish()
}

fn group_page(group: &GroupSnapshot, is_up: bool) -> String {
    let GroupSnapshot { status, shards, queues, roster, .. } = group;
    let mut page = PageWriter::new(group.name());
    let flag = |value: bool| {
        [([("kind", status.kind.map_or("unknown", GroupKind::as_str))], f64::from(value))].into_iter()
    };
    page.gauges("taskrunner_group_up", "Whether the whole group could be read: 1 or 0.", flag(is_up));
    if status.error.is_none() && status.kind != Some(GroupKind::Shards) {
        page.gauges(
            "taskrunner_group_has_leader",
            "Whether an instance holds the lease: 1 or 0.",
            flag(status.lease.leader.is_some()),
        );
    }
    if let Some(found) = shards {
        let held = found.shards.iter().filter(|shard| shard.leader.is_some()).count();
        let known = roster.as_ref().map_or(found.shards.len(), |roster| roster.shards.len());
        let series = [("held", held), ("unheld", known - held)];
        let series = series.map(|(state, count)| ([("state", state)], count as f64));
        page.gauges("taskrunner_group_shards", "Shards by state.", series.into_iter());
    }
    if !queues.is_empty() {
        page.queues(queues);
    }
    page.finish()
}
