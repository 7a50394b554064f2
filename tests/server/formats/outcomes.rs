//! Finished tasks, and streaks of failures.

use std::time::SystemTime;

use harness::eventually;
use taskrunner::election::group_status;
use taskrunner::runner::{FinalState, HistorySpan, Monitor, ProblemKind};

use super::{CAP, Fixture, HOUR};

pub(super) fn finished_tasks_are_found_and_counted(fixture: Fixture) {
    let written_at = SystemTime::now() - HOUR / 2;
    let redis = fixture.load_as_written_at(written_at);
    let client = redis.client("archive");
    for (state, name, payload) in [
        (FinalState::Succeeded, "mail", "kept done"),
        (FinalState::Replaced, "index", "kept 1 limited"),
        (FinalState::Cancelled, "index", "kept 2 limited"),
        (FinalState::Expired, "offer", "late done"),
    ] {
        let task = client.inspector().finished("queue", &redis.id(&format!("kept {state}")));
        let task = task.expect("a lookup").expect("the task is kept");
        assert_eq!(
            (task.state, task.task.as_deref(), task.payload),
            (state, Some(name), Some(format!("{payload:?}")))
        );
        assert!((written_at - HOUR..written_at).contains(&task.finished_at), "{state}");
        if state == FinalState::Succeeded {
            assert_eq!((task.attempts, task.host.as_deref()), (1, Some("archive-host")));
            assert!(task.dispatched_at.is_some() && task.started_at.is_some());
        }
    }
    let tasks = client.history(HistorySpan::Hour).expect("a history").tasks;
    assert_eq!(
        Vec::from_iter(tasks.iter().map(|it| (&*it.task, it.expired, it.replaced))),
        [("index", 0, 1), ("mail", 0, 0), ("offer", 10, 0), ("sync", 0, 0)]
    );
}

pub(super) fn work_that_kept_failing_is_still_a_problem(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let monitor = Monitor::new(redis.store());
    for (group, kind, error) in [
        ("broken", ProblemKind::Failing, "the table is missing"),
        ("imports", ProblemKind::FailingShards, "the feed is down"),
        ("archive", ProblemKind::Failing, "the mail server is down"),
        ("archive", ProblemKind::Expiring, ""),
    ] {
        let problems = eventually(CAP, || monitor.snapshot_of(group)).problems();
        assert!(
            problems
                .iter()
                .any(|it| it.kind == kind && it.error.as_deref().unwrap_or_default().contains(error)),
            "no {kind} in {problems:#?}"
        );
    }
    let failure = group_status(&redis.store(), "broken").expect("an answer").last_failure.expect("a failure");
    assert!(
        failure.instance.starts_with("writer/") && failure.error.contains("the table is missing"),
        "{failure:?}"
    );
}
