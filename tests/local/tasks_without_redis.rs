//! Unit tests of tasks as users write them, with a client and a context that need no server.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, UNIX_EPOCH};

use harness::{eventually, in_own_process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use taskrunner::runner::{
    Cancellation, Client, Context, Error, ErrorKind, Retry, Schedule, Task, TestClient,
};

const HOUR: Duration = Duration::from_secs(60 * 60);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Mail {
    to: String,
    text: String,
}

fn mail() -> Task<Mail> {
    Task::new("mail").retries(2)
}

fn mail_to(to: &str) -> Mail {
    Mail { to: to.to_owned(), text: "welcome".to_owned() }
}

fn sign_up(client: &Client, name: &str) -> Result<(), Error> {
    client.dispatch("count", &1)?;
    mail().dispatch_after(client, &mail_to(&format!("{name}, a day later")), 24 * HOUR)?;
    mail().dispatch(client, &mail_to(name))?;
    Ok(())
}

fn send(context: &Context, mail: &Mail) -> Result<(), Retry> {
    match mail.to.as_str() {
        "nobody" => Err(Retry::never("there is no nobody")),
        "slow" if context.attempt() < 3 => Err(Retry::after(HOUR, "the server is slow")),
        "down" => Err(Retry::after(HOUR, "the server is down")),
        _ => Ok(()),
    }
}

#[test]
fn a_postponed_task_uses_no_attempt_and_keeps_its_turn() {
    let (client, runs) = (TestClient::new(), RefCell::new(Vec::new()));
    let task = Task::new("hook").retries(0).concurrency_by(1, |number: &u8| (number / 10).to_string());
    assert!(task.dispatch_many(&client, [10, 11, 20]).iter().all(Result::is_ok));
    let run = |context: &Context, number| {
        runs.borrow_mut().push((number, context.attempt()));
        if runs.borrow().len() == 1 { Err(Retry::postpone(HOUR)) } else { Ok(()) }
    };
    assert_eq!([(); 2].map(|()| client.run(&task, run).expect("none fails")), [1, 2]);
    assert_eq!(runs.take(), [(10, 1), (20, 1), (10, 1), (11, 1)]);
}

#[test]
fn what_was_dispatched_is_seen_and_runs_when_the_test_says_so_in_the_order_in_which_it_is_due() {
    let client = TestClient::new();
    sign_up(&client, "ada").expect("it is dispatched");
    client.assert_dispatched(mail(), &mail_to("ada"));
    client.assert_dispatched("count", &1);
    client.dispatch("rate", &1.1_f32).expect("it is dispatched");
    client.assert_dispatched("rate", &1.1_f32);
    client.assert_dispatched_after(mail(), &mail_to("ada, a day later"), 24 * HOUR);
    assert_eq!(client.dispatched::<u32>("count"), [1]);
    let (later, at_once) = (mail_to("ada, a day later"), mail_to("ada"));
    assert_eq!(client.dispatched(mail()), [later.clone(), at_once.clone()]);

    let sent = RefCell::new(Vec::new());
    let note = |context: &Context, mail: Mail| {
        assert_eq!((context.task(), context.attempt(), context.is_leader()), ("mail", 1, false));
        if mail.to == "ada" {
            // It waits for the next call.
            sign_up(&client, "grace")?;
        }
        sent.borrow_mut().push(mail);
        Ok::<(), Error>(())
    };
    assert_eq!(client.run(mail(), note).expect("all succeed"), 2);
    assert_eq!(sent.take(), [at_once, later]);
    assert_eq!(client.run(mail(), note).expect("all succeed"), 2);
    assert_eq!(client.run(mail(), note).expect("nothing waits"), 0);
    assert_eq!(client.dispatched(mail()).len(), 4);
}

#[test]
fn a_failed_task_runs_again_at_the_next_call_until_it_is_given_up() {
    for (to, attempts) in [("ada", 1), ("slow", 3), ("down", 3), ("nobody", 1)] {
        let client = TestClient::new();
        let ids = [to, "grace"].map(|to| mail().dispatch(&client, &mail_to(to)).expect("it is dispatched"));
        let seen = RefCell::new(Vec::new());
        let note = |context: &Context, mail: Mail| {
            seen.borrow_mut().push((context.id().to_owned(), context.attempt()));
            send(context, &mail)
        };
        let errors: Vec<_> = (0..4).filter_map(|_| client.run(mail(), note).err()).collect();
        let expected = (1..=attempts).map(|attempt| (ids[0].clone(), attempt)).chain([(ids[1].clone(), 1)]);
        assert_eq!(seen.into_inner(), expected.collect::<Vec<_>>(), "{to}");
        assert!(errors.iter().all(|error| error.kind() == ErrorKind::Failed), "{errors:?}");
        let failures = match to {
            "ada" => 0,
            "slow" => 2,
            _ => attempts as usize,
        };
        assert_eq!(errors.len(), failures, "{errors:?}");
        if to == "down" {
            let expected = format!(
                "task \"mail\" ({} in queue \"queue\", attempt 2) failed: the server is down",
                ids[0]
            );
            assert_eq!(errors[1].to_string(), expected);
        }
    }
}

#[test]
fn a_task_that_was_cancelled_does_not_run_and_is_not_among_those_dispatched() {
    let client = TestClient::new();
    let delayed = mail().dispatch_after(&client, &mail_to("ada"), HOUR).expect("it is dispatched");
    let at_once = mail().dispatch(&client, &mail_to("grace")).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| client.cancel_delayed(&delayed).expect("an answer")), [true, false]);
    assert_eq!(client.cancel(&at_once).expect("an answer"), Cancellation::Removed);
    assert_eq!(client.cancel(&at_once).expect("an answer"), Cancellation::NotFound);
    assert_eq!(client.dispatched(mail()), []);
    assert_eq!(client.run(mail(), |context, mail| send(context, &mail)).expect("nothing waits"), 0);

    // One that runs is not tried again.
    mail().dispatch(&client, &mail_to("down")).expect("it is dispatched");
    let cancels = |context: &Context, mail: Mail| {
        assert_eq!(client.cancel(context.id()).expect("an answer"), Cancellation::Requested);
        send(context, &mail)
    };
    client.run(mail(), cancels).expect_err("it fails");
    assert_eq!(client.run(mail(), cancels).expect("nothing waits"), 0);
    assert_eq!(client.dispatched(mail()), []);
}

