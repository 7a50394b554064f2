//! The Prometheus page of all groups on a server.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::page::{PageWriter, render};
use crate::clock::Instant;
use crate::election::{self, GroupKind, GroupStatus, inspect_shards, join_metrics};
use crate::log;
use crate::runner::client::Monitor;
use crate::runner::model::Stats;

/// No further group is read after this long, so that the page is ready before Prometheus's default timeout of 10 s.
const SCRAPE_LIMIT: Duration = Duration::from_secs(5);

impl Monitor {
    /// The metrics of all groups, in the Prometheus text format. The guide
    /// [lists them](crate::guide::queue_monitoring#all-groups-on-a-server).
    ///
    /// If a group's queues or shards cannot be read, or the groups before it have taken 5 s, its `taskrunner_group_up`
    /// is 0 and the reason is logged.
    ///
    /// # Errors
    ///
    /// Those of [`groups`](Self::groups).
    pub fn metrics(&self) -> Result<String, election::Error> {
        let (groups, deadline) = (self.groups()?, Instant::now() + SCRAPE_LIMIT);
        let page = |group: &GroupStatus| {
            let name = group.name.as_ref().unwrap_or(&group.lease.key);
            let mut scrape = GroupScrape {
                kind: group.kind,
                has_leader: (group.error.is_none() && group.kind != Some(GroupKind::Shards))
                    .then_some(group.lease.leader.is_some()),
                ..GroupScrape::default()
            };
            match scrape.read(self, name, group, deadline) {
                Ok(()) => scrape.is_up = true,
                Err(error) => log::warn!("the metrics of group {name:?} are incomplete: {error}"),
            }
            let is_job = group.kind == Some(GroupKind::Job);
            let recorded = if is_job { group.metrics() } else { group.standby_metrics() };
            recorded + &render(name, scrape)
        };
        Ok(join_metrics(groups.iter().map(page)))
    }
}

#[derive(Debug, Default)]
struct GroupScrape {
    kind: Option<GroupKind>,
    is_up: bool,
    has_leader: Option<bool>,
    /// How many are held, and how many are not.
    shards: Option<[usize; 2]>,
    queues: Vec<String>,
    stats: Vec<Stats>,
}

impl GroupScrape {
    fn read(
        &mut self,
        monitor: &Monitor,
        name: &str,
        group: &GroupStatus,
        deadline: Instant,
    ) -> Result<(), Box<dyn Error>> {
        if let Some(error) = &group.error {
            return Err(error.as_str().into());
        }
        if Instant::now() >= deadline {
            return Err(format!("the groups before it took more than {SCRAPE_LIMIT:?}").into());
        }
        if self.kind == Some(GroupKind::Shards) {
            let shards = inspect_shards(monitor.store(), name)?.shards;
            let fetched = shards.iter().filter(|shard| shard.leader.is_some()).count();
            self.shards = Some([fetched, shards.len() - fetched]);
        }
        let mut result = Ok(());
        for (queue, stats) in monitor.queues(group)? {
            self.queues.push(queue);
            result = result.and(stats.map(|stats| self.stats.push(stats)));
        }
        Ok(result?)
    }
}

impl Collector for GroupScrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = PageWriter(encoder);
        let flag = |value: bool| {
            [([("kind", self.kind.map_or("unknown", GroupKind::as_str))], f64::from(value))].into_iter()
        };
        page.gauges(
            "taskrunner_group_up",
            "Whether the whole group could be read: 1 or 0.",
            flag(self.is_up),
        )?;
        if let Some(has_leader) = self.has_leader {
            page.gauges(
                "taskrunner_group_has_leader",
                "Whether an instance holds the lease: 1 or 0.",
                flag(has_leader),
            )?;
        }
        if let Some([fetched, unheld]) = self.shards {
            let series = [([("state", "held")], fetched as f64), ([("state", "unheld")], unheld as f64)];
            page.gauges("taskrunner_group_shards", "Shards by state.", series.into_iter())?;
        }
        if self.queues.is_empty() {
            Ok(())
        } else {
            page.queues(self.queues.iter().map(String::as_str), &self.stats)
        }
    }
}
