//! The commands that retry, cancel, pause, purge and move tasks.

use serde_json::json;
use taskrunner::runner::{Client, Queue, Task};

use super::{NAMED, QueueFixture, does, lines, queue, shows};
use crate::frozen::setup::queues::Shop;
use crate::frozen::setup::{HOUR, fail, instance, producer, succeed};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, wait_until};

#[test]
fn failing_tasks_are_listed_and_retried() {
    for fixture in QueueFixture::both() {
        let task = |name, backoff| Task::new(name).backoff(move |_| backoff);
        let runner = fixture
            .instance()
            .task(task("a", HOUR), fail)
            .task(task("b", 2 * HOUR), fail)
            .start()
            .expect("valid options");
        let [id, _] = ["a", "b"].map(|name| runner.dispatch(name, &7).expect("a dispatch"));
        let wait_for_attempts = |expected: [u32; 2]| {
            wait_until(|| {
                fixture
                    .client
                    .failing(10)
                    .expect("a readable queue")
                    .iter()
                    .map(|task| task.attempts)
                    .eq(expected)
            });
        };
        wait_for_attempts([1, 1]);
        assert_json(
            &fixture.queue("failing --limit 1").exits(0).json(),
            json!({"due_us": NUMBER, "task": "a", "id": id, "attempts": 1, "error": STRING, "payload": 7}),
        );
        assert_json(&fixture.queue("retry --task a").exits(0).json(), json!({"retried": 1}));
        wait_for_attempts([2, 1]);
        runner.stop(LIMIT).expect("a clean stop");
        assert_json(&fixture.queue("retry --all").exits(0).json(), json!({"retried": 2}));
        fixture.queue("retry").exits(2);
    }
}

#[test]
fn delayed_tasks_are_listed_and_tasks_are_cancelled() {
    for fixture in QueueFixture::both() {
        let runner = fixture
            .instance()
            .task("sleep", |context, _: u32| context.sleep(HOUR))
            .start()
            .expect("valid options");
        let delayed: Vec<_> = (1..=21)
            .map(|hours| runner.dispatch_after("sleep", &hours, hours * HOUR).expect("a dispatch"))
            .collect();
        let (id, entry) = (delayed[0].id(), delayed[0].entry());
        assert_eq!(fixture.queue("delayed").exits(0).json_lines().len(), 20);
        assert_json(
            &fixture.queue("delayed --limit 1").exits(0).json(),
            json!({"due_us": NUMBER, "task": "sleep", "id": id, "payload": 1, "entry": entry}),
        );

        let running = runner.dispatch("sleep", &0).expect("a dispatch");
        wait_until(|| runner.activity().busy == 1);
        let mut output = fixture.queue(&format!("cancel {id} {running}")).exits(0);
        output.prints(json!({"id": id, "outcome": "removed"}));
        output.prints(json!({"id": running, "outcome": "requested"}));
        fixture.queue(&format!("cancel {id}")).exits(1).prints(json!({"id": id, "outcome": "not_found"}));
    }
}

