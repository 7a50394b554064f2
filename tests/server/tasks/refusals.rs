//! A task reaches an instance that can run it, whatever those do that cannot.

use std::thread;

use crossbeam_channel::{TryRecvError, bounded};
use harness::go::go_reclaims;
use taskrunner::runner::{Retry, Task};

use super::*;
use crate::connections::logins::set_user;

const HOUR: Duration = Duration::from_secs(3600);

/// Adds a task that instances have refused for so long that its next offer is a minute away.
fn add_often_refused(fixture: &QueueFixture, payload: &str) {
    let message = format!(r#"{{"task_name":"note","payload":{payload}}}"#);
    let first = format!("1-{} 0 ", fixture.retry_count() + 1);
    let counts = r#"{"unreadable_ms":600000}"#;
    fixture.server.command(&["XADD", STREAM, "*", "payload", &message, "counts", counts, "retry", &first]);
}

fn wait_for_retry_count(fixture: &QueueFixture, count: i64) {
    wait_until(|| fixture.retry_count() == count);
}

#[test]
fn a_new_instance_takes_the_refused_tasks_that_it_can_read_and_no_others() {
    let fixture = QueueFixture::new("refused");
    let old = fixture.builder().task("note", noting::<String>().0).start().expect("it starts");
    for (count, payload) in (1..).zip(["1", "[]", "2"]) {
        add_often_refused(&fixture, payload);
        wait_for_retry_count(&fixture, count);
    }
    let members = || fixture.server.command(&["ZRANGE", &fixture.retries_key(), "0", "-1", "WITHSCORES"]);
    let unreadable = members().list()[2..4].to_vec();

    let (note, noted) = noting::<u32>();
    let _new = fixture.builder().workers(1).task("note", note).start().expect("it starts");
    let mut runs = [(); 2].map(|()| noted.recv_timeout(CAP).expect("it runs before its next offer"));
    runs.sort_unstable();
    assert_eq!(runs, [(1, 1), (2, 1)]);
    assert_eq!(members().list(), unreadable);
    assert_eq!(old.activity().failed, 0);
}

#[test]
fn a_runner_with_the_minimal_permissions_takes_a_refused_task_which_has_not_waited_for_its_pause() {
    let fixture = QueueFixture::new("minimal");
    let old = fixture.builder().task("note", noting::<String>().0).start().expect("it starts");
    add_often_refused(&fixture, "1");
    wait_for_retry_count(&fixture, 1);
    old.stop(CAP).expect("it stops");

    set_user(&fixture.server, "app", &["~*", "&*", "+@all", "-zcard", "-zcount", "-xrevrange", "-zscan"]);
    let ((began, runs), url) = (unbounded(), fixture.server.url().replace("redis://", "redis://app:app@"));
    let run = move |context: &Context, _: u32| {
        began.send(()).ok();
        context.sleep(HOUR)
    };
    let builder = TaskRunner::builder(url, fixture.group.as_str()).queue(fixture.queue()).call_limit(CAP);
    let _new = builder.interrupt_after(Duration::ZERO).task("note", run).start().expect("it starts");
    runs.recv_timeout(CAP).expect("it runs before its next offer");

    let entries = fixture.server.command(&["XRANGE", STREAM, "-", "+"]);
    let counts: serde_json::Value =
        serde_json::from_str(entries.list()[0].list()[1].list()[3].text()).expect("JSON");
    assert!(counts["unreadable_ms"].as_u64().is_some_and(|ms| (600_000..660_000).contains(&ms)), "{counts}");
}

#[test]
fn an_instance_that_is_offered_nothing_still_finds_a_refused_task() {
    let fixture = QueueFixture::new("unasked");
    let (note, noted) = noting::<u32>();
    let _idle = fixture.builder().task("note", note).start().expect("it starts");
    fixture.wait_for_blocked_fetcher();

    let store =
        "local fields = {'payload', ARGV[1], 'counts', '{\"unreadable_ms\":600000}', 'retry', '1-1 0 '}
        local member = cmsgpack.pack('1-1', fields, 'could not read the payload of a task')
        redis.call('ZADD', KEYS[1], redis.call('TIME')[1] * 1000 + 59000, member)";
    fixture.server.command(&[
        "EVAL",
        store,
        "1",
        &fixture.retries_key(),
        r#"{"task_name":"note","payload":7}"#,
    ]);
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 1)));
}

