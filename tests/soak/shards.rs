//! Shards in separate processes that join, stop, freeze, die and lose their connections.
//!
//! Everything is judged from a file that the leader work appends to.

#![allow(clippy::print_stdout, reason = "the figures are part of the result")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{self, Stdio};
use std::time::Duration;
use std::{env, thread};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::Shards;
use tempfile::NamedTempFile;

use crate::support::electors::MS;
use crate::support::stalls::{now_us, us};
use crate::support::{CAP, Process, Proxy, Server, Stalls, eventually, rounds, test_command};

const SHARDS: usize = 100;
const TTL: Duration = Duration::from_secs(1);
/// How often the work writes.
const STEP: Duration = Duration::from_millis(20);
/// How long work that lingers takes to return.
const LINGER: Duration = Duration::from_millis(200);
/// Makes a test act as one instance: the URL, a space and the ledger's path.
const INSTANCE: &str = "TASKRUNNER_TEST_SHARDS";

#[test]
fn only_the_surplus_moves_and_a_killed_instance_is_replaced_within_the_ttl() {
    let mut fleet = Fleet::start(true);
    let stalls = Stalls::watch();
    for _ in 0..rounds(10, 1) {
        assert_eq!(fleet.balanced(), [20; 5]);
        let from = now_us();
        for tenths in rounds(&[1, 3, 5, 7, 8][..], &[3, 7]) {
            let _crashing = fleet.instance();
            thread::sleep(TTL / 10 * *tenths);
        }
        fleet.balanced();
        let crash_loop_moves = fleet.moves_since(from).0;

        let joined_at = now_us();
        fleet.instances.push(fleet.instance());
        assert_eq!(fleet.balanced(), [16, 16, 17, 17, 17, 17]);
        let (moves, last) = fleet.moves_since(joined_at);
        println!("crash loop: {crash_loop_moves} moves; join: {moves} in {} ms", (last - joined_at) / 1000);
        assert!(stalls.time_without(joined_at, last) <= 2 * TTL);

        thread::sleep(TTL.mul_f64(rand::random::<f64>() / 2.0));
        fleet.instances.remove(0);
        let killed_at = now_us();
        assert_eq!(fleet.balanced(), [20; 5]);
        let (taken, last) = fleet.moves_since(killed_at);
        println!("kill: {taken} moves in {} ms", (last - killed_at) / 1000);
        assert!(stalls.time_without(killed_at, last) <= TTL + 250 * MS);
        // A machine that stalls for long loses leases.
        assert!(crash_loop_moves == 0 && moves <= 17 && taken <= 17 || stalls.since(from) > TTL / 4);
    }
    fleet.judge();
}

