//! A runner with several queues, 1 ms and 20 ms from Redis. It has the default options, and the producers are near Redis.
//!
//! `cargo bench --bench distance` takes about four minutes. `-- COMMIT` also compares the waits of the trickles with
//! that commit's, which needs the git history. `-- --quick` has one pair of trials for each row of rates.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod delayed;
mod follow_ups;
mod ledger;
mod link;
mod stop;
mod trial;
mod trickles;

use std::process::ExitCode;

use harness::Server;
use harness::bench::{release, report};

use link::Distance;

fn main() -> ExitCode {
    let old = match &report::own_arguments()[..] {
        [first, ..] if first == "trial" => {
            trial::run();
            return ExitCode::SUCCESS;
        }
        [] => None,
        [commit] if !commit.starts_with('-') => Some(trickles::Earlier {
            commit: commit.clone(),
            program: release::build(commit, "benches/distance/standalone.rs"),
        }),
        _ => report::exit_with_usage("[COMMIT]"),
    };

    let server = Server::start();
    report::setup(&server);
    let distances = [1, 20].map(|round_trip_ms| Distance::measure(&server, round_trip_ms));
    drop(server);

    trickles::measure(distances, old.as_ref());
    follow_ups::measure(distances);
    delayed::measure(distances);
    stop::measure(distances);
    report::verdict()
}
