//! Commands for `run` and `cron`, and what they leave behind.

use std::fs;
use std::time::{Duration, SystemTime};

use taskrunner::election::{RunLog, RunOutcome, group_status};

use super::{HOUR, candidate};
use crate::harness::{Cli, LIMIT, Redis, distant_interval, wait_for, wait_until};

pub(crate) const RUN: &str = "run --group example --ttl 1h --wait 20ms";
pub(crate) const CRON: &str = "cron crontab --group example --ttl 1h --wait 20ms";
pub(crate) const STATUS: &str = "status --group example";
pub(crate) const HISTORY: &str = "history --group example";

/// For `--notify`. It appends a line to a file that is named after the outcome.
pub(crate) const NOTIFY: &str =
    r#"echo "$TASKRUNNER_GROUP|$TASKRUNNER_DUE|$(cat)|${TASKRUNNER_DETAIL:?}" >>"$TASKRUNNER_STATUS""#;

/// A script that records its due time and fails.
pub(crate) const FAIL: &str = "echo $TASKRUNNER_DUE >>attempts; echo disk full; exit 7";

/// A script that goes on for a moment after the file `signalled` has appeared.
pub(crate) const FINISH: &str = "echo >started; until [ -e signalled ]; do sleep 0.02; done; sleep 0.1";

/// The lines of a job that is not due during a test.
pub(crate) fn idle_job(name: &str) -> String {
    job_on_request(name, &format!("echo {name}"))
}

/// The lines of a job that runs this command only on request.
pub(crate) fn job_on_request(name: &str, command: &str) -> String {
    format!("# taskrunner: name={name}\n@every {}s {command}\n", distant_interval().as_secs())
}

/// The lines of the job `backup`, which is due soon.
pub(crate) fn due_job(options: &str, command: &str) -> String {
    format!("# taskrunner: name=backup {options}\n@every 200ms {command}\n")
}

/// `cron` with these options, and with this text in its file.
pub(crate) fn cron(redis: &Redis, options: &str, crontab: &str) -> Cli {
    fs::write(redis.file("crontab"), crontab).expect("a writable directory");
    redis.cli(format!("{CRON} {options}"))
}

/// Waits for the first complete line of a file.
#[track_caller]
pub(crate) fn first_line(redis: &Redis, file: &str) -> String {
    wait_for(|| Some(fs::read_to_string(redis.file(file)).ok()?.split_once('\n')?.0.to_owned()))
}

/// Waits for [`NOTIFY`] to report this outcome. Returns the group, the due time and the output.
#[track_caller]
pub(crate) fn notification(redis: &Redis, outcome: &str) -> [String; 3] {
    let line = first_line(redis, outcome);
    [0, 1, 2].map(|at| line.split('|').nth(at).expect("a field").to_owned())
}

/// How often [`FAIL`] has run for this due time.
pub(crate) fn attempts(redis: &Redis, due: &str) -> usize {
    fs::read_to_string(redis.file("attempts"))
        .expect("a readable file")
        .lines()
        .filter(|line| *line == due)
        .count()
}

/// Starts a job that runs only on request, and then until it is stopped. Returns its process.
pub(crate) fn scheduled_job(redis: &Redis) -> impl Sized + use<> {
    let process = redis.cli(format!("{RUN} --every {}s -- sleep 600", distant_interval().as_secs())).spawn();
    wait_for(|| group_status(&redis.url(), "example").ok()?.schedule);
    process
}

/// Waits until the job is in the state that follows from a request, such as `pause`.
#[track_caller]
pub(crate) fn wait_for_effect(redis: &Redis, request: &str) {
    wait_until(|| {
        group_status(&redis.url(), "example").is_ok_and(|status| match request {
            "pause" => status.paused_since.is_some(),
            "resume" => status.paused_since.is_none(),
            "run" => status.last_run.is_some_and(|run| run.outcome == RunOutcome::Running),
            _ => status.last_run.is_some_and(|run| run.outcome == RunOutcome::Failed),
        })
    });
}

/// This many hours after 2020-01-01T00:00:00Z.
pub(crate) fn in_2020(hours: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_577_836_800) + hours * HOUR
}

/// Leaves the record of an hourly job whose last leader was seen in 2020.
pub(crate) fn job_of_2020(redis: &Redis) -> RunLog {
    let log = RunLog::open(&redis.url(), "example").expect("a run log");
    let elector = candidate(redis.url()).start().expect("valid options");
    let leadership = elector.wait_for_leadership(LIMIT).expect("a term");
    wait_for(|| log.set_due(&leadership, Some(in_2020(0)), Some(in_2020(1))).ok());
    log
}
