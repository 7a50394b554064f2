//! At most one leader, whoever else writes to the server and whatever its clock does.

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use harness::candidates::wait_until_following;
use harness::electors::{
    LONG, MS, attempts, builder, expire, expire_soon, expiring, follows, hold_winning_attempt, key_of, leads,
    lease_end_us, long_lease, next, prompt_renewal, renews_now, side_by_side, store_at, strict_builder,
    term_field, term_of,
};
use harness::go::GoInstance;
use harness::replicas::wait_for_replicas;
use harness::warnings::warnings;
use harness::{
    Admin, CAP, Campaign, Proxy, Replicas, Reply, Server, eventually, in_own_process, unique_group,
    wait_until,
};
use taskrunner::election::{
    Elector, ErrorKind, Event, LeaseStore, MemoryStore, Reason, RedisStore, Strict, inspect,
};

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
    assert_eq!(admin.command(&["SET", &key, "foreign", "NX", "PX", "120000"]).text(), "OK");

    let elector = long_lease(&server.url(), &group).wait(50 * MS).start().expect("good options");
    let events = elector.events();
    assert_eq!(next_leader(&events, "foreign"), None, "a foreign holder has no token");
    assert!(!elector.is_leader());
    let end_us = expire_soon(&mut admin, &key);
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
    let elector = long_lease(&server.url(), &group).start().expect("good options");
    let token = elector.wait_for_leadership(CAP).expect("leads").token();
    let hour = Duration::from_secs(3600);
    let mut go = GoInstance::new(server.admin(), elector.key(), "go", hour);
    let mut admin = server.admin();
    assert!(!go.acquire() && !go.renew() && !go.release());
    assert_eq!(admin.command(&["GET", elector.key()]).text(), elector.id());
    let left = admin.command(&["PTTL", elector.key()]).int();
    assert!((1..=LONG.as_millis() as i64).contains(&left), "{left} ms are left of a lease of {LONG:?}");
    // At a renewal the leader would notice any change.
    renews_now(&mut admin, &elector);
    assert_eq!(elector.leadership().map(|leadership| leadership.token()), Some(token));
    assert!(elector.on_demote().is_empty() && elector.on_error().is_empty());
    elector.stop().expect("released");
    assert!(go.acquire(), "after the release it is another's turn");
}

#[test]
fn a_foreign_holder_that_renews_keeps_the_lease_and_hands_it_over_by_its_release() {
    let server = Server::start();
    let group = unique_group("go-holds");
    let mut go = GoInstance::new(server.admin(), &key_of(&group), "go", LONG);
    assert!(go.acquire());
    let elector = expiring(&server.url(), &group, 100 * MS).start().expect("good options");
    assert_eq!(next_leader(&elector.events(), "go"), None);
    // Twenty attempts take several of the elector's own ttls.
    for _ in 0..2 {
        attempts(&elector, 10);
        assert!(go.renew(), "the lease of a holder that renews was taken");
    }
    assert_eq!(elector.status().counters.promotions, 0);
    assert!(go.release());
    leads(&elector);
    assert!(!go.renew() && !go.release(), "late commands change nothing");
}

#[test]
fn a_group_named_after_gos_key_shares_its_lease_unless_it_has_a_prefix() {
    const OPTS_KEY: &str = "my-app-coordinator";
    // Go's lease is `taskrunner:leader:` and the SHA-1 of `Opts.Key` in base32.
    const GO_LEASE: &str = "taskrunner:leader:ECOIULZN7TPW3JFMC3LZ42VJAEOWE6U4";
    let server = Server::start();
    let mut go = GoInstance::new(server.admin(), GO_LEASE, "go", LONG);
    assert!(go.acquire());
    let store = RedisStore::open(&server.url()).expect("a good URL");

    let follower = Elector::builder(store.clone(), OPTS_KEY).start().expect("good options");
    next_leader(&follower.events(), "go");
    assert!(!follower.is_leader());

    let prefixed = Elector::builder(store.with_lease_prefix(""), OPTS_KEY).start().expect("good options");
    leads(&prefixed);
    assert!(go.renew(), "Go leads too");
}

