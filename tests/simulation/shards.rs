//! Sharded groups: the real balancers and machines in virtual time. Every world checks that no shard is held twice,
//! and that none stays free.

mod fleet;
mod liveness;

use std::time::Duration;

use super::chance::Seed;
use super::{number, seed};
use crate::election::model::Hold;
use fleet::{Fleet, MS, TTL};

fn balanced(seed: u64) -> Fleet {
    let mut fleet = Fleet::new(seed);
    (0..5).for_each(|_| _ = fleet.start(0..100, None));
    fleet.run(2 * TTL);
    assert_eq!(fleet.shares(), [20; 5]);
    fleet
}

#[test]
fn a_joiner_takes_only_the_surplus_and_a_killed_instance_is_replaced_within_the_ttl() {
    for seed in 0..10 {
        let mut fleet = balanced(seed);
        let terms = fleet.terms;
        fleet.start(0..100, None);
        fleet.run(TTL);
        assert_eq!(fleet.terms, terms, "it must be up for a ttl first");
        fleet.run(TTL);
        assert_eq!((fleet.shares(), fleet.terms - terms), (vec![16, 16, 17, 17, 17, 17], 16));

        fleet.run(TTL / 20 * seed as u32);
        let (terms, lost) = (fleet.terms, fleet.held(2));
        fleet.kill(2);
        fleet.run(TTL + 50 * MS);
        assert_eq!((fleet.shares(), fleet.terms - terms), (vec![20; 5], lost));
    }
}

/// `SIMULATED_LEASES` scales the search.
#[test]
fn no_shard_stays_free_through_simultaneous_starts_scale_ins_and_changed_names() {
    let mut random = Seed::new(seed("shard liveness"));
    let worlds = number("SIMULATED_LEASES").map_or(3, |leases| leases / 30_000);
    let mut longest = Duration::ZERO;
    for _ in 0..worlds {
        let mut fleet = Fleet::new(random.next());
        fleet.lease_delay = (30 * MS).mul_f64(random.share());
        let mut live = Vec::new();
        for _ in 0..5 {
            live.push(fleet.start(0..100, None));
            fleet.run((2 * MS).mul_f64(random.share()));
        }
        fleet.run(2 * TTL);
        for _ in 0..12 {
            let at = random.below(live.len() as u64) as usize;
            match random.below(5) {
                0 | 1 if live.len() > 1 => fleet.stop(live.remove(at)),
                2 => fleet.set_candidate(live[at], random.below(2) == 0),
                3 => (0..50).for_each(|name| fleet.remove(live[at], name)),
                _ => live.push(fleet.start(0..100, None)),
            }
            // Changes often overlap.
            fleet.run(TTL.mul_f64(random.share().powi(6)));
        }
        fleet.run(TTL);
        longest = longest.max(fleet.liveness.longest);
    }
    println!("shard liveness: {worlds} worlds, free for at most {longest:?}");
}

#[test]
fn a_crash_looping_instance_moves_no_shard() {
    let mut fleet = balanced(1);
    let terms = fleet.terms;
    for tenths in 1..10 {
        let looping = fleet.start(0..100, None);
        fleet.run(TTL / 10 * tenths);
        fleet.kill(looping);
    }
    fleet.run(2 * TTL);
    assert_eq!((fleet.shares(), fleet.terms), (vec![20; 5], terms));
}

#[test]
fn at_rest_only_holders_send_lease_commands_and_no_names_are_sent() {
    let mut fleet = balanced(2);
    (fleet.lease_commands, fleet.heartbeats, fleet.texts) = (0, 0, 0);
    fleet.run(10 * TTL);
    assert!((1900..=2000).contains(&fleet.lease_commands), "{}", fleet.lease_commands);
    assert!((195..=205).contains(&fleet.heartbeats), "{}", fleet.heartbeats);
    assert_eq!(fleet.texts, 0);
}

#[test]
fn a_shard_that_its_assignee_cannot_acquire_opens_to_the_others_after_a_ttl() {
    let mut fleet = Fleet::new(3);
    let stuck = fleet.start(0..1, None);
    fleet.instances[stuck].leases_cut_until = Duration::MAX;
    fleet.run(50 * MS);
    let healthy = fleet.start(0..1, None);
    fleet.run(TTL);
    assert_eq!(fleet.held(healthy), 0);
    fleet.run(50 * MS);
    assert_eq!(fleet.held(healthy), 1);
}

#[test]
fn an_instance_that_cannot_acquire_is_offered_surplus_less_and_less_often() {
    let mut fleet = Fleet::new(4);
    let healthy = fleet.start(0..4, None);
    fleet.run(TTL);
    let stuck = fleet.start(0..4, None);
    fleet.instances[stuck].leases_cut_until = fleet.now + 100 * TTL;
    let gaps = (0..100).filter(|_| {
        fleet.run(TTL);
        fleet.held(healthy) < 4
    });
    let gaps = gaps.count();
    assert!((1..=8).contains(&gaps), "shards were free for {gaps} of 100 ttls");
    fleet.run(64 * TTL);
    assert_eq!(fleet.shares(), [2, 2]);
}

