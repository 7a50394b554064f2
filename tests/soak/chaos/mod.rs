//! The chaos run: real instances and servers, random faults from a seed, and a judge that reads what they recorded.
//!
//! A run consists of rounds. In each, overlapping faults strike while the instances elect leaders and work on a queue.
//! Then the faults stop, everything has to recover, and the round is judged.
//!
//! | Variable | Effect |
//! |---|---|
//! | `CHAOS_SEED` | Draws the faults of an earlier run again. Their timing, and so the result, can differ. |
//! | `CHAOS_SECONDS` | For how long there are faults on each set-up |
//! | `CHAOS_DIR` | Where to keep the history. Without it, only a failing run keeps it. |

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

mod faults;
mod instance;
mod judge;
mod maintenance;
mod network;
mod record;
mod recovery;
mod resource;
mod schedule;
mod servers;
mod setup;

use std::env;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use harness::rounds;

use self::instance::Workload;
use self::judge::Judge;
use self::record::Reader;
use self::servers::{Servers, Topology};
use self::setup::Setup;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_promises_hold_on_one_server() {
    run(Topology::Single);
}

#[test]
fn the_promises_hold_on_sentinel() {
    run(Topology::Sentinel);
}

#[test]
fn the_promises_hold_on_a_cluster() {
    run(Topology::Cluster);
}

fn run(topology: Topology) {
    let seed: u64 = variable("CHAOS_SEED").unwrap_or_else(|| rounds(rand::random(), 1));
    let seconds: u32 = variable("CHAOS_SECONDS").unwrap_or_else(|| rounds(300, 20));
    let dir = create_history(&format!("chaos-{topology:?}-{seed}-"));
    let run =
        format!("{topology:?}, CHAOS_SEED={seed} CHAOS_SECONDS={seconds}, history in {}", dir.display());
    eprintln!("{run}");

    let setup = Setup::start(Workload::Faulty, &dir, |recorder| Servers::start(topology, recorder, &dir));
    let mut history = Reader::new(&dir);
    let mut judge = Judge::new(topology);
    recovery::wait_for_jobs(&setup, &mut history);
    for (number, round) in schedule::draw(topology, seed, seconds * SECOND).iter().enumerate() {
        faults::run(&setup, round);
        recovery::run(&setup, round, &mut history);
        let wrong = judge.round(&history.take());
        assert!(wrong.is_empty(), "{run}, round {number}:\n{}", wrong.join("\n"));
    }
    drop(setup);
    assert!(seconds < 300 || judge.has_evidence(), "{run}: too little has happened:\n{}", judge.figures);

    eprintln!("{topology:?}, CHAOS_SEED={seed}: no promise was broken\n{}", judge.figures);
    remove_history(&dir);
}

/// Creates the directory for a run's history. It is still there after a panic.
fn create_history(prefix: &str) -> PathBuf {
    let parent = variable("CHAOS_DIR").unwrap_or_else(env::temp_dir);
    fs::create_dir_all(&parent).expect("CHAOS_DIR can be created");
    tempfile::Builder::new().prefix(prefix).tempdir_in(parent).expect("a directory for the history").keep()
}

/// Removes the history of a run that has passed, unless `CHAOS_DIR` asks to keep it.
fn remove_history(dir: &Path) {
    if variable::<PathBuf>("CHAOS_DIR").is_none() {
        fs::remove_dir_all(dir).expect("the history can be removed");
    }
}

#[track_caller]
fn variable<T: FromStr<Err: Debug>>(name: &str) -> Option<T> {
    let text = env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name} is {text}: {error:?}")))
}
