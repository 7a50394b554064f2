//! The faults of a run: what goes wrong, when and for how long. They are drawn from a seed before anything runs.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::MS;
use super::servers::Topology::{self, Cluster, Sentinel, Single};

/// For how long new faults begin in each round.
const ROUND: Duration = Duration::from_secs(50);

/// Faults that erase data excuse much, so only one of this many rounds has them.
const ERASING_EVERY: usize = 4;

#[derive(Debug, PartialEq)]
pub(super) struct Round {
    pub(super) length: Duration,
    pub(super) faults: Vec<Fault>,
    /// Chooses the job that breaks after the faults.
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Fault {
    /// Counted from the beginning of the round.
    pub(super) at: Duration,
    pub(super) lasts: Duration,
    pub(super) act: Act,
    /// Chooses whom it affects.
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum Act {
    Instance(OnInstance),
    /// Affects the connections of one instance.
    Network(OnNetwork),
    Server(OnServer),
    Sentinel(OnServer),
    /// A third party changes the data.
    Data(OnData),
    /// Splits servers, Sentinels and instances into two sides.
    Partition,
    /// Cuts all instances off for longer than the reclaim delay. They return one after the other.
    Blackout,
    /// Delays or holds replication.
    Lag,
    PlannedFailover,
    MoveSlot,
    /// Moves some keys of a slot, and the others when the fault ends.
    HalfMoveSlot,
    /// Adds a replica, and removes it when the fault ends.
    ExtraReplica,
    /// An old primary returns with a Sentinel of its own, and the real primary then stalls.
    StalePrimary,
    /// Replaces all instances in turn, with other strict settings.
    Deploy,
    /// The jobs and tasks of one instance fail.
    FailWork,
    HangWork,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum OnInstance {
    Kill,
    Stop,
    Freeze,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum OnNetwork {
    Hole,
    HoldCommands,
    HoldReplies,
    Delay,
    /// Followed by a hole: a deadline that counted from the reply would be after the lease's end.
    LateReplies,
    Trickle,
    Reset,
    Close,
    Refuse,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum OnServer {
    Freeze,
    CutOff,
    /// Kills it, and starts it again with its data.
    Restart,
    RestartEmpty,
    Pause,
    FlushScripts,
    KillClients,
    Backup,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum OnData {
    DeleteLease,
    OverwriteLease,
    DeleteTerm,
    FlushAll,
}

impl Act {
    pub(super) fn erases_data(self) -> bool {
        matches!(self, Self::Data(_) | Self::Server(OnServer::RestartEmpty))
    }

    fn starts_instances(self) -> bool {
        matches!(self, Self::Instance(OnInstance::Kill | OnInstance::Stop) | Self::Deploy)
    }

    fn affects_only_instances(self) -> bool {
        matches!(self, Self::Instance(_) | Self::Network(_) | Self::Deploy | Self::FailWork | Self::HangWork)
    }
}

const ALL: &[Topology] = &[Single, Sentinel, Cluster];
const REPLICATED: &[Topology] = &[Sentinel, Cluster];

/// Each kind of fault with its weight, its duration in milliseconds and its set-ups. Leases last from 0.6 to 5 s, tasks
/// are reclaimed after 2 s, and a failover begins after 1.5 s.
const KINDS: &[(Act, u32, RangeInclusive<u32>, &[Topology])] = &[
    (Act::Instance(OnInstance::Kill), 4, 0..=2000, ALL),
    (Act::Instance(OnInstance::Stop), 2, 0..=0, ALL),
    (Act::Instance(OnInstance::Freeze), 6, 30..=6000, ALL),
    (Act::Network(OnNetwork::Hole), 3, 50..=6000, ALL),
    (Act::Network(OnNetwork::HoldCommands), 3, 50..=6000, ALL),
    (Act::Network(OnNetwork::HoldReplies), 3, 50..=3000, ALL),
    (Act::Network(OnNetwork::Delay), 3, 100..=2000, ALL),
    (Act::Network(OnNetwork::LateReplies), 3, 350..=900, ALL),
    (Act::Network(OnNetwork::Trickle), 1, 100..=1000, ALL),
    (Act::Network(OnNetwork::Reset), 2, 0..=0, ALL),
    (Act::Network(OnNetwork::Close), 1, 0..=0, ALL),
    (Act::Network(OnNetwork::Refuse), 2, 50..=3000, ALL),
    (Act::Server(OnServer::Freeze), 2, 50..=5000, ALL),
    (Act::Server(OnServer::CutOff), 2, 50..=5000, REPLICATED),
    (Act::Server(OnServer::Restart), 3, 0..=5000, ALL),
    (Act::Server(OnServer::RestartEmpty), 3, 0..=4000, ALL),
    (Act::Server(OnServer::Pause), 1, 50..=800, ALL),
    (Act::Server(OnServer::FlushScripts), 1, 0..=0, ALL),
    (Act::Server(OnServer::KillClients), 1, 0..=0, ALL),
    (Act::Server(OnServer::Backup), 3, 500..=4000, ALL),
    (Act::Sentinel(OnServer::Freeze), 1, 50..=5000, &[Sentinel]),
    (Act::Sentinel(OnServer::CutOff), 1, 50..=5000, &[Sentinel]),
    (Act::Sentinel(OnServer::Restart), 1, 0..=5000, &[Sentinel]),
    (Act::Data(OnData::DeleteLease), 6, 0..=0, &[Single]),
    (Act::Data(OnData::OverwriteLease), 6, 20..=300, &[Single]),
    (Act::Data(OnData::DeleteTerm), 2, 0..=0, &[Single]),
    (Act::Data(OnData::FlushAll), 2, 0..=0, &[Single]),
    (Act::Partition, 3, 500..=9000, REPLICATED),
    (Act::Lag, 3, 200..=4000, REPLICATED),
    (Act::PlannedFailover, 2, 0..=0, REPLICATED),
    (Act::MoveSlot, 2, 0..=0, &[Cluster]),
    (Act::HalfMoveSlot, 2, 100..=5000, &[Cluster]),
    (Act::Blackout, 2, 2500..=5000, ALL),
    (Act::Deploy, 1, 500..=4000, ALL),
    (Act::FailWork, 2, 100..=4000, ALL),
    (Act::HangWork, 2, 100..=5000, ALL),
];

/// Draws the rounds of a run. The same seed gives the same faults.
pub(super) fn draw(topology: Topology, seed: u64, mut left: Duration) -> Vec<Round> {
    let (mut dice, mut rounds) = (StdRng::seed_from_u64(seed), Vec::new());
    while !left.is_zero() {
        let may_erase = (rounds.len() + 1) % ERASING_EVERY == 0;
        let mut round = draw_round(topology, dice.random(), left.min(ROUND), may_erase);
        // Strict mode refuses any replica of a single server.
        if topology != Single && rounds.len() % 2 == 0 {
            begin_with_extra_replica(&mut round, &mut dice);
        } else if topology == Sentinel {
            begin_with_stale_primary(&mut round, &mut dice);
        }
        rounds.push(round);
        left = left.saturating_sub(ROUND);
    }
    rounds
}

/// Neither strict mode nor a durable dispatch covers every failover beside an extra replica. So it joins healthy servers,
/// whose own faults begin once it has left, while strict mode still counts it.
fn begin_with_extra_replica(round: &mut Round, dice: &mut StdRng) {
    let lasts = dice.random_range(2000..=6000) * MS;
    round.faults.retain(|fault| fault.act.affects_only_instances() || fault.at > lasts + 500 * MS);
    round.faults.insert(0, Fault { at: Duration::ZERO, lasts, act: Act::ExtraReplica, seed: dice.random() });
}

/// An instance can reject a stale Sentinel only if it has heard both of the others. So the servers have no other fault
/// meanwhile, and instances are either restarted or disturbed, but not both.
fn begin_with_stale_primary(round: &mut Round, dice: &mut StdRng) {
    let lasts = dice.random_range(6000..=12_000) * MS;
    let has_restarts: bool = dice.random();
    let may_overlap = |act: Act| act.affects_only_instances() && act.starts_instances() == has_restarts;
    // The margin is for starting the two servers on a busy machine.
    round.faults.retain(|fault| may_overlap(fault.act) || fault.at > lasts + 2000 * MS);
    round.faults.insert(0, Fault { at: Duration::ZERO, lasts, act: Act::StalePrimary, seed: dice.random() });
}

fn draw_round(topology: Topology, seed: u64, length: Duration, may_erase: bool) -> Round {
    let mut dice = StdRng::seed_from_u64(seed);
    // Each round leaves some kinds out, so that one fault does not always hide or repair the damage of another.
    let kinds = Vec::from_iter(KINDS.iter().filter(|(act, .., topologies)| {
        topologies.contains(&topology) && if act.erases_data() { may_erase } else { dice.random_bool(0.7) }
    }));
    let (mut faults, mut at) = (Vec::new(), Duration::ZERO);
    // Dense faults overlap more, and sparse ones strike a system that is at work.
    let longest_pause: u32 = dice.random_range(1200..=3000);
    while at < length {
        let (act, _, lasts, _) = kinds.choose_weighted(&mut dice, |kind| kind.1).expect("some kind is left");
        faults.push(Fault {
            at,
            lasts: dice.random_range(lasts.clone()) * MS,
            act: *act,
            seed: dice.random(),
        });
        at += dice.random_range(20..=longest_pause) * MS;
    }
    Round { length, faults, seed }
}

#[test]
fn a_seed_draws_the_same_faults_again_and_another_one_draws_others() {
    let rounds = draw(Cluster, 7, ROUND);
    assert_eq!(rounds, draw(Cluster, 7, ROUND));
    assert_ne!(rounds, draw(Cluster, 8, ROUND));
    assert!(draw(Cluster, 7, ROUND * 2).starts_with(&rounds), "a longer run begins like a shorter one");
}

#[test]
fn every_kind_is_drawn_and_most_rounds_erase_no_data() {
    for topology in ALL {
        let rounds = draw(*topology, 1, ROUND * 20);
        for (act, .., topologies) in KINDS {
            let is_drawn = rounds.iter().flat_map(|round| &round.faults).any(|fault| fault.act == *act);
            assert_eq!(is_drawn, topologies.contains(topology), "{act:?} on {topology:?}");
        }
        assert!(
            rounds.iter().filter(|round| round.faults.iter().any(|it| it.act.erases_data())).count() <= 5
        );
    }
}
