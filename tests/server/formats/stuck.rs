//! Tasks that did not finish: one that a purge has left, one that was refused, and one whose progress stood still.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::eventually;
use taskrunner::runner::{Monitor, ProblemKind, Severity, Task};

use super::instance::Instance;
use super::tasks::refused_task;
use super::{CAP, Fixture};

pub(super) fn a_task_that_a_purge_has_left_runs_unless_its_group_is_forgotten(fixture: Fixture) {
    let redis = fixture.load();
    let instance = Instance::start(&redis, "retired", [Task::new("mail")], |builder, _| builder);
    instance.expect_runs(&["mail running"]);
    instance.stop();

    let redis = fixture.load();
    eventually(CAP, || Monitor::new(redis.store()).forget("retired"));
    assert_eq!(redis.server.command(&["XLEN", "retired:queue"]).int(), 0);
}

pub(super) fn a_refused_task_dates_from_the_one_that_it_replaced_and_runs_once(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let id = redis.id("refused");
    let dispatched_ms = id.split_once('-').and_then(|(ms, _)| ms.parse().ok()).expect("an entry's id");
    let problem = redis.problem("stock", |it| it.kind == ProblemKind::Unhandled);
    assert!(
        problem.since.is_some_and(|it| it < UNIX_EPOCH + Duration::from_millis(dispatched_ms)),
        "{problem:?}"
    );

    let redis = fixture.load();
    let runs = Instance::start(&redis, "stock", [refused_task()], |builder, _| builder).drain(&redis);
    assert_eq!(Vec::from_iter(runs.iter().map(|run| (&run.id, run.attempt))), [(&redis.id("refused"), 1)]);
}

pub(super) fn a_hung_run_that_repeats_its_progress_is_still_critical(fixture: Fixture) {
    // An instance's reports count for only a few seconds, so each attempt loads them again.
    let problems = eventually(2 * CAP, || {
        let redis = fixture.load_as_written_at(SystemTime::now() + Duration::from_secs(5));
        let problems = eventually(CAP, || Monitor::new(redis.store()).snapshot_of("scans")).problems();
        let has = |kind| problems.iter().any(|it| it.kind == kind);
        if has(ProblemKind::Hung) && !has(ProblemKind::NoWorkers) { Ok(problems) } else { Err(problems) }
    });
    let stalled = problems.iter().find(|it| it.kind == ProblemKind::Stalled);
    assert_eq!(stalled.map(|it| it.severity), Some(Severity::Critical), "{problems:?}");
}
