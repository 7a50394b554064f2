//! The end of an elector: at any moment, on any network, and with nothing left behind.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use harness::candidates::now_us;
use harness::cluster::join;
use harness::electors::{expect_listeners, expire, follows, holder, key_of, leads, long_lease, settles};
use harness::procfs::expect_no_threads_of_ours;
use harness::{Admin, CAP, Proxy, Server, Stalls, eventually, in_own_process, rounds, unique_group};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::{Builder, Elector, Error, ErrorKind, RedisStore};

const MS: Duration = Duration::from_millis(1);

fn builder(url: &str, group: &str) -> Builder {
    Elector::builder(RedisStore::open(url).expect("a good url"), group)
}

#[track_caller]
fn expect_no_clients_of_ours(admin: &mut Admin) {
    eventually(CAP, || match admin.our_clients().len() {
        0 => Ok(()),
        count => Err(count),
    });
}

/// The totals of all rounds.
#[derive(Default)]
struct Tally {
    leading: AtomicU32,
    following: AtomicU32,
    unreleased: AtomicU32,
    /// Those while the machine was stalled.
    unreleased_by_machine: AtomicU32,
}

/// Starts electors one after the other, behind a proxy of their own, and ends each at a random moment.
struct Rounds {
    proxy: Proxy,
    group: String,
    key: String,
    admin: Admin,
    random: StdRng,
    /// The number of bytes that had been sent when the last round ended.
    sent: u64,
}

impl Rounds {
    fn new(server: &Server, seed: u64) -> Self {
        let (proxy, group) = (Proxy::to(server), unique_group("random-moment"));
        proxy.delay(5 * MS);
        let (key, admin) = (key_of(&group), server.admin());
        Self { proxy, group, key, admin, random: StdRng::seed_from_u64(seed), sent: 0 }
    }

    fn expect_silence(&self) {
        assert_eq!(self.proxy.traffic().to_server.bytes, self.sent, "something was sent after the end");
    }

    fn run(&mut self, tally: &Tally, stalls: &Stalls) {
        self.expect_silence();
        let ttl = MS * self.random.random_range(150..=200);
        if self.random.random_bool(0.4) {
            // Somebody else leads at first, so this elector contends, and may win while it ends.
            let foreign = self.random.random_range(1..=250).to_string();
            self.admin.command(&["SET", &self.key, "foreign", "PX", &foreign]);
        }
        // The handshake and the acquire take 20 ms, and a renewal follows every 80 to 105 ms. This covers two of
        // them.
        let delay = Duration::from_micros(self.random.random_range(0..260_000));
        let with_drop = self.random.random_bool(0.5);

        let elector =
            builder(&self.proxy.url(), &self.group).ttl(ttl).wait(50 * MS).start().expect("good options");
        let id = elector.id().to_owned();
        thread::sleep(delay);
        let leadership = elector.leadership();
        let role = if leadership.is_some() { &tally.leading } else { &tally.following };
        role.fetch_add(1, Ordering::Relaxed);
        let from_us = now_us();
        if with_drop {
            drop(elector);
        } else {
            if let Err(error) = elector.stop() {
                // Its threads may end too late only if the machine was stalled for a call limit.
                let is_late = error.kind() == ErrorKind::Overrun && stalls.since(from_us) > ttl / 2;
                assert!(is_late || error.kind() == ErrorKind::Transient, "{}", error.to_string());
            }
            assert!(!elector.is_leader() && elector.leadership().is_none(), "leading after stop()");
            self.sent = self.proxy.traffic().to_server.bytes;
            drop(elector);
            self.expect_silence();
        }
        self.sent = self.proxy.traffic().to_server.bytes;
        assert!(leadership.is_none_or(|leadership| !leadership.is_valid()), "a term outlived its elector");
        let ours = |admin: &mut Admin| holder(admin, &self.key).is_some_and(|holder| holder == id);
        if ours(&mut self.admin) {
            // The release takes 20 ms, and its call limit is at least 75 ms.
            let by_machine = stalls.since(from_us) > 25 * MS;
            let count = if by_machine { &tally.unreleased_by_machine } else { &tally.unreleased };
            count.fetch_add(1, Ordering::Relaxed);
            // An acquire or the release was in flight. The lease expires by the server's clock.
            eventually(CAP, || if ours(&mut self.admin) { Err("still ours") } else { Ok(()) });
            // The end took up to two call limits, each half of the ttl. After that the lease lasts for a ttl.
            stalls.expect_waits("the end of the lease", from_us..now_us(), 4, ttl / 2);
        }
        expire(&mut self.admin, &self.key);
    }
}