#[test]
fn a_task_that_was_refused_and_then_postponed_waits_for_its_time() {
    let fixture = QueueFixture::new("postponed");
    let (ran, numbers) = unbounded();
    let run = move |_: &Context, number: u32| {
        ran.send(number).ok();
        let error = Retry::after(NO_RECLAIM - RECLAIM, "could not read the payload");
        Err(if number == 1 { Retry::postpone(NO_RECLAIM - RECLAIM) } else { error })
    };
    let _runner = fixture.builder().task("note", run).start().expect("it starts");
    for number in [1, 2] {
        add_often_refused(&fixture, &number.to_string());
        wait_for_retry_count(&fixture, number);
    }

    // Whoever finds this one has looked at the others.
    let old = fixture.builder().task("other", noting::<String>().0).start().expect("it starts");
    let message = r#"{"task_name":"other","payload":3}"#;
    let counts = r#"{"unreadable_ms":600000}"#;
    fixture.server.command(&["XADD", STREAM, "*", "payload", message, "counts", counts, "retry", "1-9 0 "]);
    wait_for_retry_count(&fixture, 3);
    old.stop(CAP).expect("it stops");
    let ((other, others), (note, noted)) = (noting::<u32>(), noting::<u32>());
    let _new = fixture.builder().task("other", other).task("note", note).start().expect("it starts");
    assert_eq!(others.recv_timeout(CAP), Ok((3, 1)));
    assert_eq!((fixture.retry_count(), numbers.len(), noted.len()), (2, 2, 0));
}

#[test]
fn an_offer_that_starts_nothing_uses_up_no_rate() {
    for producer in [Task::<u32>::new("note").rate_limit(1, HOUR), Task::new("note")] {
        let fixture = QueueFixture::new("no-rate");
        let old = Task::new("note").rate_limit(1, HOUR);
        let _old = fixture.builder().task(old, noting::<String>().0).start().expect("it starts");
        producer.dispatch(&fixture.client().connect().expect("valid options"), &7).expect("it is dispatched");
        fixture.wait_for_error(ErrorKind::Payload, "waits up to an hour");

        let (note, noted) = noting::<u32>();
        let _new =
            fixture.builder().task(Task::new("note").rate_limit(1, HOUR), note).start().expect("it starts");
        assert_eq!(noted.recv_timeout(CAP), Ok((7, 1)));
    }
}

#[test]
#[ignore = "slow"]
fn two_idle_instances_that_take_turns_do_not_keep_rate_limited_tasks_from_running() {
    let fixture = QueueFixture::new("turns");
    let second = Duration::from_secs(1);
    let old = Task::new("note").rate_limit(5, second);
    let _old = fixture.builder().task(old, noting::<String>().0).start().expect("it starts");
    fixture.wait_for_blocked_fetcher();
    let (task, (note, noted)) = (Task::<u32>::new("note").rate_limit(5, second), noting::<u32>());
    let new = fixture.builder().task(&task, note).start().expect("it starts");

    assert!(task.dispatch_many(new.client(), 0..30).iter().all(Result::is_ok));
    let mut numbers = [(); 30].map(|()| noted.recv_timeout(CAP).expect("it runs").0);
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..30));
}

/// The stand-in reclaims each time just as the entry becomes due, as Go does once its own reclaim has set the rhythm.
#[test]
fn a_task_that_go_keeps_reclaiming_and_cannot_run_reaches_an_idle_instance() {
    let (fixture, delay) = (QueueFixture::new("go-rhythm"), 3 * RECLAIM);
    fixture.fill(1);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    abandon_all_entries(&fixture);
    let mut go = fixture.server.admin();
    assert_eq!(go_reclaims(&mut go, STREAM, &fixture.group, delay).len(), 1);

    let (note, noted) = noting::<u32>();
    let builder = fixture.builder().queue(fixture.queue().reclaim_delay(delay));
    let _runner = builder.task(Task::new("note").retries(100), note).start().expect("it starts");
    thread::scope(|scope| {
        let (_running, ended) = bounded::<()>(0);
        let group = &fixture.group;
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                go_reclaims(&mut go, STREAM, group, delay);
                thread::sleep(Duration::from_millis(1));
            }
        });
        assert!(noted.recv_timeout(CAP).is_ok());
    });
}
