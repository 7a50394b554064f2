//! Tasks that are suspected of crashes, and a group whose instance keeps restarting.

use std::time::SystemTime;

use harness::command_line::taskrunner;
use harness::{eventually, run};
use taskrunner::runner::{Monitor, ProblemKind, Task, TaskQuery, TaskState};

use super::instance::Instance;
use super::tasks::{SUSPECT_HOSTS, SUSPECTS};
use super::{CAP, Fixture, sorted};

pub(super) fn suspects_run_once_and_leave_no_record(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("videos");
    let count = |state| client.inspector().list("queue", &TaskQuery::new(state)).expect("a page").tasks.len();
    assert_eq!([TaskState::Running, TaskState::Waiting].map(count), [2, 1]);
    assert_eq!(redis.server.command(&["KEYS", "*:records:videos"]).list().len(), 1);

    let runs = Instance::start(&redis, "videos", [Task::new("encode")], |builder, _| builder).drain(&redis);
    assert_eq!(sorted(runs.iter().map(|run| run.label.clone())), SUSPECTS.map(|it| format!("encode {it}")));
    // The two that were running have had a fourth crash.
    assert_eq!(sorted(runs.iter().map(|run| run.attempt)), [4, 5, 5]);
    redis.expect_no_keys("*:records:videos");
}

pub(super) fn a_suspect_is_shown_with_its_hosts_and_runs_once(fixture: Fixture) {
    let redis = fixture.load();
    let id = redis.id("suspect");
    // The last crash counts only once another instance has noticed it.
    let expected = format!("5 crashes, the latest on {}", SUSPECT_HOSTS[..2].join(" and then "));
    eventually(CAP, || {
        let shown =
            run(&mut taskrunner(&["queue", "show", &id, "--group", "exports", "--redis", &redis.url]));
        String::from_utf8_lossy(&shown.stdout).contains(&expected).then_some(()).ok_or(shown)
    });

    let export = Task::new("export").retries(10);
    let runs = Instance::start(&redis, "exports", [export], |builder, _| builder).drain(&redis);
    assert_eq!(Vec::from_iter(runs.iter().map(|run| (&run.id, run.attempt))), [(&id, 7)]);
    redis.expect_no_keys("*:records:exports");
}

pub(super) fn a_restart_loop_is_still_a_problem(fixture: Fixture) {
    // The problem lasts a minute, and the writer has spent half of that before its dump.
    let redis = fixture.load_as_written_at(SystemTime::now() + CAP);
    let monitor = Monitor::new(redis.store());
    let problems = eventually(CAP, || monitor.snapshot_of("restarts")).problems();
    assert!(problems.iter().any(|it| it.kind == ProblemKind::Failing), "{problems:#?}");
}
