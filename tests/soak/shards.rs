//! Shards in separate processes that join, stop, freeze, die and lose their connections.
//!
//! Everything is judged from a file that the leader work appends to.

#![allow(clippy::print_stdout, reason = "the figures are part of the result")]

use std::collections::BTreeMap;
use std::time::Duration;
use std::{env, io, process, thread};

use harness::electors::MS;
use harness::fleet::{child_arguments, child_command, this_test, wait_for_stop};
use harness::stalls::{now_us, us};
use harness::{CAP, Fleet, Journal, JournalWriter, Process, Proxy, Server, Stalls, eventually, rounds};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::Shards;

const SHARDS: usize = 100;
const TTL: Duration = Duration::from_secs(1);
/// How often the work writes.
const STEP: Duration = Duration::from_millis(20);
/// How long work that lingers takes to return.
const LINGER: Duration = Duration::from_millis(200);

/// An entry of the journal: the shard, the token, the process, and a time at which its work was running.
type Pulse = (u32, u64, u32, u64);

#[test]
fn only_the_surplus_moves_and_a_killed_instance_is_replaced_within_the_ttl() {
    let mut group = Group::start(true);
    let stalls = Stalls::watch();
    for _ in 0..rounds(10, 1) {
        assert_eq!(group.balanced(), [20; 5]);
        let from = now_us();
        // A new instance takes shards from others only after a ttl, and each of these dies sooner.
        for tenths in rounds(&[1, 3, 5, 7, 8][..], &[3, 7]) {
            let crashing = group.add();
            thread::sleep(TTL / 10 * *tenths);
            group.fleet.kill(crashing);
        }
        group.balanced();
        let crash_loop_moves = group.moves_since(from).0;

        let joined_at = now_us();
        group.add();
        assert_eq!(group.balanced(), [16, 16, 17, 17, 17, 17]);
        let (moves, last) = group.moves_since(joined_at);
        println!("crash loop: {crash_loop_moves} moves; join: {moves} in {} ms", (last - joined_at) / 1000);
        assert!(stalls.time_without(joined_at, last) <= 2 * TTL);

        thread::sleep(TTL.mul_f64(rand::random::<f64>() / 2.0));
        group.fleet.kill(group.fleet.oldest());
        let killed_at = now_us();
        assert_eq!(group.balanced(), [20; 5]);
        let (taken, last) = group.moves_since(killed_at);
        println!("kill: {taken} moves in {} ms", (last - killed_at) / 1000);
        assert!(stalls.time_without(killed_at, last) <= TTL + 250 * MS);
        // One of six instances has at most 17 shards. A machine that stalls for long loses leases.
        assert!(crash_loop_moves == 0 && moves <= 17 && taken <= 17 || stalls.since(from) > TTL / 4);
    }
    group.judge();
}

