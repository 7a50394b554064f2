//! Whether taskrunner reaches a high rate limit, and keeps to it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use taskrunner::runner::{Client, Context, Task, TaskRunner};
use harness::bench::report::{self, Goal, median, percentile};
use harness::Server;
use peers::ledger::Ledger;

use crate::link::start_proxy;
use crate::trial::{Scenario, wait_for};

const RATE: u32 = 20_000;
/// The default for this rate.
const BURST: usize = 2000;
const TASKS: usize = 60_000;
const LEAST_SHARE: f64 = 0.95;

pub fn scenarios() -> Vec<Scenario> {
    let scenario =
        |name, round_trip_ms| Scenario { name, workers: 10, padding: 0, round_trip_ms, work: None };
    vec![scenario("rate limit, loopback", None), scenario("rate limit, 1 ms away", Some(1))]
}

/// Prints a table. A trial must far outlast the burst, so it is never shortened.
pub fn measure(scenarios: &[Scenario], rounds: usize, _scale: f64) -> Result<()> {
    report::header(&["a limit of 20,000 a second", "starts/s after the burst", "most starts above the rate"]);
    for &scenario in scenarios {
        let (rates, excesses): (Vec<_>, Vec<_>) =
            (0..rounds).map(|_| trial(scenario)).collect::<Result<_>>()?;
        let (rate, excess) = (median(&rates), percentile(&excesses, 100));
        let rate = Goal::AtLeast(LEAST_SHARE * f64::from(RATE)).cell(rate);
        // A pause of the workers bunches up starts that were admitted in time, so an excess does not prove a fault.
        let excess = format!("{excess:.0}{}", Goal::AtMost(BURST as f64).mark(excess));
        report::row(&scenario.to_string(), [rate, excess]);
    }
    Ok(())
}

/// Returns the rate, and the most starts by which any period exceeds the limit.
fn trial(scenario: Scenario) -> Result<(f64, f64)> {
    let server = Server::start();
    let proxy = scenario.round_trip_ms.map(|ms| start_proxy(&server, ms)).transpose()?;
    let port = proxy.as_ref().map_or(server.port(), |proxy| proxy.address.port());
    let url = format!("redis://127.0.0.1:{port}?ephemeral=true");
    let task = Task::<usize>::new("record").rate_limit(RATE, Duration::from_secs(1));
    let client = Client::builder(&url, "peers").connect()?;
    task.dispatch_many(&client, 0..TASKS).into_iter().try_for_each(|sent| sent.map(drop))?;

    let ledger = Arc::new(Ledger::new(TASKS, 0));
    let recorded = Arc::clone(&ledger);
    let record = move |_: &Context, id| {
        recorded.record(id, "");
        Ok::<(), Infallible>(())
    };
    let runner = TaskRunner::builder(&url, "peers")
        .workers(scenario.workers.try_into()?)
        .task(&task, record)
        .start()?;
    let mut starts =
        (0..TASKS).map(|id| wait_for("a start", || ledger.start_of(id))).collect::<Result<Vec<_>>>()?;
    runner.stop(Duration::from_secs(10))?;
    ledger.verify()?;

    starts.sort();
    // A bucket that each start fills and that empties at the rate: its highest level is the excess of the worst period.
    let (mut level, mut excess) = (1.0_f64, 1.0_f64);
    for pair in starts.windows(2) {
        level = (level - (pair[1] - pair[0]).as_secs_f64() * f64::from(RATE)).max(0.0) + 1.0;
        excess = excess.max(level);
    }
    Ok(((TASKS - 1 - BURST) as f64 / (starts[TASKS - 1] - starts[BURST]).as_secs_f64(), excess))
}
