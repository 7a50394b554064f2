//! The next leader, after the last one was killed, stopped or paused.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::thread;
use std::time::Duration;

use harness::candidates::{
    CLOCKS_US, LeaseLog, Takeovers, end, first_reading_after_the_gap, id_and_key, lease_end_us, ms,
    next_leader, now_us, promotions, take_away_between_attempts, troubles, us, wait_until_following, worst,
};
use harness::history::assert_one_leader_at_a_time;
use harness::{CAP, Campaign, Proxy, Reply, Server, Stalls, eventually, rounds, unique_group};

#[test]
fn of_two_processes_one_leads_and_takes_over_at_the_end_of_a_killed_ones_lease() {
    kill_the_leader_over_and_over(2);
}

#[test]
fn of_ten_processes_one_leads_and_takes_over_at_the_end_of_a_killed_ones_lease() {
    kill_the_leader_over_and_over(10);
}

fn kill_the_leader_over_and_over(size: usize) {
    // So long that no term ends by itself: the deadline is 540 ms after a renewal is due.
    const TTL: Duration = Duration::from_millis(1_200);
    /// The jitter, and 10 ms.
    const PROMISED: Duration = Duration::from_millis(5 + 10);

    let rounds = rounds(20, 5);
    let server = Server::start();
    let group = unique_group("takeover");
    // The jitter is the default, 5 ms.
    let start = || Campaign::start(&group, &server.url(), &["--ttl", "1200ms"]);
    let mut living: Vec<_> = (0..size).map(|_| start()).collect();
    let mut dead = Vec::new();
    let mut leader = next_leader(&living, 0);
    let (_, key) = id_and_key(&living[0]);
    let (mut takeovers, mut log) = (Takeovers::at(&server), LeaseLog::of(&server, &key));
    let mut admin = server.admin();
    for round in 0..rounds {
        // Each crash comes at another moment between two renewals.
        thread::sleep(TTL / 2 * round / rounds);
        let mut killed = living.remove(leader.index);
        killed.kill9();
        living.push(start());
        // On a slow machine the lease may have ended by now.
        let due_us = lease_end_us(&mut admin, &key).unwrap_or_default();
        takeovers.begin_at(due_us, &living);
        let next = next_leader(&living, leader.token);
        let end_us = log.end_before_the_win_of(&id_and_key(&living[next.index]).0);
        assert!(next.at_us + CLOCKS_US >= end_us, "{next:?} before the lease's end at {end_us}");
        takeovers.add(end_us, &[&living[next.index]], next.at_us);
        dead.push(killed);
        leader = next;
    }
    for candidate in dead.iter().chain(&living) {
        let lines = troubles(candidate);
        assert!(lines.is_empty(), "{}: {lines:?}", candidate.name());
    }
    dead.append(&mut living);
    let histories = end(&mut dead);
    assert_one_leader_at_a_time(&histories);
    // One more than were killed: each time there was exactly one next leader.
    let terms = promotions(&dead);
    assert_eq!(terms.len(), rounds as usize + 1, "{terms:?}");

    takeovers.judge(&format!("takeover after kill -9, {size} candidates"), PROMISED);
}

#[test]
fn a_leader_that_stood_still_for_two_ttls_knows_at_the_first_look_that_it_leads_no_more() {
    // So long that no other term ends by itself: the deadline is 540 ms after a renewal is due.
    const TTL: Duration = Duration::from_millis(1_200);

    let rounds = rounds(4, 1);
    let server = Server::start();
    let group = unique_group("standstill");
    let args = ["--ttl", "1200ms", "--wait", "600ms", "--sample", "5ms"];
    let mut candidates: Vec<_> = (0..3).map(|_| Campaign::start(&group, &server.url(), &args)).collect();
    let mut leader = next_leader(&candidates, 0);
    let mut late_us = Vec::new();
    for round in 0..rounds {
        // Each time at another moment between two renewals.
        thread::sleep(TTL / 2 * round / rounds);
        let stopped = &candidates[leader.index];
        // A gap needs a reading before it.
        stopped.wait_event(0, "sample", CAP);
        let mark = stopped.mark();
        stopped.freeze();
        // The process is paused now, so whatever it has renewed ends within a ttl.
        let frozen_us = now_us();
        thread::sleep(TTL * 2);
        let next = next_leader(&candidates, leader.token);
        let thawed_us = now_us();
        stopped.thaw();
        assert!(next.at_us < thawed_us, "somebody else led while the leader was paused");
        assert_ne!(next.index, leader.index);

        let reading = first_reading_after_the_gap(stopped, frozen_us + us(TTL));
        assert!(!reading.value["leader"].as_bool().expect("a reading has it"), "{}", reading.value);
        assert!(reading.at_us() >= thawed_us, "{}", reading.value);
        let demoted = stopped.wait_event(mark, "demoted", CAP);
        assert_eq!((demoted.text("reason"), demoted.token()), ("expired", Some(leader.token)));
        // The term ended at its deadline, while the process was paused.
        assert!(demoted.number("ended_us") < frozen_us + us(TTL), "{}", demoted.value);
        late_us.push(demoted.at_us().saturating_sub(thawed_us));
        leader = next;
    }
    assert_one_leader_at_a_time(&end(&mut candidates));
    eprintln!("demotion reported after SIGCONT: worst {:.1} ms of {rounds}", ms(worst(&late_us)));
}

#[test]
fn an_acquires_reply_that_comes_later_than_its_deadline_promotes_nobody() {
    // The time between two attempts must be enough for a busy machine to prepare the fault.
    const TTL: Duration = Duration::from_secs(2);
    const WAIT: Duration = Duration::from_secs(2);

    let server = Server::start();
    let mut admin = server.admin();
    let (proxy, stalls) = (Proxy::to(&server), Stalls::watch());
    let group = unique_group("late-win");
    let args = ["--ttl", "2s", "--wait", "2s", "--sample", "5ms"];
    let mut first = Campaign::start(&group, &server.url(), &args).named("first");
    let leader = first.wait_event(0, "promoted", CAP);
    let late = Campaign::start(&group, &proxy.url(), &args).named("behind the proxy");
    wait_until_following(&late);
    let (late_id, key) = id_and_key(&late);

    // The candidate is connected. Its next attempt wins, but the reply arrives after the lease has ended.
    first.kill9();
    take_away_between_attempts(&mut admin, &key, &proxy, |proxy| proxy.delay_replies(TTL * 3 / 2));
    eventually(CAP, || match admin.command(&["GET", &key]) {
        Reply::Text(holder) if holder == late_id => Ok(()),
        other => Err(other),
    });
    let won_us = now_us();
    let other = Campaign::start(&group, &server.url(), &args).named("other");
    let next = other.wait_event(0, "promoted", CAP);
    // A lease without a leader lasts for a ttl at most, and a follower makes an attempt within a wait.
    let taken = stalls.time_without(won_us, next.at_us());
    assert!(taken <= TTL + WAIT, "the lease was held for {taken:?}");
    assert!(next.token() > leader.token());
    // The candidate notices the failure at the latest when the replies come.
    let error = late.wait_event(0, "error", CAP);
    assert_eq!(error.text("kind"), "transient", "{}", error.value);
    proxy.pass();
    let next_id = id_and_key(&other).0;
    late.wait_for(|line| line.is("leader") && line.value["id"] == *next_id, CAP);
    assert!(late.events().iter().all(|line| !line.is("promoted")), "{:?}", late.events());
    assert_one_leader_at_a_time(&end(&mut [first, late, other]));
}
