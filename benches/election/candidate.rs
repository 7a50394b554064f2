//! The child process that runs one candidate.
//!
//! It prints `ready LEASE_KEY` after its first attempt and `promoted PID UNIX_MS` when it wins. It stops gracefully
//! on SIGTERM, or when its input closes, so it cannot outlive the benchmark.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use std::{env, process};

use harness::Admin;
use harness::bench::release;
use harness::go::GoInstance;

use crate::elector::{self, announce_promotion, termination, wait_for_input};

pub(crate) const FLAG: &str = "--candidate";

// The defaults of both the Go TaskRunner and `Elector`.
pub(crate) const TTL: Duration = Duration::from_secs(5);
const WAIT: Duration = Duration::from_secs(6);
const JITTER: Duration = Duration::from_millis(5);

static EARLIER: OnceLock<Build> = OnceLock::new();

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Elector,
    Earlier(&'static Build),
    Polling,
}

/// The elector of an earlier commit.
#[derive(PartialEq)]
pub(crate) struct Build {
    commit: String,
    program: PathBuf,
}

impl Kind {
    /// This build's elector, and then the earlier one if it was requested.
    pub(crate) fn electors() -> Vec<Self> {
        [Self::Elector].into_iter().chain(EARLIER.get().map(Self::Earlier)).collect()
    }

    pub(crate) fn all() -> Vec<Self> {
        [Self::electors(), vec![Self::Polling]].concat()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Elector => "taskrunner",
            Self::Earlier(build) => &build.commit,
            Self::Polling => "polling",
        }
    }

    pub(crate) fn program(self) -> PathBuf {
        match self {
            Self::Earlier(build) => build.program.clone(),
            Self::Elector | Self::Polling => env::current_exe().expect("the benchmark has a path"),
        }
    }
}

/// Builds this commit's elector, and adds it to the kinds.
pub(crate) fn add_earlier(commit: &str) {
    let program = release::build(commit, "benches/election/elector.rs");
    EARLIER.get_or_init(|| Build { commit: commit.to_owned(), program });
}

pub(crate) fn run(kind: &str, port: u16, group: &str) {
    if kind == Kind::Elector.name() { elector::main() } else { run_polling(port, group) }
}

/// A byte of input moves a follower's next attempt to a random point of its interval.
fn run_polling(port: u16, group: &str) {
    let signal = termination();
    let has_input = |timeout| wait_for_input(&signal, Some(timeout));
    let connection = Admin::tcp(port, TTL).expect("the server accepts");
    let mut lease = GoInstance::new(connection, group, process::id().to_string().leak(), TTL);
    let mut leads = lease.acquire();
    println!("ready {group}");
    let mut pause = WAIT;
    while !leads {
        if !has_input(pause) {
            leads = lease.acquire();
            pause = WAIT;
        } else if io::stdin().read(&mut [0; 64]).expect("the input is readable") == 0 {
            return;
        } else {
            pause = WAIT.mul_f64(rand::random());
        }
    }
    announce_promotion();
    while !has_input(TTL / 2 + JITTER.mul_f64(rand::random())) {
        assert!(lease.renew(), "the leader lost its lease");
    }
    assert!(lease.release(), "the leader lost its lease");
}
