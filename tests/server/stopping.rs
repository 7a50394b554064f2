//! Every stop returns, releases the lease, and leaves nothing behind.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::time::Duration;
use std::{process, thread};

use rand::RngExt;
use taskrunner::election::{Elector, ErrorKind, Event, Reason, RedisStore, inspect};

use crate::support::candidates::{end, id_and_key, next_leader, promotions, take_away_between_attempts};
use crate::support::electors::{
    MS, builder, expect_listeners, follows, holder, key_of, leads, long_lease, next, settles,
};
use crate::support::history::assert_one_leader_at_a_time;
use crate::support::leaks::{CYCLES, counts, expect_counts, expect_flat, short_lease};
use crate::support::procfs::{expect_no_threads_of_ours, memory_kb, our_threads};
use crate::support::stalls::now_us;
use crate::support::{
    Admin, CAP, Campaign, Proxy, Reply, Server, Stalls, eventually, in_own_process, unique_group,
};

/// How long a takeover may take beyond the times that are counted, on a machine that is busy with other tests.
const SLACK: Duration = Duration::from_secs(1);

/// Seen in other libraries: a stop during a renewal did not release the lease, and the next leader had to wait until
/// it expired.
#[test]
fn a_stop_at_any_moment_of_the_renewals_leaves_the_lease_to_the_one_that_waits() {
    const PAIRS: usize = 4;
    const ROUNDS: u32 = 25;
    let (server, stalls) = (Server::start(), Stalls::watch());
    let stop_over_and_over = || {
        let (proxy, group, ttl) = (Proxy::to(&server), unique_group("hand-over"), 400 * MS);
        proxy.delay(5 * MS);
        let mut admin = server.admin();
        let stays = builder(&server.url(), &group).ttl(ttl).wait(ttl).start().expect("good options");
        for _ in 0..ROUNDS {
            stays.wait_for_leadership(CAP).expect("leads");
            let leaves = builder(&proxy.url(), &group).ttl(ttl).wait(ttl).start().expect("good options");
            follows(&leaves);
            // On a slow machine the pause may end too early, or the release may take longer than the call limit of
            // 200 ms. Then try again.
            let leadership = eventually(CAP, || {
                stays.step_down(100 * MS).map_err(|error| error.to_string())?;
                leaves.wait_for_leadership(200 * MS).map_err(|error| error.to_string())
            });
            // A renewal comes after 200 ms and takes 10 ms.
            thread::sleep(Duration::from_micros(rand::rng().random_range(0..240_000)));
            let from_us = now_us();
            let outcome = leaves.stop();
            assert!(!leaves.is_leader() && !leadership.is_valid());
            let holder = admin.command(&["GET", leaves.key()]);
            match outcome {
                Ok(()) => assert!(
                    holder == Reply::Nil || holder.text() != leaves.id(),
                    "not released, but no error"
                ),
                // The machine was stalled.
                Err(error) if error.kind() == ErrorKind::Overrun => {
                    let stalled = stalls.since(from_us);
                    assert!(
                        stalled >= ttl / 2,
                        "{}, but the machine was stalled for only {stalled:?}",
                        error
                    );
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::Transient, "{error}"),
            }
            let next = stays.wait_for_leadership(CAP).expect("it is its turn again");
            assert!(next.token() > leadership.token());
        }
    };
    thread::scope(|scope| {
        for _ in 0..PAIRS {
            scope.spawn(stop_over_and_over);
        }
    });
}

