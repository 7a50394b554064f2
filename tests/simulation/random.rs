//! Searches random worlds for a broken promise. A world that breaks one is reduced to the faults that are needed for it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::chance::{Random, Seed};
use super::checker::Figures;
use super::plan::{Conditions, MS, Plan};
use super::world::{RunResult, run};

/// When to stop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effort {
    pub(super) leases: u64,
    /// Failovers, in the worlds that have them.
    pub(super) failovers: u64,
    pub(super) time: Duration,
}

/// Runs worlds on all processors until `effort` is reached for each kind of conditions, or for `only` one. Returns an error if
/// a promise is broken.
pub(super) fn search(
    seed: u64,
    only: Option<Conditions>,
    effort: Effort,
) -> Result<Vec<(Conditions, Figures)>, String> {
    // Most worlds have only faults that the promises cover.
    let shares = [10, 57, 10, 5, 15, 3];
    let climates = Conditions::ALL.into_iter().zip(shares);
    let wanted = climates.filter(|(conditions, _)| only.is_none_or(|only| only == *conditions));
    let found = wanted.map(|(conditions, share)| {
        let share = if only.is_some() { 100 } else { share };
        let failovers = if conditions == Conditions::Failover { effort.failovers } else { 0 };
        let (leases, time) = (effort.leases * share / 100, effort.time * share as u32 / 100);
        Ok((conditions, search_climate(seed, conditions, Effort { leases, failovers, time })?))
    });
    found.collect()
}

fn search_climate(seed: u64, conditions: Conditions, effort: Effort) -> Result<Figures, String> {
    let (next, enough) = (AtomicU64::new(0), AtomicBool::new(false));
    let total = Mutex::new(Figures::default());
    let broken = Mutex::new(None::<u64>);
    let begun = Instant::now();
    let work = || {
        while !enough.load(Ordering::Relaxed) {
            let world = seed_of(seed, conditions, next.fetch_add(1, Ordering::Relaxed));
            let plan = Plan::draw(world, conditions);
            let result = run(&plan, &mut Random::new(world), false);
            let mut total = total.lock().unwrap_or_else(PoisonError::into_inner);
            total.add(&result.figures);
            if result.broken.is_some() {
                broken.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(world);
            }
            let done = total.leases >= effort.leases
                && total.failovers >= effort.failovers
                && begun.elapsed() >= effort.time;
            if done || result.broken.is_some() {
                enough.store(true, Ordering::Relaxed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let total = total.into_inner().unwrap_or_else(PoisonError::into_inner);
    match broken.into_inner().unwrap_or_else(PoisonError::into_inner) {
        Some(world) => {
            Err(format!("{}\nfound in the world number {}", report(world, conditions), total.worlds))
        }
        None => Ok(total),
    }
}

fn seed_of(seed: u64, conditions: Conditions, world: u64) -> u64 {
    Seed::new(seed.wrapping_add(conditions as u64).wrapping_mul(0x2545_F491_4F6C_DD1D).wrapping_add(world))
        .next()
}

/// Describes the world of this seed, after removing everything that is not needed to break a promise.
pub(super) fn report(seed: u64, conditions: Conditions) -> String {
    let judged = |plan: &Plan| run(plan, &mut Random::new(seed), false);
    let plan = shrunk(Plan::draw(seed, conditions), |plan| judged(plan).broken.is_some());
    let RunResult { broken, trace, .. } = run(&plan, &mut Random::new(seed), true);
    let broken = broken.unwrap_or_else(|| "nothing is broken".to_owned());
    let from = trace.len().saturating_sub(80);
    format!(
        "{broken}\n{plan}\n{}\nto see it again: SIMULATED_WORLD={seed} SIMULATED_CONDITIONS={conditions:?} tests/soak.sh simulation",
        trace[from..].join("\n")
    )
}

/// Removes faults, and shortens the others and the time between them, as long as the world still breaks a promise.
fn shrunk(mut plan: Plan, breaks: impl Fn(&Plan) -> bool) -> Plan {
    loop {
        let faults = 0..plan.faults.len();
        let mut smaller = faults.clone().rev().map(|fault| plan.without(fault)).find(&breaks);
        for change in [Plan::sooner, Plan::halved] {
            smaller = smaller.or_else(|| {
                let changed = faults.clone().map(|fault| change(&plan, fault));
                changed.into_iter().find(|it| it.quiet_at + MS < plan.quiet_at && breaks(it))
            });
        }
        match smaller {
            Some(smaller) => plan = smaller,
            None => return plan,
        }
    }
}
