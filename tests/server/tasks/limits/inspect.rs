//! Held-back tasks in stats, lists and purges.

use harness::{CAP, wait_until};
use taskrunner::runner::{ErrorKind, Retry, TaskQuery, TaskState};

use super::{HOUR, LimitFixture, per_key};
use crate::tasks::STREAM;

#[test]
fn held_back_tasks_are_counted_listed_and_found_with_their_limit() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(5, HOUR));
    let sent = task
        .prepare(&fleet.client)
        .header("trace", "7")
        .send_many(["a1", "a2", "a3", "b1"].map(str::to_owned));
    let ids = Vec::from_iter(sent.into_iter().map(|sent| sent.expect("dispatched").id().to_owned()));
    let stats = fleet.client.stats().expect("stats");
    let limits = Vec::from_iter(
        stats.limits.iter().map(|it| format!("{} {it}: {} {}", it.task, it.limited, it.admitted)),
    );
    assert_eq!(limits, ["hook 1 at a time per key: 2 2", "hook 5 per 1h: 1 1"]);
    assert_eq!((stats.waiting, stats.limited), (1, 3));

    let (inspector, query) = (fleet.client.inspector(), TaskQuery::new(TaskState::Limited).limit(2));
    let first = inspector.list(STREAM, &query).expect("a page");
    let second = inspector.list(STREAM, &query.after(first.next.expect("more"))).expect("a page");
    let find = |id: &String| inspector.task(STREAM, id).expect("looked up").expect("found");
    let found = Vec::from_iter(ids.iter().map(find));
    assert_eq!((found[0].state, second.next), (TaskState::Waiting, None));
    assert_eq!([first.tasks, second.tasks].concat(), found[1..]);
    assert_eq!((found[1].limit.as_ref(), found[1].limit_key.as_deref()), (stats.limits.first(), Some("a")));
    assert_eq!((found[3].limit.as_ref(), found[3].limit_key.as_deref()), (stats.limits.last(), None));
    assert_eq!(
        (found[3].payload.as_deref(), &*found[3].headers["trace"], found[3].attempts),
        (Some("\"b1\""), "7", 0)
    );
}

#[test]
#[ignore = "slow"]
fn a_purge_deletes_held_back_tasks_with_their_permits_and_unique_locks() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).concurrency(5).unique_by(HOUR, String::clone));
    let payloads = Vec::from_iter((0..2500).map(|number| number.to_string())).join(" ");
    fleet.send(&task, &payloads);
    assert_eq!(task.dispatch(&fleet.client, "777").expect_err("unique").kind(), ErrorKind::Duplicate);
    assert_eq!(fleet.client.inspector().purge(STREAM, TaskState::QUEUED, |_| {}).expect("purged"), 2500);
    fleet.leaves_nothing();
    fleet.send(&task, &payloads);
}

#[test]
fn a_purge_of_the_waiting_tasks_of_a_paused_queue_spares_those_that_it_admits() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    fleet.send(&task, "a1 a2 a3 b1 b2 b3");
    let inspector = fleet.client.inspector();
    inspector.pause(STREAM).expect("paused");

    assert_eq!(inspector.purge(STREAM, &[TaskState::Waiting], drop).expect("purged"), 2);
    let stats = fleet.client.stats().expect("stats");
    assert_eq!((stats.waiting, stats.limited), (2, 2));
}

#[test]
fn a_purge_of_waiting_and_failing_tasks_spares_the_one_behind_a_failing_task() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let runner = fleet.start(&task);
    fleet.send(&task, "a1 a2 a3");
    fleet.next().fail(Retry::after(HOUR, "down"));
    wait_until(|| fleet.fixture.retry_count() == 1);
    runner.stop(CAP).expect("it stops");

    let states = [TaskState::Failing, TaskState::Waiting];
    assert_eq!(fleet.client.inspector().purge(STREAM, &states, drop).expect("purged"), 1);
}
