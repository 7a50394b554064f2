//! `run` with a schedule, and the requests of `job`.

use serde_json::json;

use crate::frozen::setup::jobs::{
    FAIL, HISTORY, NOTIFY, RUN, STATUS, attempts, in_2020, job_of_2020, notification, scheduled_job,
    wait_for_effect,
};
use crate::harness::{NUMBER, Redis, STRING, distant_interval, wait_until};

#[test]
fn cron_sets_the_next_due_time_in_its_zone() {
    // Etc/GMT-5 is five hours ahead of UTC.
    for (options, hour) in [("--zone UTC", 3), ("--zone Etc/GMT-5", 22)] {
        let redis = Redis::start();
        let _run = redis.cli(format!("{RUN} {options}")).option("--cron", "0 3 * * *").script("true").spawn();
        let status = redis.shows(STATUS, json!({"next_due_us": NUMBER}));
        assert_eq!(status["next_due_us"].as_u64().expect("a number") % 86_400_000_000, hour * 3_600_000_000);
    }
    Redis::start().cli(format!("{RUN} --cron nonsense -- true")).exits(64);
}

#[test]
fn the_policy_decides_which_missed_times_run() {
    let (first, second) = ("2020-01-01T01:00:00Z", "2020-01-01T02:00:00Z");
    for (policy, expected) in [
        ("", &[first][..]),
        ("--missed once", &[first]),
        ("--missed skip", &[]),
        ("--missed all", &[first, second]),
    ] {
        let redis = Redis::start();
        let log = job_of_2020(&redis);
        let mut run = redis.cli(format!("{RUN} --every 1h {policy}")).script("echo $TASKRUNNER_DUE").spawn();
        wait_until(|| log.status().is_ok_and(|status| status.last_due >= Some(in_2020(2))));
        run.signal("TERM");
        run.wait();
        let output = run.stdout();
        assert_eq!(Vec::from_iter([first, second].into_iter().filter(|due| output.contains(due))), expected);
        redis.shows(STATUS, json!({"last_due_us": NUMBER}));
        if !expected.is_empty() {
            redis.shows(HISTORY, json!({"type": "run", "due_us": NUMBER, "outcome": "succeeded"}));
        }
    }
}

#[test]
fn a_run_that_would_be_too_late_is_skipped() {
    let redis = Redis::start();
    job_of_2020(&redis);
    let run = redis.cli(format!("{RUN} --every 1h --max-late 1m"));
    let _run = run.option("--notify", NOTIFY).script("true").spawn();
    assert_eq!(notification(&redis, "skipped"), ["example", "2020-01-01T01:00:00Z", ""]);
    redis.shows("history --group example", json!({"type": "run", "outcome": "skipped", "due_us": NUMBER}));
}

#[test]
fn a_failed_run_is_retried_before_the_notification() {
    let redis = Redis::start();
    let run = redis.cli(format!("{RUN} --every 200ms --retries 1 --retry-delay 20ms"));
    let _run = run.option("--notify", NOTIFY).script(FAIL).spawn();
    let [_, due, _] = notification(&redis, "failed");
    assert_eq!(attempts(&redis, &due), 2);
}

#[test]
fn a_standby_with_another_schedule_disagrees() {
    let redis = Redis::start();
    let _job = scheduled_job(&redis);
    let _standby = redis.cli(format!("{RUN} --every 1h -- sleep 600")).spawn();
    redis.shows(STATUS, json!({"schedule": STRING, "disagreement": STRING}));
}

#[test]
fn run_accepts_that_commands_differ() {
    let (redis, interval) = (Redis::start(), distant_interval().as_secs());
    let _job = redis.cli(format!("{RUN} --every {interval}s --commands-differ -- true")).spawn();
    redis.shows("status --group example", json!({"schedule": STRING}));
}

#[test]
fn a_job_is_paused_resumed_run_and_aborted() {
    let redis = Redis::start();
    let _job = scheduled_job(&redis);
    for request in ["pause", "resume", "run", "abort"] {
        redis.answers(&format!("job {request} --group example"), 0);
        wait_for_effect(&redis, request);
        let since = if request == "pause" { json!(NUMBER) } else { json!(null) };
        redis.shows(STATUS, json!({"paused_since_us": since}));
    }
}