/// Seen in other libraries: a former holder that had been paused deleted the next holder's lease when it ended.
#[test]
fn a_leader_that_is_told_to_end_while_it_stands_still_leaves_its_successor_alone() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("late-end");
    let args = ["--ttl", "2s", "--wait", "2s"];
    let mut late = Campaign::start(&group, &server.url(), &args).named("late");
    let token = late.wait_event(0, "promoted", CAP).token();
    let next = Campaign::start(&group, &server.url(), &args).named("next");
    let key = next.wait_event(0, "started", CAP).text("key").to_owned();
    next.wait_for(|line| line.is("leader") && line.token() == token, CAP);
    late.freeze();
    let promoted = next.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > token);
    // The process handles the signal when it resumes.
    late.terminate();
    late.thaw();
    assert_eq!(late.wait_exit(CAP).code(), Some(0));
    assert_eq!(late.wait_event(0, "demoted", CAP).text("reason"), "expired");
    // If its lease had been deleted, its next renewal would be refused.
    let mut last = i64::MAX;
    eventually(CAP, || {
        let now = admin.command(&["PTTL", &key]).int();
        let (renewed, demoted) = (now > last, next.events().iter().any(|line| line.is("demoted")));
        last = now;
        if renewed || demoted { Ok(()) } else { Err(now) }
    });
    let demotions: Vec<_> = next.events().into_iter().filter(|line| line.is("demoted")).collect();
    assert!(demotions.iter().all(|line| line.text("reason") != "lost"), "{demotions:?}");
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
        let follower = long_lease(&proxy.url(), &group).start().expect("good options");
        follows(&follower);
        expect_listeners(&mut admin, leader.key(), 2);
        settles(&follower);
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
        assert!(took < SLACK + stalls.since(from_us), "stop() took {took:?}");
        drop(stalls);
        leader.stop().expect("the server answers");
        eventually(CAP, || match our_threads() {
            threads if threads.is_empty() => Ok(()),
            threads => Err(threads),
        });
    });
}

#[test]
fn a_stopped_elector_leaves_no_wake_connection_behind() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("leaves");
    let start = || long_lease(&server.url(), &group).start().expect("good options");
    let leader = start();
    leads(&leader);
    let follower = start();
    follows(&follower);
    expect_listeners(&mut admin, leader.key(), 2);
    for elector in [&follower, &leader] {
        elector.stop().expect("the server answers");
    }
    // Also an elector that is stopped while it may be connecting.
    start().stop().expect("the server answers");
    eventually(CAP, || match admin.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).text() {
        "" => Ok(()),
        clients => Err(clients.to_owned()),
    });
}

/// The number of connections that electors have to the server.
fn our_clients(admin: &mut Admin) -> usize {
    admin.command(&["CLIENT", "LIST"]).text().matches(" name=taskrunner ").count()
}

#[test]
fn a_thousand_electors_that_come_and_go_leave_nothing_behind_with_redis_up() {
    in_own_process(|| {
        let server = Server::start();
        let (group, mut admin) = (unique_group("up"), server.admin());
        let start = || short_lease(&server.url(), &group).start().expect("good options");
        expect_flat("never started", CYCLES, || drop(short_lease(&server.url(), &group)));
        expect_flat("led and stopped", CYCLES, || {
            let elector = start();
            elector.wait_for_leadership(CAP).expect("leads");
            // On a slow machine the lease may end before it is released.
            _ = elector.stop();
        });
        // Whatever it is doing: connecting, the handshake, the attempt, or subscribing to release notifications.
        expect_flat("stopped at once", CYCLES, || _ = start().stop());
        expect_flat("dropped at a random moment", CYCLES, || {
            let elector = start();
            thread::sleep(Duration::from_micros(rand::rng().random_range(0..2000)));
            drop(elector);
        });
        eventually(CAP, || match our_clients(&mut admin) {
            0 => Ok(()),
            clients => Err(clients),
        });
    });
}