#[test]
fn a_unique_task_is_refused_until_the_other_one_has_ended() {
    let (client, report) = (TestClient::new(), Task::<u32>::new("report").unique_by(HOUR, u32::to_string));
    let dispatch = |number| report.dispatch(&client, &number).map_err(|error| error.kind());
    assert!(dispatch(1).is_ok() && dispatch(2).is_ok());
    assert_eq!(dispatch(1), Err(ErrorKind::Duplicate));
    let results = report.dispatch_many(&client, [2, 3]);
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true]);
    assert_eq!(client.run(&report, |_, _| Ok::<(), Error>(())).expect("all succeed"), 3);
    assert!(dispatch(1).is_ok());
}

#[test]
fn a_failed_assertion_says_what_was_dispatched() {
    let client = TestClient::new();
    let told = |assertion: &dyn Fn()| {
        let failed = catch_unwind(AssertUnwindSafe(assertion)).expect_err("it was not dispatched so");
        *failed.downcast::<String>().expect("a text")
    };
    let wanted = "this task was not dispatched:\n  \"mail\" {\"to\":\"ada\",\"text\":\"welcome\"}";
    let nothing = told(&|| client.assert_dispatched("mail", &mail_to("ada")));
    assert_eq!(nothing, format!("{wanted}\nno task was"));
    sign_up(&client, "grace").expect("it is dispatched");
    let others = "\nthese tasks were:\n  \"count\" 1\n  \"mail\" {\"to\":\"grace, a day later\",\"text\":\"welcome\"} after \
                  86400s\n  \"mail\" {\"to\":\"grace\",\"text\":\"welcome\"}";
    assert_eq!(told(&|| client.assert_dispatched("mail", &mail_to("ada"))), format!("{wanted}{others}"));
    // It was dispatched at once, and the other one after a day.
    told(&|| client.assert_dispatched_after(mail(), &mail_to("grace"), HOUR));
    told(&|| client.assert_dispatched_after(mail(), &mail_to("grace, a day later"), HOUR));
}

