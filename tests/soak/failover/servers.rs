//! The master that has the lease is killed or frozen, and the servers promote another one by themselves.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, iter};

use harness::replicas::acknowledge;
use harness::{Cluster, Sentinels, Server};
use taskrunner::election::{Elector, MemoryStore, RedisStore, inspect};

use super::*;

const TTL: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(1);

/// How many replicas each master has.
const REPLICAS: u32 = 2;

/// How long the servers may take to fail over. A sentinel that was stalled for 2 s does nothing for 30 s.
const SERVERS_CAP: Duration = Duration::from_secs(120);

/// The time limit for asking once who leads.
const REQUEST_LIMIT: Duration = Duration::from_secs(2);

#[test]
fn a_cluster_whose_master_is_killed_has_one_leader_again_in_time() {
    fail_over(Rig::cluster, Fault::Kill);
}

#[test]
fn a_cluster_whose_master_is_stopped_has_one_leader_again_in_time() {
    fail_over(Rig::cluster, Fault::Freeze);
}

#[test]
fn sentinels_whose_master_is_killed_have_one_leader_again_in_time() {
    fail_over(Rig::sentinels, Fault::Kill);
}

#[test]
fn sentinels_whose_master_is_stopped_have_one_leader_again_in_time() {
    fail_over(Rig::sentinels, Fault::Freeze);
}

/// Servers that fail over by themselves.
enum Rig {
    Cluster(Cluster),
    Sentinels(Sentinels),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// SIGKILL. The server is started again, without data, after the failover.
    Kill,
    /// SIGSTOP. The server resumes after the failover, and considers itself the master at first.
    Freeze,
}

impl Rig {
    fn cluster() -> Self {
        Self::Cluster(Cluster::start())
    }

    fn sentinels() -> Self {
        Self::Sentinels(Sentinels::start())
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Cluster(_) => "cluster",
            Self::Sentinels(_) => "sentinels",
        }
    }

    fn url(&self) -> String {
        match self {
            Self::Cluster(rig) => rig.url(),
            Self::Sentinels(rig) => rig.url(),
        }
        .replace("?ephemeral=true", "")
    }

    fn server(&self, index: usize) -> &Server {
        match self {
            Self::Cluster(rig) => rig.node(index),
            Self::Sentinels(rig) => rig.server(index),
        }
    }

    /// The server that has the key.
    fn master_of(&self, key: &str) -> usize {
        match self {
            Self::Cluster(rig) => rig.master_of(rig.slot(key)),
            Self::Sentinels(rig) => rig.master(),
        }
    }

    fn begin(&mut self, fault: Fault, index: usize) {
        match (self, fault) {
            (Self::Cluster(rig), Fault::Kill) => rig.kill(index),
            (Self::Cluster(rig), Fault::Freeze) => rig.freeze(index),
            (Self::Sentinels(rig), Fault::Kill) => rig.kill(index),
            (Self::Sentinels(rig), Fault::Freeze) => rig.freeze(index),
        }
    }

    /// Brings the server back.
    fn end(&mut self, fault: Fault, index: usize) {
        match (self, fault) {
            (Self::Cluster(rig), Fault::Kill) => rig.restart(index),
            (Self::Cluster(rig), Fault::Freeze) => rig.thaw(index),
            (Self::Sentinels(rig), Fault::Kill) => rig.restart(index),
            (Self::Sentinels(rig), Fault::Freeze) => rig.thaw(index),
        }
    }

    fn wait_until_whole(&self) {
        match self {
            Self::Cluster(rig) => rig.wait_until_whole(),
            Self::Sentinels(rig) => rig.wait_until_whole(),
        }
    }
}