#[test]
fn a_shard_whose_work_always_fails_neither_prevents_rebalancing_nor_keeps_others_moving() {
    for seed in 0..5 {
        let mut fleet = Fleet::new(seed);
        fleet.failing.insert("7", MS);
        (0..3).for_each(|_| _ = fleet.start(0..22 + seed, None));
        fleet.run(3 * TTL);
        fleet.start(0..22 + seed, None);
        // Each retry of the failing shard can move a healthy one, until the shares allow for it.
        fleet.run(8 * TTL);
        // The failing shard can be one of the five.
        assert!(fleet.shares()[0] >= 4, "{:?}", fleet.shares());
        let terms = fleet.terms;
        fleet.run(10 * TTL);
        assert_eq!(fleet.terms, terms, "seed {seed}");
    }
}

#[test]
fn shards_that_fail_out_of_phase_neither_prevent_rebalancing_nor_keep_others_moving() {
    for seed in 0..3 {
        let mut fleet = Fleet::new(seed);
        fleet
            .failing
            .extend(["1", "2", "3", "4", "5"].into_iter().zip([50, 300, 700, 1100, 1600].map(|it| it * MS)));
        for _ in 0..3 {
            fleet.start(0..65, None);
            fleet.run(6 * TTL);
        }
        assert!(fleet.shares()[0] >= 16, "seed {seed}: {:?}", fleet.shares());
        let terms = fleet.terms;
        fleet.run(10 * TTL);
        assert_eq!(fleet.terms, terms, "seed {seed}");
    }
}

#[test]
fn an_instance_whose_work_fails_is_reported_and_offered_shards_ever_more_rarely() {
    for (max, fails_after, spared) in
        [(None, MS, 0..0), (Some(2), MS, 0..0), (None, 3 * TTL, 0..0), (None, MS, 19..20)]
    {
        let mut fleet = Fleet::new(5);
        fleet.start(0..20, None);
        fleet.run(TTL);
        let broken = fleet.start(0..20, max);
        (fleet.broken, fleet.spared) = (Some((broken..broken + 1, fails_after)), spared);
        let mut offers = Vec::new();
        for ttls in 0..100 {
            let terms = fleet.terms;
            fleet.run(TTL);
            offers.extend((fleet.terms > terms + 1).then_some(ttls));
        }
        let pauses: Vec<_> = offers.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(
            (3..=5).contains(&pauses.len()) && pauses.is_sorted_by(|a, b| a < b),
            "{max:?} {fails_after:?}: {offers:?}"
        );
        assert_eq!(fleet.reported(), [broken]);

        fleet.broken = None;
        fleet.run(70 * TTL);
        assert_eq!((fleet.held(broken), fleet.reported()), (max.unwrap_or(10), vec![]));
    }
}

#[test]
fn a_reported_instance_recovers_as_soon_as_it_runs_a_shard_for_a_ttl() {
    let mut fleet = Fleet::new(7);
    let (healthy, broken) = (fleet.start(0..10, None), fleet.start(0..10, None));
    fleet.broken = Some((broken..broken + 1, MS));
    fleet.run(25 * TTL);
    assert_eq!(fleet.reported(), [broken]);
    fleet.broken = None;
    fleet.stop(healthy);
    fleet.run(2 * TTL);
    assert_eq!((fleet.shares(), fleet.reported()), (vec![10], vec![]));
}

#[test]
fn outages_that_hit_every_instance_report_none_and_the_shards_are_shared_again_soon() {
    let names = ["0", "1", "2", "3", "4", "5", "6", "7", "8"];
    for (seed, lasts, pause) in [(0, 30, 4), (1, 3, 7), (2, 3, 7), (3, 1, 4), (4, 0, 6)] {
        let mut fleet = Fleet::new(seed);
        fleet.hold = Hold::LeaderWork;
        (0..3).for_each(|_| _ = fleet.start(0..9, None));
        fleet.run(2 * TTL);
        for _ in 0..if lasts < 30 { 6 } else { 1 } {
            fleet.fail_all_work(TTL / 10);
            fleet.failing.extend(names.map(|name| (name, 10 * MS)));
            for ttls in 0..lasts + pause {
                if ttls == lasts {
                    fleet.failing.clear();
                }
                fleet.run(TTL);
                assert_eq!(fleet.reported(), [0; 0], "seed {seed} at {:?}", fleet.now);
            }
        }
        fleet.run(2 * TTL);
        assert_eq!(fleet.shares(), [3; 3], "seed {seed}");
    }
}

