//! Stats, listings and lookups.

use super::*;

#[test]
#[ignore = "slow"]
fn a_missing_group_or_queue_is_pointed_out() {
    let shop = Shop::new();
    let lenient =
        ["stats", "failing", "delayed", "schedules", "retry --all", "dead list", "dead delete --all"];
    let strict = ["list", "show 1-0", "workers", "pause", "resume", "cancel 1-0"];
    let check = |options, message| {
        for (command, status) in lenient.map(|it| (it, 0)).into_iter().chain(strict.map(|it| (it, 1))) {
            assert_has(&shop.run(&format!("{command} {options}")).exits(status).1, &[message]);
        }
        assert_has(&shop.run("purge --yes --queue typo").exits(1).1, &[message]);
    };
    check("", "group \"shop\" does not exist on this server");
    assert_has(&shop.run("dispatch mail 1 --prefix 'a b' --queue c").exits(0).1, &["does not exist"]);
    check("--queue typo", "does not exist; existing queues: --prefix 'a b' --queue c");
}

#[test]
#[ignore = "slow"]
fn a_broken_queue_is_reported_and_hides_no_other() {
    let shop = Shop::new();
    let [id, _] = ["mail 1", "mail 2 --queue bad"].map(|task| shop.dispatch(task));
    shop.0.command(&["SET", "shop:bad", "text"]);
    for (command, status, shown) in
        [("list", 1, &*id), (&format!("show {id}"), 1, &id), ("stats", 0, "unserved")]
    {
        let (out, err) = shop.run(command).exits(status);
        assert_has(&out, &[shown]);
        assert_has(&err, &["shop:bad"]);
    }
    assert_eq!(shop.json("purge --queue queue --dry-run")[0]["count"], 1);
}