/// `FAILOVER_ROUNDS` sets the number of failovers.
fn fail_over(start: fn() -> Rig, fault: Fault) {
    let mut rig = start();
    rig.wait_until_whole();
    // One failover is enough for both groups, without and with strict mode.
    let mut first = Candidates::new("failover", TTL, WAIT, None);
    let master = rig.master_of(&key_of(&first.group));
    let same_master = |strict: &Candidates| rig.master_of(&key_of(&strict.group)) == master;
    let mut second = iter::repeat_with(|| Candidates::new("failover", TTL, WAIT, Some(REPLICAS)))
        .find(same_master)
        .expect("there are enough groups");
    let mut both = [&mut first, &mut second];
    let poll = both.each_mut().map(|candidates| {
        for name in ["one", "two", "three"] {
            candidates.add(&format!("{name} ({})", candidates.kind()), &rig.url());
        }
        LeaderPoll::new(RedisStore::open(&rig.url()).expect("a good URL"), &candidates.group)
    });
    let key = both[0].key();
    let (mut servers_us, mut returns_us) = (Vec::new(), Vec::new());
    let mut taken_us = [Vec::new(), Vec::new()];
    let rounds = env::var("FAILOVER_ROUNDS").map_or(rounds(2, 1), |count| count.parse().expect("a number"));
    for round in 0..rounds {
        let leaders = both.each_ref().map(|candidates| candidates.leader());
        both[0].wait_for_some_moment();
        let old = rig.master_of(&key);
        rig.begin(fault, old);
        let from_us = now_us();
        if round + 1 == rounds {
            // A candidate must stop in time even while the server is down.
            for (candidates, leader) in both.iter_mut().zip(&leaders) {
                terminate(candidates, leader.index);
            }
        }
        let new = eventually(SERVERS_CAP, || {
            Some(rig.master_of(&key)).filter(|it| *it != old).ok_or("the old one")
        });
        // In strict mode nobody can win before that, because no replica acknowledges anything.
        eventually(SERVERS_CAP, || if acknowledge(rig.server(new), 1) { Ok(()) } else { Err("nobody") });
        let servers = Duration::from_micros(now_us() - from_us);
        servers_us.push(us(servers));
        for ((candidates, leader), taken_us) in both.iter().zip(leaders).zip(&mut taken_us) {
            taken_us.push(candidates.take_over(leader, from_us, servers + candidates.longest_takeover()));
        }
        let back_us = now_us();
        rig.end(fault, old);
        rig.wait_until_whole();
        returns_us.push(now_us() - back_us);
    }
    eprintln!(
        "{}, {fault:?}, ttl and wait 1 s: the servers' failover {}; the old master as a replica {}",
        rig.name(),
        figures(&servers_us),
        figures(&returns_us),
    );
    for ((candidates, poll), taken_us) in both.iter_mut().zip(poll).zip(&taken_us) {
        let (longest_request, failed) = poll.end();
        for index in 0..candidates.all.len() {
            terminate(candidates, index);
        }
        let worst_us = candidates.judge();
        eprintln!(
            "    {}: the next leader {}; two leaders for {:.1} ms at most; the longest request {longest_request:?} ({failed} failed)",
            candidates.kind(),
            figures(taken_us),
            ms(worst_us),
        );
        // An old master that comes back considers itself the master for ten seconds, and some sentinels believe that
        // for two. Still no instance uses it.
        assert_eq!(worst_us, 0, "{}: two leaders", candidates.kind());
    }
}

/// The lease key of a group.
fn key_of(group: &str) -> String {
    Elector::builder(MemoryStore::new(), group).start().expect("good options").key().to_owned()
}

/// Stops the candidate by SIGTERM, if it still runs. That takes at most two call limits, because there is no leader
/// work.
#[track_caller]
fn terminate(candidates: &mut Candidates, index: usize) {
    let candidate = &mut candidates.all[index];
    if candidate.try_exit().is_none() {
        let from_us = now_us();
        candidate.terminate();
        candidate.wait_exit(CAP);
        let stopped_us = candidate.wait_event(0, "stopped", CAP).at_us();
        let what = format!("{}: a stop", candidates.kind());
        candidates.stalls.expect_waits(&what, from_us..stopped_us, 2, TTL / 2);
    }
}

/// Asks again and again who leads, each time on a new connection.
struct LeaderPoll {
    thread: thread::JoinHandle<(Duration, u32)>,
    enough: Arc<AtomicBool>,
}

impl LeaderPoll {
    fn new(store: RedisStore, group: &str) -> Self {
        let enough = Arc::new(AtomicBool::new(false));
        let (until, group) = (Arc::clone(&enough), group.to_owned());
        let thread = thread::spawn(move || {
            let (mut longest, mut failed, stalls) = (Duration::ZERO, 0, Stalls::watch());
            while !until.load(Ordering::Relaxed) {
                let from_us = now_us();
                failed += u32::from(inspect(&store, &group).is_err());
                longest = longest.max(stalls.expect_waits("a request", from_us..now_us(), 1, REQUEST_LIMIT));
                thread::sleep(Duration::from_millis(20));
            }
            (longest, failed)
        });
        Self { thread, enough }
    }

    /// The duration of the longest request, without the machine's stalls, and the number of failed ones.
    fn end(self) -> (Duration, u32) {
        self.enough.store(true, Ordering::Relaxed);
        self.thread.join().expect("each request in time")
    }
}
