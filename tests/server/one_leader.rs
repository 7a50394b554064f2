//! At most one leader, whoever else writes to the server and whatever its clock does.

use std::num::NonZero;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{hint, thread};

use crossbeam_channel::Receiver;
use taskrunner::election::{
    Elector, ErrorKind, Event, LeaseStore, MemoryStore, Reason, RedisStore, RenewErrorPolicy, Strict, inspect,
};

use crate::support::electors::{
    MS, builder, demotion, follows, holder, key_of, leads, lease_end_us, next, renews, strict_builder,
    term_field, term_of, wait_for_renewal,
};
use crate::support::go::GoInstance;
use crate::support::{Admin, CAP, Campaign, Proxy, Reply, Server, eventually, unique_group};

#[track_caller]
fn next_leader(events: &Receiver<Event>, id: &str) -> Option<u64> {
    next(events, &format!("that {id} leads"), |event| match event {
        Event::LeaderChanged(Some(leader)) if leader.id == id => Some(leader.token),
        _ => None,
    })
}

#[test]
fn a_lease_written_by_a_plain_set_is_respected_until_it_ends_and_is_then_won() {
    let server = Server::start();
    let group = unique_group("plain-set");
    let key = key_of(&group);
    let mut admin = server.admin();
    assert_eq!(admin.command(&["SET", &key, "foreign", "NX", "PX", "1500"]).text(), "OK");
    let end_us = lease_end_us(&mut admin, &key).expect("there is a lease");
    let elector = builder(&server.url(), &group).start().expect("good options");
    let events = elector.events();
    assert_eq!(next_leader(&events, "foreign"), None, "a foreign holder has no token");
    assert!(!elector.is_leader());
    let leadership = elector.wait_for_leadership(CAP).expect("leads in the end");
    // Both times are the server's, so this holds however late the test reads them.
    let since_us = term_field(&mut admin, &key, "since");
    assert!(since_us > end_us, "won {} µs before the lease ended", end_us - since_us);
    assert_eq!(admin.command(&["GET", &key]).text(), elector.id());
    assert_eq!(next_leader(&events, elector.id()), Some(leadership.token()));
    elector.stop().expect("released");
}

#[test]
fn nothing_that_another_implementation_sends_takes_the_lease_from_a_leader() {
    let server = Server::start();
    let group = unique_group("go-loses");
    let elector = builder(&server.url(), &group).ttl(2000 * MS).start().expect("good options");
    let token = elector.wait_for_leadership(CAP).expect("leads").token();
    let hour = Duration::from_secs(3600);
    let mut go = GoInstance::new(server.admin(), elector.key(), "go", hour);
    let mut admin = server.admin();
    // This lasts for two renewals, so that the leader would have noticed any change.
    for _ in 0..2 {
        assert!(!go.acquire() && !go.renew() && !go.release());
        assert_eq!(admin.command(&["GET", elector.key()]).text(), elector.id());
        let left = admin.command(&["PTTL", elector.key()]).int();
        assert!((1..=2000).contains(&left), "{left} ms are left of a lease of 2 s");
        wait_for_renewal(&mut admin, elector.key());
    }
    assert_eq!(elector.leadership().map(|leadership| leadership.token()), Some(token));
    assert!(elector.on_demote().is_empty() && elector.on_error().is_empty());
    elector.stop().expect("released");
    assert!(go.acquire(), "after the release it is another's turn");
}

