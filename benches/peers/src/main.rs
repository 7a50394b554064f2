//! Compares taskrunner's queue with ChasquiMQ and BullMQ for Rust.
//!
//! `cargo run --release --manifest-path benches/peers/Cargo.toml` prints the comparison tables of
//! benches/README.md and src/guide/performance.md.
//! The goals are in `goals.rs`, `work.rs`, `short.rs`, `producers.rs` and `rate_limit.rs`. `-- --quick` runs one
//! tiny round. `REDIS_SERVER` must name Redis 8.6 or later, which ChasquiMQ needs.
//!
//! `ROUNDS` sets the number of rounds, for a result that five do not settle.
//!
//! To measure only some rows, give the beginning of their names: `-- 'tasks of 2 ms, 100'`. An unknown name lists them all.

mod cpu;
mod empty;
mod filter;
mod goals;
mod link;
mod producers;
mod queues;
mod rate_limit;
mod short;
mod tables;
mod trial;
mod trickles;
mod work;

use std::env;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use harness::bench::report;
use harness::Server;
use trial::Scenario;

const DEFAULT_ROUNDS: usize = 5;

/// Rows that are measured in the same way.
struct Section {
    rows: Vec<Scenario>,
    /// Measures and prints. `scale` multiplies the length of each trial.
    measure: fn(rows: &[Scenario], rounds: usize, scale: f64) -> Result<()>,
}

fn main() -> Result<ExitCode> {
    let sections = [
        Section { rows: empty::scenarios(), measure: empty::measure },
        Section { rows: work::scenarios(), measure: work::measure },
        Section { rows: trickles::scenarios(), measure: trickles::measure },
        Section { rows: short::scenarios(), measure: short::measure },
        Section { rows: producers::scenarios(), measure: producers::measure },
        Section { rows: rate_limit::scenarios(), measure: rate_limit::measure },
    ];
    let rows = sections.iter().flat_map(|section| &section.rows);
    filter::refuse_unknown(&Vec::from_iter(rows.map(Scenario::to_string)));

    let server = Server::start();
    check_version(&server)?;
    report::setup(&server);
    drop(server);

    let (rounds, scale) = if report::is_quick() { (1, 0.1) } else { (rounds()?, 1.0) };
    for Section { mut rows, measure } in sections {
        rows.retain(|row| filter::includes(&row.to_string()));
        if !rows.is_empty() {
            measure(&rows, rounds, scale)?;
        }
    }
    Ok(report::verdict())
}

fn rounds() -> Result<usize> {
    let Ok(rounds) = env::var("ROUNDS") else { return Ok(DEFAULT_ROUNDS) };
    Ok(rounds.parse::<NonZeroUsize>().context("ROUNDS must be a number above 0")?.get())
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