#[test]
fn no_shard_is_held_twice_through_kills_stops_freezes_and_cuts() {
    let mut fleet = Fleet::start(false);
    let seed = env::var("CHAOS_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("CHAOS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    fleet.balanced();
    for round in 0..rounds(90, 5) {
        let (who, lasts) = (random.random_range(0..5), TTL.mul_f64(random.random_range(0.4..1.6)));
        let (process, proxy) = &mut fleet.instances[who];
        match round % 5 {
            0 => process.freeze(),
            1 => proxy.hold(),
            2 => proxy.hold_replies(),
            3 => _ = process.kill(),
            _ => process.close_stdin(),
        }
        thread::sleep(lasts);
        match round % 5 {
            0 => process.thaw(),
            1 | 2 => proxy.pass(),
            _ => fleet.instances[who] = fleet.instance(),
        }
    }
    assert_eq!(fleet.balanced(), [20; 5]);
    fleet.judge();
}

#[test]
fn no_shard_stays_free_through_simultaneous_starts_and_scale_ins() {
    let stalls = Stalls::watch();
    let (mut starts, mut scale_ins) = (Vec::new(), Vec::new());
    for _ in 0..rounds(100, 2) {
        let mut fleet = Fleet::start(false);
        fleet.balanced();
        starts.push(fleet.longest_gap(fleet.started_at, &stalls));
        let from = now_us();
        let (mut leaving, _proxy) = fleet.instances.remove(rand::random_range(0..5));
        leaving.close_stdin();
        leaving.wait();
        assert_eq!(fleet.balanced(), [25; 4]);
        scale_ins.push(fleet.longest_gap(from, &stalls));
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
fn run_instance(url: &str, ledger: &str, lingers: bool) -> ! {
    let ledger = File::options().append(true).open(ledger).expect("the ledger exists");
    let builder = Shards::builder(url, "feeds", (0..SHARDS).map(|it| it.to_string())).ttl(TTL).wait(TTL / 4);
    let builder = builder.lead(move |shard, leadership| {
        let write = |at| {
            (&ledger).write_all(format!("{shard} {} {} {at}\n", leadership.token(), process::id()).as_bytes())
        };
        let mut deadline = 0;
        // The term is valid after the clock was read, so it was valid then.
        while let (at, left @ 1..) = (now_us(), us(leadership.remaining())) {
            write(at)?;
            deadline = at + left;
            leadership.sleep(STEP).ok();
        }
        if lingers {
            thread::sleep(LINGER);
            Some(now_us()).filter(|at| *at < deadline).map(write).transpose()?;
        }
        Ok(())
    });
    io::stdin().read_line(&mut String::new()).expect("the input is readable");
    let shards = builder.start().expect("valid options");
    io::copy(&mut io::stdin(), &mut io::sink()).expect("the input is readable");
    process::exit(shards.stop().is_err().into())
}

struct Fleet {
    instances: Vec<(Process, Proxy)>,
    server: Server,
    /// When the first five instances were told to start.
    started_at: u64,
    ledger: BufReader<NamedTempFile>,
    /// A line that is still being written.
    line: String,
    /// By shard and token.
    terms: BTreeMap<(u64, u64), Work>,
}

#[derive(Debug)]
struct Work {
    pid: u64,
    first: u64,
    last: u64,
}

impl Fleet {
    /// Starts five instances at the same moment. Each runs the calling test, up to this call.
    fn start(lingers: bool) -> Self {
        if let Some((url, ledger)) = env::var(INSTANCE).unwrap_or_default().split_once(' ') {
            run_instance(url, ledger, lingers);
        }
        let ledger = BufReader::new(NamedTempFile::new().expect("a temporary file"));
        let (instances, line, terms) = Default::default();
        let mut fleet = Self { instances, server: Server::start(), started_at: 0, ledger, line, terms };
        fleet.instances = (0..5).map(|_| fleet.spawn()).collect();
        thread::sleep(100 * MS);
        fleet.started_at = now_us();
        fleet.instances.iter().for_each(|(process, _)| writeln!(process.stdin()).expect("it reads"));
        fleet
    }

    fn instance(&self) -> (Process, Proxy) {
        let instance = self.spawn();
        writeln!(instance.0.stdin()).expect("it reads");
        instance
    }

    fn spawn(&self) -> (Process, Proxy) {
        let proxy = Proxy::to(&self.server);
        let mut command = test_command(thread::current().name().expect("a test's thread has its name"));
        command.env(INSTANCE, format!("{} {}", proxy.url(), self.ledger.get_ref().path().display()));
        (Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null())), proxy)
    }

    fn read(&mut self) {
        while self.ledger.read_line(&mut self.line).expect("readable") > 0 && self.line.ends_with('\n') {
            let numbers = self.line.split_whitespace().map(|word| word.parse().expect("a number"));
            let [shard, token, pid, at] = Vec::<u64>::from_iter(numbers).try_into().expect("four numbers");
            let work = self.terms.entry((shard, token)).or_insert(Work { pid, first: at, last: at });
            assert_eq!(work.pid, pid, "two processes had token {token} of shard {shard}");
            work.last = at;
            self.line.clear();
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
            let pids = self.instances.iter().map(|(process, _)| u64::from(process.pid()));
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
        self.instances.clear();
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