#[test]
fn a_foreign_holder_that_renews_keeps_the_lease_and_hands_it_over_by_its_release() {
    let server = Server::start();
    let group = unique_group("go-holds");
    let mut go = GoInstance::new(server.admin(), &key_of(&group), "go", 2000 * MS);
    assert!(go.acquire());
    let elector = builder(&server.url(), &group).wait(100 * MS).start().expect("good options");
    let events = elector.events();
    assert_eq!(next_leader(&events, "go"), None);
    let until = Instant::now() + 3000 * MS;
    while Instant::now() < until {
        // Far more often than every half ttl, because the machine may be busy.
        thread::sleep(200 * MS);
        assert!(go.renew(), "the lease of a holder that renews was taken");
        assert!(!elector.is_leader());
    }
    assert!(elector.on_promote().is_empty());
    let key = elector.key().to_owned();
    let mut admin = server.admin();
    assert!(go.release());
    let leadership = elector.wait_for_leadership(CAP).expect("the lease is free");
    assert_eq!(admin.command(&["GET", &key]).text(), elector.id());
    assert!(!go.renew() && !go.release(), "late commands change nothing");
    assert!(leadership.is_valid());
}

#[test]
fn a_mixed_group_has_one_holder_and_starves_nobody() {
    const TERMS: usize = 5;
    let server = Server::start();
    let group = unique_group("mixed");
    let (ttl, wait) = (600 * MS, 50 * MS);
    let elector = builder(&server.url(), &group).ttl(ttl).wait(wait).start().expect("good options");
    let events = elector.events();
    let mut go = GoInstance::new(server.admin(), elector.key(), "go", ttl);
    let (done, is_done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let elector = &elector;
        let go_terms = scope.spawn(move || {
            let mut terms = 0;
            loop {
                let asked = Instant::now();
                if go.acquire() {
                    terms += 1;
                    // The lease is held for a ttl from when it was requested. After a longer stall, `leads` proves
                    // nothing.
                    let leads = elector.is_leader();
                    assert!(!leads || asked.elapsed() > ttl, "both hold the lease");
                    thread::sleep(ttl / 2);
                    go.renew();
                    thread::sleep(ttl / 4);
                    go.release();
                }
                if is_done.recv_timeout(wait) != Err(mpsc::RecvTimeoutError::Timeout) {
                    return terms;
                }
            }
        });
        let mut tokens = Vec::new();
        let started = Instant::now();
        let mut seen_go = 0;
        while tokens.len() < TERMS || seen_go < TERMS {
            assert!(started.elapsed() < 2 * CAP, "{} terms of ours, {seen_go} of the other", tokens.len());
            match events.recv_timeout(CAP).expect("the lease changes hands") {
                Event::Promoted(leadership) => {
                    tokens.push(leadership.token());
                    // The term lasts for about a ttl, so that it is renewed, unless it is lost before.
                    leadership.lost().recv_timeout(ttl).expect_err("nothing is ever sent there");
                    elector.step_down(wait).expect("the server answers");
                }
                Event::LeaderChanged(Some(leader)) if leader.id == "go" => {
                    assert_eq!(
                        leader.token, None,
                        "a token of an earlier term was reported for the other holder"
                    );
                    seen_go += 1;
                }
                Event::Error(error) => panic!("{}", error.to_string()),
                _ => {}
            }
        }
        drop(done);
        let go_terms = go_terms.join().expect("no panic");
        assert!(go_terms >= TERMS, "{go_terms} terms of the other");
        assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
    });
}

