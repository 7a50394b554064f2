//! Every stop returns, releases the lease, and leaves nothing behind.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::time::Duration;
use std::{process, thread};

use harness::candidates::{end, id_and_key, next_leader, promotions};
use harness::electors::{
    MS, builder, expect_listeners, expire, expiring, follows, hold_winning_attempt, holder, key_of, leads,
    long_lease, next, prompt_renewal, side_by_side, store_at,
};
use harness::history::assert_one_leader_at_a_time;
use harness::leaks::{counts, expect_counts, expect_flat, expect_growth_below, short_lease};
use harness::procfs::{expect_no_threads_of_ours, memory_kb};
use harness::{
    CAP, Campaign, Flow, Proxy, Reply, Server, eventually, in_own_process, rounds, unique_group, wait_until,
};
use rand::RngExt;
use taskrunner::election::{Elector, ErrorKind, Event, Reason, inspect};

/// Seen in other libraries: a stop during a renewal did not release the lease, and the next leader had to wait until
/// it expired.
#[test]
fn a_stop_during_a_renewal_releases_the_lease() {
    side_by_side(["request", "reply"], |held| {
        let server = Server::start();
        let (proxy, mut admin) = (Proxy::to(&server), server.admin());
        let elector = long_lease(&proxy.url(), &unique_group("renewing")).start().expect("good options");
        let leadership = leads(&elector);
        expect_listeners(&mut admin, elector.key(), 1);
        proxy.hold_requests();
        prompt_renewal(&mut admin, elector.key(), 1);
        proxy.wait_for_held_script();
        if held == "reply" {
            proxy.hold_replies();
            wait_until(|| admin.scripts() >= 2);
        }
        thread::scope(|scope| {
            let stop = scope.spawn(|| elector.stop());
            wait_until(|| !leadership.is_valid());
            proxy.pass();
            stop.join().expect("no panic").expect("released");
        });
        assert_eq!(holder(&mut admin, elector.key()), None, "the {held} was held");
    });
}

/// Seen in other libraries: a former holder that had been paused deleted the next holder's lease when it ended.
#[test]
fn a_leader_that_is_told_to_end_while_it_stands_still_leaves_its_successor_alone() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("late-end");
    let mut late = Campaign::start(&group, &server.url(), &["--ttl", "500ms"]).named("late");
    let token = late.wait_event(0, "promoted", CAP).token();
    late.freeze();
    let next = Campaign::start(&group, &server.url(), &["--ttl", "120s"]).named("next");
    let (id, key) = id_and_key(&next);
    let promoted = next.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > token);
    // The process handles the signal when it resumes.
    late.terminate();
    late.thaw();
    assert_eq!(late.wait_exit(CAP).code(), Some(0));
    assert_eq!(late.wait_event(0, "demoted", CAP).text("reason"), "expired");
    assert_eq!(holder(&mut admin, &key), Some(id));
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

#[test]
#[cfg(target_os = "linux")]
fn electors_that_come_and_go_leave_nothing_behind_with_redis_up() {
    in_own_process(|| {
        let server = Server::start();
        let (group, mut admin) = (unique_group("up"), server.admin());
        let cycles = rounds(1000, 25);
        let start = || short_lease(&server.url(), &group).start().expect("good options");
        expect_flat("never started", cycles, || drop(short_lease(&server.url(), &group)));
        expect_flat("led and stopped", cycles, || {
            let elector = start();
            elector.wait_for_leadership(CAP).expect("leads");
            // On a slow machine the lease may end before it is released.
            _ = elector.stop();
        });
        // Whatever it is doing: connecting, the handshake, the attempt, or subscribing to release notifications.
        expect_flat("stopped at once", cycles, || _ = start().stop());
        expect_flat("dropped at a random moment", cycles, || {
            let elector = start();
            // Any moment will do.
            thread::sleep(Duration::from_micros(rand::rng().random_range(0..2000)));
            drop(elector);
        });
        eventually(CAP, || match admin.our_clients().len() {
            0 => Ok(()),
            clients => Err(clients),
        });
    });
}

