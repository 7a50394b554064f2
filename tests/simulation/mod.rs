//! Simulated worlds: the real machine in virtual time, with every fault that the promises cover, and some that they do not.
//!
//! The instances run the crate's own [`Machine`](super::rules::machine::Machine). The servers run the model of the
//! scripts that `MemoryStore` uses, and [`model`] compares that with the scripts on a real server. Clocks, threads, the
//! network and replication are simulated ([`world`]), and each step is checked against the promises ([`checker`]). The faults
//! are drawn from a seed ([`random`]), chosen exhaustively in small worlds ([`explore`]), or listed by hand
//! ([`stories`], [`switchover`]). Bugs that are planted on purpose show that a broken promise is found ([`bugs`]), and
//! [`coverage`] shows that no input is left out.
//!
//! `tests/soak.sh simulation` searches for longer than a plain test does.

#![allow(
    clippy::print_stdout,
    reason = "how much was searched, and from which seed, is a part of the result"
)]

mod bugs;
mod chance;
mod checker;
mod coverage;
mod explore;
mod instance;
mod model;
mod plan;
mod random;
mod replicas;
mod server;
mod shards;
mod stories;
mod succession;
mod switchover;
mod world;

use std::env;
use std::time::{Duration, Instant as Timer};

use explore::{Explored, explore, small_worlds};
use plan::Conditions;
use random::{Effort, report, search};

/// A number from the environment.
fn number(name: &str) -> Option<u64> {
    let value = env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|error| panic!("{name} is {value:?}: {error}")))
}

/// The seed of a run. It is printed, so that the run can be repeated.
fn seed(what: &str) -> u64 {
    let seed = number("SIMULATION_SEED").unwrap_or_else(rand::random);
    println!("{what}: SIMULATION_SEED={seed}");
    seed
}

/// Checks the promises of the machine and the scripts in random worlds. In all of them: at most one leader, no leader without a
/// lease, the right deadline, growing tokens, one leader's work at a time, and a bounded stop. In calm conditions also: fast
/// takeovers, and a stop that releases the lease.
///
/// `SIMULATED_LEASES`, `SIMULATED_FAILOVERS` and `SIMULATION_SECONDS` set how much is searched at least.
/// `SIMULATED_CONDITIONS` selects one kind of worlds. `SIMULATED_WORLD` shows a single world that breaks a promise.
#[test]
fn no_world_breaks_a_promise() {
    let only = env::var("SIMULATED_CONDITIONS").ok().map(|name| {
        let conditions = Conditions::ALL.into_iter().find(|conditions| format!("{conditions:?}") == name);
        conditions.expect("SIMULATED_CONDITIONS names one")
    });
    if let Some(world) = number("SIMULATED_WORLD") {
        panic!("{}", report(world, only.expect("SIMULATED_CONDITIONS is given with SIMULATED_WORLD")));
    }
    let leases = number("SIMULATED_LEASES").unwrap_or(10_000);
    let failovers = number("SIMULATED_FAILOVERS").unwrap_or(0);
    let time = Duration::from_secs(number("SIMULATION_SECONDS").unwrap_or(0));
    let begun = Timer::now();
    let found = search(seed("simulation"), only, Effort { leases, failovers, time })
        .unwrap_or_else(|broken| panic!("{broken}"));
    for (conditions, figures) in &found {
        println!("{conditions:?}: {figures}");
    }
    println!("{} leases in {:.1?}", found.iter().map(|(_, it)| it.leases).sum::<u64>(), begun.elapsed());
}

/// Checks the same promises, without those for calm conditions, in small worlds of two instances with every choice of faults.
///
/// `EXPLORED_CHOICES` is the largest number of chosen faults in one run.
#[test]
fn no_choice_in_a_small_world_breaks_a_promise() {
    let most = number("EXPLORED_CHOICES").unwrap_or(1) as u32;
    let begun = Timer::now();
    let mut total = Explored::default();
    for (story, plan) in small_worlds() {
        let explored = explore(&plan, most).unwrap_or_else(|broken| panic!("{story}: {broken}"));
        assert!(explored.figures.leases > 0, "{story}: nobody has led");
        total.add(&explored);
    }
    println!("small worlds: {total} in {:.1?}, with up to {most} faults on each way", begun.elapsed());
}