#[test]
fn two_databases_elect_separately_and_a_key_appears_in_its_own_only() {
    let server = Server::start();
    let group = unique_group("databases");
    let mut admins = [server.admin(), server.admin()];
    assert_eq!(admins[1].command(&["SELECT", "3"]).text(), "OK");
    // If a connection is killed while it is in use, the renewal fails; hence `Retry`.
    let electors = ["0", "3"].map(|database| {
        builder(&format!("{}{database}", server.url()), &group)
            .ttl(3000 * MS)
            .renew_error(RenewErrorPolicy::Retry)
            .start()
            .expect("good options")
    });
    let mut tokens =
        electors.each_ref().map(|elector| elector.wait_for_leadership(CAP).expect("leads").token());
    let expect_own_keys = |admins: &mut [Admin; 2]| {
        for (admin, elector) in admins.iter_mut().zip(&electors) {
            assert_eq!(admin.command(&["GET", elector.key()]).text(), elector.id());
            assert_eq!(admin.command(&["DBSIZE"]).int(), 2, "a lease key and a term key");
        }
        let info = admins[0].command(&["INFO", "keyspace"]);
        let used: Vec<_> = info.text().lines().filter_map(|line| Some(line.split_once(':')?.0)).collect();
        assert_eq!(used, ["db0", "db3"]);
    };
    expect_own_keys(&mut admins);
    for round in 0..3 {
        // The next operation of each elector needs a new connection: a renewal, and in the last round an acquire.
        assert!(admins[0].command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).int() >= 2);
        admins[1] = server.admin();
        admins[1].command(&["SELECT", "3"]);
        if round == 2 {
            let [other, own] = &mut admins;
            // Not `on_demote()`, which drops a demotion when a promotion follows at once.
            let events = electors[1].events();
            own.command(&["DEL", electors[1].key()]);
            assert_eq!(next(&events, "of a demotion", demotion).1, Reason::Lost);
            let again = electors[1].wait_for_leadership(CAP).expect("leads again").token();
            assert!(again > tokens[1]);
            tokens[1] = again;
            wait_for_renewal(other, electors[0].key());
        }
        for (admin, elector) in admins.iter_mut().zip(&electors) {
            wait_for_renewal(admin, elector.key());
        }
        expect_own_keys(&mut admins);
        for (elector, token) in electors.iter().zip(tokens) {
            assert_eq!(
                elector.leadership().map(|leadership| leadership.token()),
                Some(token),
                "round {round}"
            );
        }
    }
    for elector in &electors {
        elector.stop().expect("released");
    }
    let info = admins[0].command(&["INFO", "keyspace"]);
    assert_eq!(info.text().matches("keys=1,").count(), 2, "only the term keys stay: {}", info.text());
}

/// The connections of electors, except those that are subscribed to release notifications. One that has not
/// subscribed yet is included.
fn our_clients(admin: &mut Admin) -> Vec<String> {
    let list = admin.command(&["CLIENT", "LIST"]);
    let ours = |line: &&str| line.contains(" name=taskrunner ") && !line.contains(" cmd=subscribe ");
    list.text().lines().filter(ours).map(str::to_owned).collect()
}

#[test]
fn a_unix_socket_elects_together_with_a_port() {
    let server = Server::start();
    let group = unique_group("unix");
    let (ttl, wait) = (2000 * MS, 50 * MS);
    let unix = builder(&server.unix_url(), &group).ttl(ttl).wait(wait).start().expect("good options");
    let first = unix.wait_for_leadership(CAP).expect("leads").token();
    let tcp = builder(&server.url(), &group).ttl(ttl).wait(wait).start().expect("good options");
    assert_eq!(next_leader(&tcp.events(), unix.id()), Some(first));
    let (mut admin, path) = (server.admin(), server.socket().display().to_string());
    eventually(CAP, || {
        let clients = our_clients(&mut admin);
        match clients.iter().filter(|client| client.contains(&path)).count() {
            1 => Ok(()),
            _ => Err(clients),
        }
    });
    unix.stop().expect("released");
    assert!(tcp.wait_for_leadership(CAP).expect("leads").token() > first);
}

/// Seen in other libraries: a restarted process found its own name in the store, and considered itself the leader.
#[test]
fn a_killed_leader_that_comes_back_under_its_name_waits_for_the_old_lease_and_is_promoted_anew() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("comes-back");
    let start = || Campaign::start(&group, &server.url(), &["--ttl", "1500ms", "--name", "web-1"]);
    let mut old = start();
    let token = old.wait_event(0, "promoted", CAP).token();
    let key = old.wait_event(0, "started", CAP).text("key").to_owned();
    old.kill9();
    // Everything that it had sent is executed before a later command is answered.
    admin.command(&["PING"]);
    let end_us = lease_end_us(&mut admin, &key).expect("there is a lease");
    let mut new = start();
    let promoted = new.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > token, "{}", promoted.value);
    // By the server's clock.
    let since_us = term_field(&mut admin, &key, "since");
    assert!(since_us > end_us, "won {} µs before the old lease's end", end_us.abs_diff(since_us));
    new.terminate();
    new.wait_exit(CAP);
    assert_eq!(new.events().iter().filter(|line| line.is("promoted")).count(), 1);
}