/// Seen in other libraries: each lease that was lost and won again left something behind.
#[test]
fn two_thousand_lost_leases_leave_no_thread_no_descriptor_and_no_memory() {
    in_own_process(|| {
        const SIDE_BY_SIDE: usize = 20;
        const EACH: usize = 100;
        /// `tr-driver`, `tr-io`, `tr-releases`, and `tr-lead` while it leads.
        const THREADS: usize = 4;
        let server = Server::start();
        let (_, others) = counts();
        let electors: Vec<_> = (0..SIDE_BY_SIDE)
            .map(|_| {
                let group = unique_group("lost");
                // Its leader work begins and ends with each term, on a thread of its own.
                let start = builder(&server.url(), &group).ttl(100 * MS).wait(20 * MS).grace_period(CAP);
                start.lead(|leadership| Ok(_ = leadership.lost().recv())).start().expect("good options")
            })
            .collect();
        let lose = |times: usize| {
            thread::scope(|scope| {
                for (number, elector) in electors.iter().enumerate() {
                    let (events, mut admin) = (elector.events(), server.admin());
                    scope.spawn(move || {
                        let mut lost = 0;
                        while lost < times {
                            leads(elector);
                            match number % 2 {
                                0 => admin.command(&["DEL", elector.key()]),
                                _ => admin.command(&["SET", elector.key(), "foreign", "PX", "20"]),
                            };
                            lost += next(&events, "demoted", |event| match event {
                                // A busy machine may be late with a renewal now and then.
                                Event::Demoted(demotion) => {
                                    Some(usize::from(demotion.reason == Reason::Lost))
                                }
                                _ => None,
                            });
                        }
                    });
                }
            });
            electors.iter().for_each(|elector| _ = leads(elector));
        };
        lose(EACH / 5);
        // The thread of the leader work ends with its term, and the next one starts a moment after the promotion is
        // reported.
        let before = eventually(CAP, || match counts() {
            now if now.1 == others + SIDE_BY_SIDE * THREADS => Ok(now),
            now => Err(now),
        });
        let memory = memory_kb(process::id());
        lose(EACH);
        let after = memory_kb(process::id());
        expect_counts("after 2000 lost leases", before);
        eprintln!("{} lost leases: {memory} kB, then {after} kB", SIDE_BY_SIDE * EACH);
        assert!(after < memory + 1024, "memory has grown by {} kB", after - memory);
    });
}

/// Seen in other libraries: what was created but not started, or failed to start, was not cleaned up.
#[test]
fn what_is_never_started_or_cannot_be_leaves_nothing_behind() {
    in_own_process(|| {
        const EACH: usize = 1000;
        let mut server = Server::start();
        let mut admin = server.admin();
        let url = server.url();
        let open = || RedisStore::open(&url).expect("a good url");
        let never = || drop(Elector::builder(open(), "never").lead(|_| Ok(())).on_promote(|_| {}));
        let refused = || {
            let refused = Elector::builder(open(), "refused").jitter(CAP).on_error(|_| {}).start();
            assert_eq!(refused.expect_err("a bad option").kind(), ErrorKind::Permanent);
        };
        let asked = || _ = inspect(&open(), "asked");
        asked();
        expect_no_threads_of_ours();
        let before = counts();
        for (what, act) in [("never started", &never as &dyn Fn()), ("refused", &refused), ("asked", &asked)]
        {
            (0..EACH).for_each(|_| act());
            expect_counts(what, before);
        }
        eventually(CAP, || {
            match admin.command(&["CLIENT", "LIST"]).text().matches(" name=taskrunner ").count() {
                0 => Ok(()),
                count => Err(count),
            }
        });
        drop(admin);
        server.kill();
        let before = counts();
        (0..EACH).for_each(|_| asked());
        expect_counts("asked of nobody", before);
    });
}

/// Seen in other libraries: additional keys of the lock accumulated until the server was full.
#[test]
fn of_a_group_one_small_key_stays_however_its_electors_end() {
    const GROUPS: usize = 60;
    const TTL: Duration = Duration::from_millis(300);
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let groups: Vec<_> = (0..GROUPS).map(|_| unique_group("keys")).collect();
    let mut sizes = Vec::new();
    for _ in 0..3 {
        let electors: Vec<_> = groups
            .iter()
            .map(|group| builder(&proxy.url(), group).ttl(TTL).start().expect("good options"))
            .collect();
        electors.iter().for_each(|elector| _ = leads(elector));
        let (stopped, killed) = electors.split_at(GROUPS / 2);
        stopped.iter().for_each(|elector| elector.stop().expect("released"));
        // For the server, these electors disappear without a release.
        proxy.refuse(true);
        proxy.reset_all();
        thread::scope(|scope| {
            killed.iter().for_each(|elector| {
                // The lease cannot be released, unless it has ended by itself.
                scope.spawn(|| elector.stop().ok());
            });
        });
        drop(electors);
        proxy.refuse(false);
        eventually(CAP, || match admin.command(&["KEYS", "taskrunner:leader:*"]) {
            Reply::List(leases) if leases.is_empty() => Ok(()),
            leases => Err(leases),
        });
        let keys = admin.command(&["KEYS", "*"]);
        for key in keys.list() {
            let key = key.text();
            assert!(key.starts_with("{taskrunner:leader:") && key.ends_with("}:term"), "{key}");
            let terms: i64 = admin.command(&["HGET", key, "terms"]).text().parse().expect("a number");
            assert_eq!(admin.command(&["HLEN", key]).int(), 8 + terms.min(50), "{key}");
        }
        sizes.push(keys.list().len());
    }
    assert_eq!(sizes, [GROUPS; 3], "one term key for each group, so that its tokens grow");
}

