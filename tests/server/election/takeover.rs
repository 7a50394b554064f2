//! Release notifications: a takeover at once, and never later than without them.

use std::thread;
use std::time::{Duration, Instant};

use harness::electors::{
    LONG, MS, SAFE_TTL, builder, expect_listeners, follows, leads, long_lease, notify, renews_now, settles,
    side_by_side,
};
use harness::{
    Admin, CAP, Campaign, Flow, Proxy, Reply, Server, eventually, prefix, unique_group, wait_until,
};
use taskrunner::election::{Elector, ErrorKind, Event, Operation};

/// Creates a user with every right except to the notification channels, and returns its URL.
fn url_without_channels(server: &Server) -> String {
    server.command(&["ACL", "SETUSER", "limited", "on", ">pass", "~*", "resetchannels", "+@all"]);
    server.url().replace("redis://", "redis://limited:pass@")
}

#[track_caller]
fn expect_missing_right(elector: &Elector) {
    let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
    let reported = (error.operation(), error.kind());
    assert_eq!(reported, (Some(Operation::Subscribe), ErrorKind::Permanent), "{error}");
}

#[test]
fn without_the_right_to_the_channel_a_takeover_is_no_later_than_the_leases_end_and_the_error_is_told() {
    let server = Server::start();
    let [full, limited] = [server.url(), url_without_channels(&server)];
    let take_over = |leader_url: &str, follower_url: &str| {
        let group = unique_group("no-right");
        // The wait is so long that it does not cause the takeover.
        let start = |url: &str| long_lease(url, &group).ttl(SAFE_TTL).start().expect("good options");
        let leader = start(leader_url);
        let token = leads(&leader).token();
        let follower = start(follower_url);
        follows(&follower);
        for (elector, url) in [(&leader, leader_url), (&follower, follower_url)] {
            if url == limited {
                expect_missing_right(elector);
            }
        }
        leader.stop().expect("a release needs no right to the channel");
        // The last renewal was sent before the stop.
        let next = follower.wait_for_leadership(CAP).expect("leads at the lease's end");
        assert!(next.token() > token);
        assert_eq!(follower.status().counters.notifications, 0);
    };
    thread::scope(|scope| {
        scope.spawn(|| take_over(&limited, &full));
        scope.spawn(|| take_over(&full, &limited));
        scope.spawn(|| take_over(&limited, &limited));
    });
}

/// How often clients tried to subscribe, whether or not they were refused.
fn subscribes(admin: &mut Admin) -> u64 {
    let info = admin.command(&["INFO", "commandstats"]);
    let line = info.text().lines().find_map(|line| line.strip_prefix("cmdstat_subscribe:"));
    let counts = line.unwrap_or_default().split(',').filter_map(|field| field.split_once('='));
    let counts = counts.filter(|(name, _)| matches!(*name, "calls" | "rejected_calls"));
    counts.map(|(_, count)| count.parse::<u64>().expect("a number")).sum()
}

#[test]
fn a_subscription_that_is_refused_is_asked_for_once_per_wait_and_made_once_it_is_allowed() {
    const WAIT: Duration = Duration::from_millis(200);

    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("refused");
    let started = Instant::now();
    let elector =
        long_lease(&url_without_channels(&server), &group).wait(WAIT).start().expect("good options");
    leads(&elector);
    expect_missing_right(&elector);
    // Each time, it asks with and without its own channel.
    wait_until(|| subscribes(&mut admin) >= 2 * 5);
    assert!(started.elapsed() >= 4 * WAIT, "it asked five times in {:?}", started.elapsed());
    assert!(elector.is_leader());
    server.command(&["ACL", "SETUSER", "limited", &prefix::acl("&taskrunner:leader:*")]);
    expect_listeners(&mut admin, elector.key(), 1);
}

