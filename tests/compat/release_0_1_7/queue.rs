//! An operator selects dead letters by a time, and watches the number of stored schedules.

use serde_json::json;
use taskrunner::runner::{Context, Retry, Schedule, TaskResult, TaskRunner};

use crate::harness::{LIMIT, Redis, assert_json, distant_interval, wait_for_metrics};

fn start(redis: &Redis) -> TaskRunner {
    let fail = |_: &Context, _: u32| -> TaskResult { Err(Retry::never("no such customer").into()) };
    TaskRunner::builder(redis.url(), "example").call_limit(LIMIT).task("report", fail).start().unwrap()
}

#[test]
fn dead_letters_are_selected_by_a_time() {
    let redis = Redis::start();
    let runner = start(&redis);
    runner.client().dispatch("report", &1).unwrap();
    redis.shows("queue stats --group example", json!({"dead": 1}));

    for (flag, count) in [("--newer-than", 1), ("--older-than", 0)] {
        let dead = |action: &str| {
            redis.answers(
                &format!("queue dead {action} {flag} 2020-01-01T00:00:00Z --group example --format json"),
                0,
            )
        };
        assert_eq!(dead("list").json_lines().len(), count);
        for action in ["requeue --dry-run", "delete --dry-run"] {
            assert_json(&dead(action).json(), json!({"count": count}));
        }
    }
}

#[test]
fn a_gauge_counts_the_stored_schedules() {
    let redis = Redis::start();
    let runner = start(&redis);
    runner.client().set_schedule("report", &1, Schedule::every(distant_interval())).unwrap();
    let expected = r#"
        # TYPE taskrunner_queue_stored_schedules gauge
        taskrunner_queue_stored_schedules{queue="queue"} 1
    "#;
    wait_for_metrics(|| runner.metrics(), expected);
}
