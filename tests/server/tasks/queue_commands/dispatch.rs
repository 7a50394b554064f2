//! `queue dispatch`.

use taskrunner::runner::Client;

use super::*;

#[test]
fn a_task_keeps_its_payload_queue_time_and_headers() {
    let shop = Shop::new();
    let payload = r#"{"z":123456789012345678901234567890,"a":1.10}"#;
    let id = shop
        .dispatch(&format!("mail '{payload}' --queue urgent --at 2100-01-01T01:00:00+01:00 --header k=a=b"));
    let shown = shop.text(&format!("show {id} --format json"));
    assert_has(&shown, &[payload, r#""queue":"urgent""#, r#""due_us":4102444800000000"#, r#"{"k":"a=b"}"#]);
    for arguments in
        ["mail hunter2", "mail ''", "'' 1", "mail 1 --header hunter2", "mail 1 --at 2100-01-01T00:00:00"]
    {
        assert!(!shop.run(&format!("dispatch {arguments}")).exits(2).1.contains("hunter2"));
    }
    shop.text(&format!("cancel {id} --queue urgent"));
    shop.dispatch("mail -1");
    assert_eq!(column(&shop.json("list"), "payload"), json!([-1]));
}

#[test]
fn each_bad_line_is_reported_by_number_and_the_rest_are_dispatched() {
    let shop = Shop::new();
    assert_has(&shop.run("dispatch mail").input("[\n9\n]\n").exits(1).1, &["line 1 is incomplete"]);
    let command =
        shop.run("dispatch mail --format json").input("\u{feff}1\r\n\n{oops\n4\n").input(b"\"\xff\"\n");
    let (out, err) =
        command.input("6".repeat(65 << 20)).input("\n").input("x\n".repeat(2000)).input("2007").exits(1);
    assert_has(
        &err,
        &["line 3: invalid JSON", "line 5: invalid UTF-8", "line 6: longer", "3 tasks and skipped 2003"],
    );
    assert_eq!(err.matches(": line ").count(), 2003);
    assert_eq!(column(&json_lines(&out), "line"), json!([1, 4, 2007]));
    assert_eq!(column(&shop.json("list"), "payload"), json!([1, 4, 2007]));
}

#[test]
fn the_payloads_are_the_same_however_an_editor_has_saved_their_lines() {
    let shop = Shop::new();
    let files = harness::editors::as_editors_save("{\"to\":\"Zoë 😀\"}\n[1]\n\n2\n");
    for (editor, bytes) in &files {
        let (out, _) = shop.run("dispatch mail --format json").input(bytes).exits(0);
        assert_eq!(column(&json_lines(&out), "line"), json!([1, 2, 4]), "{editor}");
    }
    let expected = Vec::from_iter(files.iter().flat_map(|_| [json!({"to": "Zoë 😀"}), json!([1]), json!(2)]));
    assert_eq!(column(&shop.json("list --limit 100"), "payload"), json!(expected));
}

#[test]
fn a_redis_error_stops_the_input_and_names_the_affected_lines() {
    let shop = Shop::new();
    let start = || shop.run("dispatch mail --format json").input("10\n").prints(r#""line":1"#);
    let (refused, unanswered) = (start(), start());
    shop.0.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let err = refused.input("2\n3\n").prints("nothing after line 3").exits(1).1;
    assert_has(&err, &["lines 2 to 3: not dispatched", "OOM", "dispatched 1 task,"]);
    shop.0.freeze();
    assert_has(&unanswered.input("2\n").exits(1).1, &["line 2: may or may not"]);
}

#[test]
#[ignore = "slow"]
fn a_long_operation_shows_progress_on_standard_error() {
    let shop = Shop::new();
    let (out, err) = shop.run("dispatch mail").input("1\n2\n").prints("2 so far").exits(0);
    assert!(out.lines().count() == 2 && !err.contains('\r'), "{out:?} {err:?}");
}

#[test]
fn a_command_with_an_idempotency_key_can_be_repeated() {
    let shop = Shop::new();
    let single = "mail 1 --idempotency-key order-17 --expires-in 1h";
    let id = shop.dispatch(single);
    assert_eq!(shop.dispatch(single), id);
    assert_has(&shop.text(&format!("show {id}")), &["idempotency  order-17", "expires      "]);
    let lines = |input| shop.run("dispatch mail --idempotency-key import").input(input).exits(0).0;
    let first = lines("2\n3\n");
    assert!(lines("2\n3\n4\n").starts_with(&first));
    assert_eq!(column(&shop.json("list"), "payload"), json!([1, 2, 3, 4]));
    for arguments in
        ["--idempotency-key ''", "--idempotency-key a --idempotency-window 0s", "--idempotency-window 1h"]
    {
        shop.run(&format!("dispatch mail 1 {arguments}")).exits(2);
    }
}

#[test]
fn a_debounced_task_is_shown_with_its_key_and_its_times() {
    let (shop, hour) = (Shop::new(), Duration::from_secs(3600));
    let task = Task::<u32>::new("sync").coalesce_by(|it| format!("page-{it}")).debounce(hour, 2 * hour);
    let client = Client::builder(shop.0.url(), "shop").call_limit(CAP).connect().expect("valid options");
    let show = format!("show {}", task.dispatch(&client, &7).expect("an id"));
    assert_has(
        &shop.text(&show),
        &[r#"the latest task per key, after 1h of quiet or 2h at most ("page-7")"#],
    );
    let limit = &shop.json(&show)[0]["limit"];
    assert_eq!([&limit["debounce_ms"], &limit["debounce_max_ms"]], [3_600_000, 7_200_000]);
}

#[test]
fn a_task_goes_to_the_queue_that_its_workers_have_declared_unless_the_command_names_one() {
    let shop = Shop::new();
    let runner = shop
        .instance()
        .task(Task::new("mail").queue("urgent"), noting::<u32>().0)
        .start()
        .expect("it starts");
    let queue = |arguments: &str| shop.json(&format!("dispatch {arguments}")).remove(0)["queue"].clone();
    eventually(CAP, || (queue("mail 1") == "urgent").then_some(()).ok_or("the default queue"));
    assert_eq!([queue("mail 1 --queue queue"), queue("other 1")], ["queue"; 2]);

    // The declaration could change before the same key is sent again.
    let (_, refusal) = shop.run("dispatch mail 1 --idempotency-key k").exits(2);
    assert!(refusal.contains("--queue") && refusal.contains("urgent"), "{refusal}");
    assert_eq!(queue("mail 1 --idempotency-key k --queue urgent"), "urgent");

    // A later release has no such queue.
    runner.stop(CAP).expect("it stops");
    let _runner = TaskRunner::builder(shop.0.url(), "shop").call_limit(CAP).start().expect("it starts");
    eventually(CAP, || (queue("mail 1") == "queue").then_some(()).ok_or("the retired queue"));
}
