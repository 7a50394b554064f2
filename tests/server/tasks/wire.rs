//! What is kept in Redis, as the Go version keeps it.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::electors::key_of;
use harness::go::GoInstance;
use harness::warnings::warnings;
use harness::{CAP, Reply, eventually, in_own_process};
use taskrunner::runner::{AnyTask, Client, Context, Task};

use super::{QueueFixture, STREAM, noting};

fn client(fixture: &QueueFixture, task: impl Into<AnyTask>) -> Client {
    let client = fixture.client().task(task);
    client.connect().expect("a good description")
}

fn flat(reply: &Reply) -> Vec<String> {
    reply.list().iter().map(|item| item.text().to_owned()).collect()
}

#[test]
fn a_message_is_the_one_field_of_an_entry_and_as_the_go_version_writes_it() {
    let fixture = QueueFixture::new("message");
    let client = client(&fixture, Task::<()>::new("hello").reservation_timeout(Duration::from_secs(5)));
    let id = client.dispatch("hello", &serde_json::json!({"n": 1})).expect("it is dispatched");
    let entries = fixture.server.command(&["XRANGE", STREAM, "-", "+"]);
    let entry = entries.list()[0].list();
    assert_eq!(entry[0].text(), id);
    let message = r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":5000000000,"task_name":"hello","payload":{"n":1}}"#;
    assert_eq!(flat(&entry[1]), ["payload", message]);
}

#[test]
fn a_unique_message_names_its_lock_as_the_go_version_does() {
    let fixture = QueueFixture::new("unique");
    let task = Task::new("mail").unique_by(Duration::from_millis(60_500), |to: &String| to.clone());
    client(&fixture, task).dispatch("mail", "a").expect("it is dispatched");
    let value = fixture.server.command(&["GET", "taskrunner:unique:mail:a"]).text().to_owned();
    let left = fixture.server.command(&["PTTL", "taskrunner:unique:mail:a"]).int();
    assert!((40_000..=60_500).contains(&left), "{left}");
    let entries = fixture.server.command(&["XRANGE", STREAM, "-", "+"]);
    let message = format!(
        r#"{{"unique":true,"unique_for":61,"unique_key":"mail:a","unique_lock_value":"{value}","reservation_timeout":0,"task_name":"mail","payload":"a"}}"#
    );
    assert_eq!(flat(&entries.list()[0].list()[1]), ["payload", &message]);
}

