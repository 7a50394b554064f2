//! How long nobody leads after a leader has released the lease: with release notifications, without them, and after a
//! short failure of its network.

use std::thread;
use std::time::Duration;

use harness::candidates::{
    LeaseLog, Takeovers, end, id_and_key, lease_end_us, next_leader, now_us, promotions, renewed_after,
    troubles, wait_until_following, wait_until_remaining,
};
use harness::history::assert_one_leader_at_a_time;
use harness::{Admin, CAP, Campaign, Proxy, Server, eventually, rounds, unique_group};

/// Waits until this many connections are subscribed to the group's release notifications.
#[track_caller]
fn wait_for_listeners(admin: &mut Admin, key: &str, count: usize) {
    let (channel, count) = (format!("{key}:wake"), i64::try_from(count).expect("a few"));
    eventually(CAP, || match admin.command(&["PUBSUB", "NUMSUB", &channel]).list()[1].int() {
        listeners if listeners == count => Ok(()),
        listeners => Err(listeners),
    });
}

/// Waits until every candidate knows this term, so that none of them has to ask for it.
#[track_caller]
fn wait_until_all_know(candidates: &[Campaign], token: u64) {
    for candidate in candidates {
        candidate.wait_for(|line| line.is("leader") && line.token() == Some(token), CAP);
    }
}

#[test]
fn one_of_ten_followers_leads_within_milliseconds_of_a_terminated_leaders_release() {
    /// The default.
    const TTL: Duration = Duration::from_secs(5);
    /// Two round trips, and the shortest of the followers' jitters of up to 5 ms.
    const PROMISED: Duration = Duration::from_millis(5);

    let rounds = rounds(20, 5);
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("handover");
    let start = || Campaign::start(&group, &server.url(), &[]);
    let mut living: Vec<_> = (0..11).map(|_| start()).collect();
    let mut ended = Vec::new();
    let mut leader = next_leader(&living, 0);
    let (_, key) = id_and_key(&living[0]);
    let mut takeovers = Takeovers::at(&server);
    for _ in 0..rounds {
        wait_until_all_know(&living, leader.token);
        wait_for_listeners(&mut admin, &key, living.len());
        let mut terminated = living.remove(leader.index);
        takeovers.begin(&living);
        terminated.terminate();
        let demoted = terminated.wait_event(0, "demoted", CAP);
        assert_eq!((demoted.text("reason"), demoted.token()), ("stopped", Some(leader.token)));
        let next = next_leader(&living, leader.token);
        // The release is sent right after the term's end.
        let ended_us = demoted.number("ended_us");
        assert!(next.at_us >= ended_us, "nobody is promoted before the other one's end");
        let own = takeovers.add(ended_us, &[&living[next.index]], next.at_us);
        // Without the release notification it would take until the end of the lease.
        assert!(own < TTL / 4, "nobody led for {own:?}: the release notification was lost");
        assert_eq!(terminated.wait_exit(CAP).code(), Some(0));
        ended.push(terminated);
        living.push(start());
        leader = next;
    }
    for candidate in &living {
        let lines = troubles(candidate);
        assert!(lines.is_empty(), "{}: {lines:?}", candidate.name());
    }
    ended.append(&mut living);
    assert_one_leader_at_a_time(&end(&mut ended));
    // One more than were terminated: each time there was exactly one next leader, with a larger token.
    assert_eq!(promotions(&ended).len(), rounds + 1);

    takeovers.judge("handover on SIGTERM, 10 followers", PROMISED);
}