#[test]
fn the_commands_name_the_queue_and_take_task_ids() {
    let shop = Shop::open();
    let (redis, named) = (&shop.redis, || json!({"queue": "queue"}));
    for command in ["failing", "delayed", &format!("dead list --task-id {}", shop.dead)] {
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
fn batches_are_listed_shown_and_cancelled() {
    let redis = Redis::start();
    let (client, task) = (producer(&redis), Task::<u32>::new("mail").queue("shop:mails"));
    let open = || {
        let mut batch = client.batch(&task, &0).expect("a batch");
        (batch.add(&task, &1).expect("a dispatch"), batch.id().to_owned(), batch)
    };
    let (member, id, mut batch) = open();
    let expected = json!({
        "queue": "shop:mails", "id": id, "state": "open", "is_cancelled": false, "total": null,
        "succeeded": 0, "dead": 0, "cancelled": 0, "final_task_id": null,
    });
    shows(&redis, &format!("batches --limit 1 {NAMED}"), expected.clone());
    shows(&redis, &format!("show {id}"), expected);
    shows(&redis, &format!("list --batch {id}"), json!({"id": member, "batch": id}));
    batch.seal().expect("a sealed batch");
    shows(&redis, "batches", json!({"state": "sealed", "total": 1}));
    does(&redis, &format!("cancel {id}"), json!({"id": id, "outcome": "requested"}));

    let (_, dropped, _) = open();
    shows(&redis, &format!("show {dropped}"), json!({"state": "abandoned"}));
    let served = Queue::new("shop", "mails").reclaim_delay(HOUR);
    let _runner = instance(&redis).add_queue(served).task(&task, succeed).start().expect("valid options");
    shows(
        &redis,
        &format!("show {id}"),
        json!({"state": "finished", "is_cancelled": true, "cancelled": 1, "final_task_id": STRING}),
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
        does(redis, &command, json!({"deleted": count, "running": NUMBER, "queue": "queue"}));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn purge_asks_for_the_queues_name_on_a_terminal() {
    let shop = Shop::open();
    let redis = &shop.redis;
    for (typed, status, left) in [("other\n", 1, 1), ("bulk\n", 0, 0)] {
        redis.terminal("queue purge --group example --queue bulk", typed).exits(status);
        shows(redis, "stats --queue bulk", json!({"length": left}));
    }
}

#[test]
fn a_purge_says_whether_it_was_complete() {
    let redis = Redis::start();
    let client =
        Client::builder(redis.url(), "example").call_limit(LIMIT).task("mail").connect().expect("a client");
    for queue in ["urgent", "bulk"] {
        client.prepare("mail").queue(queue).send("ada").expect("a dispatch");
    }
    let purge = "queue purge --group example --queue bulk --yes --format json";
    wait_until(|| redis.answers(purge, 0).json()["complete"] == true);

    // The other queue's outbox may have follow-ups for this one.
    redis.command("ACL SETUSER default resetkeys ~*taskrunner:* ~*example:bulk*");
    let incomplete = redis.cli(purge).spawn().exits(1).json();
    assert_json(&incomplete, json!({"deleted": 0, "queue": "bulk", "complete": false}));
}

#[test]
fn admit_moves_held_back_tasks_into_the_queue() {
    let redis = Redis::start();
    let results = Task::<u32>::new("mail")
        .queue("shop:mails")
        .rate_limit(1, HOUR)
        .dispatch_many(&producer(&redis), 1..=3);
    assert!(results.iter().all(Result::is_ok));
    let limit = json!({"kind": "rate_limit", "period_ms": 3_600_000, "burst": 1, "limited": 2});
    shows(&redis, &format!("stats {NAMED}"), json!({"limits": [limit]}));
    queue(&redis, &format!("admit {NAMED}")).exits(2);
    does(&redis, &format!("admit --all {NAMED}"), json!({"admitted": 2, "queue": "shop:mails"}));
    assert!(lines(&redis, &format!("workers {NAMED}")).is_empty());
    shows(&redis, &format!("purge --dry-run {NAMED}"), json!({"states": {"waiting": 3, "limited": 0}}));
}

#[test]
fn a_hand_over_prints_a_count_for_each_queue() {
    let redis = Redis::start();
    redis.answers("queue dispatch mail 7 --group example --queue bulk", 0);
    for options in ["", "--prefix example --queue bulk"] {
        redis.shows(
            &format!("queue hand-over --group example {options}"),
            json!({"queue": "bulk", "moved": 0}),
        );
    }
}

#[test]
fn migrate_empties_the_old_default_stream() {
    for (option, kept) in [("", 0), ("--keep-acknowledged", 1)] {
        let redis = Redis::start();
        let old = Client::builder(redis.url(), "example").queue(Queue::new("default", "queue"));
        Task::<u32>::new("mail")
            .dispatch(&old.call_limit(LIMIT).connect().expect("a client"), &7)
            .expect("a dispatch");
        shows(
            &redis,
            "stats",
            json!({"legacy": {"tasks": 1, "dead": 0, "used_by": null, "command": STRING}}),
        );
        does(&redis, &format!("migrate {option}"), json!({"tasks": 1, "dead": 0}));
        shows(&redis, "stats", json!({"length": 1, "legacy": null}));
        assert_eq!(redis.command("XLEN default:queue"), Some(kept));
    }
}
