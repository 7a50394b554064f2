//! Tasks that the remaining instances cannot see.

use std::time::Duration;

use harness::CAP;
use taskrunner::runner::{Context, Queue, Schedule, Task};

use super::{HOUR, Shop, completes, hang_on_zero, succeed};

/// Leaves two held-back tasks, a failing one, and delayed ones of each kind that Go cannot see.
fn strand_tasks(shop: &Shop) {
    let (sync, mail) = (Task::<u32>::new("sync").concurrency(1), Task::<u32>::new("mail").backoff(|_| HOUR));
    let fail = |_: &Context, _: u32| Err("no route");
    let runner = shop.instance().add_queue("bulk").task(&sync, hang_on_zero).task(&mail, fail).start();
    let runner = runner.expect("it starts");
    mail.dispatch(&shop.client, &10).expect("an id");
    assert!(sync.dispatch_many(&shop.client, 0..3).iter().all(Result::is_ok));
    shop.wait_until(|stats| (stats.failing, stats.running) == (1, 1) && stats.leader.is_some());
    runner.stop(CAP).expect("it stops");
    let (soon, prepare) = (Duration::from_millis(1), || shop.client.prepare("mail"));
    prepare().header("trace", "1").delay(soon).send(&11).expect("it is sent");
    prepare().header("trace", "2").delay(HOUR).send(&12).expect("it is sent");
    prepare().queue("bulk").delay(soon).send(&13).expect("it is sent");
    prepare().queue("bulk").delay(HOUR).send(&14).expect("it is sent");
}

/// The payloads in a stream, sorted.
fn payloads(shop: &Shop, stream: &str) -> Vec<u64> {
    let entries = shop.server.command(&["XRANGE", stream, "-", "+"]);
    let messages = entries.list().iter().map(|entry| entry.list()[1].list()[1].text());
    let mut payloads = Vec::from_iter(messages.map(|text| {
        serde_json::from_str::<serde_json::Value>(text).expect("JSON")["payload"].as_u64().expect("a number")
    }));
    payloads.sort_unstable();
    payloads
}

/// Returns the command's notes.
#[track_caller]
fn hand_over(shop: &Shop) -> String {
    let (status, _, notes) = shop.shell("taskrunner queue hand-over --group shop");
    assert_eq!(status, 0, "{notes}");
    notes
}

