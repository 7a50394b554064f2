//! Generated lives of leader work. Its rule is in the election's scripts, so they need a server.
//!
//! The judge knows only how each term has ended. Every term is short.

use std::time::Duration;

use harness::{CAP, rounds};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use taskrunner::election::{Elector, RedisStore, resign};
use taskrunner::runner::{Monitor, Problem, Severity};

use super::{HOUR, Shop};

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Fails,
    IsStopped,
    /// Its lease expires, and it records nothing.
    Crashes,
    StepsDown,
    Resigns,
}

/// Starts a new instance, and ends its first term.
fn live_one_term(shop: &Shop, store: &RedisStore, group: &str, end: End) {
    // A leader learns of a resignation when it renews.
    let ttl = Duration::from_secs(if end == End::Resigns { 1 } else { 3600 });
    let elector = Elector::builder(store.clone(), group).ttl(ttl).wait(HOUR).start().expect("valid options");
    let leadership = elector.wait_for_leadership(CAP).expect("nobody else is there");
    match end {
        End::Fails => leadership.fail("the database is down"),
        End::IsStopped => {}
        End::Crashes => _ = shop.server.command(&["DEL", elector.key()]),
        End::StepsDown => leadership.step_down(),
        End::Resigns => _ = resign(store, group).expect("the server answers"),
    }
    if !matches!(end, End::IsStopped | End::Crashes) {
        elector.on_demote().recv_timeout(CAP).expect("the term ends");
    }
    elector.stop().expect("a clean stop");
}

/// Between two terms the group has no leader, which is another problem.
fn problems_of(store: &RedisStore, group: &str) -> Vec<Problem> {
    let problems = Monitor::new(store.clone()).snapshot_of(group).expect("a snapshot").problems();
    Vec::from_iter(problems.into_iter().filter(|problem| problem.kind.as_str() == "failing"))
}

#[test]
#[ignore = "slow"]
fn leader_work_whose_terms_keep_ending_early_is_reported_and_work_that_ends_them_on_purpose_is_not() {
    let shop = Shop::new();
    let store = RedisStore::open(&shop.server.url()).expect("a URL");
    let early = [End::Fails, End::IsStopped, End::Crashes];
    let mixes = [&early[..], &early[..1], &early[1..2], &early[2..], &early[1..], &early[..2]];

    for seed in 0..rounds(60, 4) {
        let (mut random, group) = (StdRng::seed_from_u64(seed), format!("life-{seed}"));
        let mut life = Vec::new();
        for _ in 0..3 {
            let ends = mixes[random.random_range(0..mixes.len())];
            for in_a_row in 1..=random.random_range(0..12) {
                life.push(*ends.choose(&mut random).expect("an end"));
                live_one_term(&shop, &store, &group, life[life.len() - 1]);

                // The scripts judge a term when the next one begins.
                let problems = problems_of(&store, &group);
                assert!(in_a_row <= 5 || !problems.is_empty(), "not reported: seed {seed}, {life:?}");
                let is_critical = problems.iter().any(|it| it.severity == Severity::Critical);
                assert!(!is_critical || life.contains(&End::Fails), "critical: seed {seed}, {life:?}");
            }

            life.extend([
                *[End::StepsDown, End::Resigns].choose(&mut random).expect("an end"),
                End::StepsDown,
            ]);
            for end in &life[life.len() - 2..] {
                live_one_term(&shop, &store, &group, *end);
            }
            assert_eq!(problems_of(&store, &group), [], "seed {seed}, {life:?}");
            life.clear();
        }
    }
}
