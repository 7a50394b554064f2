//! A task reaches an instance that can run it, whatever those do that cannot.

use std::thread;

use crossbeam_channel::{TryRecvError, bounded};
use taskrunner::runner::{Retry, Task};

use super::*;
use crate::connections::logins::set_user;
use crate::support::go::go_reclaims;

const HOUR: Duration = Duration::from_secs(3600);

/// Adds a task that instances have refused for so long that its next offer is a minute away.
fn add_often_refused(bench: &Bench, payload: &str) {
    let message = format!(r#"{{"task_name":"note","payload":{payload}}}"#);
    let first = format!("1-{} 0 ", bench.failing() + 1);
    let counts = r#"{"unreadable_ms":600000}"#;
    bench.server.command(&["XADD", STREAM, "*", "payload", &message, "counts", counts, "retry", &first]);
}

fn has_failing(bench: &Bench, count: i64) {
    wait_until(|| bench.failing() == count);
}

#[test]
fn a_new_instance_takes_the_refused_tasks_that_it_can_read_and_no_others() {
    let bench = Bench::new("refused");
    let old = bench.builder().task("note", noting::<String>().0).start().expect("it starts");
    for (count, payload) in (1..).zip(["1", "[]", "2"]) {
        add_often_refused(&bench, payload);
        has_failing(&bench, count);
    }
    let members = || bench.server.command(&["ZRANGE", &bench.retries(), "0", "-1", "WITHSCORES"]);
    let unreadable = members().list()[2..4].to_vec();

    let (note, noted) = noting::<u32>();
    let _new = bench.builder().workers(1).task("note", note).start().expect("it starts");
    let mut runs = [(); 2].map(|()| noted.recv_timeout(CAP).expect("it runs before its next offer"));
    runs.sort_unstable();
    assert_eq!(runs, [(1, 1), (2, 1)]);
    assert_eq!(members().list(), unreadable);
    assert_eq!(old.activity().failed, 0);
}

#[test]
fn a_runner_with_the_minimal_permissions_takes_a_refused_task_which_has_not_waited_for_its_pause() {
    let bench = Bench::new("minimal");
    let old = bench.builder().task("note", noting::<String>().0).start().expect("it starts");
    add_often_refused(&bench, "1");
    has_failing(&bench, 1);
    old.stop(CAP).expect("it stops");

    set_user(&bench.server, "app", &["~*", "&*", "+@all", "-zcard", "-zcount", "-xrevrange", "-zscan"]);
    let ((began, runs), url) = (unbounded(), bench.server.url().replace("redis://", "redis://app:app@"));
    let run = move |context: &Context, _: u32| {
        began.send(()).ok();
        context.sleep(HOUR)
    };
    let builder = TaskRunner::builder(url, bench.group.as_str()).queue(bench.queue()).call_limit(CAP);
    let _new = builder.interrupt_after(Duration::ZERO).task("note", run).start().expect("it starts");
    runs.recv_timeout(CAP).expect("it runs before its next offer");

    let entries = bench.server.command(&["XRANGE", STREAM, "-", "+"]);
    let counts: serde_json::Value =
        serde_json::from_str(entries.list()[0].list()[1].list()[3].text()).expect("JSON");
    assert!(counts["unreadable_ms"].as_u64().is_some_and(|ms| (600_000..660_000).contains(&ms)), "{counts}");
}

#[test]
fn an_instance_that_is_offered_nothing_still_finds_a_refused_task() {
    let bench = Bench::new("unasked");
    let (note, noted) = noting::<u32>();
    let _idle = bench.builder().task("note", note).start().expect("it starts");
    bench.blocked_fetcher();

    let store =
        "local fields = {'payload', ARGV[1], 'counts', '{\"unreadable_ms\":600000}', 'retry', '1-1 0 '}
        local member = cmsgpack.pack('1-1', fields, 'could not read the payload of a task')
        redis.call('ZADD', KEYS[1], redis.call('TIME')[1] * 1000 + 59000, member)";
    bench.server.command(&["EVAL", store, "1", &bench.retries(), r#"{"task_name":"note","payload":7}"#]);
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 1)));
}

