//! The commands that describe queues, tasks and workers.

use serde_json::{Value, json};
use taskrunner::runner::{FinalState, Task};

use super::{NAMED, QueueFixture, lines, shows};
use crate::frozen::setup::queues::{Indexer, Shop, finished_task};
use crate::frozen::setup::{HOUR, MOMENT, hold, instance, producer, succeed};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, wait_until};

fn limit_of_the_shop() -> Value {
    json!({
        "task": "hold", "kind": "concurrency_by", "count": 1, "period_ms": null, "burst": null,
        "limited": 1, "admitted": 1,
    })
}

#[test]
fn stats_shows_the_queue() {
    for fixture in QueueFixture::both() {
        let stats = || fixture.queue("stats").exits(0).json();
        assert_json(
            &stats(),
            json!({
                "group": "example", "stream": fixture.stream, "has_group": false,
                "length": 0, "length_is_estimate": false, "pending": 0, "failing": 0, "oldest_ms": null,
                "delayed": 0, "next_due_us": null, "dead": 0,
                "instances": 0, "workers": 0, "leader": null, "token": null,
                "average_us": 0, "predicted_wait_ms": 0, "timings": {},
            }),
        );

        let runner = fixture
            .instance()
            .measure_every(HOUR)
            .task("sleep", |context, hours: u32| context.sleep(hours * HOUR))
            .start()
            .expect("valid options");
        let token = runner.elector().wait_for_leadership(LIMIT).expect("a term").token();
        runner.dispatch("sleep", &0).expect("a dispatch");
        runner.dispatch("sleep", &1).expect("a dispatch");
        runner.dispatch_after("sleep", &0, HOUR).expect("a dispatch");
        wait_until(|| {
            let stats = runner.stats().expect("the stats");
            (stats.length, stats.pending, stats.instances, stats.timings.len()) == (1, 1, 1, 1)
        });
        assert_json(
            &stats(),
            json!({
                "has_group": true, "length": 1, "pending": 1, "oldest_ms": NUMBER,
                "delayed": 1, "next_due_us": NUMBER,
                "instances": 1, "workers": 10, "leader": runner.elector().id(), "token": token,
                "timings": {"sleep": {"count": 1, "sum_ms": NUMBER}},
            }),
        );
    }
}

#[test]
fn stats_shows_limits_and_all_queues() {
    shows(
        &Shop::open().redis,
        "stats",
        json!({
            "queue": "queue", "limited": 1, "legacy": null, "limits": [limit_of_the_shop()],
            "queues": [
                {
                    "queue": "bulk", "status": "unserved", "waiting": 1, "workers": 0,
                    "longest_wait_ms": NUMBER, "predicted_wait_ms": null,
                },
                {
                    "queue": "queue", "status": STRING, "paused": false, "waiting": 0, "running": 1,
                    "limited": 1, "unhandled": 1, "delayed": 1, "failing": 1, "dead": 1, "workers": 3,
                    "longest_wait_ms": null, "predicted_wait_ms": NUMBER,
                },
            ],
        }),
    );
}

#[test]
fn stats_names_the_status_of_a_queue() {
    let redis = Redis::start();
    let runner = instance(&redis).workers(1).task("hold", hold).start().expect("valid options");
    let status = |options, status| {
        shows(&redis, &format!("stats --stuck-after {options}"), json!({"queues": [{"status": status}]}))
    };
    status("1h", "ok");
    Task::<u32>::new("unknown").dispatch(runner.client(), &1).expect("a dispatch");
    status("1h", "unhandled");
    let results = runner.client().dispatch_many("hold", [1, 2]);
    assert!(results.iter().all(Result::is_ok));
    status("1ms", "stuck");
    runner.client().inspector().pause("queue").expect("a pause");
    status("1ms", "paused");
}

#[test]
fn the_stats_have_debounces_and_outboxes() {
    let indexer = Indexer::open();
    let stats = json!({
        "outbox": 0,
        "limits": [{"kind": "coalesce_by", "debounce_ms": 3_600_000, "debounce_max_ms": 7_200_000}],
        "queues": [{"outbox": 0, "longest_limited_wait_ms": NUMBER}],
    });
    indexer.redis.shows("queue stats --group example", stats);
    let task = json!({"limit": {"kind": "coalesce_by"}, "idempotency_key": null, "expires_us": null});
    indexer.redis.shows(&format!("queue show {} --group example", indexer.debounced), task);
}

#[test]
fn stats_shows_the_leaders_decision_on_the_number_of_workers() {
    let redis = Redis::start();
    let builder = instance(&redis).autoscale(2..=5, HOUR).decide_every(MOMENT);
    let runner = builder.task("mail", succeed).start().expect("valid options");
    shows(&redis, "stats", json!({"decided_workers": 2}));
    runner.stop(LIMIT).expect("a clean stop");
    shows(&redis, "stats", json!({"decided_workers": null}));
}

