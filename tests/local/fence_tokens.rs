//! A fence refuses former leaders, and never shuts out the present one for long.
//!
//! The ttl is longer than `CAP`, so a new term shows that nothing had to expire.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{LONG, demotion, follows, leads, next, slow};
use harness::{CAP, eventually, wait_until};
use taskrunner::election::{Elector, ErrorKind, Leadership, MemoryStore, Reason, Shards};

/// An hour of tokens, so the clock does not catch up during a test.
const HOUR: u64 = 3_600_000_000;
/// How long a rejected instance pauses.
const WAIT: Duration = Duration::from_millis(50);

fn start(store: &MemoryStore) -> Elector {
    slow(store).wait(WAIT).start().expect("good options")
}

/// Shows the term a token that is an hour ahead, and returns that token.
#[track_caller]
fn reject(term: &Leadership) -> u64 {
    let highest = term.token() + HOUR;
    let error = term.check_token(highest).expect_err("a larger token");
    assert!(
        error.kind() == ErrorKind::NotLeading && error.to_string().contains(&highest.to_string()),
        "{error}"
    );
    assert!(!term.is_valid());
    highest
}

#[test]
fn a_token_that_is_not_larger_passes_even_after_the_term() {
    let term = Leadership::for_test(7);
    assert!(term.check_token(0).is_ok() && term.check_token(7).is_ok() && term.is_valid());
    assert!(term.check_token(8).is_err() && !term.is_valid());
    assert!(term.check_token(7).is_ok());
}

#[test]
fn a_lone_instance_leads_again_above_the_fence() {
    let elector = start(&MemoryStore::new());
    let events = elector.events();
    let first = leads(&elector);
    let highest = reject(&first);
    assert_eq!(next(&events, "demoted", demotion), (first.token(), Reason::SteppedDown));
    let second = leads(&elector);
    assert!(second.token() > highest);

    first.check_token(second.token()).expect_err("a thread of the first term is late");
    elector.current_leader().expect("it has handled that call");
    assert!(second.is_valid());
}

#[test]
fn a_token_seen_in_a_clean_up_or_after_the_term_outlives_the_instance() {
    for is_cleaning_up in [true, false] {
        let store = MemoryStore::new();
        let elector = start(&store);
        let term = leads(&elector);
        let guard = is_cleaning_up.then(|| term.hold_release().expect("it leads"));
        if is_cleaning_up {
            term.step_down();
        } else {
            elector.step_down(LONG).expect("released");
        }
        let highest = reject(&term);
        drop(guard);
        elector.stop().expect("released");
        assert!(leads(&start(&store)).token() > highest);
    }
}

#[test]
fn the_token_reaches_a_standby_although_the_store_was_unreachable() {
    let store = MemoryStore::new();
    let (connection, switch) = store.with_switch();
    let elector = start(&connection);
    let term = leads(&elector);
    let standby = start(&store);
    follows(&standby);

    switch.cut();
    let highest = reject(&term);
    wait_until(|| elector.status().failing_since.is_some());
    switch.mend();
    elector.stop().expect("released");
    assert!(leads(&standby).token() > highest);
}

#[test]
fn a_number_that_would_use_up_the_tokens_changes_nothing() {
    let elector = start(&MemoryStore::new());
    let term = leads(&elector);
    for highest in [9_000_000_000_000_001, (1 << 53) - 3, u64::MAX] {
        let error = term.check_token(highest).expect_err("too large");
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains("use up"), "{error}");
    }
    assert!(term.is_valid());
    elector.step_down(Duration::ZERO).expect("released");
    assert!(leads(&elector).token() < term.token() + HOUR);
}

#[test]
fn a_rejected_run_of_every_is_repeated_without_a_failure() {
    let store = MemoryStore::new();
    let highest = leads(&start(&store)).token() + HOUR;
    let (wrote, writes) = unbounded();
    let job = move |term: Leadership| {
        term.check_token(highest)?;
        Ok(wrote.send(())?)
    };
    let decade = Duration::from_secs(3650 * 86400);
    let elector = slow(&store).wait(WAIT).every(decade, job).start().expect("good options");
    writes.recv_timeout(CAP).expect("the second term writes");
    assert_eq!(elector.status().counters.errors, 0);
}

#[test]
fn a_rejection_concerns_only_its_own_shard() {
    let shards = Shards::builder(MemoryStore::new(), "feeds", ["a", "b"]).ttl(LONG).wait(WAIT);
    let shards = shards.start().expect("good options");
    let held = |name: &str| eventually(CAP, || shards.held().remove(name).ok_or("not held"));
    let other = held("b");
    for _ in 0..3 {
        let highest = reject(&held("a"));
        assert!(held("a").token() > highest);
    }
    assert!(other.is_valid());
}