#[test]
fn a_delayed_task_is_an_entry_as_the_go_version_writes_it_with_its_time_rounded_up() {
    let fixture = QueueFixture::new("delayed");
    let client = client(&fixture, "hello");
    let key = format!("taskrunner:{}:delayed_tasks", fixture.group);
    let at = UNIX_EPOCH + Duration::from_micros(1_990_000_000_250_000);
    let one = client.dispatch_at("hello", &1_790_000_000_000_001_u64, at).expect("it is dispatched");
    let entries = flat(&fixture.server.command(&["ZRANGE", &key, "0", "-1", "WITHSCORES"]));
    let id = one.id();
    let member = format!(
        r#"{{"id":"{id}","task":"hello","time":1990000001,"queue":"tests:queue","payload":1790000000000001}}"#
    );
    assert_eq!(entries, [member.as_str(), "1990000000.25"]);
    assert_eq!((one.entry(), one.due()), (member.as_str(), at));
    assert_eq!((id.len(), id.matches('-').count(), &id[14..15]), (36, 4, "8"), "{id}");

    let (before, delay) = (SystemTime::now(), Duration::from_millis(1_234_567));
    let two = client.dispatch_after("hello", &[0_u8; 0], delay).expect("it is dispatched");
    let score =
        fixture.server.command(&["ZSCORE", &key, two.entry()]).text().parse::<f64>().expect("a score");
    let due = UNIX_EPOCH + Duration::from_micros((score * 1e6).round() as u64);
    assert_eq!(two.due(), due);
    // The server is on the same machine, so it has the same clock.
    assert!(due >= before + delay && due <= SystemTime::now() + delay, "{due:?}");
    assert!(
        two.entry().ends_with(&format!(r#""time":{:.0},"queue":"tests:queue","payload":[]}}"#, score.ceil())),
        "{}",
        two.entry()
    );

    assert!(client.cancel_delayed(&one).expect("an answer"));
    assert!(!client.cancel_delayed(&one).expect("an answer"));
    assert!(client.cancel_entry(two.entry()).expect("an answer"));
    assert_eq!(fixture.server.command(&["ZCARD", &key]).int(), 0);
}

#[test]
fn delays_beyond_all_bounds_are_refused_and_times_that_have_passed_are_now() {
    let fixture = QueueFixture::new("bounds");
    let client = client(&fixture, "hello");
    client.dispatch_after("hello", &1, Duration::MAX).expect_err("too long");
    client.dispatch_at("hello", &1, UNIX_EPOCH + Duration::from_secs(1 << 40)).expect_err("too late");
    let past =
        client.dispatch_at("hello", &1, UNIX_EPOCH - Duration::from_secs(9)).expect("it is dispatched");
    assert_eq!(past.due(), UNIX_EPOCH);
}

#[test]
fn consumers_instances_and_timings_are_where_the_go_version_looks_for_them() {
    let fixture = QueueFixture::new("records");
    let work = |_: &Context, (): ()| {
        std::thread::sleep(Duration::from_millis(20));
        Ok::<(), Infallible>(())
    };
    let group = &fixture.group;
    let runner = fixture.builder().host("web_1").task("slow", work).start().expect("it starts");
    for _ in 0..3 {
        runner.dispatch("slow", &()).expect("it is dispatched");
    }
    fixture.wait_until_empty();
    let consumers = fixture.server.command(&["XINFO", "CONSUMERS", STREAM, group]);
    let names: Vec<_> = consumers.list().iter().map(|consumer| consumer.list()[1].text()).collect();
    assert_eq!(names, [format!("{group}_web_1_1")]);

    let id = eventually(CAP, || match fixture.server.command(&["GET", "taskrunner:replication:web_1"]) {
        Reply::Text(id) => Ok(id),
        other => Err(other),
    });
    let left = fixture.server.command(&["PTTL", "taskrunner:replication:web_1"]).int();
    assert!((1..=15_000).contains(&left), "{left}");
    let record = fixture.server.command(&["HGET", &format!("taskrunner:{group}:instances"), &id]);
    let record: Vec<_> = record.text().splitn(3, ' ').map(str::to_owned).collect();
    assert_eq!(record[1..], ["10", "web_1\ttests:queue"]);

    let metrics = format!("taskrunner:{group}:metrics");
    let count = eventually(CAP, || match fixture.server.command(&["HGET", &metrics, "slow_count"]) {
        Reply::Text(count) if count == "3" => Ok(count),
        other => Err(other),
    });
    let sum: u64 = fixture.server.command(&["HGET", &metrics, "slow_sum"]).text().parse().expect("a number");
    assert!(sum >= 60, "{sum} ms of {count}");
}

#[test]
fn messages_as_the_go_version_writes_them_are_done() {
    let fixture = QueueFixture::new("go");
    let (note, noted) = noting::<serde_json::Value>();
    let _runner = fixture.builder().workers(1).task("hello", note).start().expect("it starts");
    fixture.add_entry(
        "payload",
        r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":0,"task_name":"hello","payload":{"html":"\u003cb\u003e","n":1790000000000001,"list":[],"none":null}}"#,
    );
    let expected =
        serde_json::json!({"html": "<b>", "n": 1_790_000_000_000_001_u64, "list": [], "none": null});
    assert_eq!(noted.recv_timeout(CAP), Ok((expected, 1)));
}

#[test]
fn that_a_go_instance_leads_is_logged_with_the_way_out() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("go-leader");
        let key = key_of(&fixture.group);
        let mut go = GoInstance::new(fixture.server.admin(), &key, "go-instance", CAP * 2);
        assert!(go.acquire());
        let runner = fixture.builder().start().expect("good options");
        eventually(CAP, || {
            let warnings = warnings.lock().expect("no panic");
            let is_told = |text: &String| text.contains("go-instance") && text.contains("restart it");
            warnings.iter().any(is_told).then_some(()).ok_or(warnings.clone())
        });
        runner.stop(CAP).expect("the server answers");
    });
}
