//! A test advances a manual clock under `every`. One wants the next run, and another only wants the lease to expire. Either way,
//! a run starts if the clock enters a new period. Shards have no `every`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::leads;
use harness::{CAP, wait_until};
use taskrunner::election::{Elector, MemoryStore, group_status};

use super::HOUR;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A daily job under a ttl of an hour. It is 12:00, and today's run has succeeded.
struct DailyJob {
    store: MemoryStore,
    elector: Elector,
    today: SystemTime,
    /// The due time of each later run.
    runs: Receiver<SystemTime>,
}

impl DailyJob {
    fn at_noon() -> Self {
        let store = MemoryStore::with_manual_clock();
        let time_of_day = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() % DAY.as_secs();
        store.advance(DAY + 12 * HOUR - Duration::from_secs(time_of_day));

        let (ran, runs) = unbounded();
        let elector = Elector::builder(store.clone(), "billing")
            .ttl(HOUR)
            .every(DAY, move |leadership| Ok(ran.send(leadership.due().expect("a due time"))?))
            .start()
            .expect("good options");
        let today = runs.recv_timeout(CAP).expect("today's run");
        wait_until(|| group_status(&store, "billing").expect("it answers").last_success.is_some());
        Self { store, elector, today, runs }
    }
}

#[test]
fn a_test_of_tomorrows_run_gets_it_once() {
    let job = DailyJob::at_noon();
    job.store.advance(DAY);
    assert_eq!(job.runs.recv_timeout(CAP), Ok(job.today + DAY));
    job.elector.stop().expect("a clean stop");
    assert!(job.runs.is_empty());
}

#[test]
fn a_test_that_expires_the_lease_gets_a_run_only_if_it_passes_midnight() {
    let job = DailyJob::at_noon();
    let first_term = leads(&job.elector).token();
    job.store.advance(11 * HOUR);
    // The leader would notice the expiry only at its next renewal.
    job.elector.step_down(Duration::ZERO).expect("it is running");
    wait_until(|| job.elector.leadership().is_some_and(|term| term.token() > first_term));

    job.store.advance(2 * HOUR);
    assert_eq!(job.runs.recv_timeout(CAP), Ok(job.today + DAY), "today's run was not repeated");
}
