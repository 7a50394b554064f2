//! Servers with a dead replica and a living one, on which the generated tests run again.
//!
//! They keep both cores busy, so `tests/soak.sh replicas` runs them apart from the other tests.

use std::time::Duration;

use harness::replicas::{ok, wait_for_replicas};
use harness::sentinels::MASTER;
use harness::{CAP, Replicas, Reply, Sentinels, Server, eventually};

pub(super) enum Replicated {
    /// The Sentinels still list the dead replica.
    UnderSentinel(Sentinels),
    /// The primary stands for a cluster's node, and its replica is 10 ms away. The dead one hangs.
    OnCluster(Replicas),
}

impl Replicated {
    pub(super) fn under_sentinel() -> Self {
        let mut servers = Sentinels::start();
        servers.kill(2);
        Self::UnderSentinel(servers)
    }

    pub(super) fn on_a_cluster() -> Self {
        let servers = Replicas::start(2);
        servers.lag(0, Duration::from_millis(10));
        servers.cut(1);
        Self::OnCluster(servers)
    }

    pub(super) fn primary(&self) -> &Server {
        match self {
            Self::UnderSentinel(servers) => servers.server(0),
            Self::OnCluster(servers) => &servers.master,
        }
    }

    pub(super) fn url(&self) -> String {
        match self {
            Self::UnderSentinel(servers) => servers.url(),
            Self::OnCluster(servers) => servers.master.cluster_url(),
        }
    }

    /// Under Sentinel, makes two planned failovers, after which the same server is the primary.
    pub(super) fn fail_over_and_back(&self) {
        let Self::UnderSentinel(servers) = self else { return };
        for (old, new) in [(0, 1), (1, 0)] {
            order_failover(servers, 0);
            eventually(CAP, || (servers.master() == new).then_some(()).ok_or("it has not moved"));
            // The Sentinels would take ten seconds for that.
            ok(servers.server(old), &["REPLICAOF", "127.0.0.1", &servers.server(new).port().to_string()]);
            wait_for_replicas(servers.server(new), 1);
        }
    }
}

/// Asks this Sentinel for a failover, as soon as it knows a replica to promote.
pub(super) fn order_failover(servers: &Sentinels, sentinel: usize) {
    let order = || servers.sentinel(sentinel).command(&["SENTINEL", "FAILOVER", MASTER]);
    eventually(CAP, || Some(order()).filter(|reply| matches!(reply, Reply::Text(_))).ok_or("it is refused"));
}

#[test]
fn ended_tasks_leave_nothing_behind_under_sentinel() {
    super::endings::run_with_replicas(&Replicated::under_sentinel());
}

#[test]
fn ended_tasks_leave_nothing_behind_on_a_cluster() {
    super::endings::run_with_replicas(&Replicated::on_a_cluster());
}

#[test]
fn the_models_rules_hold_under_sentinel_through_failovers() {
    super::model::run_with_replicas(Replicated::under_sentinel);
}

#[test]
fn the_models_rules_hold_on_a_cluster() {
    super::model::run_with_replicas(Replicated::on_a_cluster);
}