#[test]
fn without_wakes_a_terminated_leader_is_followed_at_the_end_of_the_lease_that_it_last_renewed() {
    // So long that no term ends by itself: the deadline is 540 ms after a renewal is due.
    const TTL: Duration = Duration::from_millis(1_200);
    /// The jitter, and 10 ms.
    const PROMISED: Duration = Duration::from_millis(5 + 10);

    let rounds = rounds(20, 4);
    let server = Server::start();
    let mut admin = server.admin();
    // This user may neither send nor receive notifications, so no instance is subscribed, and each release is silent.
    admin.command(&["ACL", "SETUSER", "mute", "on", ">pass", "~*", "resetchannels", "+@all"]);
    let url = server.url().replace("redis://", "redis://mute:pass@");
    let group = unique_group("silent");
    // The wait is so long that it does not cause a takeover.
    let start = || Campaign::start(&group, &url, &["--ttl", "1200ms", "--wait", "60s"]);
    let mut living: Vec<_> = (0..4).map(|_| start()).collect();
    let mut ended = Vec::new();
    let mut leader = next_leader(&living, 0);
    let (_, key) = id_and_key(&living[0]);
    let (mut takeovers, mut log) = (Takeovers::at(&server), LeaseLog::of(&server, &key));
    for round in 1..=rounds {
        wait_until_all_know(&living, leader.token);
        // Each stop comes at another moment between two renewals, and not close to either.
        let part = f64::from(round) / f64::from(rounds + 1);
        let due_us = wait_until_remaining(&mut admin, &key, TTL, TTL.mul_f64(1.0 - part / 2.0));
        let mut terminated = living.remove(leader.index);
        terminated.terminate();
        assert_eq!(terminated.wait_exit(CAP).code(), Some(0));
        takeovers.begin_at(due_us, &living);
        let ended_us = terminated.wait_event(0, "demoted", CAP).number("ended_us");
        let next = next_leader(&living, leader.token);
        assert!(next.at_us >= ended_us, "{next:?}");
        // A follower whose attempt was due anyway may lead earlier, but not before the release.
        let end_us = log.end_before_the_win_of(&id_and_key(&living[next.index]).0);
        takeovers.add(end_us, &[&living[next.index]], next.at_us);
        ended.push(terminated);
        living.push(start());
        leader = next;
    }
    ended.append(&mut living);
    assert_one_leader_at_a_time(&end(&mut ended));
    assert_eq!(promotions(&ended).len(), rounds as usize + 1);
    takeovers.judge("handover on SIGTERM without notifications, after the lease's end", PROMISED);
}

/// Cuts off the leader behind the proxy at its next renewal: its connections end, and new ones are refused.
///
/// `sent` says whether the renewal is sent and only its reply is lost. Otherwise it cannot be sent.
pub(super) fn cut_off_at_renewal(proxy: &Proxy, admin: &mut Admin, key: &str, ttl: Duration, sent: bool) {
    // Half of the ttl is left when the leader renews.
    if sent {
        // In this order, the reply to an earlier renewal still arrives, but not the reply to the next one.
        wait_until_remaining(admin, key, ttl, ttl * 15 / 20);
        proxy.hold_replies();
        let end_us = lease_end_us(admin, key).expect("a leader has a lease");
        renewed_after(admin, key, end_us);
    } else {
        wait_until_remaining(admin, key, ttl, ttl * 11 / 20);
    }
    proxy.refuse(true);
    proxy.reset_all();
}

/// Makes the network work again.
pub(super) fn reconnect(proxy: &Proxy) {
    proxy.pass();
    proxy.refuse(false);
}

#[test]
fn after_a_blip_at_the_renewal_another_instance_leads_as_soon_as_the_network_works() {
    // Half of the lease is left when the leader notices the failure.
    const TTL: Duration = Duration::from_millis(1_200);
    /// The release is retried every 25 ms. Its notification reaches the follower, which waits for its jitter.
    const PROMISED: Duration = Duration::from_millis(50);

    let rounds = rounds(20, 4);
    let server = Server::start();
    let mut admin = server.admin();
    let mut takeovers = Takeovers::at(&server);
    for round in 0..rounds {
        let proxy = Proxy::to(&server);
        let group = unique_group("blip");
        // The follower's wait is so long that it does not cause the takeover. The old leader learns of the new one at
        // once if it receives its own release notification, and otherwise within its wait.
        let args = |wait| ["--ttl", "1200ms", "--wait", wait, "--sample", "5ms"];
        let behind = Campaign::start(&group, &proxy.url(), &args("2s")).named("behind the proxy");
        let leader = next_leader(std::slice::from_ref(&behind), 0);
        let direct = Campaign::start(&group, &server.url(), &args("60s")).named("direct");
        wait_until_following(&direct);
        let (_, key) = id_and_key(&behind);
        wait_for_listeners(&mut admin, &key, 2);
        let mut candidates = [behind, direct];
        cut_off_at_renewal(&proxy, &mut admin, &key, TTL, round % 2 == 1);
        let demoted = candidates[0].wait_event(0, "demoted", CAP);
        assert_eq!((demoted.text("reason"), demoted.token()), ("renew_error", Some(leader.token)));
        // Its first releases fail.
        thread::sleep(TTL / 10);
        takeovers.begin(&candidates);
        let again_us = now_us();
        reconnect(&proxy);
        let next = next_leader(&candidates, leader.token);
        assert_eq!(next.index, 1, "{next:?}");
        takeovers.add(again_us, &candidates.each_ref(), next.at_us);
        let other = id_and_key(&candidates[1]).0;
        candidates[0].wait_for(|line| line.is("leader") && line.value["id"] == *other, CAP);
        assert_one_leader_at_a_time(&end(&mut candidates));
        assert_eq!(promotions(&candidates).len(), 2);
    }
    takeovers.judge("another leader after a blip at the renewal, once the network works", PROMISED);
}
