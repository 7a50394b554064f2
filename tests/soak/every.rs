//! `Builder::every` on three instances that are killed and deployed. The judge reads only what the jobs have written.

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

mod billing;
mod fleet;
mod judge;

use std::thread;
use std::time::Duration;

use harness::stalls::{now_us, us};
use harness::{Stalls, rounds};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::fleet::Instances;

const PERIOD: Duration = Duration::from_millis(800);
/// A takeover after a kill in the middle of a run still fits into the period.
const TTL: Duration = Duration::from_millis(400);
/// How long a run takes.
const RUN: Duration = Duration::from_millis(300);

#[test]
fn each_period_has_one_success_through_kills_and_deploys() {
    let count = rounds(300, 18);
    let seed: u64 = rand::random();
    eprintln!("every: seed {seed}");
    let mut dice = StdRng::seed_from_u64(seed);
    let stalls = Stalls::watch();
    let mut instances = Instances::start();

    instances.wait_for_run();
    let first = period_of(now_us()) + 1;
    let periods = first..first + count;
    let (mut kills, mut deploys) = (0, 0);
    while period_of(now_us()) < periods.end {
        // Some periods have no fault.
        thread::sleep(PERIOD + PERIOD / 2);
        let run = instances.wait_for_run();
        // Half of the faults strike a run. The others race with the write of its result, or come between two runs.
        match (kills + deploys) / 2 % 4 {
            0 | 3 => thread::sleep(RUN.mul_f64(dice.random())),
            1 => thread::sleep(RUN + (PERIOD - RUN).mul_f64(dice.random())),
            _ => instances.wait_for_success_after(run.at),
        }
        if kills == deploys {
            instances.kill(run.pid);
            kills += 1;
        } else {
            instances.deploy(run.pid);
            deploys += 1;
        }
    }

    let figures = judge::judge(&instances.stop(), periods, &stalls);
    eprintln!(
        "every: {count} periods of {PERIOD:?}, ttl {TTL:?}, {kills} kills and {deploys} rolling deploys\n{figures}"
    );
    assert!(count < 300 || figures.has_evidence(), "the faults have hit too few runs");
}

/// The number of the period that contains this time, in Unix microseconds. Redis has the same clock.
fn period_of(time: u64) -> u64 {
    time / us(PERIOD)
}
