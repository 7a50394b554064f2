//! Without `--queue`, ids and lists cover all queues, and a change in bulk passes over none.

use super::*;

/// Has registered the queue `urgent`, with one dead letter of this task.
fn shop_with_letter(task_id: &str) -> Shop {
    let shop = Shop::new();
    shop.dispatch("mail 1 --queue urgent --delay 1h");
    shop.add_dead_letter("5-0", task_id);
    shop
}

#[test]
fn cancel_finds_each_id_in_its_queue() {
    let shop = Shop::new();
    let ids =
        ["mail 1 --queue urgent", "mail 2", "mail 3 --queue bulk --delay 1h"].map(|it| shop.dispatch(it));

    shop.run(&format!("cancel {} --queue queue", ids[0])).exits(1);
    let outcomes = shop.json(&format!("cancel {}", ids.join(" ")));
    assert_eq!(column(&outcomes, "queue"), json!(["urgent", "queue", "bulk"]));
    assert_eq!(column(&outcomes, "outcome"), json!(["removed", "removed", "removed"]));
}

#[test]
fn lists_cover_all_queues() {
    let shop = shop_with_letter("1-0");
    shop.dispatch("mail 2 --delay 2h");

    assert_eq!(column(&shop.json("dead list"), "queue"), json!(["urgent"]));
    assert_eq!(column(&shop.json("delayed"), "queue"), json!(["urgent", "queue"]));
    assert_eq!(column(&shop.json("delayed --limit 1"), "queue"), json!(["urgent"]));
    assert_eq!(column(&shop.json("delayed --queue queue"), "queue"), json!(["queue"]));
}

#[test]
fn requeue_takes_the_id_that_list_prints_and_that_of_the_letter() {
    for (task_id, field) in [("then-0123", "id"), ("1-0", "id"), ("1-0", "dead_letter_id")] {
        let shop = shop_with_letter(task_id);
        let listed = shop.json("list --state dead");
        let done = shop.json(&format!("dead requeue {}", listed[0][field].as_str().expect("an id")));
        assert_eq!(done, [json!({"requeued": 1, "duplicates": [], "queue": "urgent"})]);
    }
}

#[test]
fn a_letter_id_that_two_queues_have_is_refused() {
    let shop = shop_with_letter("1-0");
    shop.0.command(&["XADD", "shop:queue:dead", "5-0", "payload", "{}", "error", "bad"]);

    assert_has(&shop.run("dead delete 5-0").exits(1).1, &[r#"["queue", "urgent"]"#, "--queue"]);
    assert_eq!(shop.json("dead list").len(), 2);
}

#[test]
fn a_change_in_bulk_is_refused_if_another_queue_has_matches_and_the_printed_command_works() {
    let shop = shop_with_letter("1-0");
    assert_eq!(shop.text("dead requeue --task other"), "requeued 0 dead letters\n");
    shop.run("dead delete --all").exits(2);

    let (_, refusal) = shop.run("dead requeue --all").exits(2);
    let commands = Vec::from_iter(refusal.lines().filter_map(|line| Some(line.split_once("run: ")?.1)));
    assert_eq!(commands, ["taskrunner queue dead requeue --all --group shop --queue urgent"]);
    assert_eq!(shop.shell(commands[0]).exits(0).0, "requeued 1 dead letter\n");
}

#[test]
fn a_queue_that_cannot_be_read_is_not_passed_over() {
    let shop = shop_with_letter("1-0");
    shop.0.command(&["SET", "shop:urgent", "no stream"]);
    for command in ["dead list", "dead requeue --all"] {
        assert_has(&shop.run(command).exits(1).1, &["skipping a queue"]);
    }
}

#[test]
fn a_user_who_may_only_read_finds_an_id_in_any_queue() {
    let shop = shop_with_letter("then-0123");
    shop.0.command(&[
        "ACL", "SETUSER", "viewer", "on", ">pw", "~*", "-@all", "+@read", "+eval", "+time", "+info",
    ]);
    for id in ["5-0", "then-0123"] {
        let found = shop.json(&format!("dead list {id} --redis redis://viewer:pw@{}", shop.0.address()));
        assert_eq!(column(&found, "queue"), json!(["urgent"]));
    }
}

#[test]
fn a_printed_command_has_no_password() {
    let shop = shop_with_letter("1-0");
    shop.0.command(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);

    let (_, refusal) =
        shop.run(&format!("dead requeue --all --redis redis://app:hunter2@{}", shop.0.address())).exits(2);
    assert!(refusal.contains("--queue urgent") && !refusal.contains("hunter2"), "{refusal}");
}

#[test]
fn retry_takes_an_id_of_any_queue_and_refuses_a_name_that_another_queue_has() {
    let (shop, mail) = (Shop::new(), Task::<u32>::new("mail").backoff(|_| HOUR));
    let runner = shop.instance().task(mail, |_: &Context, _| Err("down")).start().expect("it starts");
    let id = shop.dispatch("mail 1 --queue urgent");
    shop.wait_for_state(&id, "failing");
    runner.stop(CAP).expect("it stops");

    assert_eq!(column(&shop.json("failing"), "queue"), json!(["urgent"]));
    assert_eq!(shop.text("retry --task other"), "retried 0 tasks\n");
    assert_has(&shop.run("retry --task mail").exits(2).1, &["--task mail --group shop --queue urgent"]);
    assert_eq!(shop.json(&format!("retry {id}")), [json!({"retried": 1, "queue": "urgent"})]);
}