#[test]
fn a_thousand_ends_at_random_moments_leave_no_leader_no_lease_no_thread_and_no_command() {
    in_own_process(|| {
        const SIDE_BY_SIDE: u32 = 10;
        const ROUNDS: u32 = 20;
        let laps = rounds(5, 1);
        let seed: u64 = rand::random();
        eprintln!("seed {seed}");
        let server = Server::start();
        let mut admin = server.admin();
        let (tally, from, stalls) = (Tally::default(), Instant::now(), Stalls::watch());
        let mut all: Vec<_> =
            (0..SIDE_BY_SIDE).map(|n| Rounds::new(&server, seed.wrapping_add(n.into()))).collect();
        for _ in 0..laps {
            thread::scope(|scope| {
                for rounds in &mut all {
                    scope.spawn(|| (0..ROUNDS).for_each(|_| rounds.run(&tally, &stalls)));
                }
            });
            expect_no_threads_of_ours();
            expect_no_clients_of_ours(&mut admin);
            let before = admin.scripts();
            // Longer than any of them would wait before its next attempt or renewal.
            thread::sleep(120 * MS);
            assert_eq!(admin.scripts(), before, "the server was sent something after the end");
            all.iter().for_each(Rounds::expect_silence);
        }
        let [leading, following, unreleased, by_machine] =
            [tally.leading, tally.following, tally.unreleased, tally.unreleased_by_machine]
                .map(AtomicU32::into_inner);
        eprintln!(
            "{} ends in {:?}: {leading} of leaders, {following} of followers; {unreleased} leases left to expire, \
                 and {by_machine} while the machine was stalled",
            leading + following,
            from.elapsed(),
        );
        assert_eq!(leading + following, SIDE_BY_SIDE * laps * ROUNDS);
        assert!(leading.min(following) > 20 * laps, "the moments are not as random as they should be");
        // On this good network a lease is rarely left: only if nobody waited for the reply to an acquire.
        assert!(unreleased <= 2 * laps, "{unreleased} leases were left to expire");
    });
}

/// Stops the electors, each on a thread of its own, and returns the results. Checks that no stop takes longer than
/// allowed.
#[track_caller]
fn stop_all(what: &str, electors: &[(&str, Duration, &Elector)]) -> Vec<Result<(), Error>> {
    let stalls = &Stalls::watch();
    thread::scope(|scope| {
        let stops = electors.iter().map(|(name, ttl, elector)| {
            scope.spawn(move || {
                let (what, from_us) = (format!("{what}, {name}: stop()"), now_us());
                let outcome = elector.stop();
                // Two call limits, since there is no leader work to wait for.
                let took =
                    stalls.expect_waits(&what, from_us..now_us(), 2, (*ttl / 2).min(Duration::from_secs(2)));
                eprintln!("{what} took {took:?}");
                assert!(!elector.is_leader());
                if let Err(error) = &outcome {
                    assert_eq!(error.kind(), ErrorKind::Transient, "{what}: {}", error);
                }
                outcome
            })
        });
        let stops: Vec<_> = stops.collect();
        stops.into_iter().map(|stop| stop.join().expect("in time")).collect()
    })
}

