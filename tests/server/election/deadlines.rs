//! A reply that arrives after its deadline grants nothing.

use harness::candidates::{
    end, first_reading_after_the_gap, id_and_key, lease_end_us, next_leader, renewed_after,
    wait_until_following,
};
use harness::electors::{
    expect_listeners, hold_winning_attempt, holder, key_of, prompt_renewal, term_field, term_of,
};
use harness::history::assert_one_leader_at_a_time;
use harness::{CAP, Campaign, Proxy, Server, unique_group, wait_until};

#[test]
fn a_renewals_reply_that_lay_there_while_the_leader_stood_still_does_not_revive_the_term() {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let group = unique_group("buffered");

    let args = ["--ttl", "5s", "--wait", "600ms", "--sample", "20ms"];
    let mut candidates = vec![Campaign::start(&group, &proxy.url(), &args).named("behind the proxy")];
    let leader = next_leader(&candidates, 0);
    candidates.push(Campaign::start(&group, &server.url(), &args).named("direct"));
    wait_until_following(&candidates[1]);
    let (_, key) = id_and_key(&candidates[0]);

    expect_listeners(&mut admin, &key, 2);
    // Read the lease's end first: if a renewal comes in between, its reply still arrives.
    let end_us = lease_end_us(&mut admin, &key).expect("a leader has a lease");
    proxy.hold_replies();
    prompt_renewal(&mut admin, &key, 2);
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
    let key = key_of(&group);
    admin.command(&["SET", &key, "foreign", "PX", "120000"]);
    let late = Campaign::start(&group, &proxy.url(), &["--ttl", "1s", "--wait", "120s", "--sample", "20ms"]);
    wait_until_following(&late);

    hold_winning_attempt(&mut admin, &key, &proxy);
    proxy.hold_replies();
    wait_until(|| admin.command(&["HEXISTS", &term_of(&key), "token"]).int() == 1);
    late.freeze();
    let won = term_field(&mut admin, &key, "token");
    // When the process resumes, the reply is in the kernel's buffer, but the lease that it won has expired.
    proxy.pass();
    wait_until(|| holder(&mut admin, &key).is_none());
    late.thaw();
    // Nobody else contends, so it wins again, and that term is valid.
    let promoted = late.wait_event(0, "promoted", CAP);
    assert!(promoted.token() > Some(won), "{}, while {won} came too late", promoted.value);
    assert_one_leader_at_a_time(&end(&mut [late]));
}
