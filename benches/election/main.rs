//! What an election costs and how fast it replaces a leader, beside the last release, etcd and a plain `SET NX PX`
//! polling loop.
//!
//! `cargo bench --bench election` prints the election tables of src/guide/performance.md, and fails if a part misses its bound.
//! `-- --quick` takes only a few samples. Name parts to run only those: `-- shards`. Needs Linux, the git history, and
//! Redis 7.0 or later.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod at_rest;
mod attempt;
mod candidate;
mod elector;
mod etcd;
#[allow(dead_code, reason = "only the lease commands are needed")]
#[path = "../../tests/support/go.rs"]
mod go;
mod group;
mod is_leader;
mod leader_change;
#[path = "../support/release.rs"]
mod release;
#[path = "../support/report.rs"]
mod report;
#[path = "../../tests/support/server.rs"]
mod server;
mod shards;

use std::sync::Mutex;
use std::{env, process};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use server::{Admin, Reply, Server};

type Measure = fn(quick: bool);

const PARTS: [(&str, Measure); 6] = [
    ("is_leader", is_leader::measure),
    ("handover", leader_change::measure_handovers),
    ("takeover", leader_change::measure_takeovers),
    ("at_rest", at_rest::measure),
    ("attempt", attempt::measure),
    ("shards", shards::measure),
];

static MISSES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Makes a full run fail at its end if this figure is above its bound.
fn check_bound(what: &str, figure: f64, bound: f64) {
    if figure > bound {
        MISSES
            .lock()
            .expect("no part has failed")
            .push(format!("{what}: {figure:.3}, but the bound is {bound}"));
    }
}

fn main() {
    let args: Vec<_> = env::args().skip(1).collect();
    let mut args: Vec<_> = args.iter().map(String::as_str).collect();
    match args[..] {
        [candidate::FLAG, kind, port, group] => {
            return candidate::run(kind, port.parse().expect("a port"), group);
        }
        [shards::FLAG, mode, url, count] => {
            return shards::run_instance(mode, url, count.parse().expect("a count"));
        }
        _ => {}
    }
    let quick = args.contains(&"--quick");
    // `cargo bench` passes `--bench`.
    args.retain(|arg| !["--quick", "--bench"].contains(arg));
    let names = PARTS.map(|(name, _)| name);
    if let Some(unknown) = args.iter().find(|arg| !names.contains(arg)) {
        eprintln!("unknown argument {unknown:?}; use --quick, or any of {}", names.join(", "));
        process::exit(2);
    }
    // One pipe per candidate exceeds the usual soft limit of 1,024 open files.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("a soft limit can be raised");

    // The build must not run beside a measurement.
    candidate::Kind::Released.program();
    report::setup(&Server::start());
    let chosen = PARTS.into_iter().filter(|(name, _)| args.is_empty() || args.contains(name));
    chosen.for_each(|(_, measure)| measure(quick));
    let misses = MISSES.lock().expect("no part has failed");
    if !quick && !misses.is_empty() {
        eprintln!("out of bounds:\n{}", misses.join("\n"));
        process::exit(1);
    }
}
