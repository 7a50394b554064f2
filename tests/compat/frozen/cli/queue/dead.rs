//! `queue dead`.

use serde_json::json;
use taskrunner::runner::{Context, Retry, Task, TaskResult, TaskState};

use super::{QueueFixture, does, shows};
use crate::frozen::setup::{HOUR, fail, instance, producer};
use crate::harness::{LIMIT, Redis, STRING, assert_json, wait_until};

#[test]
fn dead_letters_are_selected_requeued_and_deleted() {
    for (action, done, length) in [("requeue", "requeued", 3), ("delete", "deleted", 0)] {
        for fixture in QueueFixture::both() {
            let task_id = fixture.give_up(Task::new("doomed"), 3);
            let newest = fixture.queue("dead list --limit 1").exits(0).json();
            assert_json(
                &newest,
                json!({
                    "id": STRING, "task_id": task_id, "task": "doomed", "attempts": 1,
                    "error": STRING, "payload": 3, "message": STRING,
                }),
            );
            let id = newest["id"].as_str().expect("a string");
            let change = |which: &str| fixture.queue(&format!("dead {action} {which}"));
            for (which, count) in
                [(id, 1), ("--task doomed --newer-than 2h", 3), ("--task other", 0), ("--older-than 7d", 0)]
            {
                assert_eq!(fixture.queue(&format!("dead list {which}")).exits(0).json_lines().len(), count);
                assert_json(
                    &change(&format!("{which} --dry-run")).exits(0).json(),
                    json!({"dry_run": action, "count": count}),
                );
            }
            assert_json(&change("--all --dry-run").exits(0).json(), json!({"tasks": {"doomed": 3}}));
            change("").exits(2);
            assert_json(&change(id).exits(0).json(), json!({done: 1}));
            assert_json(&change(id).exits(1).json(), json!({done: 0}));
            assert_json(&change("--all").exits(0).json(), json!({done: 2}));
            assert_json(&fixture.queue("stats").exits(0).json(), json!({"dead": 0, "length": length}));
        }
    }
}

#[test]
fn a_duplicate_stays_a_dead_letter() {
    for fixture in QueueFixture::both() {
        fixture.give_up(Task::new("doomed").unique(HOUR), 2);
        let outcome = fixture.queue("dead requeue --all").exits(1).json();
        let left = fixture.queue("dead list").exits(0).json();
        assert_json(&outcome, json!({"requeued": 1, "duplicates": [left["id"]]}));
    }
}

#[test]
fn dead_letters_are_selected_by_a_time() {
    let redis = Redis::start();
    let runner = instance(&redis).task(Task::new("report").retries(0), fail).start().expect("valid options");
    runner.client().dispatch("report", &1).expect("a dispatch");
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
fn a_requeue_and_its_dry_run_skip_superseded_dead_letters() {
    let redis = Redis::start();
    let task = Task::new("publish").coalesce_by(|(product, _): &(String, u32)| product.clone());
    let publish = |_: &Context, (_, price): (String, u32)| -> TaskResult {
        if price == 0 { Err(Retry::never("no price").into()) } else { Ok(()) }
    };
    let runner = instance(&redis).task(&task, publish).start().expect("valid options");
    let client = producer(&redis);
    for (product, price) in [("tea", 0), ("tea", 5), ("coffee", 0)] {
        let id = task.dispatch(&client, &(product.to_owned(), price)).expect("a dispatch");
        let end = (price == 0).then_some(TaskState::Dead);
        wait_until(|| {
            client.inspector().task("queue", &id).expect("a readable queue").map(|it| it.state) == end
        });
    }
    runner.stop(LIMIT).expect("a clean stop");

    let expected = json!({"dry_run": "requeue", "count": 1, "tasks": {"publish": 1}});
    shows(&redis, "dead requeue --all --dry-run", expected);
    does(&redis, "dead requeue --all", json!({"requeued": 1, "superseded": [STRING]}));
}