#[test]
fn a_wake_that_is_lost_costs_no_more_than_the_rest_of_the_lease() {
    side_by_side([false, true], |for_good| {
        let server = Server::start();
        let mut admin = server.admin();
        // Redis 6.2 keeps the subscriptions of a user that loses `allchannels`, so this one has a pattern.
        admin.command(&["ACL", "SETUSER", "ear", "on", ">pass", "~*", "resetchannels", "&*:wake", "+@all"]);
        let url = server.url().replace("redis://", "redis://ear:pass@");

        let group = unique_group("lost-notification");
        let leader = long_lease(&server.url(), &group).ttl(SAFE_TTL).start().expect("good options");
        let token = leads(&leader).token();
        let follower = long_lease(&url, &group).ttl(SAFE_TTL).start().expect("good options");
        follows(&follower);
        expect_listeners(&mut admin, leader.key(), 2);
        if for_good {
            // When a user loses the right to a channel, the server closes its subscriptions and refuses new ones.
            admin.command(&["ACL", "SETUSER", "ear", "resetchannels"]);
            expect_listeners(&mut admin, leader.key(), 1);
        } else {
            let killed = admin.command(&["CLIENT", "KILL", "TYPE", "pubsub"]).int();
            assert_eq!(killed, 2, "the leader's and the follower's subscription");
        }
        leader.stop().expect("the server answers");
        let next = follower.wait_for_leadership(CAP).expect("leads at the lease's end");
        assert!(next.token() > token);
        if for_good {
            expect_missing_right(&follower);
            assert_eq!(follower.status().counters.notifications, 0);
        }
    });
}

#[test]
fn a_dead_leader_is_followed_also_if_the_servers_clock_was_set_back() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("clock");
    let mut leader = Campaign::start(&group, &server.url(), &["--ttl", "300ms"]);
    let token = leader.wait_event(0, "promoted", CAP).number("token");
    let started = leader.wait_event(0, "started", CAP);
    leader.kill9();
    // This has the effect of a clock that was set back by an hour: the lease lasts an hour longer.
    admin.command(&["SET", started.text("key"), started.text("id"), "PX", "3600000"]);
    let follower = builder(&server.url(), &group).wait(100 * MS).start().expect("good options");
    assert!(leads(&follower).token() > token);
}

#[test]
fn a_follower_that_stands_still_holds_nobody_up_and_believes_no_old_wake() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("frozen-follower");
    let args = ["--ttl", "120s", "--wait", "240s"];
    let start = |name: &str| Campaign::start(&group, &server.url(), &args).named(name);
    let mut leader = start("leader");
    let first = leader.wait_event(0, "promoted", CAP).number("token");
    let [frozen, healthy] = [start("frozen"), start("healthy")];
    for follower in [&frozen, &healthy] {
        follower.wait_for(|line| line.is("leader") && line.token() == Some(first), CAP);
    }
    let key = leader.wait_event(0, "started", CAP).text("key").to_owned();
    expect_listeners(&mut admin, &key, 3);
    frozen.freeze();
    leader.terminate();
    assert_eq!(leader.wait_exit(CAP).code(), Some(0));
    // The lease would last for much longer than the cap, so the release notification caused this.
    let second = healthy.wait_event(0, "promoted", CAP).number("token");
    assert!(second > first);
    frozen.thaw();
    // It handles the notification that came while it was frozen, makes an attempt, and learns that another one leads.
    frozen.wait_for(|line| line.is("leader") && line.token() == Some(second), CAP);
    assert!(
        frozen.events().iter().all(|line| !line.is("promoted") && !line.is("error")),
        "{:?}",
        frozen.events()
    );
    assert!(healthy.events().iter().all(|line| !line.is("demoted")), "{:?}", healthy.events());
}

#[test]
fn a_wake_for_another_group_wakes_nobody_here() {
    let server = Server::start();
    let mut admin = server.admin();
    let mut pair = |name: &str| {
        let group = unique_group(name);
        let leader = long_lease(&server.url(), &group).start().expect("good options");
        leads(&leader);
        let follower = long_lease(&server.url(), &group).start().expect("good options");
        follows(&follower);
        expect_listeners(&mut admin, leader.key(), 2);
        (leader, follower)
    };
    let ((ours, follower), (theirs, other)) = (pair("ours"), pair("theirs"));
    theirs.stop().expect("the server answers");
    leads(&other);
    // One attempt at the start, and one after it has subscribed.
    const OWN: u64 = 2;
    let counters = follower.status().counters;
    assert!(counters.notifications == 0 && counters.attempts <= OWN, "{counters:?}");
    ours.stop().expect("the server answers");
    leads(&follower);
    let counters = follower.status().counters;
    // A notification of the other group would have been counted by now, even a late one: the connection keeps the
    // order.
    assert!(counters.notifications == 1 && counters.attempts <= OWN + 1, "{counters:?}");
}

