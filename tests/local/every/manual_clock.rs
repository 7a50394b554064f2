//! Runs follow a store's manual clock. No elector here renews or retries by itself before a test's time is up.

use std::time::{Duration, SystemTime};

use harness::CAP;
use harness::electors::{MS, demotion, follows, leads, next};
use taskrunner::election::RunOutcome::Succeeded;
use taskrunner::election::{MemoryStore, Reason, group_status, history, once_per};

use super::{DECADE, builder, expect_history, expect_no_run, start, succeeds};

#[test]
fn each_advance_by_a_period_starts_the_next_run_under_a_lease() {
    let store = MemoryStore::with_manual_clock();
    let (elector, runs) = start(builder(&store), DECADE, succeeds);
    let events = elector.events();
    let first = runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
    for periods in 1..=3 {
        store.advance(DECADE);
        let run = runs.recv_timeout(CAP).expect("the next run");
        assert_eq!(run.due(), Some(first + periods * DECADE));
        let leader = group_status(&store, "report").expect("it answers").lease.leader;
        assert_eq!(leader.and_then(|leader| leader.token), Some(run.token()));
        assert_eq!(next(&events, "a demotion", demotion).1, Reason::Lost);
    }
    expect_history(&store, &[Succeeded; 4]);
    assert!(elector.on_error().is_empty());
    expect_no_run((elector, runs));
}

#[test]
fn an_instance_that_starts_after_an_advance_has_the_new_date() {
    let store = MemoryStore::with_manual_clock();
    store.advance(3 * DECADE);
    let later = SystemTime::now() + 2 * DECADE;
    let (leader, runs) = start(builder(&store), DECADE, succeeds);
    assert!(runs.recv_timeout(CAP).expect("a run").due() > Some(later));
    let (standby, _) = start(builder(&store), DECADE, succeeds);
    follows(&standby);

    let history = history(&store, "report").expect("it answers");
    assert!(history.terms[0].started_at > later);
    assert_eq!(history.status.standbys.len(), 1);
    // A fence may outlive this store, and must then accept the tokens of the next.
    assert!(u128::from(leads(&leader).token()) / 1000 < super::millis(later));
}

#[test]
fn runs_also_come_due_while_nobody_advances_the_clock() {
    for head_start in [Duration::ZERO, Duration::MAX / 2] {
        let store = MemoryStore::with_manual_clock();
        store.advance(head_start);
        let (_elector, runs) = start(builder(&store), 10 * MS, succeeds);
        let [first, second] = [(); 2].map(|()| runs.recv_timeout(CAP).expect("a run").due());
        assert!(first < second);
    }
}

#[test]
fn a_group_without_every_keeps_the_real_date() {
    let store = MemoryStore::with_manual_clock();
    for advance in [DECADE, DECADE] {
        store.advance(advance);
        once_per(&store, "report", DECADE, |_| Ok(())).expect("the store answers");
    }
    expect_history(&store, &[Succeeded]);
    assert!(history(&store, "report").expect("it answers").terms[0].started_at <= SystemTime::now());
}