#[test]
fn a_task_that_was_refused_and_then_postponed_waits_for_its_time() {
    let bench = Bench::new("postponed");
    let (ran, numbers) = unbounded();
    let run = move |_: &Context, number: u32| {
        ran.send(number).ok();
        let error = Retry::after(NO_RECLAIM - RECLAIM, "could not read the payload");
        Err(if number == 1 { Retry::postpone(NO_RECLAIM - RECLAIM) } else { error })
    };
    let _runner = bench.builder().task("note", run).start().expect("it starts");
    for number in [1, 2] {
        add_often_refused(&bench, &number.to_string());
        has_failing(&bench, number);
    }

    // Whoever finds this one has looked at the others.
    let old = bench.builder().task("other", noting::<String>().0).start().expect("it starts");
    let message = r#"{"task_name":"other","payload":3}"#;
    let counts = r#"{"unreadable_ms":600000}"#;
    bench.server.command(&["XADD", STREAM, "*", "payload", message, "counts", counts, "retry", "1-9 0 "]);
    has_failing(&bench, 3);
    old.stop(CAP).expect("it stops");
    let ((other, others), (note, noted)) = (noting::<u32>(), noting::<u32>());
    let _new = bench.builder().task("other", other).task("note", note).start().expect("it starts");
    assert_eq!(others.recv_timeout(CAP), Ok((3, 1)));
    assert_eq!((bench.failing(), numbers.len(), noted.len()), (2, 2, 0));
}

#[test]
fn an_offer_that_starts_nothing_uses_up_no_rate() {
    for producer in [Task::<u32>::new("note").rate_limit(1, HOUR), Task::new("note")] {
        let bench = Bench::new("no-rate");
        let old = Task::new("note").rate_limit(1, HOUR);
        let _old = bench.builder().task(old, noting::<String>().0).start().expect("it starts");
        producer.dispatch(&bench.client().connect().expect("valid options"), &7).expect("it is dispatched");
        bench.tells(ErrorKind::Payload, "waits up to an hour");

        let (note, noted) = noting::<u32>();
        let _new =
            bench.builder().task(Task::new("note").rate_limit(1, HOUR), note).start().expect("it starts");
        assert_eq!(noted.recv_timeout(CAP), Ok((7, 1)));
    }
}

#[test]
fn two_idle_instances_that_take_turns_do_not_keep_rate_limited_tasks_from_running() {
    let bench = Bench::new("turns");
    let second = Duration::from_secs(1);
    let old = Task::new("note").rate_limit(5, second);
    let _old = bench.builder().task(old, noting::<String>().0).start().expect("it starts");
    bench.blocked_fetcher();
    let (task, (note, noted)) = (Task::<u32>::new("note").rate_limit(5, second), noting::<u32>());
    let new = bench.builder().task(&task, note).start().expect("it starts");

    assert!(task.dispatch_many(new.client(), 0..30).iter().all(Result::is_ok));
    let mut numbers = [(); 30].map(|()| noted.recv_timeout(CAP).expect("it runs").0);
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..30));
}

/// The stand-in reclaims each time just as the entry becomes due, as Go does once its own reclaim has set the rhythm.
#[test]
fn a_task_that_go_keeps_reclaiming_and_cannot_run_reaches_an_idle_instance() {
    let (bench, delay) = (Bench::new("go-rhythm"), 3 * RECLAIM);
    bench.pour(1);
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    leave_all(&bench);
    let mut go = bench.server.admin();
    assert_eq!(go_reclaims(&mut go, STREAM, &bench.group, delay).len(), 1);

    let (note, noted) = noting::<u32>();
    let builder = bench.builder().queue(bench.queue().reclaim_delay(delay));
    let _runner = builder.task(Task::new("note").retries(100), note).start().expect("it starts");
    thread::scope(|scope| {
        let (_running, ended) = bounded::<()>(0);
        let group = &bench.group;
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                go_reclaims(&mut go, STREAM, group, delay);
                thread::sleep(Duration::from_millis(1));
            }
        });
        assert!(noted.recv_timeout(CAP).is_ok());
    });
}