#[test]
fn list_show_and_workers_describe_tasks() {
    let shop = Shop::open();
    for (state, queue, id) in shop.tasks() {
        let task = json!({"queue": queue, "id": id, "state": state});
        shows(&shop.redis, &format!("list --state {state}"), task.clone());
        shows(&shop.redis, &format!("show {id} --queue {queue}"), task);
    }
    let running = json!({
        "queue": "queue", "id": shop.running, "state": "running", "task": "hold", "attempts": 1,
        "since_us": NUMBER, "due_us": null, "host": "web-1", "dead_letter_id": null, "error": null,
        "limit": null, "limit_key": null, "waits_for": null, "batch": null,
        "headers": {"tenant": "7"}, "payload": 1,
    });
    shows(&shop.redis, "list --state waiting,running --task hold --all", running.clone());
    shows(
        &shop.redis,
        "workers",
        json!({
            "id": shop.runner.elector().id(), "host": "web-1", "leader": true, "workers": 3,
            "queues": ["queue"], "running": [running],
        }),
    );
    shows(&shop.redis, "workers", json!({"running": [{"started_us": NUMBER}]}));
    let show = |id, pattern| shows(&shop.redis, &format!("show {id}"), pattern);
    show(&shop.running, running);
    show(&shop.running, json!({"progress": {"done": 1, "total": 4}, "checkpoint": "page 1"}));
    let limited = json!({"limit": limit_of_the_shop(), "limit_key": "acme", "waits_for": shop.running});
    shows(&shop.redis, "list", limited.clone());
    show(&shop.limited, limited);
    show(&shop.limited, json!({"progress": null, "checkpoint": null}));
    show(&shop.failing, json!({"state": "failing", "due_us": NUMBER, "error": STRING}));
    show(&shop.dead, json!({"state": "dead", "dead_letter_id": STRING}));
}

#[test]
fn list_continues_from_a_cursor() {
    let redis = Redis::start();
    let results = Task::<u32>::new("mail").queue("shop:mails").dispatch_many(&producer(&redis), 1..=21);
    assert!(results.iter().all(Result::is_ok));
    let list = |options: &str| lines(&redis, &format!("list {NAMED} {options}"));
    assert_eq!([list("").len(), list("--all").len(), list("--task other").len()], [20, 21, 0]);
    let page = Value::from(list("--limit 2"));
    assert_json(&page, json!([{"payload": 1, "cursor": null}, {"payload": 2, "cursor": STRING}]));
    assert_json(
        &list(&format!("--cursor {}", page[1]["cursor"].as_str().expect("a string")))[0],
        json!({"payload": 3}),
    );
}

#[test]
fn a_search_lists_only_the_tasks_that_contain_the_text() {
    let indexer = Indexer::open();
    for (text, id) in
        [("ADA.Love", &indexer.failing), ("purpose", &indexer.failing), ("index", &indexer.debounced)]
    {
        let list =
            format!("queue list --group example --state failing,limited --search {text} --format json");
        assert_eq!(indexer.redis.answers(&list, 0).json()["id"], **id);
    }
}

#[test]
fn show_prints_the_result_of_an_ended_task() {
    let (redis, task) = (Redis::start(), Task::<u32>::new("quote").retries(0).returning::<u32>(HOUR));
    let runner =
        instance(&redis).task_with_result(&task, |_, number| 6_u32.checked_div(number).ok_or("zero"));
    let runner = runner.on_failed_task(|_| Ok::<_, String>(())).start().expect("valid options");
    let [succeeded, failed] =
        [2, 0].map(|number| task.dispatch(runner.client(), &number).expect("a dispatch"));
    let cancelled = task.dispatch_after(runner.client(), &1, HOUR).expect("a dispatch").id().to_owned();
    runner.cancel(&cancelled).expect("a cancellation");
    for (id, state, result, error) in [
        (succeeded, "succeeded", Some(3), None),
        (failed, "failed", None, Some(STRING)),
        (cancelled, "cancelled", None, None),
    ] {
        let ended = json!({"queue": "queue", "id": id, "state": state, "result": result, "error": error});
        shows(&redis, &format!("show {id}"), ended);
    }
}

#[test]
fn show_describes_a_finished_task_that_its_queue_keeps() {
    let redis = Redis::start();
    let (_runner, id) = finished_task(&redis);
    let task = json!({
        "queue": "queue", "id": id, "state": "succeeded", "task": "mail", "attempts": 1, "host": "web-1",
        "dispatched_us": NUMBER, "started_us": NUMBER, "finished_us": NUMBER,
        "error": null, "payload": "ada.lovelace", "result": null,
    });
    shows(&redis, &format!("show {id}"), task);
}

#[test]
fn the_states_of_finished_tasks_keep_their_names() {
    for (state, name) in [
        (FinalState::Succeeded, "succeeded"),
        (FinalState::Cancelled, "cancelled"),
        (FinalState::Replaced, "replaced"),
        (FinalState::Expired, "expired"),
    ] {
        assert_eq!([state.as_str(), &state.to_string()], [name; 2]);
    }
}
