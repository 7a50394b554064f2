//! A proxy sends new connections to a promoted replica, while the old primary goes on accepting writes.

use std::time::Duration;

use harness::electors::{MS, builder, follows, holder, leads, patient};
use harness::replicas::ok;
use harness::{Proxy, wait_until};
use taskrunner::election::Elector;

use super::switchover::primary_and_replica;

fn start(proxy: &Proxy) -> Elector {
    patient(builder(&proxy.url(), "job").ttl(Duration::from_secs(2)).wait(100 * MS))
        .start()
        .expect("good options")
}

#[test]
#[ignore = "slow"]
fn the_leader_moves_with_its_term_and_no_standby_wins_on_the_old_primary() {
    let (primary, replica) = primary_and_replica();
    let proxy = Proxy::to(&primary);
    let leader = start(&proxy);
    leads(&leader);
    let standby = start(&proxy);
    follows(&standby);
    wait_until(|| holder(&mut replica.admin(), leader.key()).is_some());

    ok(&replica, &["REPLICAOF", "NO", "ONE"]);
    proxy.retarget(replica.address());
    let newcomer = start(&proxy);
    wait_until(|| primary.admin().our_unsubscribed_clients().is_empty() || newcomer.is_leader());

    assert_eq!(holder(&mut replica.admin(), leader.key()).as_deref(), Some(leader.id()));
    assert_eq!(leader.status().counters.demotions, 0);
    for other in [standby, newcomer] {
        assert_eq!(other.status().counters.promotions, 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_replica_that_dies_costs_no_term() {
    let (primary, mut replica) = primary_and_replica();
    let proxy = Proxy::to(&primary);
    let leader = start(&proxy);
    leads(&leader);
    replica.kill();
    let renewals = leader.status().counters.renewals;
    wait_until(|| leader.status().counters.renewals > renewals + 1);
    let counters = leader.status().counters;
    assert_eq!((counters.demotions, counters.errors), (0, 0));
}
