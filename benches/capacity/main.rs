//! How well `autoscale` follows a load, and how true the predicted wait is.
//!
//! `cargo bench --bench capacity` takes about ten minutes. `-- --quick` leaves out the pools to compare with.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod predictions;
mod scaling;

use std::process::ExitCode;

use harness::Server;
use harness::bench::report;

fn main() -> anyhow::Result<ExitCode> {
    report::refuse_own_arguments();
    report::setup(&Server::start());
    predictions::print()?;
    scaling::print_rate_limit()?;
    scaling::print_flood()?;
    scaling::print_loads()?;
    Ok(report::verdict())
}
