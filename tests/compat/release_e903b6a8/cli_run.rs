//! The new options of `run`, and the requests of `job`.

use std::fs;

use serde_json::json;
use taskrunner::election::{ErrorKind, JobControl, RunLog, RunOutcome, control_job, group_status};

use super::election::candidate;
use super::in_2020;
use crate::harness::{LIMIT, NUMBER, Redis, STRING, distant_interval, wait_for, wait_until};

pub(super) const RUN: &str = "run --group example --ttl 1h --wait 20ms";
const STATUS: &str = "status --group example";

/// For `--notify`. It appends a line to a file that is named after the outcome.
pub(super) const NOTIFY: &str =
    r#"echo "$TASKRUNNER_GROUP|$TASKRUNNER_DUE|$(cat)|${TASKRUNNER_DETAIL:?}" >>"$TASKRUNNER_STATUS""#;
/// A script that records its due time and fails.
pub(super) const FAIL: &str = "echo $TASKRUNNER_DUE >>attempts; echo disk full; exit 7";
/// A script that goes on for a moment after the file `signalled` has appeared.
pub(super) const FINISH: &str = "echo >started; until [ -e signalled ]; do sleep 0.02; done; sleep 0.1";

/// Waits for the first complete line of a file.
#[track_caller]
pub(super) fn first_line(redis: &Redis, file: &str) -> String {
    wait_for(|| Some(fs::read_to_string(redis.file(file)).ok()?.split_once('\n')?.0.to_owned()))
}

/// Waits for [`NOTIFY`] to report this outcome. Returns the group, the due time and the output.
#[track_caller]
pub(super) fn notification(redis: &Redis, outcome: &str) -> [String; 3] {
    let line = first_line(redis, outcome);
    [0, 1, 2].map(|at| line.split('|').nth(at).unwrap().to_owned())
}

/// How often [`FAIL`] has run for this due time.
pub(super) fn attempts(redis: &Redis, due: &str) -> usize {
    fs::read_to_string(redis.file("attempts")).unwrap().lines().filter(|line| *line == due).count()
}

/// Starts a job that runs only on request, and then until it is stopped. Returns its process.
pub(super) fn scheduled_job(redis: &Redis) -> impl Sized + use<> {
    let process = redis.cli(format!("{RUN} --every {}s -- sleep 600", distant_interval().as_secs())).spawn();
    wait_for(|| group_status(&redis.url(), "example").ok()?.schedule);
    process
}

/// Waits until the job is in the state that follows from a request, such as `pause`.
#[track_caller]
pub(super) fn wait_for_effect(redis: &Redis, request: &str) {
    wait_until(|| {
        group_status(&redis.url(), "example").is_ok_and(|status| match request {
            "pause" => status.paused_since.is_some(),
            "resume" => status.paused_since.is_none(),
            "run" => status.last_run.is_some_and(|run| run.outcome == RunOutcome::Running),
            _ => status.last_run.is_some_and(|run| run.outcome == RunOutcome::Failed),
        })
    });
}

#[test]
fn the_output_of_a_failure_is_kept_and_sent() {
    let redis = Redis::start();
    let run = redis.cli(format!("{RUN} --capture")).option("--notify", NOTIFY).script(FAIL).exits(7);
    assert!(run.stdout().contains("disk full"));
    assert_eq!(notification(&redis, "failed"), ["example", "", "disk full"]);
    let output = wait_for(|| group_status(&redis.url(), "example").ok()?.last_run).output;
    assert_eq!(output.trim_end(), "disk full");
    redis.shows("history --group example", json!({"type": "run", "output": output}));
    redis.shows(STATUS, json!({"last_run": {"output": output}}));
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
fn a_run_that_would_be_too_late_is_skipped() {
    // An hourly job whose last leader was seen in 2020.
    let redis = Redis::start();
    let (log, elector) =
        (RunLog::open(&redis.url(), "example").unwrap(), candidate(redis.url()).start().unwrap());
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    wait_for(|| log.set_due(&leadership, Some(in_2020(0)), Some(in_2020(1))).ok());
    drop(elector);

    let run = redis.cli(format!("{RUN} --every 1h --max-late 1m"));
    let _run = run.option("--notify", NOTIFY).script("true").spawn();
    assert_eq!(notification(&redis, "skipped"), ["example", "2020-01-01T01:00:00Z", ""]);
    redis.shows("history --group example", json!({"type": "run", "outcome": "skipped", "due_us": NUMBER}));
}

#[test]
fn a_command_may_finish_after_sigterm() {
    let redis = Redis::start();
    let run = redis.cli(format!("{RUN} --finish 10m")).script(FINISH).spawn();
    first_line(&redis, "started");
    run.signal("TERM");
    fs::write(redis.file("signalled"), "").unwrap();
    run.exits(0);
    redis.shows(STATUS, json!({"last_run": {"outcome": "succeeded"}}));
}

#[test]
fn a_job_is_paused_resumed_run_and_aborted() {
    let redis = Redis::start();
    let _job = scheduled_job(&redis);
    for request in ["pause", "resume", "run", "abort"] {
        redis.answers(&format!("job {request} --group example"), 0);
        wait_for_effect(&redis, request);
    }
}

#[test]
fn a_program_controls_a_job() {
    let redis = Redis::start();
    let pause = || control_job(&redis.url(), "example", JobControl::Pause);
    wait_until(|| pause().unwrap_err().kind() == ErrorKind::Permanent);
    let _job = scheduled_job(&redis);
    wait_for(|| pause().ok());
    assert!(!wait_for(|| pause().ok()));
    redis.shows(STATUS, json!({"paused_since_us": NUMBER}));
}

#[test]
fn a_standby_with_another_schedule_disagrees() {
    let redis = Redis::start();
    let _job = scheduled_job(&redis);
    let _standby = redis.cli(format!("{RUN} --every 1h -- sleep 600")).spawn();
    redis.shows(STATUS, json!({"schedule": STRING, "disagreement": STRING}));
}
