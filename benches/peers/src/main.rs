//! Compares taskrunner's queue with ChasquiMQ and BullMQ for Rust.
//!
//! `cargo run --release --manifest-path benches/peers/Cargo.toml` prints the comparison tables of
//! src/guide/performance.md. The goals are in `goals.rs`, `work.rs`, `short.rs` and `rate_limit.rs`. `-- --quick` runs one
//! tiny round. `REDIS_SERVER` must name Redis 8.6 or later, which ChasquiMQ needs.

mod cpu;
mod goals;
mod ledger;
#[path = "../../support/proxy.rs"]
mod proxy;
mod queues;
mod rate_limit;
#[path = "../../support/report.rs"]
mod report;
#[path = "../../../tests/support/server.rs"]
mod server;
mod short;
mod tables;
mod trial;
mod work;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use queues::CONTENDERS;
use server::Server;
use trial::{Scenario, Sizes};

/// The machine's speed varies more than the queues differ on empty tasks, so those need more rounds than the other tables.
const EMPTY_TASK_ROUNDS: usize = 9;
const OTHER_ROUNDS: usize = 5;

fn main() -> Result<ExitCode> {
    report::refuse_own_arguments();
    let quick = report::is_quick();
    let server = Server::start();
    check_version(&server)?;
    report::setup(&server);
    let near = proxy::calibrate(&server, Duration::from_millis(1))?;
    let far = proxy::calibrate(&server, Duration::from_millis(5))?;
    drop(server);

    let variants = [
        ("small", 0, None),
        ("1 kB", 1000, None),
        ("1 ms round trip", 0, Some(near)),
        ("5 ms round trip", 0, Some(far)),
    ];
    let scenarios = variants.into_iter().flat_map(|(name, padding, link_delay)| {
        [10, 100].map(|workers| Scenario { name, padding, link_delay, workers, work: None })
    });
    let rounds = if quick { 1 } else { EMPTY_TASK_ROUNDS };
    let scale = if quick { 0.1 } else { 1.0 };
    let (mut results, mut sizes) = (Vec::new(), Vec::new());
    for scenario in scenarios {
        eprintln!("sizing: {scenario}");
        let fitted =
            CONTENDERS.iter().map(|(name, queue)| Sizes::fit(*queue, scenario, scale).context(*name));
        sizes.push(fitted.collect::<Result<Vec<_>>>()?);
        results.push(tables::Results { scenario, trials: Default::default() });
    }
    // A machine's speed drifts, so the rows take turns, like the contenders.
    let mut order = Vec::from_iter(0..CONTENDERS.len());
    for round in 1..=rounds {
        eprintln!("measuring: round {round} of {rounds}");
        for (result, sizes) in results.iter_mut().zip(&sizes) {
            for &index in &order {
                let (name, queue) = CONTENDERS[index];
                result.trials[index].push(trial::run(queue, result.scenario, sizes[index]).context(name)?);
            }
        }
        order.rotate_left(1);
    }
    tables::print(&results);

    let rounds = rounds.min(OTHER_ROUNDS);
    work::measure(rounds, scale, near)?;
    short::measure(rounds, scale, near)?;
    rate_limit::measure(rounds, near)?;
    Ok(report::verdict())
}

fn check_version(server: &Server) -> Result<()> {
    let info = server.command(&["INFO", "server"]);
    let version = report::field(info.text(), "redis_version").context("INFO has no version")?;
    let parts = version.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>()?;
    ensure!(
        parts >= vec![8, 6],
        "ChasquiMQ needs Redis 8.6 or later, not {version}; set REDIS_SERVER to one from `tests/servers.sh --all`"
    );
    Ok(())
}
