//! `queue dispatch`.

use std::fs;
use std::time::UNIX_EPOCH;

use serde_json::json;
use taskrunner::runner::Task;

use super::{NAMED, does, queue, shows};
use crate::frozen::setup::{HOUR, instance, succeed};
use crate::harness::{NUMBER, Redis, STRING, assert_json};

#[test]
fn dispatch_takes_a_payload_or_standard_input() {
    let redis = Redis::start();
    let dispatch = |rest, due| {
        let receipt = json!({"queue": "shop:mails", "id": STRING, "due_us": due, "line": null});
        does(&redis, &format!("dispatch mail {rest} {NAMED}"), receipt)["id"].take()
    };
    let id = dispatch(r#"{"to":"ada"} --header a=1 --header b=2"#, json!(null));
    shows(
        &redis,
        &format!("show {} {NAMED}", id.as_str().expect("a string")),
        json!({"task": "mail", "payload": {"to": "ada"}, "headers": {"a": "1", "b": "2"}}),
    );
    dispatch("-1 --delay 1h", json!(NUMBER));
    dispatch("null --at 2100-01-01T00:00:00Z", json!(4_102_444_800_000_000_u64));
    queue(&redis, "dispatch mail nonsense").exits(2);

    for (payload, input, status) in [("", "1\n\n3\n", 0), ("-", "1\nnonsense\n3\n", 1)] {
        fs::write(redis.file("input"), input).expect("a writable directory");
        let output =
            queue(&redis, &format!("dispatch mail {payload}")).stdin(&redis.file("input")).exits(status);
        assert_json(&output.json_lines().into(), json!([{"line": 1, "id": STRING}, {"line": 3}]));
    }
    // As text, the id is all that it prints.
    let id = redis.cli("queue dispatch mail 7 --group example").exits(0).stdout();
    shows(&redis, &format!("show {id}"), json!({"payload": 7}));
}

#[test]
fn a_dispatch_can_be_repeated_and_can_expire() {
    let redis = Redis::start();
    let dispatch = "queue dispatch mail 7 --group example --idempotency-key order-1";
    let id =
        redis.shows(&format!("{dispatch} --idempotency-window 1h --expires-in 2h"), json!({}))["id"].take();
    assert_eq!(redis.shows(dispatch, json!({}))["id"], id);
    for command in ["list", &format!("show {}", id.as_str().expect("a string"))] {
        let task = json!({"id": id, "idempotency_key": "order-1", "expires_us": NUMBER, "started_us": null});
        let expires = redis.shows(&format!("queue {command} --group example"), task)["expires_us"].as_u64();
        let [from, to] =
            [1, 3].map(|hours| (UNIX_EPOCH.elapsed().expect("a time after 1970") + hours * HOUR).as_micros());
        assert!((from..to).contains(&expires.expect("a number").into()));
    }
}

#[test]
fn a_task_goes_to_the_queue_that_its_workers_have_declared() {
    let redis = Redis::start();
    let runner = instance(&redis).add_queue("urgent").task(Task::new("alert").queue("urgent"), succeed);
    let _runner = runner.start().expect("valid options");
    let dispatch = "queue dispatch alert 7 --group example";
    redis.shows(dispatch, json!({"queue": "urgent"}));
    redis.shows(&format!("{dispatch} --queue queue"), json!({"queue": "queue"}));
}