#[test]
fn stored_schedules_are_checked_and_recorded() {
    let client = TestClient::new();
    let report = Task::<u32>::new("report");
    let set = |name, zone| client.set_schedule(&report, &7, Schedule::cron("0 8 * * *", zone).name(name));
    for (name, zone) in [("ada", "UTC"), ("grace", "UTC"), ("grace", "Asia/Tokyo")] {
        set(name, zone).expect("it is recorded");
    }
    set("grace", "Mars").expect_err("there is no such zone");

    let found = client.schedule("grace").expect("an answer").expect("a schedule");
    assert_eq!((&*found.timing, &*found.payload, found.stored), ("0 8 * * * Asia/Tokyo", "7", true));
    assert_eq!(client.schedules_after("ada", 10).expect("a page").len(), 1);

    assert!(client.remove_schedule("grace").expect("an answer"));
    assert!(!client.remove_schedule("grace").expect("an answer"));
}

/// What a test would wrongly take for an answer of its server.
#[test]
fn calls_about_a_server_are_refused_with_the_reason() {
    let client = TestClient::new();
    let errors = [client.stats().err(), client.failing(1).err(), client.schedules().err()];
    for error in errors {
        let error = error.expect("there is no server").to_string();
        assert!(error.contains("a real Redis"), "{error}");
    }
}

#[test]
fn a_context_for_a_test_is_that_of_a_first_attempt_unless_it_says_otherwise() {
    let context = Context::for_test(mail());
    assert_eq!((context.task(), context.attempt(), context.due()), ("mail", 1, None));
    context.sleep(Duration::from_millis(1)).expect("it goes on");
    assert!(!context.is_cancelled() && context.deadline().is_none());

    let due = UNIX_EPOCH + 1000 * HOUR;
    let context = Context::for_test("mail").with_due(due).with_attempt(7);
    assert_eq!((context.attempt(), context.due()), (7, Some(due)));

    let context = Context::for_test("mail").with_cancellation();
    assert_eq!(context.sleep(HOUR).expect_err("it should end").kind(), ErrorKind::Cancelled);
    assert!(context.is_cancelled() && context.cancelled().recv().is_err());

    let context = Context::for_test(mail().timeout(Duration::from_millis(10)));
    assert_eq!(context.sleep(HOUR).expect_err("it should end").kind(), ErrorKind::Overrun);
}

#[test]
fn a_task_with_bad_options_is_refused_whenever_it_is_dispatched() {
    let client = TestClient::new();
    let (nameless, brief) =
        (Task::<u32>::new(""), Task::<u32>::new("brief").unique(Duration::from_millis(5)));
    for task in [nameless, brief] {
        let errors = [
            task.dispatch(&client, &1).err(),
            task.dispatch_after(&client, &1, HOUR).err(),
            task.dispatch_at(&client, &1, UNIX_EPOCH).err(),
            task.dispatch_many(&client, [1]).remove(0).err(),
        ];
        for error in errors {
            assert_eq!(error.expect("its options are bad").kind(), ErrorKind::Permanent);
        }
    }
    assert!(client.dispatched::<u32>("brief").is_empty());
}

