//! Programs that report a failed job, await the end of a term and choose the next leader.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use serde_json::json;
use taskrunner::election::{Builder, Elector, IntoLeaseStore, MemoryStore, group_status, resign_to};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, NUMBER, Redis, wait_for, wait_for_metrics, wait_until};

pub(super) fn candidate(store: impl IntoLeaseStore) -> Builder {
    Elector::builder(store, "example").ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

#[test]
fn a_failure_ends_the_term_and_is_recorded() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).name("web-1").start().unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    leadership.fail("disk full");
    wait_until(|| !leadership.is_valid());

    let failure = wait_for(|| group_status(&redis.url(), "example").ok()?.last_failure);
    assert!(failure.instance.starts_with("web-1/") && failure.error.contains("disk full"));
    let failure = json!({
        "instance": failure.instance, "token": leadership.token(), "at_us": NUMBER, "error": failure.error,
    });
    redis.shows("status --group example", json!({"last_failure": failure}));
    let expected = r#"
        leader_election_failed_terms_total{reason="failed"} 1
        leader_election_failed_terms_total{reason="hung"} 0
        leader_election_dropped_messages_total{to="on_error"} 0
        leader_election_dropped_messages_total{to="log"} *
        # TYPE leader_election_failed_terms_total counter
        # TYPE leader_election_dropped_messages_total counter
    "#;
    wait_for_metrics(|| elector.metrics(), expected);
}

#[test]
fn the_end_of_a_term_wakes_a_future() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let flag = Arc::new(Flag(AtomicBool::new(false)));
    let waker = Waker::from(flag.clone());
    let elector = candidate(MemoryStore::new()).start().unwrap();
    let mut ended = elector.wait_for_leadership(LIMIT).unwrap().ended();
    let mut poll = || Pin::new(&mut ended).poll(&mut Context::from_waker(&waker));

    assert!(poll().is_pending());
    elector.stop().unwrap();
    wait_until(|| flag.0.load(Ordering::SeqCst));
    assert!(poll().is_ready());
}

#[test]
fn a_standby_is_listed_with_its_priority_and_can_be_asked_for() {
    let redis = Redis::start();
    let leader = candidate(redis.url()).name("web-1").start().unwrap();
    leader.wait_for_leadership(LIMIT).unwrap();
    let next = candidate(redis.url()).name("web-2").priority(7).start().unwrap();

    let status = || wait_for(|| group_status(&redis.url(), "example").ok());
    let standby = wait_for(|| status().standbys.pop());
    assert_eq!((standby.priority, standby.has_failed), (7, false));
    wait_for_metrics(
        || status().metrics(),
        r#"taskrunner_group_standby_instances{standby="web-2",priority="7"} 1"#,
    );
    assert!(leader.is_leader());

    let asked = resign_to(&redis.url(), "example", &standby.id).unwrap().unwrap();
    assert_eq!(asked.name(), Some("web-1"));
    leader.stop().unwrap();
    next.wait_for_leadership(LIMIT).unwrap();
}
