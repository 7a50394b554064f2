//! Programs whose job runs once in each period.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, UNIX_EPOCH};

use taskrunner::election::{ErrorKind, Leadership, MemoryStore, RunOutcome, RunRecord, WorkResult, history};

use super::{HOUR, MOMENT, candidate};
use crate::harness::{LIMIT, distant_interval, wait_for};

/// Waits for this many successes, and returns all runs, the newest first.
fn runs_after(store: &MemoryStore, successes: usize) -> Vec<RunRecord> {
    wait_for(|| {
        let runs = history(store, "example").unwrap().runs;
        (runs.iter().filter(|run| run.outcome == RunOutcome::Succeeded).count() >= successes).then_some(runs)
    })
}

fn outcomes(runs: &[RunRecord]) -> Vec<RunOutcome> {
    runs.iter().map(|run| run.outcome).collect()
}

#[test]
fn each_run_has_its_own_period_and_periods_count_from_1970() {
    let store = MemoryStore::new();
    let _elector = candidate(store.clone()).every(MOMENT, |_| Ok(())).start().unwrap();

    let runs = runs_after(&store, 3);
    let dues =
        BTreeSet::from_iter(runs.iter().map(|run| run.due.unwrap().duration_since(UNIX_EPOCH).unwrap()));
    assert_eq!(dues.len(), runs.len());
    assert!(dues.iter().all(|due| due.as_nanos() % MOMENT.as_nanos() == 0));
}

#[test]
fn a_new_group_runs_at_once_and_its_next_leaders_do_not_repeat_that() {
    let (store, period) = (MemoryStore::new(), distant_interval());
    let (started, starts) = mpsc::channel();
    for name in ["first", "second", "third"] {
        let started = started.clone();
        let elector =
            candidate(store.clone()).every(period, move |_| Ok(started.send(name)?)).start().unwrap();
        elector.wait_for_leadership(LIMIT).unwrap().sleep(5 * MOMENT).unwrap();
        runs_after(&store, 1);
        elector.stop().unwrap();
    }
    assert_eq!(Vec::from_iter(starts.try_iter()), ["first"]);
}

#[test]
fn a_run_that_fails_in_any_way_is_recorded_and_repeated() {
    let failures: [fn(Leadership) -> WorkResult; 4] = [
        |_| Err("disk full".into()),
        |_| panic!("disk full"),
        |leadership| Ok(leadership.fail("disk full")),
        |leadership| Ok(leadership.spawn(|_| Err("disk full".into()))),
    ];
    for failure in failures {
        let (store, mut failure) = (MemoryStore::new(), Some(failure));
        let job = move |leadership| failure.take().map_or(Ok(()), |fail| fail(leadership));
        let _elector = candidate(store.clone()).every(distant_interval(), job).start().unwrap();

        let runs = runs_after(&store, 1);
        assert_eq!(outcomes(&runs), [RunOutcome::Succeeded, RunOutcome::Failed]);
        assert!(runs[1].detail.contains("disk full"));
        assert_eq!(runs[0].due, runs[1].due);
    }
}

#[test]
fn the_next_leader_repeats_a_stopped_run_only_if_it_returned_the_error() {
    use RunOutcome::{Interrupted, Succeeded};
    for (returns_error, expected) in [(true, &[Succeeded, Interrupted][..]), (false, &[Succeeded])] {
        let (store, period) = (MemoryStore::new(), distant_interval());
        let (started, starts) = mpsc::channel();
        let job = move |leadership: Leadership| -> WorkResult {
            started.send(())?;
            let slept = leadership.sleep(HOUR);
            if returns_error { Ok(slept?) } else { Ok(()) }
        };
        let first = candidate(store.clone()).every(period, job).start().unwrap();
        starts.recv_timeout(LIMIT).unwrap();
        first.stop().unwrap();

        let _second = candidate(store.clone()).every(period, |_| Ok(())).start().unwrap();
        assert_eq!(outcomes(&runs_after(&store, 1)), expected);
    }
}

#[test]
fn a_period_is_from_a_millisecond_to_ten_years() {
    let start = |period| candidate(MemoryStore::new()).every(period, |_| Ok(())).start();
    for period in [Duration::from_millis(1), 3650 * 24 * HOUR] {
        start(period).unwrap();
    }
    for period in [Duration::ZERO, Duration::MAX] {
        assert_eq!(start(period).unwrap_err().kind(), ErrorKind::Permanent);
    }
}

#[test]
fn every_beside_leader_work_or_a_service_is_refused() {
    let hourly = || candidate(MemoryStore::new()).every(HOUR, |_| Ok(()));
    for builder in [hourly().lead(|_| Ok(())), hourly().service(|_| io::Result::Ok(()), drop)] {
        assert_eq!(builder.start().unwrap_err().kind(), ErrorKind::Permanent);
    }
}