#[test]
fn a_unique_lock_expires_unless_its_task_waits_for_a_retry() {
    let (client, second) = (TestClient::new(), Duration::from_secs(1));
    let [failing, waiting] = ["failing", "waiting"].map(|name| Task::<()>::new(name).unique(second));
    failing.dispatch(&client, &()).expect("it is the first");
    client.run(&failing, |_, ()| Err(Retry::after(HOUR, "later"))).expect_err("it fails");
    waiting.dispatch(&client, &()).expect("it is the first");
    eventually(20 * second, || waiting.dispatch(&client, &()));
    assert_eq!(failing.dispatch(&client, &()).expect_err("it is locked").kind(), ErrorKind::Duplicate);
}

#[test]
fn a_delayed_unique_task_is_dropped_if_its_lock_is_held_when_it_is_due() {
    let (client, task) = (TestClient::new(), Task::<u32>::new("report").unique(HOUR));
    task.dispatch(&client, &1).expect("it is the first");
    task.dispatch_at(&client, &2, UNIX_EPOCH).expect("it takes no lock yet");
    let only_first = |_: &Context, number| if number == 1 { Ok(()) } else { Err("the duplicate ran") };
    assert_eq!([(); 2].map(|()| client.run(&task, only_first).expect("it succeeds")), [1, 0]);
}

#[test]
fn an_assertion_compares_every_digit_and_ignores_the_order_of_keys() {
    let client = TestClient::new();
    client.dispatch("big", &[u128::MAX]).expect("it is dispatched");
    client.assert_dispatched("big", &[u128::MAX]);
    assert!(catch_unwind(AssertUnwindSafe(|| client.assert_dispatched("big", &[u128::MAX - 1]))).is_err());
    mail().dispatch(&client, &mail_to("ada")).expect("it is dispatched");
    client.assert_dispatched(mail(), &json!({"text": "welcome", "to": "ada"}));
}