#[test]
fn an_instance_is_no_longer_reported_once_the_work_fails_on_the_others_too() {
    let mut fleet = Fleet::new(10);
    fleet.hold = Hold::LeaderWork;
    (0..2).for_each(|_| _ = fleet.start(0..6, None));
    fleet.broken = Some((1..2, MS));
    fleet.run(20 * TTL);
    assert_eq!(fleet.reported(), [1]);
    fleet.broken = Some((0..2, MS));
    fleet.fail_all_work(MS);
    fleet.run(TTL);
    assert_eq!(fleet.reported(), [0; 0]);
}

#[test]
fn two_instances_whose_work_fails_are_both_reported() {
    let mut fleet = Fleet::new(9);
    (0..3).for_each(|_| _ = fleet.start(0..12, None));
    fleet.broken = Some((1..3, MS));
    fleet.run(20 * TTL);
    assert_eq!(fleet.reported(), [1, 2]);
}

#[test]
fn a_shard_that_nobody_can_acquire_does_not_prevent_rebalancing() {
    let mut fleet = Fleet::new(6);
    fleet.unacquirable = Some("7");
    for _ in 0..2 {
        fleet.start(0..21, None);
        fleet.run(5 * TTL);
    }
    // It counts towards one of the shares.
    assert!(matches!(fleet.shares()[..], [10, 10] | [9, 11]), "{:?}", fleet.shares());
}

/// `SIMULATED_LEASES` scales the search.
#[test]
fn no_shard_is_held_twice_and_the_group_comes_to_rest_after_any_faults() {
    let mut random = Seed::new(seed("shards"));
    let (mut worlds, mut terms) = (0, 0);
    while terms < number("SIMULATED_LEASES").map_or(1_000, |leases| leases / 100) {
        let mut fleet = Fleet::new(random.next());
        // In a mixed world, instances differ in their names and limits.
        let is_mixed = worlds % 2 == 1;
        let start = |fleet: &mut Fleet, random: &mut Seed| match is_mixed {
            true => {
                fleet.start(random.below(6)..6 + random.below(7), *random.pick(&[None, Some(1), Some(3)]))
            }
            false => fleet.start(0..12, None),
        };
        (0..3).for_each(|_| _ = start(&mut fleet, &mut random));
        for _ in 0..30 {
            let who = random.below(fleet.instances.len() as u64) as usize;
            let until = fleet.now + TTL.mul_f64(2.0 * random.share());
            let name = random.below(12);
            match random.below(11) {
                0 => fleet.kill(who),
                1 => _ = start(&mut fleet, &mut random),
                2 => fleet.instances[who].frozen_until = until,
                3 => fleet.instances[who].leases_cut_until = until,
                4 => fleet.instances[who].membership_cut_until = until,
                5 => fleet.instances[who].slow_until = until,
                6 => fleet.lose_membership(),
                7 => fleet.set_candidate(who, false),
                8 => fleet.set_candidate(who, true),
                _ => {
                    fleet.remove(who, name);
                    fleet.run(MS * random.below(200) as u32);
                    fleet.add(who, name);
                }
            }
            fleet.run(TTL.mul_f64(random.share() * random.share()));
        }
        fleet.start(0..12, None);
        (0..fleet.instances.len()).for_each(|who| fleet.set_candidate(who, true));
        // Long enough for a probation to end.
        fleet.run(20 * TTL);
        let (shares, at_rest) = (fleet.shares(), fleet.terms);
        assert_eq!(shares.iter().sum::<usize>(), 12, "world {worlds}: {shares:?}");
        assert!(is_mixed || shares[shares.len() - 1] - shares[0] <= 1, "world {worlds}: {shares:?}");
        fleet.run(3 * TTL);
        assert_eq!(fleet.terms, at_rest, "world {worlds}: shards keep moving");
        (worlds, terms) = (worlds + 1, terms + at_rest as u64);
    }
    println!("shards: {worlds} worlds, {terms} terms");
}

#[test]
fn an_instance_gets_no_healthy_shards_in_place_of_those_that_it_avoids() {
    let mut fleet = Fleet::new(1);
    let broken = fleet.start(0..2, None);
    fleet.run(TTL);
    for _ in 0..2 {
        fleet.start(0..6, None);
    }
    fleet.run(3 * TTL);
    (2..6).for_each(|name| fleet.add(broken, name));
    for (is_avoided, shares) in [(true, [0, 3, 3]), (false, [2, 2, 2])] {
        for name in ["0", "1"] {
            fleet.command(broken, move |it| it.set_last_resort(name, is_avoided));
        }
        fleet.run(10 * TTL);
        assert_eq!(fleet.shares(), shares);
    }
}

#[test]
fn a_shard_that_every_instance_avoids_is_held_and_does_not_stop_rebalancing() {
    let mut fleet = Fleet::new(1);
    for _ in 0..2 {
        let who = fleet.start(0..9, None);
        fleet.command(who, |it| it.set_last_resort("0", true));
        fleet.run(10 * TTL);
    }
    assert_eq!(fleet.shares(), [4, 5]);
}
