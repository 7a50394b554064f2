//! Planned failovers without strict mode: the old primary goes on accepting writes, while instances join at the new one.

use super::bugs::Bug;
use super::chance::{Random, Seed};
use super::plan::{Conditions, Fault, FaultKind, MS, Nanos, OldPrimary, Plan, Settings};
use super::world::{RunResult, run};
use crate::election::model::{Options, Strict};

/// From the promotion until every instance has left the old primary: 1.3 s for the Sentinels, and 500 ms for us.
const SWITCH: Nanos = 1800 * MS;
/// Sentinels demote the old primary about this long after the promotion.
const DEMOTION: Nanos = 11_000 * MS;
const FAILOVERS: u64 = 5;
const WORLDS: u64 = 100;

/// Runs a world with the default timing, in which instance 0 leads and two others restart during each failover.
fn world(seed: u64, left_within: Nanos, bug: Option<Bug>) -> RunResult {
    let dice = &mut Seed::new(seed);
    let timing = Options::default().check().expect("the defaults are valid");
    let instance = |_| Settings {
        timing,
        ppm: dice.below(20_001) as i64 - 10_000,
        origin: 1 << 40,
        works: true,
        priority: 0,
        ends_in_callback: dice.below(2) == 0,
        has_reader: false,
    };
    let instances = (0..4).map(instance).collect();
    let restart = |who, at, lasts| Fault { at, lasts, kind: FaultKind::Crash(who) };
    let mut faults: Vec<_> = (1..4).map(|who| restart(who, 0, 1000 * MS)).collect();
    for round in 1..=FAILOVERS {
        let at = round * 3 * DEMOTION + dice.below(DEMOTION);
        let kind = FaultKind::Failover {
            to: dice.below(2) as usize,
            old: OldPrimary::Retired { left_within },
            cut: None,
        };
        faults.push(Fault { at, lasts: DEMOTION, kind });
        faults.extend([restart(1, at, dice.below(SWITCH)), restart(2, at, dice.below(DEMOTION))]);
    }
    let (conditions, quiet_at) = (Conditions::Failover, (FAILOVERS + 1) * 3 * DEMOTION);
    let plan = Plan {
        seed,
        conditions,
        instances,
        go: false,
        replicas: 2,
        faults,
        quiet_at,
        bug,
        ..Plan::default()
    };
    run(&plan, &mut Random::new(seed), false)
}

fn some_world_has_two_leaders(left_within: Nanos, bug: Option<Bug>) -> bool {
    (0..WORLDS)
        .filter_map(|seed| world(seed, left_within, bug).broken)
        .any(|it| it.contains("is promoted while"))
}

#[test]
fn the_leader_keeps_its_term_through_planned_failovers() {
    for seed in 0..WORLDS {
        let RunResult { broken, figures, .. } = world(seed, SWITCH, None);
        assert_eq!((broken, figures.failovers, figures.promotions), (None, FAILOVERS, 1), "seed {seed}");
    }
}

#[test]
fn two_lead_if_instances_stay_with_the_old_primary() {
    assert!(some_world_has_two_leaders(DEMOTION, None));
}

#[test]
fn the_lease_stays_parked_for_a_leader_that_does_not_notice_the_switch() {
    assert!(!some_world_has_two_leaders(SWITCH, Some(Bug::ReconnectIgnored)));
}

/// Whether two instances lead after a failover that loses nothing, while the leader is cut off.
fn two_lead_on_a_replica_that_is_ahead(ahead: Nanos, strict: Option<Strict>, bug: Option<Bug>) -> bool {
    let timing = Options { strict, ..Options::default() }.check().expect("the defaults are valid");
    let instance = Settings {
        timing,
        ppm: 0,
        origin: 1 << 40,
        works: false,
        priority: 0,
        ends_in_callback: false,
        has_reader: false,
    };
    let failover = FaultKind::Failover { to: 0, old: OldPrimary::Retired { left_within: 0 }, cut: None };
    let plan = Plan {
        conditions: Conditions::Failover,
        instances: vec![instance; 2],
        replicas: 2,
        clocks: vec![0, ahead, ahead],
        // Instance 0 leads after 5 s at the latest, and renews its lease at 7.5 s.
        faults: vec![
            Fault { at: 0, lasts: 6000 * MS, kind: FaultKind::Crash(1) },
            Fault { at: 8000 * MS, lasts: DEMOTION, kind: FaultKind::HoleOut(0) },
            Fault { at: 8100 * MS, lasts: 100 * MS, kind: failover },
        ],
        quiet_at: 8000 * MS + DEMOTION,
        bug,
        ..Plan::default()
    };
    let Some(broken) = run(&plan, &mut Random::new(0), false).broken else { return false };
    assert!(broken.contains("is promoted while"), "{broken}");
    true
}

/// An expiry is replicated as an absolute time. The safety margin is 250 ms.
#[test]
fn the_clocks_of_servers_need_not_agree() {
    assert!(two_lead_on_a_replica_that_is_ahead(300 * MS, None, Some(Bug::NewServerTrusted)));
    assert!(!two_lead_on_a_replica_that_is_ahead(300 * MS, None, None));
    assert!(!two_lead_on_a_replica_that_is_ahead(120_000 * MS, None, None));
    assert!(!two_lead_on_a_replica_that_is_ahead(120_000 * MS, Some(Strict::replicas(2)), None));
}
