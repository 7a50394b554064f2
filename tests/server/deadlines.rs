//! A reply that arrives after its deadline grants nothing.

use crate::support::candidates::{
    end, first_reading_after_the_gap, id_and_key, lease_end_us, next_leader, renewed_after,
    take_away_between_attempts, wait_until_following,
};
use crate::support::history::assert_one_leader_at_a_time;
use crate::support::{CAP, Campaign, Proxy, Reply, Server, eventually, unique_group};

#[test]
fn a_renewals_reply_that_lay_there_while_the_leader_stood_still_does_not_revive_the_term() {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let group = unique_group("buffered");
    // The deadline is 1350 ms after a renewal is due.
    let args = ["--ttl", "3s", "--wait", "600ms", "--sample", "5ms"];
    let mut candidates = vec![Campaign::start(&group, &proxy.url(), &args).named("behind the proxy")];
    let leader = next_leader(&candidates, 0);
    candidates.push(Campaign::start(&group, &server.url(), &args).named("direct"));
    wait_until_following(&candidates[1]);
    let (_, key) = id_and_key(&candidates[0]);

    // Read the lease's end first: if a renewal comes in between, its reply still arrives.
    let end_us = lease_end_us(&mut admin, &key).expect("a leader has a lease");
    proxy.hold_replies();
    let end_us = renewed_after(&mut admin, &key, end_us);
    candidates[0].freeze();
    // The reply is in the kernel's buffer when the process resumes.
    proxy.pass();
    let next = next_leader(&candidates, leader.token);
    candidates[0].thaw();

    assert_eq!(next.index, 1);
    assert!(next.at_us >= end_us, "the renewal counted in Redis");
    let reading = first_reading_after_the_gap(&candidates[0], end_us);
    assert!(!reading.value["leader"].as_bool().expect("a reading has it"), "{}", reading.value);
    let demoted = candidates[0].wait_event(0, "demoted", CAP);
    assert_eq!((demoted.text("reason"), demoted.token()), ("expired", Some(leader.token)));
    assert_one_leader_at_a_time(&end(&mut candidates));
}

#[test]
fn an_acquires_reply_that_lay_there_while_the_candidate_stood_still_promotes_nobody() {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let group = unique_group("buffered-win");
    // A call may take half a ttl, and attempts are a wait apart. Both are more than a busy machine needs.
    let args = ["--ttl", "3s", "--wait", "2s", "--sample", "5ms"];
    let mut first = Campaign::start(&group, &server.url(), &args).named("first");
    first.wait_event(0, "promoted", CAP);
    let late = Campaign::start(&group, &proxy.url(), &args).named("behind the proxy");
    wait_until_following(&late);
    let (late_id, key) = id_and_key(&late);

    first.kill9();
    take_away_between_attempts(&mut admin, &key, &proxy, Proxy::hold_replies);
    eventually(CAP, || match admin.command(&["GET", &key]) {
        Reply::Text(holder) if holder == late_id => Ok(()),
        other => Err(other),
    });
    late.freeze();
    let term = format!("{{{key}}}:term");
    let won: u64 = admin.command(&["HGET", &term, "token"]).text().parse().expect("a token is a number");
    // When the process resumes, the reply is in the kernel's buffer, but the lease that it won has expired.
    proxy.pass();
    eventually(CAP, || match admin.command(&["GET", &key]) {
        Reply::Nil => Ok(()),
        other => Err(other),
    });
    late.thaw();
    // Nobody else contends, so it wins again, and that term is valid.
    let promoted = late.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > Some(won), "{}, while {won} came too late", promoted.value);
    assert_one_leader_at_a_time(&end(&mut [first, late]));
}
