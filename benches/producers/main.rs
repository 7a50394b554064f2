//! Single dispatches from one thread and from 64, with default options, beside those of an earlier commit.
//!
//! `cargo bench --bench producers -- COMMIT` takes about five minutes after the builds, and needs the git history. The goals
//! are for fc26c929. `-- --quick` has one pair of trials for each row.

#![allow(clippy::print_stdout, reason = "a benchmark prints what it has measured")]

mod trial;

use std::env;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use harness::bench::report::{self, Goal, median, number};
use harness::bench::{proxy, release};
use harness::{Replicas, Sentinels, Server};

struct Comparison<'a> {
    /// The trial, as built against an earlier commit.
    earlier: &'a Path,
    kind: &'a str,
}

fn main() -> ExitCode {
    let commit = match &report::own_arguments()[..] {
        [first, ..] if first == "trial" => {
            trial::run();
            return ExitCode::SUCCESS;
        }
        [commit] if !commit.starts_with('-') => commit.clone(),
        _ => report::exit_with_usage("COMMIT"),
    };
    let earlier = release::build(&commit, "benches/producers/standalone.rs");
    let comparison = Comparison { earlier: &earlier, kind: "plain" };
    let (unchanged, ms) = (Some(Goal::AtLeast(0.97)), Duration::from_millis);

    let server = Server::start();
    report::setup(&server);
    report::header(&["dispatches/s", "this build", &commit, "ratio (lowest to highest)"]);
    comparison.row("1 thread, no replica", &server, &server.url(), 1, unchanged);
    let distant = proxy::start(&server, ms(1) / 2);
    let url = format!("redis://{}", distant.address);
    comparison.row("64 threads, Redis 1 ms away", &server, &url, 64, Some(Goal::AtLeast(2.0)));

    let (keyed, goal) = (Comparison { kind: "keyed", ..comparison }, Some(Goal::AtLeast(0.8)));
    keyed.row("1 thread, idempotency keys", &server, &server.plain_url(), 1, goal);
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    keyed.row("1 thread, idempotency keys under volatile-lru", &server, &server.plain_url(), 1, goal);

    let servers = Replicas::start(1);
    let (primary, url) = (&servers.master, servers.master.url());
    comparison.row("1 thread, a near replica", primary, &url, 1, unchanged);
    servers.lag(0, ms(20));
    comparison.row("64 threads, a replica 20 ms away", primary, &url, 64, Some(Goal::AtLeast(4.0)));
    drop(servers);

    let servers = Sentinels::with_replicas(3, 1);
    comparison.row(
        "1 thread, a near replica under Sentinel",
        servers.server(0),
        &servers.url(),
        1,
        unchanged,
    );
    report::verdict()
}

impl Comparison<'_> {
    /// Prints the medians of alternating pairs.
    fn row(&self, label: &str, primary: &Server, url: &str, threads: u32, goal: Option<Goal>) {
        let own = env::current_exe().expect("its own path");
        let rate = |program: &Path| {
            primary.command(&["FLUSHALL"]);
            let mut trial = Command::new(program);
            let output =
                trial.args(["trial", url, &threads.to_string(), self.kind]).stderr(Stdio::inherit()).output();
            let output = output.expect("the trial starts");
            String::from_utf8_lossy(&output.stdout).trim().parse::<f64>().expect("the trial succeeds")
        };

        let (mut new, mut old) = (Vec::new(), Vec::new());
        for round in 0..if report::is_quick() { 1 } else { 15 } {
            let mut pair = [(&*own, &mut new), (self.earlier, &mut old)];
            pair.rotate_left(round % 2);
            for (program, rates) in pair {
                rates.push(rate(program));
            }
        }
        let ratios = Vec::from_iter(new.iter().zip(&old).map(|(new, old)| new / old));
        report::row(label, [number(median(&new)), number(median(&old)), report::ratio_cell(&ratios, goal)]);
    }
}