/// Seen in other libraries: a key with other data was overwritten, deleted, or mistaken for another leader's lease.
#[test]
fn a_lease_key_that_holds_something_else_is_told_and_left_alone_and_ends_a_term() {
    let server = Server::start();
    let mut admin = server.admin();
    for (kind, write) in [
        ("list", &["RPUSH", "x"][..]),
        ("hash", &["HSET", "x", "y"]),
        ("set", &["SADD", "x"]),
        ("zset", &["ZADD", "1", "x"]),
    ] {
        let group = unique_group("something-else");
        let key = key_of(&group);
        let put = |admin: &mut Admin| {
            // A transaction, so that nobody else writes in between.
            let reply = admin.command(&["MULTI"]);
            assert_eq!(reply.text(), "OK");
            admin.command(&["DEL", &key]);
            admin.command(&[&[write[0], &key], &write[1..]].concat());
            assert_eq!(admin.command(&["EXEC"]).list()[1], Reply::Int(1));
        };
        let expect_errors = |elector: &Elector, admin: &mut Admin| {
            let errors = elector.on_error();
            // Three errors must come after the key was written, besides those that a slow machine may cause.
            errors.try_iter().for_each(drop);
            let received = std::iter::repeat_with(|| errors.recv_timeout(CAP).expect("an error is reported"));
            for error in received.filter(|error| error.kind() == ErrorKind::Permanent).take(3) {
                assert!(error.to_string().contains("WRONGTYPE"), "{kind}: {}", error);
            }
            assert!(!elector.is_leader());
            assert_eq!(admin.command(&["TYPE", &key]).text(), kind);
        };
        put(&mut admin);
        let elector = builder(&server.url(), &group).ttl(1000 * MS).wait(50 * MS).start();
        let elector = elector.expect("good options");
        expect_errors(&elector, &mut admin);
        assert_eq!(elector.status().leader, None, "{kind}: nobody leads");
        admin.command(&["DEL", &key]);
        let before = elector.wait_for_leadership(CAP).expect("leads once the key is free");
        // In the middle of a term.
        put(&mut admin);
        let demotion = elector.on_demote().recv_timeout(CAP).expect("the term has ended");
        // On a slow machine the deadline may pass first.
        assert!(matches!(demotion.reason, Reason::RenewError | Reason::Expired), "{kind}: {demotion:?}");
        expect_errors(&elector, &mut admin);
        admin.command(&["DEL", &key]);
        assert!(elector.wait_for_leadership(CAP).expect("leads again").token() > before.token());
        elector.stop().expect("released");
    }
}

/// Seen in other libraries: a leader that was paused until its lease had expired crashed when it resumed.
#[test]
fn a_leader_whose_lease_was_deleted_while_it_stood_still_ends_its_term_and_begins_another() {
    let server = Server::start();
    let mut admin = server.admin();
    let args = ["--ttl", "300ms", "--wait", "300ms"];
    let mut lone = Campaign::start(&unique_group("deleted"), &server.url(), &args);
    let key = lone.wait_event(0, "started", CAP).text("key").to_owned();
    let token = lone.wait_event(0, "promoted", CAP).token();
    lone.freeze();
    admin.command(&["DEL", &key]);
    thread::sleep(5 * 300 * MS);
    let mark = lone.mark();
    lone.thaw();
    let demoted = lone.wait_event(mark, "demoted", CAP);
    assert_eq!((demoted.text("reason"), demoted.token()), ("expired", token));
    let again = lone.wait_event(mark, "promoted", CAP);
    assert!(again.token() > token, "{}", again.value);
    lone.terminate();
    assert_eq!(lone.wait_exit(CAP).code(), Some(0));
}