#[test]
fn a_stop_is_back_in_time_when_redis_is_frozen_unreachable_or_gone() {
    let stop_under = |what| {
        let mut server = Server::start();
        let proxy = Proxy::to(&server);
        let mut admin = server.admin();
        // The long lease outlives the stop.
        let (long, short) = (5000 * MS, 1000 * MS);
        let start = |name: &str, ttl| {
            builder(&proxy.url(), &unique_group(name)).ttl(ttl).wait(50 * MS).start().expect("good options")
        };
        let group = unique_group("follows");
        let foreign = ["SET", &key_of(&group), "foreign", "PX", "60000"];
        admin.command(&foreign);
        let follows = builder(&proxy.url(), &group).ttl(short).wait(50 * MS).start().expect("good options");
        let [at_rest, renews] = [start("at-rest", long), start("renews", short)];
        for elector in [&at_rest, &renews] {
            elector.wait_for_leadership(CAP).expect("leads");
        }
        // A leader that subscribed after its win verifies the lease a tenth of the ttl later, and rests only then.
        harness::electors::renews(&at_rest, 1);
        match what {
            "frozen" => server.freeze(),
            "a black hole" => proxy.hold(),
            _ => server.kill(),
        }
        let connects = start("connects", short);
        // By now the leader with the short lease has sent a renewal, and the follower an attempt. The other leader is
        // idle.
        thread::sleep(600 * MS);
        let outcomes = stop_all(
            what,
            &[
                ("a leader at rest", long, &at_rest),
                ("a leader that renews", short, &renews),
                ("a follower", short, &follows),
                ("one that was never connected", short, &connects),
            ],
        );
        let error = outcomes[0].as_ref().expect_err("the lease cannot be released");
        assert!(error.to_string().contains("was not released"), "{}", error.to_string());
        let sent = proxy.traffic().to_server.bytes;
        match what {
            "frozen" => server.thaw(),
            "a black hole" => proxy.pass(),
            _ => server.restart(),
        }
        let mut admin = server.admin();
        // Requests in the kernel's buffers may still be executed. An acquire then holds the lease for its ttl at
        // most.
        let (stalls, from_us) = (Stalls::watch(), now_us());
        for elector in [&at_rest, &renews, &follows, &connects] {
            eventually(CAP, || match holder(&mut admin, elector.key()) {
                Some(holder) if holder == elector.id() => Err(holder),
                _ => Ok(()),
            });
        }
        stalls.expect_waits(&format!("{what}: the end of the leases"), from_us..now_us(), 2, short / 2);
        assert_eq!(proxy.traffic().to_server.bytes, sent, "{what}: something was sent after the end");
        expect_no_clients_of_ours(&mut admin);
    };
    // At the same time, because almost all of it is waiting.
    thread::scope(|scope| {
        for what in ["frozen", "a black hole", "gone"] {
            scope.spawn(move || stop_under(what));
        }
    });
}

#[test]
fn a_stop_from_another_thread_ends_every_wait_for_leadership() {
    for frozen in [false, true] {
        let server = Server::start();
        let (group, ttl) = (unique_group("waits"), 1000 * MS);
        server.command(&["SET", &key_of(&group), "foreign", "PX", "60000"]);
        let elector = builder(&server.url(), &group).ttl(ttl).wait(50 * MS).start().expect("good options");
        let elector = Arc::new(elector);
        let (sender, ended) = mpsc::channel();
        for _ in 0..4 {
            let (elector, sender) = (Arc::clone(&elector), sender.clone());
            // Not joined: a wait that never ends must fail the test instead of blocking it.
            thread::spawn(move || sender.send(elector.wait_for_leadership(None)));
        }
        // Long enough for all of them to wait. One that does not wait yet gets the same answer.
        let early = ended.recv_timeout(100 * MS);
        assert!(early.is_err(), "somebody else leads: {early:?}");
        if frozen {
            server.freeze();
            // By then an attempt is in flight.
            thread::sleep(100 * MS);
        }
        let (stalls, from_us) = (Stalls::watch(), now_us());
        let outcome = elector.stop();
        assert!(frozen || outcome.is_ok(), "{outcome:?}");
        for _ in 0..4 {
            let waited = ended.recv_timeout(CAP).expect("a wait ends with the elector");
            let error = waited.expect_err("somebody else leads");
            let expected = outcome.as_ref().err().map_or(ErrorKind::Stopped, Error::kind);
            assert_eq!(error.kind(), expected, "{error}");
        }
        // Two call limits.
        let took = stalls.expect_waits("the end of stop() and of the waits", from_us..now_us(), 2, ttl / 2);
        eprintln!("frozen {frozen}: stop() took {took:?} with four threads waiting");
    }
}

