//! `retry_backoff`: which runs it counts, and how long its pause lasts.

use std::thread;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{LONG, MS, leads};
use harness::{CAP, wait_until};
use taskrunner::election::RunOutcome::{Abandoned, Failed, Interrupted, Succeeded};
use taskrunner::election::{Builder, Leadership, MemoryStore, WorkResult, group_status};

use super::{DECADE, builder, expect_history, expect_no_run, millis, start, succeeds};

const HOUR: Duration = Duration::from_secs(3600);

fn fails(_: Leadership) -> WorkResult {
    Err("as planned".into())
}

fn runs_until_its_term_ends(leadership: Leadership) -> WorkResult {
    leadership.lost().recv().ok();
    Ok(leadership.check()?)
}

/// A store whose period has just begun, so that every pause fits into it.
fn store() -> MemoryStore {
    let store = MemoryStore::with_manual_clock();
    let passed = millis(SystemTime::now()) % DECADE.as_millis();
    store.advance(DECADE - Duration::from_millis(passed as u64));
    store
}

/// Sets a backoff with this pause. The channel gets each of its arguments.
fn with_pause(builder: Builder, pause: Duration) -> (Builder, Receiver<u32>) {
    let (sender, counts) = unbounded();
    let backoff = move |failures| {
        sender.send(failures).ok();
        pause
    };
    (builder.retry_backoff(backoff), counts)
}

/// The announced pause, to the nearest hour.
fn hours_to_next_run(store: &MemoryStore) -> u64 {
    let status = group_status(store, "report").expect("it answers");
    let pause = status.next_due.expect("a next run").duration_since(status.now).unwrap_or_default();
    (pause + HOUR / 2).as_secs() / HOUR.as_secs()
}

#[test]
fn the_pause_and_the_count_hold_across_instances_and_the_next_leader_keeps_leading() {
    let store = store();
    let instance = |job: fn(Leadership) -> WorkResult| {
        start(builder(&store).retry_backoff(|failures| HOUR * failures), DECADE, job)
    };
    for failures in 1..=3 {
        let _broken = instance(fails);
        expect_history(&store, &vec![Failed; failures as usize]);
        assert_eq!(hours_to_next_run(&store), u64::from(failures));

        expect_no_run(instance(succeeds));
        store.advance(HOUR * failures - HOUR / 4);
        expect_no_run(instance(succeeds));
        store.advance(HOUR / 4);
    }
    let _healthy = instance(succeeds);
    expect_history(&store, &[Failed, Failed, Failed, Succeeded]);
}

#[test]
fn the_leader_that_has_waited_repeats_the_run_in_the_same_term() {
    // Shorter than the ttl, so that the lease survives the advance.
    let pause = LONG / 2;
    let store = store();
    let _broken = start(with_pause(builder(&store), pause).0, DECADE, fails);
    expect_history(&store, &[Failed]);
    let (healthy, runs) = start(with_pause(builder(&store), pause).0, DECADE, succeeds);
    let token = leads(&healthy).token();
    assert!(runs.recv_timeout(100 * MS).is_err());
    store.advance(pause);
    assert_eq!(runs.recv_timeout(CAP).expect("the repeat").token(), token);
}

#[test]
fn a_pause_ends_with_its_period_and_the_next_period_counts_from_one() {
    let store = store();
    let (builder, counts) = with_pause(builder(&store).wait(10 * MS), Duration::MAX);
    let (_elector, runs) = start(builder, DECADE, fails);
    let due = runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
    expect_history(&store, &[Failed]);
    assert_eq!(group_status(&store, "report").expect("it answers").next_due, Some(due + DECADE));

    store.advance(DECADE);
    assert_eq!(runs.recv_timeout(CAP).expect("a run").due(), Some(due + DECADE));
    expect_history(&store, &[Failed, Failed]);
    assert_eq!(Vec::from_iter(counts.try_iter()), [1, 1]);
}

#[test]
fn a_deploy_that_shortens_the_period_shortens_the_pause() {
    let store = store();
    let _old = start(with_pause(builder(&store), 100 * HOUR).0, DECADE, fails);
    expect_history(&store, &[Failed]);
    let _new = start(with_pause(builder(&store), 100 * HOUR).0, 24 * HOUR, succeeds);
    wait_until(|| hours_to_next_run(&store) == 24);
    expect_history(&store, &[Failed]);
}

