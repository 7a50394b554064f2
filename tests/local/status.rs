//! What an elector says about itself and about the leader.

use std::time::Duration;

use harness::electors::{MS, follows, leads, slow};
use harness::{CAP, eventually};
use taskrunner::election::{Elector, ErrorKind, MemoryStore, RenewErrorPolicy, Role, inspect, join_metrics};

#[test]
fn status_tells_what_this_instance_is_doing() {
    let store = MemoryStore::new();
    let leader = slow(&store).name("web-1").start().expect("good options");
    let token = leads(&leader).token();
    let status = leader.status();
    assert_eq!((status.role, status.token), (Role::Leader, Some(token)));
    assert!(!status.remaining.is_zero() && status.remaining <= 2 * CAP);
    assert!(status.renewed_at.is_some_and(|at| at.elapsed() < CAP) && status.last_error.is_none());
    let follower = slow(&store).start().expect("good options");
    follows(&follower);
    let status = follower.status();
    assert_eq!((status.role, status.token, status.remaining), (Role::Follower, None, Duration::ZERO));
    let known = status.leader.expect("the other one");
    assert_eq!((known.id.as_str(), known.token, known.name()), (leader.id(), Some(token), Some("web-1")));
    leader.stop().expect("the memory store answers");
    assert_eq!(leader.status().role, Role::Stopped);
    assert_eq!(leader.status().counters.demotions, 1);
}

#[test]
fn who_leads_can_be_asked_by_an_elector_and_by_anybody() {
    let store = MemoryStore::new();
    let nobody = inspect(&store, "group").expect("the memory store answers");
    assert_eq!((nobody.leader, nobody.remaining), (None, None));
    let elector = slow(&store).start().expect("good options");
    let token = leads(&elector).token();
    for found in [elector.current_leader(), inspect(&store, "group")] {
        let found = found.expect("the memory store answers");
        let leader = found.leader.expect("this one");
        assert_eq!((leader.id.as_str(), leader.token), (elector.id(), Some(token)));
        assert_eq!(found.key, elector.key());
        assert!(found.remaining.is_some_and(|left| left <= 2 * CAP));
    }
    elector.stop().expect("the memory store answers");
    assert_eq!(elector.current_leader().expect_err("stopped").kind(), ErrorKind::Stopped);
    assert_eq!(inspect(&store, "").expect_err("no group").kind(), ErrorKind::Permanent);
}

/// Seen in other libraries: while the store was unreachable, the status kept showing its last values.
#[test]
fn while_the_store_is_gone_the_status_says_so() {
    for policy in [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry] {
        let (store, switch) = MemoryStore::new().with_switch();
        let elector = Elector::builder(store, "figures").ttl(300 * MS).wait(20 * MS).renew_error(policy);
        let elector = elector.start().expect("good options");
        let token = leads(&elector).token();

        switch.cut();
        let then = eventually(CAP, || match elector.status() {
            status if status.token.is_some() || status.role == Role::Leader => Err(format!("{status:?}")),
            status => Ok(status),
        });
        assert!(then.remaining.is_zero() && !elector.is_leader());
        // The time of the last renewal does not change, so its age grows, and the errors are counted.
        let age = then.renewed_at.expect("it has led").elapsed();
        let later = eventually(CAP, || match elector.status() {
            status if status.counters.errors >= then.counters.errors + 5 => Ok(status),
            status => Err(format!("{status:?}")),
        });
        assert_eq!(later.renewed_at, then.renewed_at, "nothing was renewed meanwhile");
        assert!(later.renewed_at.expect("it has led").elapsed() > age);
        assert!(later.last_error.expect("there were some").1.elapsed() < age + CAP);
        switch.mend();
        assert!(leads(&elector).token() > token);
        assert!(elector.status().counters.promotions > then.counters.promotions);
    }
}

#[test]
fn joined_metrics_have_each_header_once_with_all_its_samples_below() {
    let pages = ["mail", "a \"b\" # HELP c"]
        .map(|group| Elector::builder(MemoryStore::new(), group).start().expect("good options").metrics());
    let joined = join_metrics([&pages[0], &pages[1], &pages[0]]);
    for line in pages.iter().flat_map(|page| page.lines()) {
        assert_eq!(joined.lines().filter(|it| *it == line).count(), 1, "{line}");
    }
    let mut family = "none";
    for line in joined.lines().filter(|line| !line.starts_with("# HELP")) {
        match line.strip_prefix("# TYPE ") {
            Some(header) => family = header.split(' ').next().expect("a name"),
            None => assert!(line.starts_with(family), "{line} is below {family}"),
        }
    }
    assert_eq!(join_metrics([&pages[0]]), pages[0]);
}
