//! The jobs of `every`.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::calendar::distant_interval;
use harness::{eventually, wait_until};
use taskrunner::election::{Elector, History, RunOutcome, history};

use super::fixture::Loaded;
use super::tasks::{BACKOFF, DAY};
use super::{CAP, Fixture, HOUR};

/// The daily jobs, each with the outcome of its only run.
const GROUPS: [(&str, RunOutcome); 3] = [
    ("daily-succeeded", RunOutcome::Succeeded),
    ("daily-failed", RunOutcome::Failed),
    ("daily-running", RunOutcome::Abandoned),
];

pub(super) fn only_a_run_without_success_is_repeated_within_its_period(fixture: Fixture) {
    let redis = fixture.load();
    for (group, stored) in GROUPS {
        // A new day may have begun since the run, but no new period of this length.
        let found = lead_until(&redis, group, distant_interval(), |History { status, .. }| {
            status.last_success.is_some() && status.next_due > Some(status.now + DAY)
        });
        let mut expected = vec![RunOutcome::Succeeded, stored];
        expected.dedup();
        assert_eq!(Vec::from_iter(found.runs.iter().map(|run| run.outcome)), expected, "{group}");
    }
}

pub(super) fn a_later_day_gets_its_run_and_the_stored_one_is_kept(fixture: Fixture) {
    let redis = fixture.load_two_days_later();
    assert_eq!(read(&redis, "daily-failed").runs[0].detail, "the bank is down");
    for (group, _) in GROUPS {
        let stored = read(&redis, group);
        assert_eq!(stored.status.schedule.as_deref(), Some("every 1d"));
        let found = lead_until(&redis, group, DAY, |it| it.status.last_success > stored.status.last_success);

        let [.., new, old] = &found.runs[..] else { panic!("{found:?}") };
        assert_eq!(*old, stored.runs[0]);
        assert!(new.due >= Some(old.due.expect("a scheduled run") + 2 * DAY), "{found:?}");
    }
}

pub(super) fn a_stored_pause_is_respected(fixture: Fixture) {
    let redis = Fixture { age: BACKOFF - HOUR, ..fixture }.load();
    let stored = read(&redis, "backoff");
    let elector = Elector::builder(redis.store(), "backoff")
        .ttl(2 * CAP)
        .every(distant_interval(), |_| Ok(()))
        .retry_backoff(|_| Duration::ZERO)
        .start()
        .expect("valid options");
    // The write that declares the new period would also start a run.
    wait_until(|| read(&redis, "backoff").status.schedule != stored.status.schedule);

    let found = read(&redis, "backoff");
    assert_eq!(found.runs, stored.runs);
    let retry_at = found.status.next_due.expect("a retry");
    let pause = retry_at.duration_since(stored.runs[0].started_at).expect("it follows the failure");
    assert!((BACKOFF..BACKOFF + CAP).contains(&pause), "{pause:?}");
    elector.stop().expect("a clean stop");
}

pub(super) fn the_count_of_failures_continues(fixture: Fixture) {
    let redis = Fixture { age: BACKOFF + HOUR, ..fixture }.load();
    let (sender, counts) = unbounded();
    let _elector = Elector::builder(redis.store(), "backoff")
        .ttl(2 * CAP)
        .every(distant_interval(), |_| Err("the bank is still down".into()))
        .retry_backoff(move |failures| {
            sender.send(failures).expect("the receiver outlives the elector");
            HOUR
        })
        .start()
        .expect("valid options");
    // The release has counted two.
    assert_eq!(counts.recv_timeout(CAP), Ok(3));
}

/// Runs an instance until the condition holds. Returns the history after its stop.
fn lead_until(
    redis: &Loaded,
    group: &str,
    period: Duration,
    condition: impl Fn(&History) -> bool,
) -> History {
    let builder = Elector::builder(redis.store(), group).ttl(2 * CAP);
    let elector = builder.every(period, |_| Ok(())).start().expect("valid options");
    eventually(CAP, || {
        let found = read(redis, group);
        condition(&found).then_some(()).ok_or(format!("{found:?}"))
    });
    elector.stop().expect("a clean stop");
    read(redis, group)
}

fn read(redis: &Loaded, group: &str) -> History {
    eventually(CAP, || history(&redis.store(), group))
}