#[test]
fn a_deploy_that_lengthens_the_period_keeps_the_pause_and_the_count() {
    // Only on the first day do both periods have the same start.
    for days in [0, 1] {
        let store = store();
        store.advance(days * 24 * HOUR);
        let _old = start(with_pause(builder(&store), 100 * HOUR).0, 24 * HOUR, fails);
        expect_history(&store, &[Failed]);
        expect_no_run(start(with_pause(builder(&store), HOUR).0, DECADE, fails));

        store.advance(24 * HOUR);
        let (builder, counts) = with_pause(builder(&store), HOUR);
        let _new = start(builder, DECADE, fails);
        assert_eq!(counts.recv_timeout(CAP), Ok(2));
    }
}

#[test]
fn the_count_goes_beyond_the_fifty_runs_of_the_history() {
    let (builder, counts) = with_pause(builder(&store()).wait(10 * MS), Duration::ZERO);
    let _elector = start(builder, DECADE, fails);
    for failures in 1..=52 {
        assert_eq!(counts.recv_timeout(CAP), Ok(failures));
    }
}

#[test]
fn a_run_that_a_stop_interrupts_neither_counts_nor_resets_the_count() {
    let store = store();
    let _broken = start(with_pause(builder(&store), Duration::ZERO).0, DECADE, fails);
    expect_history(&store, &[Failed]);
    let (old, runs) = start(with_pause(builder(&store), HOUR).0, DECADE, runs_until_its_term_ends);
    runs.recv_timeout(CAP).expect("a run");
    old.stop().expect("a clean stop");

    let (builder, counts) = with_pause(builder(&store), HOUR);
    let _new = start(builder, DECADE, fails);
    expect_history(&store, &[Failed, Interrupted, Failed]);
    assert_eq!(Vec::from_iter(counts.try_iter()), [2]);
}

#[test]
fn a_run_that_has_lost_its_process_counts_once() {
    let store = store();
    let (cuttable, switch) = store.with_switch();
    let (_dead, runs) = start(builder(&cuttable), DECADE, runs_until_its_term_ends);
    runs.recv_timeout(CAP).expect("a run");
    switch.cut();
    store.advance(LONG);

    let (first, counts) = with_pause(builder(&store), HOUR);
    let first = start(first, DECADE, succeeds);
    assert_eq!(counts.recv_timeout(CAP), Ok(1));
    expect_no_run(first);

    let (second, counts) = with_pause(builder(&store), HOUR);
    let _second = start(second, DECADE, succeeds);
    assert_eq!(hours_to_next_run(&store), 1);
    store.advance(HOUR);
    expect_history(&store, &[Abandoned, Succeeded]);
    assert!(counts.is_empty());
    switch.mend();
}

#[test]
fn a_run_that_misses_its_heartbeat_counts() {
    let store = store();
    let (builder, counts) = with_pause(builder(&store).heartbeat(300 * MS).wait(10 * MS), HOUR);
    let _elector = start(builder, DECADE, runs_until_its_term_ends);
    assert_eq!(counts.recv_timeout(CAP), Ok(1));
    expect_history(&store, &[Failed]);
}

#[test]
fn a_backoff_that_panics_is_reported_and_delays_nothing() {
    let store = store();
    let panicking = || builder(&store).retry_backoff(|_| panic!("as planned"));
    let (broken, _) = start(panicking(), DECADE, fails);
    let error = broken.on_error().recv_timeout(CAP).expect("an error");
    assert_eq!(error.to_string(), "retry_backoff panicked: as planned");
    let _healthy = start(panicking(), DECADE, succeeds);
    expect_history(&store, &[Failed, Succeeded]);
}

#[test]
fn by_default_the_first_retry_is_at_once_and_the_second_waits() {
    let store = store();
    let instances = [(); 3].map(|()| start(builder(&store), DECADE, fails));
    expect_history(&store, &[Failed, Failed]);
    let pause = || {
        let status = group_status(&store, "report").expect("it answers");
        status.next_due.and_then(|due| due.duration_since(status.now).ok())
    };
    wait_until(|| instances.iter().any(|(elector, _)| elector.is_leader()) && pause().is_some());
    thread::sleep(100 * MS);
    expect_history(&store, &[Failed, Failed]);

    store.advance(Duration::from_secs(5));
    expect_history(&store, &[Failed, Failed, Failed]);
}

#[test]
fn a_backoff_of_zero_overrides_the_default() {
    let store = store();
    let eager = builder(&store).wait(10 * MS).retry_backoff(|_| Duration::ZERO);
    let (_elector, runs) = start(eager, DECADE, fails);
    // The store's clock stands still, so any pause would last for ever.
    for _ in 0..4 {
        runs.recv_timeout(CAP).expect("another run");
    }
}
