//! A release lets a follower try at once.

use std::time::Duration;

use harness::electors::{MS, follows, leads, next, slow};
use harness::{CAP, eventually};
use taskrunner::election::{Event, MemoryStore, RenewErrorPolicy};

#[test]
fn a_release_wakes_the_next_one_at_once() {
    let store = MemoryStore::new();
    let start = || slow(&store).jitter(Duration::ZERO).start().expect("good options");
    let electors = [start(), start()];
    // Only a notification shows that a follower has subscribed, so the leader releases until one has arrived.
    let (leader, follower) = eventually(CAP, || {
        let index = electors.iter().position(|elector| elector.is_leader()).ok_or("nobody leads")?;
        let (leader, follower) = (&electors[index], &electors[1 - index]);
        if follower.status().counters.notifications > 0 {
            return Ok((leader, follower));
        }
        leader.step_down(Duration::ZERO).expect("the memory store answers");
        Err("the follower has had no notification")
    });
    let token = leads(leader).token();
    // Requests are answered in order, so its last attempt has lost. The next one is due only after the cap.
    follower.current_leader().expect("the memory store answers");
    leader.stop().expect("the memory store answers");
    assert!(leads(follower).token() > token);
}

#[test]
fn an_elector_does_not_count_its_own_releases_as_wakes() {
    let store = MemoryStore::new();
    let elector = slow(&store).start().expect("good options");
    for _ in 0..20 {
        leads(&elector);
        elector.step_down(Duration::ZERO).expect("the memory store answers");
    }
    elector.stop().expect("the memory store answers");
    assert_eq!(elector.status().counters.notifications, 0);
    assert!(elector.status().counters.promotions >= 20);
}

#[test]
fn a_change_of_the_leader_is_told_to_followers() {
    let store = MemoryStore::new();
    let first = slow(&store).start().expect("good options");
    leads(&first);
    let second = slow(&store).start().expect("good options");
    let third = slow(&store).start().expect("good options");
    follows(&second);
    follows(&third);
    let events = third.events();
    first.stop().expect("the memory store answers");
    let winner = eventually(CAP, || match (second.is_leader(), third.is_leader()) {
        (true, _) => Ok(&second),
        (_, true) => Ok(&third),
        _ => Err("nobody leads"),
    });
    let found = next(&events, "of the new leader", |event| match event {
        Event::LeaderChanged(Some(leader)) if leader.id == winner.id() => Some(leader.token),
        _ => None,
    });
    assert!(found.is_some());
}

#[test]
fn under_retry_a_lone_instance_leads_again_without_waiting_once_the_store_is_back() {
    let (store, switch) = MemoryStore::new().with_switch();
    let elector =
        slow(&store).ttl(200 * MS).renew_error(RenewErrorPolicy::Retry).start().expect("good options");
    let first = leads(&elector);
    switch.cut();
    first.sleep(CAP).expect_err("the term expires");
    switch.mend();
    assert!(leads(&elector).token() > first.token());
}
