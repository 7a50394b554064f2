//! A daily job that knows its day and backs off, tested with a manual clock.

use std::sync::mpsc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use taskrunner::election::{Builder, Elector, MemoryStore, RunOutcome, history};

use crate::harness::{LIMIT, wait_for};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns a store whose clock has just passed midnight, and that midnight.
fn store_at_midnight() -> (MemoryStore, SystemTime) {
    let store = MemoryStore::with_manual_clock();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let rest_of_day = DAY - Duration::from_secs(now % DAY.as_secs());
    store.advance(rest_of_day + Duration::from_secs(60));
    (store, UNIX_EPOCH + Duration::from_secs(now) + rest_of_day)
}

fn candidate(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "example").ttl(HOUR).wait(Duration::from_millis(20)).grace_period(LIMIT)
}

/// Waits until this many runs have ended with this outcome. Returns when the next one is due.
fn wait_for_runs(store: &MemoryStore, count: usize, outcome: RunOutcome) -> SystemTime {
    wait_for(|| {
        let found = history(store, "example").unwrap();
        let ended = found.runs.iter().filter(|run| run.outcome == outcome).count();
        found.status.next_due.filter(|_| ended == count)
    })
}

#[test]
fn advancing_the_clock_starts_a_run_that_knows_its_day() {
    let (store, midnight) = store_at_midnight();
    let (bill, billed) = mpsc::channel();
    let _elector =
        candidate(&store).every(DAY, move |leadership| Ok(bill.send(leadership.due())?)).start().unwrap();

    for day in 0..3 {
        assert_eq!(billed.recv_timeout(LIMIT), Ok(Some(midnight + day * DAY)));
        wait_for_runs(&store, day as usize + 1, RunOutcome::Succeeded);
        store.advance(DAY);
    }
}

#[test]
fn a_term_without_every_has_no_due_time() {
    let elector = candidate(&MemoryStore::new()).start().unwrap();
    assert_eq!(elector.wait_for_leadership(LIMIT).unwrap().due(), None);
}

#[test]
fn a_backoff_grows_across_restarts_and_ends_with_its_period() {
    let (store, midnight) = store_at_midnight();
    // The pauses are 5 h, 10 h, the rest of the day, and 5 h again.
    let hours_of_runs = [0, 5, 15, 24, 29];
    for (earlier_runs, hours) in hours_of_runs.windows(2).enumerate() {
        let (started, starts) = mpsc::channel();
        let elector = candidate(&store)
            .every(DAY, move |leadership| {
                started.send(leadership.due())?;
                Err("the bank is down".into())
            })
            .retry_backoff(|failures| 5 * HOUR * failures)
            .start()
            .unwrap();
        let next_due = wait_for_runs(&store, earlier_runs + 1, RunOutcome::Failed);
        elector.stop().unwrap();

        assert_eq!(Vec::from_iter(starts.try_iter()), [Some(midnight + hours[0] / 24 * DAY)]);
        assert_eq!(next_due.duration_since(midnight).unwrap().as_secs() / 3600, u64::from(hours[1]));
        store.advance((hours[1] - hours[0]) * HOUR);
    }
}
