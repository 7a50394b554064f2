//! Generated lives of each kind of work, in virtual time.
//!
//! Their judges know only what was done, and when. Work that has stopped must be reported within its bound and stay reported,
//! and a healthy life is never critical.

mod job;
mod scheduled;
mod services;
mod task_names;
mod workers;

use std::ops::Range;
use std::time::Duration;

use proptest::test_runner::RngSeed;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::monitor::{GroupSnapshot, Snapshot};
use crate::runner::Problem;
use crate::runner::diagnosis::outcomes::STUCK_AFTER;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("there are choices")
}

/// The same ones in each quick run, and new ones in the long run.
fn seeds() -> Range<u64> {
    let config = servers::cases(2);
    let first = if let RngSeed::Fixed(seed) = config.rng_seed { seed } else { rand::random::<u32>().into() };
    first..first + u64::from(config.cases)
}

fn search(mut seeds: Range<u64>, live: impl Fn(u64) -> Result<(), String>) -> Result<(), String> {
    seeds.try_for_each(|seed| live(seed).map_err(|verdict| format!("seed {seed}: {verdict}")))
}

fn problems_of(group: GroupSnapshot) -> Vec<Problem> {
    Snapshot { groups: vec![group], server: Ok(Vec::new()), stuck_after: STUCK_AFTER }.problems()
}