#[test]
#[ignore = "slow"]
fn one_command_frees_all_that_go_cannot_see_and_nothing_runs_early() {
    let shop = Shop::new();
    strand_tasks(&shop);
    shop.let_go_lead();
    shop.reports("stranded", &["Only Go", "2 held-back tasks, 2 delayed tasks, 1 failing task"]);
    shop.reports("stranded", &["shop / bulk", "2 delayed tasks"]);
    shop.keeps_reporting("stranded");
    assert_eq!(
        (payloads(&shop, "shop:queue"), payloads(&shop, "shop:bulk")),
        (vec![0, 1, 2, 10, 11], vec![13])
    );
    let shared = shop.server.command(&["ZRANGE", "taskrunner:shop:delayed_tasks", "0", "-1"]);
    assert!(matches!(shared.list(), [only] if only.text().contains(r#""payload":12"#)), "{shared:?}");
    // A Go leader would move it to the main queue.
    let notes = hand_over(&shop);
    assert!(notes.contains(r#"some tasks of queue "bulk" are left"#), "{notes}");
    shop.reports("no_workers", &["shop / bulk", "Go instances are not counted"]);

    shop.server.command(&[
        "EVAL",
        "redis.call('ZADD', KEYS[1], 1, redis.call('ZRANGE', KEYS[1], 0, 0)[1])",
        "1",
        "shop:bulk:delayed:shop",
    ]);
    assert_eq!(hand_over(&shop), "");
    assert_eq!(payloads(&shop, "shop:bulk"), [13, 14]);
    shop.server.command(&["DEL", "shop:queue", "shop:bulk"]);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_hand_over_to_nobody_or_beside_a_rust_instance_changes_no_limit_backoff_or_delay() {
    let shop = Shop::new();
    strand_tasks(&shop);
    let changes_nothing = |why: &str| {
        assert!(hand_over(&shop).contains(why));
        shop.wait_until(|stats| (stats.limited, stats.failing, stats.delayed) == (2, 1, 1));
        assert_eq!(shop.server.command(&["EXISTS", "taskrunner:shop:delayed_tasks"]).int(), 0);
    };
    changes_nothing("no instance is running");
    let _runner = shop.instance().queue(Queue::named("third")).start().expect("it starts");
    shop.wait_until(|stats| stats.instances == 1);
    changes_nothing("a Rust instance is alive");
}

#[test]
fn follow_ups_are_handed_over_and_a_later_member_keeps_its_batch() {
    let (shop, step) = (Shop::new(), Task::<u32>::new("step"));
    shop.let_go_lead();
    shop.server.command(&["SET", "shop:other", "not a stream"]);
    let next = step.clone();
    let follow = move |context: &Context, _: u32| {
        context.then(next.clone().queue("other"), &1)?;
        context.then_after(next.clone().queue("other"), &2, Duration::from_millis(1))?;
        context.then_after(&next, &3, HOUR)
    };
    let runner = shop.instance().task("first", follow).start().expect("it starts");
    shop.client.dispatch("first", &0).expect("an id");
    let mut batch = shop.client.batch(&step, &5).expect("a batch");
    batch.add_after(&step, &4, HOUR).and(batch.seal()).expect("it is sealed");
    shop.wait_until(|stats| (stats.outbox, stats.delayed, stats.length) == (1, 3, 0));
    runner.stop(Duration::from_secs(1)).ok();
    shop.server.command(&["DEL", "shop:other"]);
    shop.reports("stranded", &["3 delayed tasks, 1 follow-up"]);
    // The member stays until it is due.
    shop.keeps_reporting("stranded");
    assert_eq!(payloads(&shop, "shop:other"), [1, 2]);
    for (set, payload) in [("taskrunner:shop:delayed_tasks", 3), ("shop:queue:workflow-delayed:shop", 4)] {
        let tasks = shop.server.command(&["ZRANGE", set, "0", "-1"]);
        assert!(
            matches!(tasks.list(), [only] if only.text().ends_with(&format!(":{payload}}}"))),
            "{tasks:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn schedules_and_delayed_follow_ups_are_reported_while_go_leads() {
    let shop = Shop::new();
    let lease = shop.let_go_lead();
    let follow = |context: &Context, _: u32| {
        context.then_after(Task::<u32>::new("tick"), &1, Duration::from_millis(1))
    };
    let builder = shop.instance().election(|it| it.wait(Duration::from_millis(100))).task("first", follow);
    let every = Schedule::every(Duration::from_secs(1));
    let _runner = builder.task("tick", succeed).periodic("tick", &1, every).start().expect("it starts");
    shop.client.dispatch("first", &1).expect("an id");
    for what in ["periodic tasks", "delayed tasks"] {
        shop.reports("overdue", &[what, "A Go instance leads", "restart the Go leader"]);
    }
    shop.keeps_reporting("overdue");
    shop.server.command(&["DEL", &lease]);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn held_back_tasks_that_no_worker_knows_keep_their_order_until_one_is_back() {
    let shop = Shop::new();
    let sync = Task::<u32>::new("sync").concurrency(1);
    let new = shop.instance().task(&sync, hang_on_zero).start().expect("it starts");
    assert!(sync.dispatch_many(&shop.client, 0..3).iter().all(Result::is_ok));
    shop.wait_until(|stats| (stats.running, stats.limited) == (1, 2));
    new.stop(CAP).expect("it stops");

    let _old = shop.instance().start().expect("it starts");
    let backdate = r#"local name, limit = unpack(redis.call('HGETALL', KEYS[1]))
        return redis.call('HSET', KEYS[1], name, (limit:gsub('"declared":%d+', '"declared":1000')))"#;
    assert_eq!(shop.server.command(&["EVAL", backdate, "1", "shop:queue:limits:shop"]).int(), 0);
    let cause = "No worker can see the held-back tasks of sync";
    shop.reports("stranded", &["critical", cause, "no worker has a limit there", "queue admit"]);
    shop.keeps_reporting("stranded");
    assert_eq!(shop.client.stats().expect("stats").limited, 2);

    let fixed = shop.instance().task(&sync, succeed).start().expect("it starts");
    shop.recovers();
    completes(&fixed, 3);
}
