//! A release lets a follower try at once.

use std::time::Duration;

use taskrunner::election::{Event, MemoryStore};

use crate::support::electors::{follows, leads, slow};
use crate::support::{CAP, eventually};

#[test]
fn a_release_wakes_the_next_one_at_once() {
    let store = MemoryStore::new();
    let mut leader = slow(&store).start().expect("good options");
    for _ in 0..100 {
        let token = leads(&leader).token();
        let follower = slow(&store).start().expect("good options");
        follows(&follower);
        leader.stop().expect("the memory store answers");
        assert!(leads(&follower).token() > token);
        match follower.status().counters.notifications {
            // The release came before the follower was subscribed. It made an attempt when it was.
            0 => leader = follower,
            notifications => return assert_eq!(notifications, 1),
        }
    }
    panic!("none of a hundred releases notified the follower");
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
    let next = eventually(CAP, || match (second.is_leader(), third.is_leader()) {
        (true, _) => Ok(&second),
        (_, true) => Ok(&third),
        _ => Err("nobody leads"),
    });
    let found = events.iter().find_map(|event| match event {
        Event::LeaderChanged(Some(leader)) if leader.id == next.id() => Some(leader),
        _ => None,
    });
    assert!(found.is_some_and(|leader| leader.token.is_some()));
}
