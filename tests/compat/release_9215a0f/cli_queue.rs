//! The new `queue` commands, and the new options and fields of the old ones.

use std::fs;

use serde_json::{Value, json};
use taskrunner::runner::{Client, Queue, Schedule, Task};

use super::HOUR;
use super::shop::{Shop, hold, instance, producer, succeed};
use crate::harness::{Cli, LIMIT, NUMBER, Redis, STRING, assert_json, wait_for};

/// Selects the queue `shop:mails`.
const NAMED: &str = "--prefix shop --queue mails --keep-acknowledged";

fn queue(redis: &Redis, command: &str) -> Cli {
    redis.cli(format!("queue {command} --group example --format json"))
}

/// Runs a command once, and asserts that it succeeds and prints one line like this.
#[track_caller]
fn does(redis: &Redis, command: &str, pattern: Value) -> Value {
    let line = queue(redis, command).exits(0).json();
    assert_json(&line, pattern);
    line
}

#[track_caller]
fn shows(redis: &Redis, command: &str, pattern: Value) -> Value {
    redis.shows(&format!("queue {command} --group example"), pattern)
}

/// Repeats a command that only reads until it succeeds.
#[track_caller]
fn lines(redis: &Redis, command: &str) -> Vec<Value> {
    wait_for(|| {
        let mut process = queue(redis, command).spawn();
        (process.wait() == 0).then(|| process.json_lines())
    })
}

fn limit_of_the_shop() -> Value {
    json!({
        "task": "hold", "kind": "concurrency_by", "count": 1, "period_ms": null, "burst": null,
        "limited": 1, "admitted": 1,
    })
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
    let runner = instance(&redis).workers(1).task("hold", hold).start().unwrap();
    let status = |options, status| {
        shows(&redis, &format!("stats --stuck-after {options}"), json!({"queues": [{"status": status}]}))
    };
    status("1h", "ok");
    Task::<u32>::new("unknown").dispatch(runner.client(), &1).unwrap();
    status("1h", "unhandled");
    runner.client().dispatch_many("hold", [1, 2]);
    status("1ms", "stuck");
    runner.client().inspector().pause("queue").unwrap();
    status("1ms", "paused");
}

#[test]
fn the_old_commands_name_the_queue_and_take_task_ids() {
    let shop = Shop::open();
    let (redis, named) = (&shop.redis, || json!({"queue": "queue"}));
    for command in ["failing", "delayed", "failed", &format!("dead list --task-id {}", shop.dead)] {
        shows(redis, command, named());
    }
    does(redis, &format!("retry {}", shop.failing), json!({"retried": 1, "queue": "queue"}));
    queue(redis, &format!("retry {}", shop.dead)).exits(1);
    does(redis, &format!("cancel {}", shop.delayed), named());
    for (action, done) in [("requeue", "requeued"), ("delete", "deleted")] {
        let command = |id| format!("dead {action} --task-id {id}");
        shows(redis, &format!("{} --dry-run", command(&shop.dead)), json!({"count": 1, "queue": "queue"}));
        queue(redis, &command(&shop.running)).exits(1);
        does(redis, &command(&shop.dead), json!({done: 1, "queue": "queue"}));
    }
    queue(redis, "dead delete --newer-than 1M").exits(2);
}

#[test]
fn schedules_name_their_queue() {
    let redis = Redis::start();
    let schedule = Schedule::every(HOUR).name("hourly");
    let _runner = instance(&redis).task("report", succeed).periodic("report", &7, schedule).start().unwrap();
    shows(&redis, "schedules", json!({"name": "hourly", "queue": "queue"}));
    for action in ["pause", "run", "resume"] {
        does(&redis, &format!("schedules {action} hourly"), json!({"queue": "queue"}));
    }
}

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
        &format!("show {} {NAMED}", id.as_str().unwrap()),
        json!({"task": "mail", "payload": {"to": "ada"}, "headers": {"a": "1", "b": "2"}}),
    );
    dispatch("-1 --delay 1h", json!(NUMBER));
    dispatch("null --at 2100-01-01T00:00:00Z", json!(4_102_444_800_000_000_u64));
    queue(&redis, "dispatch mail nonsense").exits(2);

    for (payload, input, status) in [("", "1\n\n3\n", 0), ("-", "1\nnonsense\n3\n", 1)] {
        fs::write(redis.file("input"), input).unwrap();
        let output =
            queue(&redis, &format!("dispatch mail {payload}")).stdin(&redis.file("input")).exits(status);
        assert_json(&output.json_lines().into(), json!([{"line": 1, "id": STRING}, {"line": 3}]));
    }
    // As text, the id is all that it prints.
    let id = redis.cli("queue dispatch mail 7 --group example").exits(0).stdout();
    shows(&redis, &format!("show {id}"), json!({"payload": 7}));
}

#[test]
fn list_continues_from_a_cursor() {
    let redis = Redis::start();
    Task::<u32>::new("mail").queue("shop:mails").dispatch_many(&producer(&redis), 1..=21);
    let list = |options: &str| lines(&redis, &format!("list {NAMED} {options}"));
    assert_eq!([list("").len(), list("--all").len(), list("--task other").len()], [20, 21, 0]);
    let page = Value::from(list("--limit 2"));
    assert_json(&page, json!([{"payload": 1, "cursor": null}, {"payload": 2, "cursor": STRING}]));
    assert_json(
        &list(&format!("--cursor {}", page[1]["cursor"].as_str().unwrap()))[0],
        json!({"payload": 3}),
    );
}