#[test]
fn a_terminated_leader_says_so_ends_with_status_0_and_gives_the_lease_back() {
    const ROUNDS: usize = 2;

    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("handover");
    let start = || Campaign::start(&group, &server.url(), &["--sample", "5ms"]);
    let mut living: Vec<_> = (0..3).map(|_| start()).collect();
    let mut ended = Vec::new();
    let mut leader = next_leader(&living, 0);
    let (_, key) = id_and_key(&living[0]);
    for _ in 0..ROUNDS {
        let mut stopped = living.remove(leader.index);
        let (id, _) = id_and_key(&stopped);
        // The others have made an attempt since this term began, so each of them knows this leader.
        for follower in &living {
            follower.wait_for(|line| line.is("leader") && line.token() == Some(leader.token), CAP);
        }
        stopped.terminate();
        let status = stopped.wait_exit(CAP);
        let holder = admin.command(&["GET", &key]);
        assert!(holder == Reply::Nil || holder.text() != id, "the lease is still the stopped one's");
        assert_eq!(status.code(), Some(0), "{status}");
        assert_eq!(stopped.lines().last().map(|line| line.event().to_owned()).as_deref(), Some("stopped"));
        let demoted = stopped.wait_event(0, "demoted", CAP);
        assert_eq!((demoted.text("reason"), demoted.token()), ("stopped", Some(leader.token)));
        assert!(stopped.events().iter().all(|line| !line.is("error")), "{:?}", stopped.events());

        let next = next_leader(&living, leader.token);
        living.push(start());
        ended.push(stopped);
        leader = next;
    }
    ended.append(&mut living);
    assert_one_leader_at_a_time(&end(&mut ended));
    assert_eq!(promotions(&ended).len(), ROUNDS + 1);
}

#[test]
fn a_stop_releases_a_lease_that_was_won_by_a_reply_that_never_came() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let mut admin = server.admin();
    let group = unique_group("lost-reply");
    let key = key_of(&group);
    admin.command(&["SET", &key, "foreign", "PX", "60000"]);
    // The call limit is 2 s, so the acquire is in flight for as long as the test takes.
    let elector = builder(&proxy.url(), &group).wait(500 * MS).start().expect("good options");
    let events = elector.events();
    while !matches!(events.recv_timeout(CAP), Ok(Event::LeaderChanged(Some(_)))) {}
    take_away_between_attempts(&mut admin, &key, &proxy, Proxy::hold_replies);
    eventually(CAP, || match holder(&mut admin, &key) {
        Some(holder) if holder == elector.id() => Ok(()),
        other => Err(other),
    });
    thread::scope(|scope| {
        let stop = scope.spawn(|| elector.stop());
        // By then the stop is waiting for the reply, which is lost with the connection.
        thread::sleep(50 * MS);
        assert!(!stop.is_finished(), "an acquire is in flight");
        proxy.close_all();
        proxy.pass();
        stop.join().expect("no panic").expect("the server can be reached again");
    });
    assert_eq!(holder(&mut admin, &key), None, "the lease was not released");
    assert!(!elector.is_leader() && elector.on_promote().is_empty(), "the win was reported");
}
