//! Pausing, purging, and changing dead letters.

use super::*;

#[test]
fn a_paused_queue_waits_until_it_is_resumed() {
    let (shop, (work, runs)) = (Shop::new(), noting::<u32>());
    assert_eq!(
        shop.json("pause --queue urgent --force"),
        [json!({"queue": "urgent", "paused": true, "changed": true})]
    );
    assert_has(&shop.text("pause --queue urgent"), &["already paused"]);
    assert_has(&shop.run("dispatch mail 1 --queue urgent").exits(0).1, &["is paused"]);
    let _runner = shop.instance().task("mail", work).start().expect("it starts");
    shop.dispatch("mail 2");
    assert_eq!(runs.recv_timeout(CAP), Ok((2, 1)));
    assert_has(&shop.run("resume").exits(0).1, &["still paused: --queue urgent"]);
    shop.text("resume --queue urgent");
    assert_eq!(runs.recv_timeout(CAP), Ok((1, 1)));
}

#[test]
#[cfg(target_os = "linux")]
fn a_purge_needs_a_named_queue_and_a_confirmation() {
    let shop = Shop::new();
    for task in ["mail 1", "mail 2 --queue urgent", "mail 3 --queue urgent --delay 1h"] {
        shop.dispatch(task);
    }
    shop.add_dead_letter("7-0", "5-0");
    let left = || column(&shop.json("list"), "payload");
    for options in [
        "--yes",
        "--queue urgent",
        "--queue= --yes",
        "--queue urgent:dead --yes",
        "--queue urgent --yes --state running",
        "--queue urgent --yes --state=",
    ] {
        shop.run(&format!("purge {options}")).exits(2);
    }
    assert_eq!(shop.json("purge --queue urgent --dry-run --yes")[0]["count"], 2);
    let answer = |text| shop.on_terminal("purge --queue urgent").prints("to confirm").input(text);
    assert_has(&answer("y\n").exits(1).0, &["1 waiting", "1 delayed", "nothing was deleted"]);
    assert_eq!(left(), json!([1, 2, 3, 0]));

    assert_has(&answer("urgent\n").exits(0).0, &["deleted 2 tasks"]);
    assert_eq!(left(), json!([1, 0]));
    assert_eq!(shop.json("purge --queue urgent --state dead --yes")[0]["deleted"], 1);
    assert_eq!(left(), json!([1]));
}

#[test]
fn a_purge_deletes_only_what_was_confirmed() {
    let shop = Shop::new();
    let purge_while = |arrival: &str| {
        let asking = shop.on_terminal("purge --queue bulk").prints("to confirm");
        shop.dispatch(arrival);
        asking.input("bulk\n")
    };
    shop.dispatch("mail 1 --queue bulk");
    assert_has(&purge_while("mail 2 --queue bulk").exits(0).0, &["deleted 1 task"]);
    assert_has(
        &purge_while("mail 3 --queue bulk --delay 1h").exits(1).0,
        &["1 delayed", "nothing was deleted"],
    );
    assert_eq!(column(&shop.json("list --queue bulk"), "payload"), json!([2, 3]));
}

#[test]
fn admit_needs_all_and_a_queue_if_others_hold_tasks_back() {
    let shop = Shop::new();
    let client = taskrunner::runner::Client::builder(shop.0.url(), "shop")
        .call_limit(CAP)
        .connect()
        .expect("a client");
    let task = Task::<u32>::new("mail").concurrency(1);
    for task in [task.clone(), task.queue("urgent")] {
        assert!(task.dispatch_many(&client, 1..=3).iter().all(Result::is_ok));
    }
    shop.run("admit").exits(2);
    shop.run("admit --all --queue typo").exits(1);
    assert_has(&shop.run("admit --all").exits(2).1, &["--queue queue", "--queue urgent"]);
    assert_eq!(shop.json("admit --all --queue urgent"), [json!({"admitted": 2, "queue": "urgent"})]);
    assert_has(&shop.text("admit --all"), &["admitted 2 tasks"]);
    assert_eq!(column(&shop.json("list --state waiting"), "payload"), json!([1, 2, 3, 1, 2, 3]));
}

