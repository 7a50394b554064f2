//! What the coordinator and the user's threads share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::election::driver::{Commands, LeaderWork};
use crate::election::error::Error;
use crate::election::leadership::SharedState;
use crate::election::measurements::Measurements;
use crate::election::status::Status;

#[derive(Clone, Default)]
pub(super) struct SharedShards(Arc<Mutex<ShardsState>>);

impl SharedShards {
    pub(super) fn lock(&self) -> MutexGuard<'_, ShardsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct ShardsState {
    pub(super) elections: BTreeMap<Arc<str>, ShardElection>,
    /// Covers the heartbeats and the removed shards, so that no counter ever decreases.
    pub(super) totals: Totals,
    pub(super) members: usize,
    pub(super) unheld: usize,
    /// Set when the coordinator ends.
    pub(super) outcome: Option<Result<(), Error>>,
}

pub(super) struct ShardElection {
    pub(super) shared: Arc<SharedState>,
    pub(super) commands: Commands,
    pub(super) leader_work: LeaderWork,
}

#[derive(Clone, Default)]
pub(super) struct Totals {
    pub(super) status: Status,
    pub(super) measurements: Measurements,
}

impl Totals {
    pub(super) fn add(&mut self, election: &SharedState) {
        let counters = election.status().counters;
        self.status.counters.promotions += counters.promotions;
        self.status.counters.renewals += counters.renewals;
        election.measure(|it| self.measurements.add(it));
    }
}

impl ShardsState {
    pub(super) fn metrics(&self, group: &str) -> String {
        let mut totals = self.totals.clone();
        self.elections.values().for_each(|election| totals.add(&election.shared));
        let held = self.elections.values().filter(|election| election.shared.is_leader()).count();
        let gauges = [
            ("leader_election_shards_known", "Shards that this instance knows.", self.elections.len()),
            ("leader_election_shards_held", "Shards that this instance leads.", held),
            ("leader_election_shards_unheld", "Known shards that no instance holds.", self.unheld),
            (
                "leader_election_shard_members",
                "Instances in the group, including drained ones.",
                self.members,
            ),
        ];
        totals.measurements.render_with(group, &totals.status, &gauges)
    }
}