/// Seen in other libraries: each lease that was lost and won again left something behind.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn lost_leases_leave_no_thread_no_descriptor_and_no_memory() {
    in_own_process(|| {
        let (groups, each) = rounds((20, 100), (4, 10));
        /// `tr-driver`, `tr-io`, `tr-releases`, and `tr-lead` while it leads.
        const THREADS: usize = 4;
        let server = Server::start();
        let (_, others) = counts();
        let electors: Vec<_> = (0..groups)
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
                            expire(&mut admin, elector.key());
                            if number % 2 == 1 {
                                admin.command(&["SET", elector.key(), "foreign", "PX", "20"]);
                            }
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
        lose(each / 5);
        // The thread of the leader work ends with its term, and the next one starts a moment after the promotion is
        // reported.
        let before = eventually(CAP, || match counts() {
            now if now.1 == others + groups * THREADS => Ok(now),
            now => Err(now),
        });
        let memory = memory_kb(process::id());
        lose(each);
        let after = memory_kb(process::id());
        // After a stall an elector may have been without its two connections. A leak adds one for each loss.
        eventually(CAP, || match counts() {
            now if now.0 <= before.0 + 2 * groups && now.1 == before.1 => Ok(()),
            now => Err(format!("{now:?} descriptors and threads, {before:?} before")),
        });
        eprintln!("{} lost leases: {memory} kB, then {after} kB", groups * each);
        expect_growth_below("lost leases", after.saturating_sub(memory), 1024);
    });
}

/// Seen in other libraries: what was created but not started, or failed to start, was not cleaned up.
#[test]
#[cfg(target_os = "linux")]
fn what_is_never_started_or_cannot_be_leaves_nothing_behind() {
    in_own_process(|| {
        let each = rounds(1000, 10);
        let mut server = Server::start();
        let mut admin = server.admin();
        let url = server.url();
        let open = || store_at(&url);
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
            (0..each).for_each(|_| act());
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
        (0..each).for_each(|_| asked());
        expect_counts("asked of nobody", before);
    });
}

/// Seen in other libraries: additional keys of the lock accumulated until the server was full.
#[test]
fn of_a_group_one_small_key_stays_however_its_electors_end() {
    const TTL: Duration = Duration::from_millis(300);
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let groups: Vec<_> = (0..rounds(60, 4)).map(|_| unique_group("keys")).collect();
    let mut sizes = Vec::new();
    for _ in 0..3 {
        let electors: Vec<_> = groups
            .iter()
            .map(|group| expiring(&proxy.url(), group, TTL).start().expect("good options"))
            .collect();
        electors.iter().for_each(|elector| _ = leads(elector));
        let (stopped, killed) = electors.split_at(groups.len() / 2);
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
        // Once the leases have expired, only term keys are left.
        let keys = eventually(CAP, || match admin.command(&["KEYS", "*"]) {
            keys if keys.list().iter().all(|key| key.text().ends_with("}:term")) => Ok(keys),
            keys => Err(keys),
        });
        for key in keys.list() {
            let key = key.text();
            let terms: i64 = admin.command(&["HGET", key, "terms"]).text().parse().expect("a number");
            // A stall can end several terms in a row, which one more field counts.
            let unstable = admin.command(&["HEXISTS", key, "unstable"]).int();
            assert_eq!(admin.command(&["HLEN", key]).int(), 11 + terms.min(50) + unstable, "{key}");
        }
        sizes.push(keys.list().len());
    }
    assert_eq!(sizes, [groups.len(); 3], "one term key for each group, so that its tokens grow");
}

#[test]
fn a_terminated_leader_says_so_ends_with_status_0_and_gives_the_lease_back() {
    const ROUNDS: usize = 2;

    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("handover");
    let start = || Campaign::start(&group, &server.url(), &["--sample", "20ms"]);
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
    let elector = long_lease(&proxy.url(), &group).start().expect("good options");
    follows(&elector);
    hold_winning_attempt(&mut admin, &key, &proxy);
    proxy.set(Flow::Pass, Flow::Discard);
    wait_until(|| holder(&mut admin, &key).as_deref() == Some(elector.id()));
    // The reply to the attempt leaves the server before the reply to this command, so the proxy discards it.
    admin.command(&["PING"]);
    proxy.traffic();
    proxy.pass();
    elector.stop().expect("the server answers the release");
    assert_eq!(holder(&mut admin, &key), None, "the lease was not released");
    assert_eq!(elector.status().counters.promotions, 0, "the win was reported");
}