#[test]
fn a_drop_during_a_panic_releases_the_lease_in_time() {
    in_own_process(|| {
        for frozen in [false, true] {
            let server = Server::start();
            let (group, ttl) = (unique_group("unwinds"), 1000 * MS);
            let key = key_of(&group);
            let stalls = Stalls::watch();
            let mut from_us = now_us();
            let panic = catch_unwind(AssertUnwindSafe(|| {
                let elector = builder(&server.url(), &group).ttl(ttl).start().expect("good options");
                elector.wait_for_leadership(CAP).expect("leads");
                assert!(elector.is_leader());
                if frozen {
                    server.freeze();
                }
                from_us = now_us();
                // Like panic!(), but without a message in the test's output.
                resume_unwind(Box::new("the user's work"));
            }));
            // Two call limits.
            let took = stalls.expect_waits("the unwinding", from_us..now_us(), 2, ttl / 2);
            assert_eq!(panic.expect_err("a panic").downcast_ref(), Some(&"the user's work"), "its own panic");
            eprintln!("frozen {frozen}: the unwinding took {took:?}");
            expect_no_threads_of_ours();
            if !frozen {
                assert_eq!(holder(&mut server.admin(), &key), None, "the lease was not released");
            }
        }
    });
}

#[test]
fn a_stop_is_back_in_time_when_every_node_of_a_cluster_is_frozen() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    let url = format!("redis-cluster://{},{}?ephemeral=true", nodes[0].address(), nodes[1].address());
    let ttl = 60_000 * MS;
    // The slots of these groups are practically never all on one node.
    let electors = [(); 8].map(|()| builder(&url, &unique_group("cluster")).ttl(ttl).start());
    let electors = electors.map(|elector| elector.expect("good options"));
    for elector in &electors {
        elector.wait_for_leadership(CAP).expect("leads");
    }
    nodes.iter().for_each(Server::freeze);
    let leaders = electors.each_ref().map(|elector| ("a leader", ttl, elector));
    for outcome in stop_all("frozen nodes", &leaders) {
        let error = outcome.expect_err("the lease cannot be released");
        assert!(error.to_string().contains("was not released"), "{}", error.to_string());
    }
}

#[test]
fn a_stop_does_not_wait_for_a_wake_connection_that_is_stuck_in_dialling() {
    in_own_process(|| {
        let server = Server::start();
        let mut admin = server.admin();
        let proxy = Proxy::to(&server);
        let group = unique_group("stuck");
        let leader = long_lease(&server.url(), &group).start().expect("good options");
        leads(&leader);
        let follower = long_lease(&proxy.url(), &group).jitter(Duration::ZERO).start().expect("good options");
        follows(&follower);
        expect_listeners(&mut admin, leader.key(), 2);
        settles(&mut admin, &follower);
        let before = proxy.traffic().connections;
        // The follower has no reason for an attempt, so the connection that it makes now is the one for release
        // notifications.
        proxy.hold();
        proxy.reset_all();
        eventually(CAP, || match proxy.traffic() {
            traffic if traffic.connections > before && traffic.open > 0 => Ok(()),
            traffic => Err(traffic),
        });
        let (stalls, from_us) = (Stalls::watch(), now_us());
        follower.stop().expect("there is nothing to release");
        let took = Duration::from_micros(now_us() - from_us);
        // Connecting alone would take 2 s.
        assert!(took < Duration::from_secs(1) + stalls.since(from_us), "stop() took {took:?}");
        drop(stalls);
        leader.stop().expect("the server answers");
        expect_no_threads_of_ours();
    });
}
