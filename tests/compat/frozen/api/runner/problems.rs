//! The monitor, its snapshots, and the problems that they show.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::{Duration, SystemTime};

use taskrunner::election::{self, Finding, GroupStatus, ShardsInspection};
use taskrunner::runner::{
    Client, Error, GroupSnapshot, Monitor, Problem, ProblemKind, QueueSnapshot, Severity, Snapshot, Stats,
};

use crate::frozen::api::AutoTraits;

fn monitor(it: Monitor) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: fn(election::RedisStore) -> Monitor = Monitor::new;
    let _: fn(&Monitor) -> &election::RedisStore = Monitor::store;
    let _: fn(&Monitor) -> Result<Vec<GroupStatus>, election::Error> = Monitor::groups;
    let _: fn(&Monitor, &str) -> Result<Client, Error> = Monitor::client;
    let _: fn(&Monitor, &GroupStatus) -> Result<BTreeMap<String, Result<Stats, Error>>, Error> =
        Monitor::queues;
    let _: fn(&Monitor) -> Result<String, election::Error> = Monitor::metrics;
    let _: fn(&Monitor) -> Result<Snapshot, election::Error> = Monitor::snapshot;
    let _: fn(&Monitor, &str) -> Result<Snapshot, election::Error> = Monitor::snapshot_of;
}

fn snapshot(it: Snapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: Vec<GroupSnapshot> = it.groups;
    let _: Result<Vec<Finding>, election::Error> = it.server;
    let _: fn(Snapshot, Duration) -> Snapshot = Snapshot::stuck_after;
    let _: fn(&Snapshot) -> Vec<Problem> = Snapshot::problems;
}

fn group_snapshot(it: GroupSnapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: GroupStatus = it.status;
    let _: Option<ShardsInspection> = it.shards;
    let _: BTreeMap<String, Result<QueueSnapshot, Error>> = it.queues;
}

fn queue_snapshot(it: QueueSnapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: Stats = it.stats;
    let _: Option<Duration> = it.longest_limited_wait;
}

fn problem(it: Problem) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: ProblemKind = it.kind;
    let _: Severity = it.severity;
    let _: Option<String> = it.group;
    let _: Option<String> = it.queue;
    let _: Option<String> = it.task_id;
    let _: Option<SystemTime> = it.since;
    let _: String = it.summary;
    let _: String = it.cause;
    let _: Option<String> = it.error;
    let _: String = it.advice;
    let _: Option<String> = it.command;
}

/// The tests of `taskrunner problems` name the variants.
fn problem_kind(it: ProblemKind) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Ord + Hash + Display)) {}
    traits(&it);

    let _: fn(ProblemKind) -> &'static str = ProblemKind::as_str;
}

fn severity(it: Severity) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Ord + Hash + Display)) {}
    traits(&it);

    let _: [Severity; 2] = [Severity::Warning, Severity::Critical];
    let _: fn(Severity) -> &'static str = Severity::as_str;
}
