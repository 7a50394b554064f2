//! What an election costs and how fast it replaces a leader, beside the last release, etcd and a plain `SET NX PX`
//! polling loop.
//!
//! `cargo bench --bench election` prints the election tables of src/guide/performance.md.
//! `-- --quick` takes only a few samples. Name parts to run only those: `-- shards`. Needs Linux, the git history, and
//! Redis 7.0 or later.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod at_rest;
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

use std::{env, process};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use server::{Admin, Reply, Server};

type Measure = fn(quick: bool);

const PARTS: [(&str, Measure); 5] = [
    ("is_leader", is_leader::measure),
    ("handover", leader_change::measure_handovers),
    ("takeover", leader_change::measure_takeovers),
    ("at_rest", at_rest::measure),
    ("shards", shards::measure),
];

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
    for (name, measure) in PARTS {
        if args.is_empty() || args.contains(&name) {
            measure(quick);
        }
    }
}
