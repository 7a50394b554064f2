//! No error takes a password into Redis.

use std::fs;
use std::time::Duration;

use harness::{CAP, Server, eventually, wait_until};
use taskrunner::election::{Elector, Leadership, RunOutcome, WorkResult, group_status, history};
use taskrunner::runner::{Context, DeadLetterFilter, Task, TaskResult, TaskRunner};

const ERROR: &str = "cannot reach postgres://app:hunter2@db";
const MASKED: &str = "cannot reach postgres://app:***@db";
const HOUR: Duration = Duration::from_secs(3600);

fn server_with_readable_snapshots() -> Server {
    Server::with(&["--rdbcompression", "no"])
}

#[track_caller]
fn assert_only_masked_error_is_stored(server: &Server) {
    server.command(&["SAVE"]);
    let snapshot = fs::read(server.dir().join("dump.rdb")).expect("it was saved");
    let stored = String::from_utf8_lossy(&snapshot);
    assert!(stored.contains(MASKED) && !stored.contains("hunter2"), "{stored:?}");
}

#[test]
fn the_error_of_leader_work_or_of_a_periodic_job_is_stored_without_its_password() {
    let server = server_with_readable_snapshots();
    let url = server.url();
    let fail = |_: Leadership| -> WorkResult { Err(ERROR.into()) };
    let _service = Elector::builder(&url, "service").lead(fail).start().expect("it starts");
    let _job = Elector::builder(&url, "job").every(HOUR, fail).start().expect("it starts");

    wait_until(|| group_status(&url, "service").is_ok_and(|status| status.last_failure.is_some()));
    wait_until(|| {
        history(&url, "job").is_ok_and(|it| it.runs.iter().any(|run| run.outcome == RunOutcome::Failed))
    });
    assert_only_masked_error_is_stored(&server);
}

#[test]
fn the_error_of_a_task_is_stored_without_its_password_and_its_payload_is_unchanged() {
    let server = server_with_readable_snapshots();
    let dies = Task::<String>::new("dies").retries(0);
    let waits = Task::<String>::new("waits").retries(1).backoff(|_| HOUR);
    let fail = |_: &Context, _: String| -> TaskResult { Err(ERROR.into()) };
    let runner = TaskRunner::builder(server.url(), "shop").task(&dies, fail).task(&waits, fail);
    let runner = runner.start().expect("it starts");
    let client = runner.client().clone();
    for task in [&dies, &waits] {
        task.dispatch(&client, "ftp://ann:kept@host").expect("it is stored");
    }

    let letter = eventually(CAP, || {
        client
            .dead_letters(&DeadLetterFilter::all(), 1)
            .ok()
            .and_then(|mut all| all.pop())
            .ok_or("none is dead")
    });
    assert_eq!(letter.payload.as_deref(), Some(r#""ftp://ann:kept@host""#));
    wait_until(|| client.stats().is_ok_and(|stats| stats.failing == 1));
    // The stop writes the queue's history, which has the latest errors.
    runner.stop(CAP).expect("it stops");
    assert_only_masked_error_is_stored(&server);
}