/// Seen in other libraries: the server's clock jumped forward, and every lease expired earlier than its holder
/// expected.
#[test]
fn a_lease_that_the_servers_clock_ended_early_is_lost_at_the_next_renewal_and_not_taken_back() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("jumped");
    // The next renewal comes after 3 s. By then somebody else leads, even on a slow machine.
    let start = || builder(&server.url(), &group).ttl(6000 * MS).start().expect("good options");
    let old = start();
    let before = old.wait_for_leadership(CAP).expect("leads");
    renews(&old, 1);
    admin.command(&["PEXPIRE", old.key(), "1"]);
    eventually(CAP, || match admin.command(&["EXISTS", old.key()]) {
        Reply::Int(0) => Ok(()),
        reply => Err(reply),
    });
    let new = start();
    let after = new.wait_for_leadership(CAP).expect("the lease has ended");
    assert!(after.token() > before.token());
    let demotion = old.on_demote().recv_timeout(CAP).expect("the renewal is refused");
    assert_eq!((demotion.token, demotion.reason), (before.token(), Reason::Lost));
    // It does not take the lease away from the new leader.
    let events = old.events();
    renews(&new, 1);
    assert_eq!(admin.command(&["GET", old.key()]).text(), new.id());
    assert!(after.is_valid() && !before.is_valid() && !old.is_leader());
    assert!(!events.try_iter().any(|event| matches!(event, Event::Promoted(_))));
}

/// Seen in other libraries: candidates that lost an election advanced the epoch nevertheless.
#[test]
fn attempts_that_lose_leave_the_term_and_the_lease_as_they_were() {
    const CANDIDATES: usize = 10;
    let server = Server::start();
    let group = unique_group("losing");
    // The first renewal comes long after the test.
    let leader = builder(&server.url(), &group).ttl(CAP * 4).start().expect("good options");
    let leadership = leads(&leader);
    let mut admin = server.admin();
    let mut data = || {
        let term = admin.command(&["HGETALL", &term_of(leader.key())]);
        let mut term: Vec<_> = term.list().chunks(2).map(|field| format!("{field:?}")).collect();
        term.sort();
        (term, admin.command(&["GET", leader.key()]), lease_end_us(&mut admin, leader.key()))
    };
    let before = data();
    let candidates: Vec<_> = (0..CANDIDATES)
        .map(|_| builder(&server.url(), &group).wait(10 * MS).start().expect("good options"))
        .collect();
    for candidate in &candidates {
        eventually(CAP, || match candidate.status().counters.attempts {
            20.. => Ok(()),
            attempts => Err(attempts),
        });
    }
    assert_eq!(data(), before);
    assert!(leadership.is_valid());
}

