//! The decision of `autoscale`, and how the queues of a group share its workers.

use std::time::{Duration, SystemTime};

use harness::electors::key_of;
use harness::wait_until;
use taskrunner::runner::TaskRunner;

use super::{CAP, Fixture, HOUR};

pub(super) fn a_new_leader_continues_from_the_decision_that_was_shared_with_go(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    redis.expire(&key_of("scaled"));
    // This key has the same decision, and would hide a failure to read the shared one.
    assert_eq!(redis.server.command(&["DEL", "taskrunner:scaled:capacity"]).int(), 1);
    // Without a load, only the stored decision can justify more than one worker.
    for queue in ["scaled:queue", "scaled:urgent"] {
        assert_eq!(redis.server.command(&["DEL", queue]).int(), 1, "{queue}");
    }

    let builder = TaskRunner::builder(redis.store(), "scaled").call_limit(CAP);
    let runner = builder.autoscale(1..=20, HOUR).decide_every(CAP).start().expect("valid options");
    wait_until(|| runner.activity().workers == 3);
}

pub(super) fn the_predicted_wait_allows_for_the_stored_priorities_and_caps(fixture: Fixture) {
    // The writer's instance counts as alive within 15 s of its last report, before or after. This leaves the test over 20 s.
    let redis = fixture.load_as_written_at(SystemTime::now() + Duration::from_secs(12));
    // A task takes an hour.
    redis.server.command(&[
        "HSET",
        "taskrunner:scaled:metrics",
        "resize_sum",
        "3600000",
        "resize_count",
        "1",
    ]);
    let client = redis.client("scaled");
    let predicted_wait = || client.stats().expect("a reply").predicted_wait;

    // Three workers run the 12 urgent tasks that wait, and then this queue's three.
    assert_eq!(predicted_wait(), 15 * HOUR / 3);
    client.inspector().pause("urgent").expect("a reply");
    // The cap leaves two workers for two running and three waiting tasks.
    assert_eq!(predicted_wait(), 5 * HOUR / 2);
}