#[test]
fn stats_report_held_back_tasks_that_no_worker_can_see() {
    let shop = Shop::new();
    let runner = shop.instance().start().expect("it starts");
    assert!(
        Task::<u32>::new("mail")
            .concurrency(1)
            .dispatch_many(runner.client(), 1..=3)
            .iter()
            .all(Result::is_ok)
    );
    assert!(!shop.text("stats").contains("queue admit"));
    let backdate = r#"redis.call('HSET', KEYS[1], ARGV[1],
        (redis.call('HGET', KEYS[1], ARGV[1]):gsub('"declared":%d+', '"declared":1')))"#;
    shop.0.command(&["EVAL", backdate, "1", "shop:queue:limits:shop", "mail\t3"]);
    eventually(CAP, || match shop.text("stats") {
        text if text.contains(" stuck ") && text.contains("queue admit --all --group shop --queue queue") => {
            Ok(())
        }
        text => Err(text),
    });
}

#[test]
fn purging_another_queue_spares_the_delayed_tasks_of_a_go_producer() {
    let (shop, task) = (Shop::new(), r#"{"id":"a","task":"mail","time":4102444800,"payload":1}"#);
    shop.0.command(&["ZADD", "taskrunner:shop:delayed_tasks", "4102444800", task]);
    shop.run("purge --yes --queue typo").exits(1);
    shop.run("purge --yes --prefix typo --queue queue").exits(1);
    shop.dispatch("mail 2 --queue bulk");
    for deleted in [1, 0] {
        assert_eq!(shop.json("purge --yes --queue bulk")[0]["deleted"], deleted);
    }
    assert_eq!(shop.json("purge --yes --queue queue")[0]["deleted"], 1);
}

#[test]
fn task_ids_and_dead_letter_ids_are_never_confused() {
    for action in ["requeue", "delete"] {
        let shop = Shop::new();
        shop.dispatch("mail 1 --queue urgent");
        shop.add_dead_letter("7-0", "5-0");
        shop.add_dead_letter("9-0", "7-0");
        let listed = |which| column(&shop.json(&format!("dead list --queue urgent {which}")), "id");
        assert_eq!((listed("5-0"), listed("--task-id 7-0")), (json!(["7-0"]), json!(["9-0"])));
        let change = |which| shop.run(&format!("dead {action} --queue urgent {which}"));
        assert_has(&change("7-0").exits(1).1, &["of the task of another", "--task-id"]);
        // Once the letter 5-0 is gone, a repeated deletion looks just like this.
        assert_has(&shop.run("dead delete 5-0").exits(1).1, &["was not found", "--task-id"]);
        change("--task-id=").exits(1);
        change("--task-id 7-0").exits(0);
        assert_eq!(listed(""), json!(["7-0"]));
        assert_has(&change("--task-id 7-0 --task-id 5-0").exits(1).1, &["--task-id 7-0:"]);
        assert_eq!(listed(""), json!([]));
    }
}

#[test]
fn deleting_by_task_id_fails_if_the_letter_is_another_groups() {
    let shop = Shop::new();
    shop.dispatch("mail 1");
    shop.0.command(&[
        "XADD",
        "shop:queue:dead",
        "*",
        "payload",
        "{}",
        "id",
        "5-0",
        "group",
        "other",
        "error",
        "down",
    ]);
    assert_has(&shop.run("dead delete --task-id 5-0").exits(1).1, &["--task-id 5-0:"]);
    assert_eq!(shop.json("dead list --task-id 5-0").len(), 1);
}

#[test]
fn a_purge_that_may_not_read_another_queues_outbox_says_that_it_is_incomplete() {
    let shop = Shop::new();
    shop.dispatch("mail 1 --queue urgent");
    let purge = |options: &str, status| {
        shop.dispatch("mail 2 --queue bulk");
        shop.run(&format!("purge --yes --queue bulk {options}")).exits(status)
    };
    let json = |status| json_lines(&purge("--format json", status).0).remove(0);
    assert_eq!(json(0)["complete"], true);
    assert!(!purge("", 0).1.contains("incomplete"));

    shop.0.command(&["ACL", "SETUSER", "default", "resetkeys", "~*taskrunner:*", "~*shop:bulk*"]);
    assert_eq!(json(1), json!({"deleted": 1, "queue": "bulk", "running": 0, "complete": false}));
    assert_has(&purge("", 1).1, &["incomplete", "\"urgent\""]);
    // No follow-up is on its way to the dead letters.
    assert!(!purge("--state dead", 0).1.contains("incomplete"));
}
