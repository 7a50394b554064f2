//! An instance that cannot read a payload changes nothing about its task. `endings::unreadable` tries every feature.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use serde::de::{self, Deserialize, DeserializeOwned, Deserializer};
use serde_json::{Value, json};
use taskrunner::runner::{Retry, Task};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_delayed_task_whose_key_the_leader_cannot_read_is_still_unique() {
    let fixture = QueueFixture::new("late-lock");
    let outdated = Task::new("note").unique_by(HOUR, u32::to_string);
    let old = fixture.builder().task(outdated, noting::<u32>().0).start().expect("it starts");
    old.elector().wait_for_leadership(CAP).expect("it leads");

    let task = Task::new("note").unique_by(HOUR, |text: &String| text[..1].to_owned());
    let (began, runs) = unbounded();
    let hold = move |context: &Context, text: String| {
        began.send((text.len(), context.attempt())).ok();
        context.sleep(HOUR)
    };
    let new = fixture.builder().interrupt_after(Duration::ZERO).task(&task, hold).start().expect("it starts");

    // The server copies a large message for a retry, but not this one, which has to change.
    let first = task.prepare(new.client()).delay(Duration::ZERO).send(&"a".repeat(100_000));
    let first = first.expect("it is dispatched");
    assert_eq!(runs.recv_timeout(CAP), Ok((100_000, 1)));
    assert_eq!(task.dispatch(new.client(), "a").map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
    let late = task.dispatch_after(new.client(), "a", Duration::ZERO).expect("it is dispatched");
    fixture.wait_for_error(ErrorKind::Duplicate, late.id());

    task.cancel(new.client(), first.id()).expect("the server answers");
    fixture.wait_until_empty();
    wait_until(|| fixture.server.command(&["KEYS", "taskrunner:unique:*"]).list().is_empty());
    assert_eq!((runs.len(), fixture.dead_letters()), (0, vec![]));
}

#[test]
fn a_delayed_task_that_the_leader_does_not_know_is_still_unique() {
    let fixture = QueueFixture::new("unknown-lock");
    let old = fixture.builder().task("other", noting::<u32>().0).start().expect("it starts");
    old.elector().wait_for_leadership(CAP).expect("it leads");

    let task = Task::new("note").unique_by(HOUR, u32::to_string);
    let (began, runs) = unbounded();
    let hold = move |context: &Context, number: u32| {
        began.send(number).ok();
        context.sleep(HOUR)
    };
    let builder = fixture.builder().workers(4).interrupt_after(Duration::ZERO);
    let new = builder.task(&task, hold).start().expect("it starts");

    let first = task.dispatch_after(new.client(), &1, Duration::ZERO).expect("it is dispatched");
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    assert_eq!(task.dispatch(new.client(), &1).map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
    let late = task.dispatch_after(new.client(), &1, Duration::ZERO).expect("it is dispatched");
    fixture.wait_for_error(ErrorKind::Duplicate, late.id());

    task.cancel(new.client(), first.id()).expect("the server answers");
    fixture.wait_until_empty();
    wait_until(|| fixture.server.command(&["KEYS", "taskrunner:unique:*"]).list().is_empty());
    assert_eq!((runs.len(), fixture.dead_letters()), (0, vec![]));
}

#[test]
fn a_run_that_postpones_itself_restarts_the_wait_for_an_instance_that_can_read_it() {
    let fixture = QueueFixture::new("hour-restarts");
    let (message, counts) = (r#"{"task_name":"note","payload":1}"#, r#"{"unreadable_ms":3600000}"#);
    fixture.server.command(&["XADD", STREAM, "*", "payload", message, "counts", counts, "retry", "1-0 0 "]);
    let postpone = |_: &Context, _: u32| Err(Retry::postpone(HOUR));
    let new = fixture.builder().task("note", postpone).start().expect("it starts");
    wait_until(|| fixture.retry_count() == 1);
    new.stop(CAP).expect("it stops");

    let old = fixture.builder().task("note", noting::<String>().0).start().expect("it starts");
    old.client().retry_now(None).expect("the server answers");
    fixture.wait_for_error(ErrorKind::Payload, "waits up to an hour");
    assert!(fixture.dead_letters().is_empty());
}

#[test]
fn an_idle_instance_does_not_keep_downloading_a_task_that_it_cannot_read() {
    const SIZE: usize = 200_000;
    let fixture = QueueFixture::new("downloads");
    store_refused(&fixture, &"a".repeat(SIZE));
    let sent = || {
        let info = fixture.server.command(&["INFO", "stats"]);
        let bytes = info.text().lines().find_map(|line| line.strip_prefix("total_net_output_bytes:"));
        bytes.expect("a counter").parse::<usize>().expect("a number")
    };

    let commands = fixture.server.monitor(CAP);
    let _idle = fixture.reclaiming_builder().task("note", noting::<u32>().0).start().expect("it starts");
    let search = format!(r#""ZRANGE" "{}" "0" "0" "WITHSCORES""#, fixture.retries_key());
    commands.filter(|command| command.contains(&search)).nth(6);
    // One download has the message twice, and the monitor gets some bytes too.
    let sent = sent();
    assert!((2 * SIZE..6 * SIZE).contains(&sent), "{sent}");
}

#[test]
fn a_payload_that_becomes_readable_does_not_wait_for_the_next_offer() {
    static IS_LOADED: AtomicBool = AtomicBool::new(false);
    struct Late;
    impl<'de> Deserialize<'de> for Late {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            <String as Deserialize>::deserialize(deserializer)?;
            if IS_LOADED.swap(true, Ordering::Relaxed) { Ok(Self) } else { Err(de::Error::custom("not yet")) }
        }
    }

    let fixture = QueueFixture::new("readable-later");
    store_refused(&fixture, "a");
    let (ran, runs) = unbounded();
    let note = move |_: &Context, _: Late| ran.send(());
    let _idle = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    assert_eq!(runs.recv_timeout(CAP), Ok(()));
}

#[test]
fn a_lock_value_from_another_producer_does_not_make_a_task_a_duplicate() {
    let fixture = QueueFixture::new("foreign-value");
    let task = Task::new("note").unique_by(HOUR, u32::to_string);
    let (began, runs) = unbounded();
    let hold = move |context: &Context, number: u32| {
        began.send(number).ok();
        context.sleep(HOUR)
    };
    let builder = fixture.builder().workers(2).interrupt_after(Duration::ZERO);
    let runner = builder.task(task, hold).start().expect("it starts");

    for value in ["a", "b"] {
        let message =
            format!(r#"{{"unique":false,"unique_lock_value":"{value}","task_name":"note","payload":1}}"#);
        fixture.server.command(&["XADD", STREAM, "*", "payload", &message]);
    }
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    wait_until(|| runner.stats().is_ok_and(|stats| stats.failing == 1));
    assert!(runs.is_empty() && fixture.errors(ErrorKind::Duplicate).is_empty());
}

#[test]
fn a_refused_task_does_not_run_after_a_later_one_with_its_coalescing_key() {
    let fixture = QueueFixture::new("refused-stale");
    let (note, old_runs) = noting::<u32>();
    let old = fixture.builder().task(coalescing::<u32>(), note).start().expect("it starts");
    let client = fixture.client().connect().expect("it connects");
    coalescing::<String>().dispatch_after(&client, "delayed", Duration::ZERO).expect("it is dispatched");
    Task::<String>::new("note").dispatch(&client, "by name").expect("it is dispatched");
    wait_until(|| fixture.retry_count() == 2);

    coalescing::<u32>().dispatch(&client, &1).expect("it is dispatched");
    assert_eq!(old_runs.recv_timeout(CAP), Ok((1, 1)));
    // The key's timer must not forget that run either.
    let timers = "local key = redis.call('KEYS', '*limit-timers*')[1]
        return key and redis.call('ZRANGE', key, 0, -1, 'WITHSCORES') or {}";
    let timer = || fixture.server.command(&["EVAL", timers, "0"]);
    wait_until(|| fixture.remaining() == Remaining::NONE);
    let first = timer();
    wait_until(|| first.list().is_empty() || timer() != first);
    old.stop(CAP).expect("it stops");

    let (note, runs) = noting::<Value>();
    let _new = fixture.builder().task(coalescing::<Value>(), note).start().expect("it starts");
    fixture.wait_until_empty();
    wait_until(|| fixture.server.command(&["KEYS", "*:limit*"]).list().is_empty());
    assert_eq!(Vec::from_iter(runs.try_iter()), []);
}

#[test]
fn a_refused_task_does_not_give_way_to_an_earlier_one_with_its_coalescing_key() {
    for is_refused in [false, true] {
        let fixture = QueueFixture::new("refused-newest");
        let client = fixture.client().connect().expect("it connects");
        let task = coalescing::<String>().debounce(HOUR, HOUR);
        task.dispatch(&client, "earlier").expect("it is dispatched");
        // Its id has only its due time, which is before the other task's dispatch.
        let by_name = Task::<String>::new("note");
        by_name.dispatch_at(&client, "latest", SystemTime::now() - HOUR).expect("it is dispatched");
        if is_refused {
            let outdated = coalescing::<u32>().debounce(HOUR, HOUR);
            let old = fixture.builder().task(outdated, noting::<u32>().0).start().expect("it starts");
            wait_until(|| fixture.retry_count() == 1);
            old.stop(CAP).expect("it stops");
        }

        let _new = fixture.builder().task(task, noting::<String>().0).start().expect("it starts");
        wait_until(|| client.stats().is_ok_and(|stats| stats.delayed == 0));
        fixture.wait_until_empty();
        assert_eq!(held_back(&client), [json!("latest")], "refused: {is_refused}");
    }
}

#[test]
fn a_refused_task_goes_ahead_of_the_later_ones_that_still_wait_for_its_key() {
    fn ordered<P: DeserializeOwned + 'static>() -> Task<P> {
        Task::new("note").concurrency_by(1, |_| "key".to_owned())
    }
    let fixture = QueueFixture::new("refused-order");
    let keep_key = |_: &Context, _: u32| Err(Retry::postpone(HOUR));
    let old = fixture.builder().task(ordered::<u32>(), keep_key).start().expect("it starts");
    let client = fixture.client().connect().expect("it connects");
    ordered::<u32>().dispatch(&client, &1).expect("it is dispatched");
    Task::<String>::new("note").dispatch(&client, "two").expect("it is dispatched");
    ordered::<u32>().dispatch(&client, &3).expect("it is dispatched");
    wait_until(|| fixture.retry_count() == 2);
    old.stop(CAP).expect("it stops");

    let _new = fixture.builder().task(ordered::<Value>(), noting::<Value>().0).start().expect("it starts");
    wait_until(|| held_back(&client).len() == 2);
    assert_eq!(held_back(&client), [json!("two"), json!(3)]);
}

#[test]
fn a_refused_task_keeps_a_bounded_number_of_coalescing_keys() {
    let fixture = QueueFixture::new("refused-bound");
    let task = Task::new("note").coalesce_by(u32::to_string);
    let (note, runs) = noting::<u32>();
    let old = fixture.builder().task(&task, note).start().expect("it starts");
    Task::<String>::new("note").dispatch(old.client(), "unreadable").expect("it is dispatched");
    wait_until(|| fixture.retry_count() == 1);

    for sent in task.dispatch_many(old.client(), 0..1200_u32) {
        sent.expect("it is dispatched");
        runs.recv_timeout(CAP).expect("it runs");
    }
    let lanes = format!("{STREAM}:limit-lanes:{}", fixture.group);
    eventually(CAP, || match fixture.server.command(&["HLEN", &lanes]).int() {
        100..=1000 => Ok(()),
        count => Err(count),
    });
}

/// A task whose payloads all have the same key.
fn coalescing<P: DeserializeOwned + 'static>() -> Task<P> {
    Task::new("note").coalesce_by(|_| "key".to_owned())
}

/// The payloads that wait for their key, in order.
fn held_back(client: &Client) -> Vec<Value> {
    let page = client.inspector().list(STREAM, &TaskQuery::new(TaskState::Limited));
    let payloads = page.expect("the server answers").tasks.into_iter().filter_map(|task| task.payload);
    payloads.map(|payload| serde_json::from_str(&payload).expect("JSON")).collect()
}

/// Stores a refused task whose next offer is almost a minute away.
fn store_refused(fixture: &QueueFixture, text: &str) {
    let store = r#"local fields = {'payload', ARGV[1], 'counts', '{"unreadable_ms":600000}', 'retry', '1-1 0 '}
        local member = cmsgpack.pack('1-1', fields, 'could not read the payload of a task')
        redis.call('ZADD', KEYS[1], redis.call('TIME')[1] * 1000 + 59000, member)"#;
    let message = format!(r#"{{"task_name":"note","payload":"{text}"}}"#);
    fixture.server.command(&["EVAL", store, "1", &fixture.retries_key(), &message]);
}