#[test]
fn held_back_tasks_are_shown_with_their_limit() {
    let shop = Shop::new();
    let client = crate::tasks::clients::connect(&shop.0.url(), "shop");
    let task = Task::new("hook").concurrency_by(1, String::clone);
    let [first, id] = ["acme\n"; 2].map(|customer| task.dispatch(&client, customer).expect("dispatched"));
    assert_has(&shop.text("stats"), &["hook: 1 at a time per key, 1 held back"]);
    for command in ["list --state limited".to_owned(), format!("show {id}")] {
        assert_has(
            &shop.text(&command),
            &[&id, r#"1 at a time per key ("acme\n")"#, &format!("behind task {first}")],
        );
        let task = shop.json(&command).remove(0);
        assert_eq!(
            (&task["limit"], &task["limit_key"]),
            (&shop.json("stats")[0]["limits"][0], &json!("acme\n"))
        );
    }
    assert_eq!(shop.json("purge --queue queue --dry-run")[0]["count"], 2);
}

#[test]
fn one_failing_task_is_retried_by_its_id() {
    let (shop, (ran, runs)) = (Shop::new(), crossbeam_channel::unbounded());
    let later = move |context: &Context, (): ()| {
        ran.send(context.id().to_owned()).ok();
        Err(taskrunner::runner::Retry::postpone(HOUR))
    };
    let _runner = shop.instance().task("later", later).start().expect("it starts");
    let ids = [(); 2].map(|()| shop.dispatch("later null"));
    ids.iter().for_each(|id| shop.wait_for_state(id, "failing"));
    assert_eq!(runs.try_iter().count(), 2);
    let (out, err) = shop.run(&format!("retry {} 1-0", ids[1])).exits(1);
    assert_has(&(out + &err), &["retried 1 task", "not waiting for a retry in group \"shop\": 1-0"]);
    assert_eq!(runs.recv_timeout(CAP).as_ref(), Ok(&ids[1]));
}

#[test]
#[ignore = "slow"]
fn a_queue_name_with_a_colon_still_gets_the_prefix() {
    let shop = Shop::new();
    shop.0.command(&["XADD", "shop:a:b", "*", "payload", "{}"]);
    assert_eq!(shop.json("stats --queue a:b")[0]["length"], 1);
    assert_eq!(column(&shop.json("list --queue a:b"), "queue"), json!(["shop:a:b"]));
}

#[test]
fn stats_and_workers_explain_why_tasks_are_not_running() {
    let shop = Shop::new();
    let instance = shop.instance().add_queue("idle").host("web-1").workers(1);
    let runner =
        instance.task("hang", |context: &Context, (): ()| context.sleep(HOUR)).start().expect("it starts");
    shop.wait_for_state(&shop.dispatch("typo null"), "unhandled");
    let hung = shop.dispatch("hang null --queue urgent");
    eventually(CAP, || (runner.activity().busy == 1).then_some(()).ok_or("idle"));
    shop.wait_for_state(&hung, "running");
    let instance = shop.json("workers").remove(0);
    assert_eq!((&instance["host"], &instance["running"][0]["id"]), (&json!("web-1"), &json!(hung)));
    assert_has(&shop.text("workers --queue urgent"), &[&format!("{hung}  urgent  "), "hang null"]);

    shop.run("dispatch hang --queue urgent").input("null\n".repeat(2000)).exits(0);
    shop.dispatch("hang null --queue bulk");
    shop.text("pause --queue later --force");
    assert_has(&shop.text("workers --queue bulk"), &["no instance serves"]);
    for (threshold, urgent) in [("1h", "ok"), ("1ms", "stuck")] {
        let stats = shop.json(&format!("stats --stuck-after {threshold}")).remove(0);
        let queues = stats["queues"].as_array().expect("a list");
        assert_eq!(column(queues, "queue"), json!(["bulk", "idle", "later", "queue", "urgent"]));
        assert_eq!(column(queues, "unhandled"), json!([0, 0, 0, 1, 0]));
        assert_eq!(column(queues, "status"), json!(["unserved", "ok", "paused", "unhandled", urgent]));
    }
    let words = [
        "unbounded",
        "shop / bulk has no workers",
        "shop / later is paused",
        "such as typo",
        "shop / urgent is backed up",
    ];
    assert_has(&shop.text("stats --queue bulk --stuck-after 1ms"), &words);
}

#[test]
#[ignore = "slow"]
fn the_cursor_visits_every_matching_task_once_across_queues_and_states() {
    let shop = Shop::new();
    shop.run("dispatch report").input("0\n".repeat(1500)).exits(0);
    shop.run("dispatch mail").input("1\n2\n3\n").exits(0);
    shop.run("dispatch mail --queue urgent").input("4\n5\n").exits(0);
    shop.dispatch("mail 6 --delay 1h");
    for limit in [1, 2, 6] {
        let command = format!("list --task mail --limit {limit}");
        let mut tasks = shop.json(&command);
        for _ in 1..6 / limit {
            tasks.extend(shop.json(&format!("{command} --cursor {}", tasks[tasks.len() - 1]["cursor"])));
        }
        assert_eq!(
            (column(&tasks, "payload"), &tasks[5]["cursor"]),
            (json!([1, 2, 3, 4, 5, 6]), &Value::Null)
        );
    }
    assert_eq!(shop.json("list --all").len(), 1506);
    assert_has(&shop.run("list").exits(0).1, &["--cursor"]);
    shop.run("list --cursor nonsense").exits(2);
}

#[test]
fn show_finds_an_id_in_every_queue_that_has_it() {
    let shop = Shop::new();
    for queue in ["bulk", "urgent"] {
        shop.0.command(&["XADD", &format!("shop:{queue}"), "5-0", "payload", "not JSON"]);
        shop.dispatch(&format!("mail 1 --queue {queue}"));
    }
    assert_eq!(column(&shop.json("show 5-0"), "queue"), json!(["bulk", "urgent"]));
    assert_eq!(column(&shop.json("show 5-0 --queue urgent"), "queue"), json!(["urgent"]));
    assert_has(&shop.run("show 6-0").exits(1).1, &["no task \"6-0\""]);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn only_a_terminal_truncates_payloads_and_the_cause_of_an_error_is_always_shown() {
    let (shop, long) = (Shop::new(), "ü".repeat(2000));
    let fail =
        |_: &Context, _: String| Err(format!("\u{1b}[2J\u{9b}\n{}the root cause", "context: ".repeat(200)));
    let task = |name, retries| Task::new(name).retries(retries).backoff(|_| HOUR);
    let _runner = shop
        .instance()
        .task(task("dead", 0), fail)
        .task(task("failing", 1), fail)
        .start()
        .expect("it starts");
    for (state, listing) in [("dead", "dead list"), ("failing", "failing")] {
        let id = shop.dispatch(&format!("{state} '\"\u{9b}{long}\"' --queue urgent --header 'k=\u{1b}'"));
        shop.wait_for_state(&id, state);
        for command in [listing.to_owned(), format!("list --state {state}"), format!("show {id}")] {
            let command = format!("{command} --queue urgent");
            let (piped, terminal) = (shop.text(&command), shop.on_terminal(&command).exits(0).0);
            for text in [&piped, &terminal, &shop.text(&format!("{command} --format json"))] {
                assert_has(text, &[&id, "urgent", "the root cause"]);
                assert!(!text.lines().any(|line| line.contains(char::is_control)), "{text:?}");
            }
            assert_has(&piped, &[&long]);
            let cut_at =
                terminal.lines().find(|line| line.ends_with("ü...")).map(|line| line.chars().count());
            assert_eq!(cut_at, (!command.starts_with("show")).then_some(100), "{terminal}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_search_finds_any_part_of_a_task_in_any_case_and_pages_through_the_matches() {
    let shop = Shop::new();
    let lines =
        String::from_iter((0..2500).map(|number| format!("{{\"to\": \"user{number}@example.com\"}}\n")));
    shop.run("dispatch mail").input(lines).exits(0);
    let escaped =
        shop.dispatch(r#"sync '"M\u00fcller \u0026 Co"' --queue urgent --delay 1h --header trace=abc-def"#);
    shop.add_dead_letter("5-0", "4-0");
    let found = |text: &str| column(&shop.json(&format!("list --search '{text}'")), "id");
    for text in ["MÜLLER & co", "syn", "C-DE", &escaped[..20]] {
        assert_eq!(found(text), json!([escaped]), "{text}");
    }
    assert_eq!((found("No Luck"), found("nowhere")), (json!(["4-0"]), json!([])));

    let (mut all, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(option) = cursor {
        all.extend(shop.json(&format!("list --search 00@example --limit 7 {option}")));
        cursor = all[all.len() - 1]["cursor"].as_str().map(|cursor| format!("--cursor {cursor}"));
        assert!(all.len() <= 24);
        cursor = cursor.filter(|_| all.len() % 7 == 0);
    }
    assert_eq!(
        column(&all, "payload"),
        Value::from_iter((1..25).map(|it| json!({"to": format!("user{it}00@example.com")})))
    );
}
