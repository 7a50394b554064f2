//! How long a group has no leader after a crash (takeover) and after a graceful stop (handover).
//!
//! Each candidate is a process, and all compete for the same cores. A kill comes at a random point between two renewals, and
//! polling followers have independent random offsets. The short handovers take turns, 300 times each. The other rows have 100
//! samples, from many groups side by side.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use harness::Server;
use harness::bench::report::{self, median, number, percentile};

use crate::candidate::{Kind, TTL};
use crate::elector::{BLOCKS, READS};
use crate::etcd::EtcdGroup;
use crate::group::Group;

/// Followers per group, groups side by side, and leader changes per group.
const FULL: [(usize, u32, u32); 3] = [(1, 100, 1), (10, 25, 4), (100, 5, 20)];
const QUICK: [(usize, u32, u32); 3] = [(1, 3, 1), (10, 2, 1), (100, 1, 2)];

/// How many short handovers are measured. With fewer, the median varies.
const TURNS: usize = 300;

/// Lets the followers that lost an election finish their attempts, and a new one subscribe.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn measure_handovers(quick: bool) {
    let etcd = EtcdGroup::version().map(|version| format!("etcd {version}"));
    if etcd.is_none() {
        println!(
            "\nSkipping etcd: etcd and etcdctl are not on the PATH. conda-forge's package etcd has both."
        );
    }
    report::header(&["handover", "followers", "p50 / p99, ms", "taskrunner's share of that"]);
    for (followers, groups, rounds) in if quick { QUICK } else { FULL } {
        let server = crate::used_server::start();
        // These handovers are so short that they would distort each other, so the groups take turns.
        let kinds = Kind::electors();
        let mut electors = Vec::from_iter(kinds.iter().map(|kind| Group::start(&server, *kind, followers)));
        let mut peer = etcd.as_ref().map(|_| EtcdGroup::start(followers));
        let mut times = vec![Vec::new(); kinds.len()];
        let mut peer_times = Vec::new();
        for turn in 0..if quick { 3 } else { TURNS } {
            hand_over_each(&mut electors, turn, &mut times);
            thread::sleep(PAUSE);
            peer_times.extend(peer.as_mut().map(EtcdGroup::replace_leader));
        }
        drop((electors, peer));
        let mut rows = Vec::from_iter(kinds.iter().map(|kind| kind.name()).zip(times));
        rows.extend(etcd.as_deref().map(|name| (name, peer_times)));

        let polling =
            sample(&mut start(&server, Kind::Polling, followers, groups), rounds, Group::stop_leader);
        rows.push((Kind::Polling.name(), polling));
        let ours = median(&rows[0].1);
        for (name, times) in rows {
            report::row(name, [followers.to_string(), summary(&times), number(ours / median(&times))]);
        }
    }
}

/// The handover to one follower, in programs that read channels, that log, and whose job waits in `interruptible`.
pub(crate) fn measure_programs(quick: bool) {
    report::header(&["handover", "build", "p50 / p99, ms", "taskrunner's share of that"]);
    let server = crate::used_server::start();
    let (logs, blocks) = (("RUST_LOG", "info"), (BLOCKS, "1"));
    let programs = [
        ("callbacks only", &[][..]),
        ("channels only", &[(READS, "1")]),
        ("with the log at the level info", &[logs]),
        ("with a job that blocks", &[blocks]),
        ("with both", &[logs, blocks]),
    ];
    for (program, variables) in programs {
        let configure = |command: &mut Command| {
            command.envs(variables.iter().copied()).stderr(tempfile::tempfile().expect("a file for the log"));
        };
        let kinds = Kind::electors();
        let mut groups =
            Vec::from_iter(kinds.iter().map(|kind| Group::start_with(&server, *kind, 1, configure)));
        let mut times = vec![Vec::new(); kinds.len()];
        for turn in 0..if quick { 3 } else { TURNS } {
            hand_over_each(&mut groups, turn, &mut times);
        }

        let ours = median(&times[0]);
        for (kind, times) in kinds.iter().zip(&times) {
            report::row(program, [kind.name().to_owned(), summary(times), number(ours / median(times))]);
        }
    }
}

/// Stops each group's leader once, and adds the time to that group's. The turn decides which group goes first.
fn hand_over_each(groups: &mut [Group<'_>], turn: usize, times: &mut [Vec<f64>]) {
    let count = groups.len();
    for at in (0..count).map(|at| (at + turn) % count) {
        thread::sleep(PAUSE);
        times[at].push(groups[at].stop_leader());
        groups[at].refill();
    }
}

pub(crate) fn measure_takeovers(quick: bool) {
    report::header(&["takeover, p50 / p99, ms", "followers", "from the kill", "from the expiry"]);
    for (followers, groups, rounds) in if quick { QUICK } else { FULL } {
        let server = Server::start();
        let mut all =
            Vec::from_iter(Kind::all().into_iter().map(|kind| start(&server, kind, followers, groups)));
        let crash = |group: &mut Group<'_>| {
            // A crash can come at any point between two renewals. A new leader may renew once early, so that is waited out.
            thread::sleep(TTL / 10 + (TTL / 2).mul_f64(rand::random()));
            group.kill_leader()
        };
        let takeovers = thread::scope(|scope| {
            let running = Vec::from_iter(
                all.iter_mut().map(|groups| scope.spawn(move || sample(groups, rounds, crash))),
            );
            Vec::from_iter(running.into_iter().map(|thread| thread.join().expect("every takeover succeeds")))
        });
        for (kind, takeovers) in Kind::all().into_iter().zip(takeovers) {
            let (since_kill, since_expiry): (Vec<f64>, Vec<f64>) =
                takeovers.iter().map(|it| (it.since_kill, it.since_expiry)).unzip();
            report::row(kind.name(), [followers.to_string(), summary(&since_kill), summary(&since_expiry)]);
        }
    }
}

fn summary(times: &[f64]) -> String {
    [50, 99].map(|percent| number(percentile(times, percent))).join(" / ")
}

/// Spreads the starts over a renewal interval, so that the groups' leases do not expire together.
fn start(server: &Server, kind: Kind, followers: usize, groups: u32) -> Vec<Group<'_>> {
    let from = Instant::now();
    let start = |index| {
        thread::sleep((TTL / 2 * index / groups).saturating_sub(from.elapsed()));
        Group::start(server, kind, followers)
    };
    (0..groups).map(start).collect()
}

/// Changes the leader of every group `rounds` times, with the groups side by side.
fn sample<'a, T: Send>(
    groups: &mut [Group<'a>],
    rounds: u32,
    change: impl Fn(&mut Group<'a>) -> T + Sync,
) -> Vec<T> {
    let round = &|group: &mut Group<'a>| {
        group.refill();
        thread::sleep(PAUSE);
        change(group)
    };
    thread::scope(|scope| {
        let running: Vec<_> = groups
            .iter_mut()
            .map(|group| scope.spawn(move || Vec::from_iter((0..rounds).map(|_| round(group)))))
            .collect();
        running.into_iter().flat_map(|thread| thread.join().expect("every group finds a leader")).collect()
    })
}
