//! Three instances of the guide's relay, with default options, go through outages of Redis at random times.
//!
//! If `OUTAGES_RELEASE` names `instance.rs` as built against the last release, that goes through the same outages beside it.

#![allow(clippy::print_stderr, reason = "the test prints what it has measured")]

mod instance;

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use harness::replicas::ok;
use harness::{CAP, Process, Server, eventually, rounds, test_command};
use instance::unix_us;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const INSTANCE: &str = "outages::an_instance";
const SHORT_OUTAGE: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    RestartWithData,
    RestartFromOldSnapshot,
    RestartEmpty,
    Hang,
}

#[derive(Clone, Copy, PartialEq)]
enum Build {
    This,
    LastRelease,
}

/// A line of `instance.rs`.
#[derive(Clone, Copy)]
struct Sent {
    token: u64,
    offset: u64,
    since: u64,
    at: u64,
}

/// What one outage has cost.
struct Cost {
    lasted: Duration,
    has_ended_term: bool,
    has_gone_back: bool,
    has_two_leaders: bool,
    /// From when Redis was back until the relay had saved again.
    without_job: Duration,
}

#[test]
#[ignore = "a process of the tests below"]
fn an_instance() {
    instance::main();
}

fn read_sent(folder: &Path) -> Vec<Sent> {
    let text = fs::read_to_string(folder.join("sent")).expect("a file");
    let parse = |line: &str| {
        let mut numbers = line.strip_suffix('\n')?.split(' ').map(|word| word.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(Sent { token: next()?, offset: next()?, since: next()?, at: next()? })
    };
    text.split_inclusive('\n').filter_map(parse).collect()
}

/// Waits until a term has sent two records after this time, and so has saved between them. Returns the second.
fn progress(folder: &Path, after: u64) -> Sent {
    eventually(CAP, || {
        thread::sleep(Duration::from_millis(200));
        let sent = read_sent(folder);
        let pair = sent
            .windows(2)
            .find(|pair| pair[0].at > after && pair[0].token == pair[1].token && pair[1].at > 0);
        pair.map(|pair| pair[1]).ok_or("nobody relays")
    })
}

fn start_instance(build: Build, server: &Server, folder: &Path) -> Process {
    let mut command = match build {
        Build::This => test_command(INSTANCE),
        Build::LastRelease => Command::new(env::var("OUTAGES_RELEASE").expect("a program")),
    };
    Process::capture(command.env("RELAY_URL", server.plain_url()).current_dir(folder))
}

/// Takes one group on a server of its own through outages of up to this length.
fn run_group(build: Build, kind: Kind, longest: Duration, seed: u64, outages: usize) -> Vec<Cost> {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    fs::write(folder.join("events.log"), "\n".repeat(1_000_000)).expect("a file");
    fs::write(folder.join("sent"), "").expect("a file");
    let mut server =
        Server::with(&["--appendonly", if kind == Kind::RestartWithData { "yes" } else { "no" }]);
    let _relays = [(); 3].map(|()| start_instance(build, &server, folder));
    progress(folder, 0);

    let mut random = StdRng::seed_from_u64(seed);
    let outage = |_| {
        if kind == Kind::RestartFromOldSnapshot {
            ok(&server, &["SAVE"]);
        }
        // The outage begins at any time between two renewals.
        thread::sleep(Duration::from_millis(random.random_range(500..3000)));
        let before = progress(folder, unix_us());
        let began_at = unix_us();
        if kind == Kind::Hang {
            server.freeze();
        } else {
            server.kill();
        }
        thread::sleep(longest.mul_f64(random.random()));
        if kind == Kind::Hang {
            server.thaw();
        } else {
            server.restart();
        }
        let back_at = unix_us();

        let after = progress(folder, back_at);
        let sent = read_sent(folder);
        let (earlier, later): (Vec<Sent>, Vec<Sent>) = sent.iter().partition(|it| it.token <= before.token);
        Cost {
            lasted: Duration::from_micros(back_at - began_at),
            has_ended_term: !later.is_empty(),
            has_gone_back: later.first().is_some_and(|next| earlier.iter().any(|it| it.offset > next.offset)),
            has_two_leaders: later.first().is_some_and(|next| earlier.iter().any(|it| it.at > next.since)),
            without_job: Duration::from_micros(after.at - back_at),
        }
    };
    (0..outages).map(outage).collect()
}

/// Runs a hundred outages of these kinds, or a few more, with the groups side by side. Prints their cost for each build,
/// and returns that for this one.
fn measure(kinds: &[Kind], longest: Duration) -> Vec<Cost> {
    const GROUPS_OF_EACH_KIND: u64 = 3;
    let outages = rounds(100usize.div_ceil(kinds.len() * GROUPS_OF_EACH_KIND as usize), 1);
    let mut of_this_build = Vec::new();
    for build in [Build::This, Build::LastRelease] {
        if build == Build::LastRelease && env::var_os("OUTAGES_RELEASE").is_none() {
            continue;
        }
        thread::scope(|scope| {
            let start = |kind, seed| scope.spawn(move || run_group(build, kind, longest, seed, outages));
            let groups = Vec::from_iter(
                kinds
                    .iter()
                    .map(|kind| Vec::from_iter((0..GROUPS_OF_EACH_KIND).map(|seed| start(*kind, seed)))),
            );
            for (kind, groups) in kinds.iter().zip(groups) {
                let mut costs =
                    Vec::from_iter(groups.into_iter().flat_map(|it| it.join().expect("no panic")));
                print_costs(build, *kind, longest, &mut costs);
                if build == Build::This {
                    of_this_build.extend(costs);
                }
            }
        });
    }
    of_this_build
}

fn print_costs(build: Build, kind: Kind, longest: Duration, costs: &mut [Cost]) {
    costs.sort_by_key(|cost| cost.without_job);
    let count = |holds: fn(&Cost) -> bool| costs.iter().filter(|cost| holds(cost)).count();
    eprintln!(
        "{}, {} of {kind:?} up to {longest:?}: {} terms ended, {} checkpoints went back; without a job for {:.2?} \
         in the median, and at most {:.2?}",
        if build == Build::This { "this build" } else { "last release" },
        costs.len(),
        count(|cost| cost.has_ended_term),
        count(|cost| cost.has_gone_back),
        costs[costs.len() / 2].without_job,
        costs[costs.len() - 1].without_job,
    );
}

#[test]
fn a_short_restart_ends_no_term() {
    // The server needs some of the time to start.
    let longest = SHORT_OUTAGE - Duration::from_millis(100);
    for cost in measure(&[Kind::RestartWithData, Kind::RestartFromOldSnapshot, Kind::RestartEmpty], longest) {
        assert!(!cost.has_ended_term, "a restart of {:?} has ended a term", cost.lasted);
    }
}

#[test]
fn no_outage_sets_the_checkpoint_back_or_gives_two_leaders() {
    let kinds = [Kind::RestartWithData, Kind::RestartFromOldSnapshot, Kind::RestartEmpty, Kind::Hang];
    for cost in measure(&kinds, Duration::from_secs(10)) {
        assert!(!cost.has_gone_back, "the checkpoint has gone back in an outage of {:?}", cost.lasted);
        assert!(!cost.has_two_leaders, "two have led after an outage of {:?}", cost.lasted);
    }
}