#[test]
fn no_shard_is_held_twice_through_kills_stops_freezes_and_cuts() {
    let mut group = Group::start(false);
    let seed = env::var("CHAOS_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("CHAOS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    group.balanced();
    for round in 0..rounds(90, 5) {
        let (who, lasts) = (random.random_range(0..5), TTL.mul_f64(random.random_range(0.4..1.6)));
        let pid = group.fleet.pids()[who];
        match round % 5 {
            0 => group.fleet.process(pid).freeze(),
            1 => group.fleet.attachment(pid).hold(),
            2 => group.fleet.attachment(pid).hold_replies(),
            3 => _ = group.fleet.process(pid).kill(),
            _ => group.fleet.process(pid).close_stdin(),
        }
        thread::sleep(lasts);
        match round % 5 {
            0 => group.fleet.process(pid).thaw(),
            1 | 2 => group.fleet.attachment(pid).pass(),
            _ => {
                group.add();
                group.fleet.remove(pid);
            }
        }
    }
    assert_eq!(group.balanced(), [20; 5]);
    group.judge();
}

#[test]
fn no_shard_stays_free_through_simultaneous_starts_and_scale_ins() {
    let stalls = Stalls::watch();
    let (mut starts, mut scale_ins) = (Vec::new(), Vec::new());
    for _ in 0..rounds(100, 2) {
        let mut group = Group::start(false);
        group.balanced();
        starts.push(group.longest_gap(group.started_at, &stalls));
        let from = now_us();
        let (mut leaving, _proxy) = group.fleet.remove(group.fleet.pids()[rand::random_range(0..5)]);
        leaving.close_stdin();
        leaving.wait();
        assert_eq!(group.balanced(), [25; 4]);
        scale_ins.push(group.longest_gap(from, &stalls));
    }
    for (what, mut gaps) in [("starts", starts), ("scale-ins", scale_ins)] {
        gaps.sort_unstable();
        let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
        println!(
            "{} {what}: the longest gap of a shard was {median:?} in the median, and {longest:?} at most",
            gaps.len()
        );
        assert!(longest <= TTL / 4 + 250 * MS, "{what}: {gaps:?}");
    }
}

/// Starts after a line of input, and runs until the input closes. Work that `lingers` writes once more after its term, within the grace period.
fn run_instance(url: &str, journal: JournalWriter<Pulse>, lingers: bool) -> ! {
    let builder = Shards::builder(url, "feeds", (0..SHARDS).map(|it| it.to_string())).ttl(TTL).wait(TTL / 4);
    let builder = builder.lead(move |shard, leadership| {
        let shard = shard.parse()?;
        let write = |at| journal.write((shard, leadership.token(), process::id(), at));
        let mut deadline = 0;
        // The term is valid after the clock was read, so it was valid then.
        while let (at, left @ 1..) = (now_us(), us(leadership.remaining())) {
            write(at);
            deadline = at + left;
            leadership.sleep(STEP).ok();
        }
        if lingers {
            thread::sleep(LINGER);
            let at = now_us();
            if at < deadline {
                write(at);
            }
        }
        Ok(())
    });
    io::stdin().read_line(&mut String::new()).expect("the input is readable");
    let shards = builder.start().expect("valid options");
    wait_for_stop();
    process::exit(shards.stop().is_err().into())
}

/// The instances, each behind a proxy, and the terms that they have had.
struct Group {
    fleet: Fleet<Proxy>,
    server: Server,
    /// When the first five instances were told to start.
    started_at: u64,
    journal: Journal<Pulse>,
    /// By shard and token.
    terms: BTreeMap<(u32, u64), Work>,
}

#[derive(Debug)]
struct Work {
    pid: u32,
    first: u64,
    last: u64,
}

impl Group {
    /// Starts five instances at the same moment. Each runs the calling test, up to this call.
    fn start(lingers: bool) -> Self {
        if let Some((url, journal)) = child_arguments::<(String, _)>() {
            run_instance(&url, journal, lingers);
        }
        let mut group = Self {
            fleet: Fleet::new(),
            server: Server::start(),
            started_at: 0,
            journal: Journal::new(),
            terms: BTreeMap::new(),
        };
        let pids = [(); 5].map(|()| group.spawn());
        // The processes need time to load.
        thread::sleep(100 * MS);
        group.started_at = now_us();
        for pid in pids {
            group.fleet.send(pid, "start");
        }
        group
    }

    /// Starts an instance, and returns its pid.
    fn add(&mut self) -> u32 {
        let pid = self.spawn();
        self.fleet.send(pid, "start");
        pid
    }

    fn spawn(&mut self) -> u32 {
        let proxy = Proxy::to(&self.server);
        let mut command = child_command(&this_test(), (proxy.url(), self.journal.writer()));
        self.fleet.add_with(Process::spawn(&mut command), proxy)
    }

    fn read(&mut self) {
        for (shard, token, pid, at) in self.journal.take() {
            let work = self.terms.entry((shard, token)).or_insert(Work { pid, first: at, last: at });
            assert_eq!(work.pid, pid, "two processes had token {token} of shard {shard}");
            work.last = at;
        }
    }

    /// Waits until all shards have been running on even shares for a while, and returns the shares, sorted.
    fn balanced(&mut self) -> Vec<usize> {
        let from = now_us();
        eventually(CAP, || {
            thread::sleep(2 * STEP);
            self.read();
            let (moves, last_move) = self.moves_since(from);
            let running = || self.terms.values().filter(|it| it.last > last_move + us(LINGER + 2 * STEP));
            let pids = self.fleet.pids().into_iter();
            let mut shares: Vec<_> = pids.map(|pid| running().filter(|it| it.pid == pid).count()).collect();
            shares.sort_unstable();
            let is_even = shares.iter().sum::<usize>() == SHARDS && shares[shares.len() - 1] <= shares[0] + 1;
            if is_even { Ok(shares) } else { Err(format!("{shares:?} after {moves} moves")) }
        })
    }

    /// How many terms have begun since then, and when the last one did.
    fn moves_since(&self, from: u64) -> (usize, u64) {
        let starts = self.terms.values().map(|it| it.first).filter(|first| *first >= from);
        (starts.clone().count(), starts.max().unwrap_or(from))
    }

    /// The longest time since `from` in which a shard had no work, without the machine's stalls.
    fn longest_gap(&self, from: u64, stalls: &Stalls) -> Duration {
        let mut ends = BTreeMap::new();
        let gaps = self.terms.iter().filter_map(|((shard, _), work)| {
            let free_since = ends.insert(shard, work.last).unwrap_or(0).max(from);
            (work.first > free_since).then(|| stalls.time_without(free_since, work.first))
        });
        gaps.max().expect("a term has begun")
    }

    fn judge(mut self) {
        self.fleet.kill_all();
        self.read();
        for (earlier, later) in self.terms.iter().zip(self.terms.iter().skip(1)) {
            assert!(
                earlier.0.0 != later.0.0 || earlier.1.last < later.1.first,
                "{earlier:?} overlaps {later:?}"
            );
        }
        assert!(self.terms.len() > SHARDS, "no shard has moved");
        println!("{} terms, none overlapping", self.terms.len());
    }
}