/// Seen in other libraries: an acquire that the client had given up was executed later, and nobody led under the
/// lease that it won.
#[test]
fn what_a_dead_candidate_wins_by_an_attempt_that_comes_late_ends_after_a_ttl() {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let group = unique_group("ghost");
    // Nobody makes an attempt within the cap, except when a lease ends.
    let args = ["--ttl", "2s", "--wait", "120s"];
    let key = key_of(&group);
    admin.command(&["SET", &key, "foreign", "PX", "5000"]);
    // A subscription would cause one more attempt, just when the proxy begins to hold.
    admin.command(&["ACL", "SETUSER", "default", "-subscribe"]);
    let mut ghost = Campaign::start(&group, &proxy.url(), &args);
    let id = ghost.wait_event(0, "started", CAP).text("id").to_owned();
    ghost.wait_for(|line| line.is("leader") && line.value["id"] == "foreign", CAP);
    // It makes an attempt when the foreign lease ends, over its existing connection, and nothing of it arrives.
    proxy.hold();
    let before = proxy.traffic().to_server.bytes;
    eventually(CAP, || match proxy.traffic().to_server.bytes {
        // An attempt contains its script. Everything else that it may send meanwhile is shorter.
        bytes if bytes > before + 1000 => Ok(()),
        bytes => Err(bytes),
    });
    ghost.kill9();
    eventually(CAP, || holder(&mut admin, &key).map_or(Ok(()), Err));
    proxy.pass();
    eventually(CAP, || match holder(&mut admin, &key) {
        Some(holder) if holder == id => Ok(()),
        other => Err(other),
    });
    let field = |name: &str| -> u64 {
        server.command(&["HGET", &term_of(&key), name]).text().parse().expect("a number")
    };
    let (won, won_us) = (field("token"), field("since"));
    let next = Campaign::start(&group, &server.url(), &args);
    let promoted = next.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > Some(won));
    // Both times are the server's own.
    let vacant_us = field("since") - won_us;
    assert!(vacant_us >= 2_000_000, "the lease was taken {vacant_us} µs after it was won, before its end");
}

/// Checks the first start of a group on a store: nobody leads until the longest ttl is over, and the status shows
/// that.
fn first_start(store: impl LeaseStore + Clone + 'static) {
    let longest = 600 * MS;
    let begun = Instant::now();
    let strict = Strict::replicas(0).longest_ttl(longest);
    let elector = strict_builder(store.clone(), strict).start().expect("good options");
    let hold = eventually(CAP, || match inspect(&store, "group").expect("the store answers") {
        found if found.remaining.is_some() => Ok(found),
        found => Err(found),
    });
    let known = elector.status().leader;
    if begun.elapsed() < longest {
        // The status shows that the lease is parked, and that nobody leads.
        assert_eq!((hold.leader, known), (None, None));
    }
    let first = elector.wait_for_leadership(CAP).expect("leads").token();
    let took = begun.elapsed();
    assert!(took >= longest, "it led after {took:?}");
    assert_eq!(elector.status().counters.errors, 0);

    // A term that follows another one on the same data begins without a wait.
    elector.stop().expect("it is released");
    // The lease is not even parked: the longest ttl is longer than the test waits.
    let strict = Strict::replicas(0).longest_ttl(10 * CAP);
    let next = strict_builder(store, strict).start().expect("good options");
    let leadership = next.wait_for_leadership(CAP).expect("leads");
    assert!(leadership.token() > first);
}

#[test]
fn the_first_leader_of_a_group_comes_after_one_hold_and_the_next_at_once() {
    let server = Server::start();
    first_start(RedisStore::open(&server.url()).expect("a good URL"));
    first_start(MemoryStore::new());
}

/// Seen in other libraries: a healthy leader lost its lease now and then, because its renewals had no time to spare.
#[test]
fn a_leader_on_a_busy_machine_and_a_slow_network_keeps_its_lease() {
    const TTL: Duration = Duration::from_secs(1);
    const RENEWALS: u64 = 12;
    let server = Server::start();
    let proxy = Proxy::to(&server);
    proxy.delay(5 * MS);
    let group = unique_group("busy");
    let start = |url: &str| builder(url, &group).ttl(TTL).start().expect("good options");
    let elector = start(&proxy.url());
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    let other = start(&server.url());
    follows(&other);
    let (is_over, from) = (AtomicBool::new(false), Instant::now());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                // Ends after a while even if the test fails.
                while !is_over.load(Ordering::Relaxed) && from.elapsed() < CAP {
                    hint::spin_loop();
                }
            });
        }
        renews(&elector, RENEWALS);
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(leadership.is_valid() && elector.on_demote().is_empty() && elector.on_error().is_empty());
    assert_eq!(other.status().counters.promotions, 0);
}