/// Checks that every way to dispatch refuses the payload for this reason.
fn assert_refused(payload: &impl Serialize, reason: &str) {
    fn unique<P: Serialize>(client: &Client, payload: &P) -> Result<String, Error> {
        Task::<P>::new("task").unique(HOUR).dispatch(client, payload)
    }
    let client = TestClient::new();
    for error in [
        client.dispatch("task", payload).err(),
        client.dispatch_many("task", [payload]).remove(0).err(),
        client.dispatch_after("task", payload, HOUR).err(),
        unique(&client, payload).err(),
    ] {
        let error = error.expect("it is refused");
        assert!(error.kind() == ErrorKind::Payload && error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn a_payload_is_refused_from_the_depth_at_which_it_cannot_be_read() {
    let wrap =
        |inner, level| if level % 2 == 0 { json!([inner, "[{"]) } else { json!({"a": {}, "b": inner}) };
    let [deepest, too_deep] = [127, 128].map(|depth| (0..depth).fold(Value::Null, wrap));
    let client = TestClient::new();
    client.dispatch("task", &deepest).expect("it is dispatched");
    assert_eq!(client.dispatched::<Value>("task"), [deepest]);
    serde_json::from_str::<Value>(&too_deep.to_string()).expect_err("no worker could read it");
    assert_refused(&too_deep, "127 levels");
}

#[test]
#[cfg(target_os = "linux")]
fn a_payload_of_600_mb_is_refused_before_it_is_in_memory() {
    in_own_process(|| {
        let megabyte = serde_json::value::to_raw_value(&"x".repeat(1 << 20)).expect("JSON");
        assert_refused(&vec![&megabyte; 600], "67108864 bytes");
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        let peak_kb: u32 = peak.expect("the peak memory").parse().expect("a number");
        assert!(peak_kb < 300_000, "{peak_kb} kB");
    });
}

#[test]
fn queues_and_headers_reach_the_context_and_its_follow_ups() {
    let forward = |context: &Context, _: Mail| {
        let next = context.client().prepare("count").queue(context.queue());
        next.headers(context.headers()).send(&context.header("trace")).map(drop)
    };
    let client = TestClient::new();
    mail().prepare(&client).queue("urgent").header("trace", "now").send(&mail_to("ada")).expect("an id");
    mail()
        .queue("bulk")
        .prepare(&client)
        .delay(HOUR)
        .header("trace", "later")
        .send(&mail_to("ada"))
        .expect("an id");
    assert_eq!(client.run(mail(), forward).expect("both succeed"), 2);
    let context = Context::for_test(mail().queue("bulk")).with_client(&client).with_header("trace", "direct");
    forward(&context.with_header("user", "ada"), mail_to("ada")).expect("it succeeds");
    assert_eq!(client.dispatched_to::<String>("urgent", "count"), ["now"]);
    assert_eq!(client.dispatched_to::<String>("bulk", "count"), ["later", "direct"]);
    assert_eq!(
        json!(client.dispatched_headers("count")),
        json!([{"trace": "now"}, {"trace": "later"}, {"trace": "direct", "user": "ada"}])
    );
}

#[test]
fn locks_and_cancellation_apply_to_one_queue() {
    let (client, task) = (TestClient::new(), Task::<u32>::new("count").unique(HOUR));
    let bulk = client.for_queue("bulk").expect("a valid name");
    let id = task.dispatch(&bulk, &1).expect("the lock is free");
    task.dispatch(&client, &2).expect("this queue has its own lock");
    assert_eq!(task.dispatch(&bulk, &3).expect_err("it is locked").kind(), ErrorKind::Duplicate);
    let own = client.for_queue("queue").expect("a valid name");
    let outcomes = [&own, &bulk].map(|client| client.cancel(&id).expect("an outcome"));
    assert_eq!(outcomes, [Cancellation::NotFound, Cancellation::Removed]);
}

#[test]
fn middleware_sees_every_failure_and_on_dead_letter_only_the_last() {
    let (log, seen) = crossbeam_channel::unbounded();
    let log_dead = log.clone();
    let client = TestClient::new()
        .middleware(move |_, next| {
            next.run().inspect_err(|error| _ = log.send(format!("{error} {}", error.is::<std::io::Error>())))
        })
        .on_dead_letter(move |task| _ = log_dead.send(format!("dead after {}", task.attempts())));
    mail().dispatch(&client, &mail_to("ada")).expect("an id");
    for _ in 0..3 {
        client.run(mail(), |_, _| Err(std::io::Error::other("down"))).expect_err("it fails");
    }
    mail().dispatch(&client, &mail_to("grace")).expect("an id");
    let panics = || client.run(mail(), |_, _| -> Result<(), Error> { panic!("a bug") });
    assert!(catch_unwind(AssertUnwindSafe(panics)).is_err(), "a panic still fails the test");
    assert_eq!(
        Vec::from_iter(seen.try_iter()),
        ["down true", "down true", "down true", "dead after 3", "a bug false"]
    );
}

#[test]
fn a_schedule_without_a_name_never_replaces_another_task_or_payload() {
    let client = TestClient::new();
    let payload = |json: &str| serde_json::value::RawValue::from_string(json.to_owned()).expect("JSON");
    let set = |json, schedule| client.set_schedule("report", &payload(json), schedule);
    let stored = || client.schedule("report").expect("a reply").expect("it is stored");
    set(r#"{"a":1,"b":2}"#, Schedule::every(HOUR)).expect("it is the first");

    let error = set(r#"{"a":2}"#, Schedule::every(HOUR)).expect_err("it needs a name");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains("Schedule::name"), "{error}");
    assert_eq!(stored().payload, r#"{"a":1,"b":2}"#);

    set(r#"{"b":2,"a":1}"#, Schedule::every(2 * HOUR)).expect("only its timing differs");
    assert_eq!(stored().timing, "every 2h");
    set(r#"{"a":2}"#, Schedule::every(HOUR).name("report")).expect("it is named");
    assert_eq!(stored().payload, r#"{"a":2}"#);

    let another_task = Schedule::every(HOUR).name("report");
    client.set_schedule("backup", &payload(r#"{"a":2}"#), another_task).expect("it is named");
    set(r#"{"a":2}"#, Schedule::every(HOUR)).expect_err("it needs a name");
    assert_eq!(stored().task, "backup");
}
