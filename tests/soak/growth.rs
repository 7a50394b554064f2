//! Processes do not grow while the leader changes again and again.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::env;
use std::time::{Duration, Instant};

use harness::electors::expire;
use harness::leaks::GROWTH_BOUND_KB;
use harness::procfs::{fd_count, memory_kb, thread_names};
use harness::{Admin, CAP, Campaign, Server, eventually, in_own_process_within, median, unique_group};
use taskrunner::election::{RedisStore, inspect};

/// How long [`soak`] runs, in seconds.
const SOAK_SECONDS: &str = "SOAK_SECONDS";

/// The totals of the candidates and of their server at one moment.
#[derive(Clone, Copy, Debug)]
struct Sample {
    threads: usize,
    descriptors: usize,
    kilobytes: u64,
    clients: usize,
}

impl Sample {
    fn of(candidates: &[Campaign], admin: &mut Admin) -> Self {
        let pids = || candidates.iter().map(Campaign::pid);
        Self {
            // The log's thread comes and goes with each message.
            threads: pids().flat_map(thread_names).filter(|name| name != "tr-log").count(),
            descriptors: pids().map(fd_count).sum(),
            kilobytes: pids().map(memory_kb).sum(),
            clients: admin.our_clients().len(),
        }
    }
}

/// Selects a value of a sample.
type Figure = fn(&Sample) -> u64;

/// Three candidates in processes of their own change the leader all the time, and none of them grows.
#[test]
fn soak() {
    let seconds = env::var(SOAK_SECONDS).map_or(3, |text| text.parse().expect("a number of seconds"));
    let cap = Duration::from_secs(seconds) + 3 * CAP;
    // Only the candidates are checked. This process grows, because the harness keeps every line that they print.
    in_own_process_within(cap, || {
        let server = Server::start();
        let (group, mut admin) = (unique_group("soak"), server.admin());
        let store = RedisStore::open(&server.url()).expect("a good url");
        let key = inspect(&store, &group).expect("the server answers").key;
        let args = ["--ttl", "300ms", "--wait", "200ms"];
        let candidates: Vec<_> = (0..3).map(|_| Campaign::start(&group, &server.url(), &args)).collect();
        for candidate in &candidates {
            candidate.wait_for(|line| line.is("leader"), CAP);
        }
        // Each has a connection for operations, and one for release notifications that comes a little later.
        eventually(CAP, || match admin.our_clients().len() {
            clients if clients == 2 * candidates.len() => Ok(()),
            clients => Err(clients),
        });
        let token = |admin: &mut Admin| admin.command(&["HGET", &format!("{{{key}}}:term"), "token"]);
        let every = Duration::from_secs(1).min(Duration::from_secs(seconds) / 10);
        let (from, mut samples, mut changes) = (Instant::now(), Vec::new(), 0);
        let (mut last, mut sampled_at) = (token(&mut admin), Instant::now());
        while from.elapsed() < Duration::from_secs(seconds) || samples.len() < 4 {
            // The leader notices this at its next renewal, and all contend.
            expire(&mut admin, &key);
            let before = last;
            last = eventually(CAP, || match token(&mut admin) {
                token if token != before => Ok(token),
                token => Err(token),
            });
            changes += 1;
            // The first terms create what a process keeps.
            if changes > 5 && sampled_at.elapsed() >= every {
                sampled_at = Instant::now();
                samples.push(Sample::of(&candidates, &mut admin));
            }
        }
        let (first, second) = samples.split_at(samples.len() / 2);
        let middle = |samples: &[Sample], of: Figure| median(&samples.iter().map(of).collect::<Vec<_>>());
        let figures: [(&str, Figure, u64); 4] = [
            ("threads", |sample| sample.threads as u64, 0),
            ("descriptors", |sample| sample.descriptors as u64, 0),
            ("clients", |sample| sample.clients as u64, 0),
            // For three processes.
            ("kB", |sample| sample.kilobytes, 3 * GROWTH_BOUND_KB),
        ];
        eprintln!("{changes} terms in {:?}, {} samples", from.elapsed(), samples.len());
        for (what, of, slack) in figures {
            let (first, second) = (middle(first, of), middle(second, of));
            eprintln!("{what}: {first} in the first half, {second} in the second");
            assert!(second <= first + slack, "{what} grew from {first} to {second}");
        }
    });
}