#[test]
fn a_mixed_group_has_one_holder_and_starves_nobody() {
    let server = Server::start();
    let elector =
        long_lease(&server.url(), &unique_group("mixed")).wait(20 * MS).start().expect("good options");
    let events = elector.events();
    let mut go = GoInstance::new(server.admin(), elector.key(), "go", LONG);
    let mut last = 0;
    for _ in 0..5 {
        let token = leads(&elector).token();
        assert!(token > last, "{token} after {last}");
        last = token;
        assert!(!go.acquire(), "both hold the lease");
        elector.set_candidate(false).expect("the server answers");
        assert!(go.acquire());
        elector.set_candidate(true).expect("it runs");
        assert_eq!(
            next_leader(&events, "go"),
            None,
            "a token of an earlier term was reported for the other holder"
        );
        attempts(&elector, 2);
        assert!(!elector.is_leader(), "both hold the lease");
        assert!(go.renew() && go.release());
    }
    assert_eq!(elector.status().counters.errors, 0);
}

#[test]
fn two_databases_elect_separately_and_a_key_appears_in_its_own_only() {
    let server = Server::start();
    let group = unique_group("databases");
    let mut admins = [server.admin(), server.admin()];
    assert_eq!(admins[1].command(&["SELECT", "3"]).text(), "OK");
    let electors = ["0", "3"].map(|database| {
        long_lease(&format!("{}&db={database}", server.url()), &group).start().expect("good options")
    });
    let terms = electors.each_ref().map(leads);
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
    let disconnect = |admins: &mut [Admin; 2]| {
        assert!(admins[0].command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).int() >= 2);
        admins[1] = server.admin();
        admins[1].command(&["SELECT", "3"]);
    };
    // The next operation of each elector needs a new connection: first a renewal, then an acquire.
    disconnect(&mut admins);
    prompt_renewal(&mut admins[0], electors[0].key(), 2);
    wait_until(|| electors.iter().all(|elector| elector.status().counters.renewals > 0));
    assert!(terms.iter().all(|term| term.is_valid()));
    electors.iter().for_each(|elector| elector.set_candidate(false).expect("released"));
    disconnect(&mut admins);
    for (elector, term) in electors.iter().zip(&terms) {
        elector.set_candidate(true).expect("it runs");
        assert!(leads(elector).token() > term.token());
    }
    expect_own_keys(&mut admins);
    for elector in &electors {
        elector.stop().expect("released");
    }
    let info = admins[0].command(&["INFO", "keyspace"]);
    assert_eq!(info.text().matches("keys=1,").count(), 2, "only the term keys stay: {}", info.text());
}

