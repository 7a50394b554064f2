//! Tasks of 1 ms, which only taskrunner can run: whether the queue or the machine limits their rate.
//!
//! The cores that the ideal rate needs are those in use, divided by the share of that rate. If the machine has fewer, it is
//! the limit.
//!
//! Each sleep costs the kernel a timer and two thread switches. So the table also has plain threads that only sleep, without
//! any queue, Redis or proxy.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::bench::report::{self, Goal, median, number};
use peers::ledger::Work;

use crate::cpu::{CpuMeter, cores};
use crate::queues::CONTENDERS;
use crate::trial::{self, Scenario};
use crate::work::{LEAST_SHARE, backlog};

const WORK: Work = |_| Duration::from_millis(1);
/// A row has a goal only if the machine has a core for this many workers. Each task takes up to 35 µs of CPU time in all.
const WORKERS_PER_CORE: f64 = 25.0;

pub fn scenarios() -> Vec<Scenario> {
    let scenario = |name, padding, workers| Scenario {
        name,
        workers,
        padding,
        round_trip_ms: Some(1),
        work: Some(WORK),
    };
    vec![
        scenario("tasks of 1 ms, 1 kB", 1000, 10),
        scenario("tasks of 1 ms, 1 kB", 1000, 100),
        scenario("tasks of 1 ms, small", 0, 100),
    ]
}

/// Prints a table.
pub fn measure(scenarios: &[Scenario], rounds: usize, scale: f64) -> Result<()> {
    report::header(&[
        "taskrunner alone",
        "tasks/s",
        "share of the ideal, %",
        "cores that the ideal needs",
        "of them for Redis",
        "for sleeping alone",
    ]);
    for &scenario in scenarios {
        let workers = scenario.workers;
        let mut trials = Vec::new();
        for _ in 0..rounds {
            let figures = trial::run(CONTENDERS[0].1, scenario, backlog(scenario, scale))?;
            let [needed, redis] =
                [figures.cores, figures.redis_cores].map(|cores| cores / figures.busy_share);
            trials.push([figures.drain_rate, figures.busy_share, needed, redis, only_sleep(workers, scale)?]);
        }
        let [rate, share, needed, redis, sleeping] =
            [0, 1, 2, 3, 4].map(|at| median(&Vec::from_iter(trials.iter().map(|it| it[at]))));
        let mut cells = [rate, 100.0 * share, needed, redis, sleeping].map(number);
        if workers as f64 <= WORKERS_PER_CORE * cores()? {
            cells[1] = Goal::AtLeast(100.0 * LEAST_SHARE).cell(100.0 * share);
        }
        report::row(&scenario.to_string(), cells);
    }
    Ok(())
}

/// How many cores this many threads need to sleep again and again.
fn only_sleep(threads: usize, seconds: f64) -> Result<f64> {
    let (cpu, until) = (CpuMeter::start()?, Instant::now() + Duration::from_secs_f64(seconds));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while Instant::now() < until {
                    thread::sleep(WORK(0));
                }
            });
        }
    });
    cpu.busy_cores()
}
