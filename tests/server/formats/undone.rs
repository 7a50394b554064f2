//! Commands whose work was not being done.

use std::time::SystemTime;

use harness::command_line::taskrunner;
use harness::{Process, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::group_status;
use taskrunner::runner::{ProblemKind, Severity};

use super::{CAP, Fixture};

pub(super) fn a_job_that_an_older_crontab_dropped_is_still_a_warning(fixture: Fixture) {
    let missing = fixture.load().problem("rollback", |it| it.cause.contains("\"newer\""));
    assert_eq!((missing.kind, missing.severity), (ProblemKind::UnheldShards, Severity::Warning));
}

pub(super) fn a_dead_service_dates_from_its_last_renewal(fixture: Fixture) {
    let redis = fixture.load();
    let run = eventually(CAP, || group_status(&redis.store(), "api")).last_run.expect("a run");
    let problem = redis.problem("api", |it| it.kind == ProblemKind::JobFailed);
    assert!(problem.since > Some(run.started_at), "{problem:?} after {run:?}");
}

pub(super) fn a_late_job_whose_schedule_is_new_is_only_a_warning(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let problem = redis.problem("rescheduled", |it| it.kind == ProblemKind::JobFailed);
    assert_eq!(problem.severity, Severity::Warning, "{problem:?}");
}

pub(super) fn a_late_job_does_not_notify_again(fixture: Fixture) {
    let redis = fixture.load();
    let mut command = taskrunner(&["run", "--group", "notified", "--redis", &redis.url]);
    command.args("--every 1s --retries 1 --retry-delay 1h".split(' '));
    command.args(["--notify", "touch notified", "--", "true"]).current_dir(redis.server.dir());
    let mut machine = Process::capture(&mut command);

    // A notification would come before the retry.
    wait_until(|| group_status(&redis.store(), "notified").is_ok_and(|it| it.last_success.is_some()));
    machine.signal(Signal::TERM);
    machine.wait();
    assert!(!redis.server.dir().join("notified").exists(), "{}", machine.stderr());
}
