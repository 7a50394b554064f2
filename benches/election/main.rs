//! What an election costs and how fast it replaces a leader, beside etcd and a plain `SET NX PX` polling loop.
//!
//! `cargo bench --bench election` prints the election tables of src/guide/performance.md and benches/README.md.
//! It needs Linux, and Redis 7.0 or later. `-- --quick` takes only a few samples. Name parts to run only
//! those: `-- shards`. `-- --against COMMIT` also measures that commit's elector, which needs the git history.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod at_rest;
mod attempt;
mod blocking;
mod candidate;
mod checkpoint;
mod elector;
mod etcd;
mod failing_shards;
mod group;
mod is_leader;
mod leader_change;
mod shards;
mod used_server;

use std::process::ExitCode;

use harness::Server;
use harness::bench::report;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

type Measure = fn(quick: bool);

const PARTS: [(&str, Measure); 11] = [
    ("is_leader", is_leader::measure),
    ("handover", leader_change::measure_handovers),
    ("programs", leader_change::measure_programs),
    ("blocking", blocking::measure),
    ("takeover", leader_change::measure_takeovers),
    ("at_rest", at_rest::measure),
    ("attempt", attempt::measure),
    ("used_server", used_server::measure),
    ("checkpoint", checkpoint::measure),
    ("shards", shards::measure),
    ("failing_shards", failing_shards::measure),
];

fn main() -> ExitCode {
    let args = report::own_arguments();
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [candidate::FLAG, kind, port, group] => candidate::run(kind, port.parse().expect("a port"), group),
        [shards::FLAG, mode, url, count] => shards::run_instance(mode, url, count.parse().expect("a count")),
        ref args => return measure(args.to_vec()),
    }
    ExitCode::SUCCESS
}

fn measure(mut args: Vec<&str>) -> ExitCode {
    let against = args.windows(2).position(|pair| pair[0] == "--against");
    let commit = against.and_then(|at| args.drain(at..at + 2).next_back());
    let names = PARTS.map(|(name, _)| name);
    if args.iter().any(|arg| !names.contains(arg)) {
        report::exit_with_usage(&format!("[--against COMMIT] [{}]...", names.join(" | ")));
    }
    // One pipe per candidate exceeds the usual soft limit of 1,024 open files.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("a soft limit can be raised");

    if let Some(commit) = commit {
        candidate::add_earlier(commit);
    }
    report::setup(&Server::start());
    let chosen = PARTS.into_iter().filter(|(name, _)| args.is_empty() || args.contains(name));
    chosen.for_each(|(_, measure)| measure(report::is_quick()));
    report::verdict()
}