#[test]
fn what_anybody_publishes_on_the_channel_costs_an_attempt_at_most_and_never_raises_a_token() {
    /// The largest possible token.
    const HUGE: &str = "9007199254740990";

    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("garbage");
    let leader = long_lease(&server.url(), &group).start().expect("good options");
    let first = leads(&leader).token();
    let follower = long_lease(&server.url(), &group).start().expect("good options");
    follows(&follower);
    expect_listeners(&mut admin, leader.key(), 2);
    let channel = format!("{}:wake", leader.key());
    let mut publish = |payload: &str| {
        assert_eq!(admin.command(&["PUBLISH", &channel, payload]), Reply::Int(2), "{payload:?}");
    };
    let nines = "9".repeat(400);
    for payload in ["", "garbage", "-1", "1.5", "1e15", " 1", "9007199254740991", &nines, "{\"token\":1}"] {
        publish(payload);
    }
    publish(HUGE);
    eventually(CAP, || match follower.status().counters {
        counters if matches!((counters.notifications, counters.attempts), (1, 2 | 3)) => Ok(()),
        counters => Err(counters),
    });
    assert!(leader.is_leader(), "the leader is not affected");
    // The leader's own token tells a follower nothing new, and does no harm.
    publish(&first.to_string());
    eventually(CAP, || match follower.status().counters {
        counters if matches!((counters.notifications, counters.attempts), (2, 3 | 4)) => Ok(()),
        counters => Err(counters),
    });
    leader.stop().expect("the server answers");
    let next = leads(&follower).token();
    // If no larger token is known, the next one is the time in microseconds.
    assert!(next > first && next < first + 3_600_000_000, "{next} after {first}");
    assert!(follower.on_error().is_empty());
}

#[test]
fn the_loss_of_the_wake_connection_makes_the_leader_renew_at_once_and_changes_nothing_else() {
    let server = Server::start();
    let mut admin = server.admin();
    // No other renewal comes within the cap.
    let leader =
        long_lease(&server.url(), &unique_group("renews")).ttl(10 * LONG).start().expect("good options");
    let leadership = leads(&leader);
    let events = leader.events();
    assert!(matches!(events.recv_timeout(CAP), Ok(Event::Promoted(_))));
    assert!(matches!(events.recv_timeout(CAP), Ok(Event::LeaderChanged(Some(_)))));
    renews_now(&mut admin, &leader);
    expect_listeners(&mut admin, leader.key(), 1);
    assert!(leadership.is_valid());
    assert!(events.try_recv().is_err() && leader.on_error().is_empty(), "nothing is reported");
}

#[test]
fn a_wake_connection_that_brings_nothing_is_made_anew_when_the_holder_changed_without_a_wake() {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let group = unique_group("half-open");
    let first = long_lease(&server.url(), &group).start().expect("good options");
    leads(&first);
    let follower = long_lease(&proxy.url(), &group).jitter(Duration::ZERO).start().expect("good options");
    follows(&follower);
    let second = long_lease(&server.url(), &group).start().expect("good options");
    follows(&second);
    expect_listeners(&mut admin, first.key(), 3);
    settles(&mut admin, &follower);
    let before = proxy.traffic();
    proxy.set(Flow::Pass, Flow::Discard);
    first.stop().expect("the server answers");
    let token = leads(&second).token();
    wait_until(|| proxy.traffic().to_client.bytes > before.to_client.bytes);
    assert_eq!(proxy.traffic().connections, before.connections);
    proxy.pass();
    // The attempt that this causes finds another holder, although no release of the last one was announced.
    notify(&mut admin, first.key());
    eventually(CAP, || match proxy.traffic().connections {
        connections if connections == before.connections + 1 => Ok(()),
        connections => Err(connections),
    });
    wait_until(|| follower.status().leader.and_then(|leader| leader.token) == Some(token));
    expect_listeners(&mut admin, first.key(), 2);
    // This lease lasts longer than the cap, so the follower learns of its end by the new connection: by the release
    // notification or, if the server still counted the old connection, by the attempt that follows its subscription.
    second.stop().expect("the server answers");
    assert!(leads(&follower).token() > token);
}
