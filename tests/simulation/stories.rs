//! Hand-made worlds in which everything happens at the worst moment. A random search finds them rarely or never.

use std::time::Duration;

use super::bugs::Bug;
use super::chance::{Chance, Delivery};
use super::plan::{Conditions, Fault, FaultKind, MS, Nanos, OldPrimary, PacketFaults, Plan, Settings, Sides};
use super::world::{RunResult, run};
use crate::election::model::{Options, RenewErrorPolicy, Strict};

const TTL: Nanos = 1000 * MS;
/// How long everything takes unless the story says otherwise.
const STEP: Nanos = MS / 10;

/// The events of a story.
struct Scripted {
    /// The answers of [`Chance::within`]: the fault, the server or instance, and the time. Others are concerned at the end of
    /// the fault.
    within: Vec<(usize, usize, Nanos)>,
    /// How long leader work takes to return.
    reaction: Nanos,
}

/// The numbers that `within` uses for the moment of the promotion and for the first instance.
const PROMOTION: usize = 100;
const INSTANCES: usize = 110;

impl Chance for Scripted {
    fn dice(&mut self, _: usize, _: u64) -> f64 {
        0.5
    }

    fn lag(&mut self, who: usize, _: u64) -> Nanos {
        STEP + who as Nanos * STEP / 10
    }

    fn slip(&mut self, _: usize, _: u64) -> Nanos {
        0
    }

    fn delivery(&mut self, _: usize, _: u64, _: PacketFaults, _: Nanos) -> Delivery {
        Delivery { request: Some(STEP), reply: Some(STEP), copy: None }
    }

    fn survives(&mut self, _: usize, _: u64) -> bool {
        false
    }

    fn replication(&mut self, _: usize, _: u64) -> Nanos {
        STEP
    }

    fn within(&mut self, fault: usize, whom: usize, time: Nanos) -> Nanos {
        let after = self.within.iter().find(|(of, it, _)| (*of, *it) == (fault, whom));
        after.map_or(time, |(_, _, after)| *after)
    }

    fn reaction(&mut self, _: usize, _: u64, _: Nanos) -> Nanos {
        self.reaction
    }
}

fn fault(at: Nanos, lasts: Nanos, kind: FaultKind) -> Fault {
    Fault { at: at * MS, lasts: lasts * MS, kind }
}

/// Three instances, the primary (server 0) and two replicas. Without a fault, instance 0 leads from 1001 ms on and renews its
/// lease at 1501 ms and 2001 ms.
fn world(faults: Vec<Fault>, bug: Option<Bug>) -> Plan {
    let options = Options {
        ttl: Duration::from_nanos(TTL),
        wait: Duration::from_nanos(TTL / 5 * 6),
        jitter: Duration::ZERO,
        renew_error: RenewErrorPolicy::Retry,
        strict: Some(Strict::replicas(2)),
        ..Options::default()
    };
    let timing = options.check().expect("it keeps to the rules");
    let instances = vec![
        Settings {
            timing,
            ppm: 0,
            origin: 1 << 40,
            works: true,
            ends_in_callback: false,
            has_reader: false,
            priority: 0
        };
        3
    ];
    let quiet_at: Nanos = faults.iter().map(|fault| fault.at + fault.lasts).fold(8 * TTL, Nanos::max);
    Plan {
        seed: 0,
        conditions: Conditions::Failover,
        instances,
        go: false,
        replicas: 2,
        faults,
        quiet_at,
        bug,
        ..Plan::default()
    }
}

/// Checks that two instances lead at once in this story if, and only if, the code has this bug.
#[track_caller]
fn two_lead_only_with(bug: Bug, faults: Vec<Fault>, within: Vec<(usize, usize, Nanos)>, reaction: Nanos) {
    let within = within.into_iter().map(|(fault, whom, after)| (fault, whom, after * MS)).collect();
    let mut chances = Scripted { within, reaction: reaction * MS };
    let result = run(&world(faults.clone(), None), &mut chances, true);
    assert_eq!(result.broken, None, "\n{}", result.trace.join("\n"));
    assert!(result.figures.promotions > 1, "nobody has taken over: {}", result.figures);
    let RunResult { broken, trace, .. } = run(&world(faults, Some(bug)), &mut chances, true);
    let two_lead = broken.as_ref().is_some_and(|broken| broken.contains("while"));
    assert!(two_lead, "with {bug:?}: {broken:?}\n{}", trace.join("\n"));
}

/// The first leader is cut off from its primary and no longer leads. Its leader work still runs, so it renews its lease on the
/// new primary just before the lease ends there. Meanwhile another instance wins on the old primary, and the replica that
/// acknowledged that goes over to the new primary. When the first one releases its lease, nobody may win it at once.
#[test]
fn a_renewal_after_the_end_of_a_term_does_not_vouch_for_a_data_set() {
    let faults = vec![
        fault(1600, 880, FaultKind::Split(Sides { nodes: 0, instances: 1 })),
        fault(1600, 3000, FaultKind::Failover { to: 0, old: OldPrimary::Alive, cut: None }),
    ];
    let within = vec![(1, PROMOTION, 860), (1, 2, 50), (1, INSTANCES, 25), (1, INSTANCES + 2, 10)];
    two_lead_only_with(Bug::FirstRenewalMakesDataSetKnown, faults, within, 700);
}