#[test]
fn a_unix_socket_elects_together_with_a_port() {
    let server = Server::start();
    let group = unique_group("unix");
    let (ttl, wait) = (LONG, 50 * MS);
    let unix = builder(&server.unix_url(), &group).ttl(ttl).wait(wait).start().expect("good options");
    let first = unix.wait_for_leadership(CAP).expect("leads").token();
    let tcp = builder(&server.url(), &group).ttl(ttl).wait(wait).start().expect("good options");
    assert_eq!(next_leader(&tcp.events(), unix.id()), Some(first));
    let (mut admin, path) = (server.admin(), server.socket().display().to_string());
    eventually(CAP, || {
        let clients = admin.our_unsubscribed_clients();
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
    let start =
        || Campaign::start(&group, &server.url(), &["--ttl", "120s", "--wait", "50ms", "--name", "web-1"]);
    let mut old = start();
    let token = old.wait_event(0, "promoted", CAP).token();
    let key = old.wait_event(0, "started", CAP).text("key").to_owned();
    old.kill9();
    let mut new = start();
    wait_until_following(&new);
    let end_us = expire_soon(&mut admin, &key);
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
    let kinds = [
        ("list", &["RPUSH", "x"][..]),
        ("hash", &["HSET", "x", "y"]),
        ("set", &["SADD", "x"]),
        ("zset", &["ZADD", "1", "x"]),
    ];
    side_by_side(kinds, |(kind, write)| {
        let mut admin = server.admin();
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
        let elector = expiring(&server.url(), &group, 600 * MS).wait(50 * MS).start();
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
    });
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
    // It stands still for at least its ttl.
    thread::sleep(300 * MS);
    lone.thaw();
    let demoted = lone.wait_for(|line| line.is("demoted") && line.token() == token, CAP);
    assert_eq!(demoted.text("reason"), "expired");
    lone.wait_for(|line| line.is("promoted") && line.token() > token, CAP);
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
    let start = || long_lease(&server.url(), &group).wait(20 * MS).start().expect("good options");
    let old = start();
    let before = old.wait_for_leadership(CAP).expect("leads");

    expire(&mut admin, old.key());
    let new = start();
    let after = new.wait_for_leadership(CAP).expect("the lease has ended");
    assert!(after.token() > before.token());
    prompt_renewal(&mut admin, old.key(), 2);
    let demotion = old.on_demote().recv_timeout(CAP).expect("the renewal is refused");
    assert_eq!((demotion.token, demotion.reason), (before.token(), Reason::Lost));
    // It does not take the lease away from the new leader.
    let events = old.events();
    attempts(&old, 2);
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
        let fields = term.list().chunks(2).filter(|field| !field[0].text().starts_with("standby:"));
        let mut term: Vec<_> = fields.map(|field| format!("{field:?}")).collect();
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
    let args = ["--ttl", "500ms", "--wait", "120s"];
    let key = key_of(&group);
    admin.command(&["SET", &key, "foreign", "PX", "120000"]);
    let mut ghost = Campaign::start(&group, &proxy.url(), &args);
    wait_until_following(&ghost);
    hold_winning_attempt(&mut admin, &key, &proxy);
    ghost.kill9();
    proxy.pass();
    wait_until(|| admin.command(&["HEXISTS", &term_of(&key), "token"]).int() == 1);
    let field = |name: &str| -> u64 {
        server.command(&["HGET", &term_of(&key), name]).text().parse().expect("a number")
    };
    let (won, won_us) = (field("token"), field("since"));
    let next = Campaign::start(&group, &server.url(), &args);
    let promoted = next.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > Some(won));
    // Both times are the server's own.
    let vacant_us = field("since") - won_us;
    assert!(vacant_us >= 500_000, "the lease was taken {vacant_us} µs after it was won, before its end");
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
    // A parked lease is no error. Only a stall can cause one.
    for error in elector.on_error().try_iter() {
        assert!(["took longer", "no time left"].iter().any(|it| error.to_string().contains(it)), "{error}");
    }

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
    first_start(store_at(&server.url()));
    first_start(MemoryStore::new());
}

#[test]
fn a_replica_that_keeps_syncing_causes_a_warning() {
    in_own_process(|| {
        let (warnings, servers) = (warnings(), Replicas::start(2));
        let elector =
            builder(&servers.master.url(), "syncs").ttl(2000 * MS).wait(50 * MS).strict(Strict::replicas(2));
        let elector = elector.start().expect("good options");
        wait_until(|| {
            servers.promote(1);
            servers.follow(1, &servers.master);
            wait_for_replicas(&servers.master, 2);
            if let Some(term) = elector.leadership() {
                term.step_down();
            }
            warnings.lock().expect("no panic").iter().any(|it| it.contains("keeps restarting its sync"))
        });
        leads(&elector);
    });
}

#[test]
fn strict_settings_change_in_a_rolling_deploy_without_an_error() {
    let servers: Replicas = Replicas::start(2);
    let start = |replicas: u32, longest: Duration, ttl: Duration| -> Elector {
        let strict: Strict = Strict::replicas(replicas).longest_ttl(longest);
        builder(&servers.master.url(), "rolling")
            .ttl(ttl)
            .wait(50 * MS)
            .strict(strict)
            .start()
            .expect("good options")
    };
    // The first lease of a group is parked, so a short one makes the data set known.
    let first: Elector = start(1, 800 * MS, 800 * MS);
    leads(&first);
    drop(first);

    let (short, long): (Duration, Duration) = (2 * CAP, 4 * CAP);
    let mut old: Elector = start(1, short, short);
    leads(&old);
    for (replicas, longest, ttl) in [(2, long, short), (3, long, long), (2, long, short), (1, short, short)] {
        let new: Elector = start(replicas, longest, ttl);
        let errors = new.on_error();
        assert_eq!(follows(&new), old.id());
        drop(old);
        leads(&new);
        let error = errors.try_iter().find(|error| error.kind() == ErrorKind::Permanent);
        assert!(error.is_none(), "{error:?}");
        old = new;
    }
    for (replicas, longest) in [(3, short), (1, short - MS)] {
        let unsafe_step: Elector = start(replicas, longest, longest);
        eventually(CAP, || match unsafe_step.on_error().try_recv() {
            Ok(error) if error.to_string().contains("must be alike") => Ok(()),
            other => Err(other),
        });
    }
}