#[test]
fn a_queue_is_paused_and_resumed() {
    let redis = Redis::start();
    for (command, paused, changed) in
        [("pause --force", true, true), ("pause", true, false), ("resume", false, true)]
    {
        let outcome = json!({"queue": "shop:mails", "paused": paused, "changed": changed});
        does(&redis, &format!("{command} {NAMED}"), outcome);
    }
}

#[test]
fn purge_deletes_the_selected_states_once_it_is_confirmed() {
    let shop = Shop::open();
    let redis = &shop.redis;
    shows(
        redis,
        "purge --queue queue --dry-run",
        json!({
            "dry_run": "purge", "count": 4, "queue": "queue",
            "states": {"waiting": 0, "limited": 1, "unhandled": 1, "delayed": 1, "failing": 1},
        }),
    );
    queue(redis, "purge --queue queue").exits(2);
    for (states, count) in [("dead", 1), ("limited,unhandled", 2), ("waiting,delayed,failing", 2)] {
        let command = format!("purge --queue queue --state {states} --yes");
        does(redis, &command, json!({"deleted": count, "queue": "queue"}));
    }
    for (typed, status, left) in [("other\n", 1, 1), ("bulk\n", 0, 0)] {
        redis.terminal("queue purge --group example --queue bulk", typed).exits(status);
        shows(redis, "stats --queue bulk", json!({"length": left}));
    }
}

#[test]
fn admit_moves_held_back_tasks_into_the_queue() {
    let redis = Redis::start();
    Task::<u32>::new("mail").queue("shop:mails").rate_limit(1, HOUR).dispatch_many(&producer(&redis), 1..=3);
    let limit = json!({"kind": "rate_limit", "period_ms": 3_600_000, "burst": 1, "limited": 2});
    shows(&redis, &format!("stats {NAMED}"), json!({"limits": [limit]}));
    queue(&redis, &format!("admit {NAMED}")).exits(2);
    does(&redis, &format!("admit --all {NAMED}"), json!({"admitted": 2, "queue": "shop:mails"}));
    assert!(lines(&redis, &format!("workers {NAMED}")).is_empty());
    shows(&redis, &format!("purge --dry-run {NAMED}"), json!({"states": {"waiting": 3, "limited": 0}}));
}

#[test]
fn show_prints_the_result_of_an_ended_task() {
    let (redis, task) = (Redis::start(), Task::<u32>::new("quote").retries(0).returning::<u32>(HOUR));
    let runner =
        instance(&redis).task_with_result(&task, |_, number| 6_u32.checked_div(number).ok_or("zero"));
    let runner = runner.on_failed_task(|_| Ok::<_, String>(())).start().unwrap();
    let [succeeded, failed] = [2, 0].map(|number| task.dispatch(runner.client(), &number).unwrap());
    let cancelled = task.dispatch_after(runner.client(), &1, HOUR).unwrap().id().to_owned();
    runner.cancel(&cancelled).unwrap();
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
fn batches_are_listed_shown_and_cancelled() {
    let redis = Redis::start();
    let (client, task) = (producer(&redis), Task::<u32>::new("mail").queue("shop:mails"));
    let open = || {
        let mut batch = client.batch(&task, &0).unwrap();
        (batch.add(&task, &1).unwrap(), batch.id().to_owned(), batch)
    };
    let (member, id, mut batch) = open();
    let expected = json!({
        "queue": "shop:mails", "id": id, "state": "open", "is_cancelled": false, "total": null,
        "succeeded": 0, "dead": 0, "cancelled": 0, "final_task_id": null,
    });
    shows(&redis, &format!("batches --limit 1 {NAMED}"), expected.clone());
    shows(&redis, &format!("show {id}"), expected);
    shows(&redis, &format!("list --batch {id}"), json!({"id": member, "batch": id}));
    batch.seal().unwrap();
    shows(&redis, "batches", json!({"state": "sealed", "total": 1}));
    does(&redis, &format!("cancel {id}"), json!({"id": id, "outcome": "requested"}));

    let (_, dropped, _) = open();
    shows(&redis, &format!("show {dropped}"), json!({"state": "abandoned"}));
    let served = Queue::new("shop", "mails").reclaim_delay(HOUR);
    let _runner = instance(&redis).add_queue(served).task(&task, succeed).start().unwrap();
    shows(
        &redis,
        &format!("show {id}"),
        json!({"state": "finished", "is_cancelled": true, "cancelled": 1, "final_task_id": STRING}),
    );
}

#[test]
fn migrate_empties_the_old_default_stream() {
    for (option, kept) in [("", 0), ("--keep-acknowledged", 1)] {
        let redis = Redis::start();
        let old = Client::builder(redis.url(), "example").queue(Queue::new("default", "queue"));
        Task::<u32>::new("mail").dispatch(&old.call_limit(LIMIT).connect().unwrap(), &7).unwrap();
        shows(
            &redis,
            "stats",
            json!({"legacy": {"tasks": 1, "dead": 0, "used_by": null, "command": STRING}}),
        );
        does(&redis, &format!("migrate {option}"), json!({"tasks": 1, "dead": 0}));
        shows(&redis, "stats", json!({"length": 1, "legacy": null}));
        assert_eq!(redis.command("XLEN default:queue"), Some(kept));
    }
    let redis = Redis::start();
    redis.make_legacy_queue_unreadable();
    shows(&redis, "stats", json!({"legacy": {"error": STRING}}));
}