/// An emptied replica is promoted, so the lease is parked there. Before another replica acknowledges that, it acknowledges one
/// more renewal on the old primary. That renewal lasts longer than the first hold.
#[test]
fn a_hold_counts_from_its_acknowledgement() {
    let faults = vec![
        fault(1550, 3000, FaultKind::Empty(1)),
        fault(1600, 3000, FaultKind::Failover { to: 0, old: OldPrimary::Alive, cut: None }),
    ];
    let within = vec![(1, PROMOTION, 300), (1, 2, 130), (1, INSTANCES + 2, 30)];
    two_lead_only_with(Bug::HoldNotRestarted, faults, within, 1);
}

/// The lease is deleted. The leader's renewal finds that out, but the answer does not reach the leader in time.
#[test]
fn the_promised_time_is_kept_if_the_leader_does_not_learn_of_its_loss() {
    let faults = vec![
        fault(2010, 0, FaultKind::DeleteLease),
        fault(2490, 3000, FaultKind::HoleIn(0)),
        fault(2520, 10, FaultKind::Deaf(1)),
    ];
    two_lead_only_with(Bug::RenewalRecordsNoEnd, faults, Vec::new(), 1);
}

/// A third replica is added. Then a long partition leaves two primaries with one replica each, which is the configured quorum.
#[test]
fn neither_half_of_four_servers_has_a_leader() {
    for bug in [Bug::OnlyAttachedReplicasCount, Bug::ReplicaForgottenWithoutQuorum] {
        let cut: Option<Sides> = Some(Sides { nodes: 0b11, instances: 1 });
        let faults: Vec<Fault> = vec![
            fault(1100, 12_000, FaultKind::Replace { syncs_in: 100 * MS, removes: 0 }),
            fault(2100, 10_000, FaultKind::Failover { to: 1, old: OldPrimary::Alive, cut }),
        ];
        two_lead_only_with(bug, faults, vec![(1, PROMOTION, 100), (1, 3, 10), (1, INSTANCES + 1, 20)], 1);
    }
}

/// The replica that acknowledges the new leader's renewals goes back to the old primary, where the lease is free.
#[test]
fn a_replica_that_returns_to_an_old_primary_confirms_no_win_there() {
    let faults = vec![
        fault(1600, 6000, FaultKind::Failover { to: 0, old: OldPrimary::Alive, cut: None }),
        fault(5100, 0, FaultKind::Return(2)),
        fault(5110, 10, FaultKind::Deaf(2)),
    ];
    two_lead_only_with(
        Bug::FullSyncIgnored,
        faults,
        vec![(0, PROMOTION, 100), (0, 2, 10), (0, INSTANCES + 1, 20)],
        1,
    );
}

/// The leader moves to the new primary. On the old one, a standby sees the other's win, which no replica acknowledges.
#[test]
fn a_win_that_was_withdrawn_ends_no_term() {
    let faults = vec![fault(1600, 3000, FaultKind::Failover { to: 0, old: OldPrimary::Alive, cut: None })];
    let within = vec![(0, PROMOTION, 10 * MS), (0, 2, 10 * MS), (0, INSTANCES, 20 * MS)];
    let mut chances = Scripted { within, reaction: MS };
    let result = run(&world(faults.clone(), None), &mut chances, false);
    assert_eq!((result.broken, result.figures.promotions), (None, 1));

    let broken = run(&world(faults, Some(Bug::UnconfirmedWinIsFloor)), &mut chances, false).broken;
    assert!(broken.as_ref().is_some_and(|it| it.contains("resigns without a second leader")), "{broken:?}");
}

/// Instance 0 has stepped down long ago, and is stopped while it wins again. No term begins, so it releases that lease at once.
#[test]
fn a_win_during_a_stop_is_released_without_a_term() {
    let faults = vec![
        fault(100, 200, FaultKind::StepDown(0)),
        fault(2000, 3000, FaultKind::Stop(1)),
        fault(2001, 3000, FaultKind::Stop(0)),
    ];
    let mut plan = Plan { conditions: Conditions::Calm, replicas: 0, ..world(faults, None) };
    plan.instances.truncate(2);
    plan.instances.iter_mut().for_each(|instance| instance.timing.strict = None);

    let result = run(&plan, &mut Scripted { within: Vec::new(), reaction: 0 }, true);
    assert_eq!(result.broken, None, "\n{}", result.trace.join("\n"));
    assert_eq!(result.figures.leases, result.figures.promotions + 1, "\n{}", result.trace.join("\n"));
}
