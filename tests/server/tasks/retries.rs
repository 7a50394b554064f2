//! Failed tasks that are tried again: when, how often, and by whom.

use std::collections::HashSet;
use std::error::Error;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, unbounded};
use harness::electors::{key_of, side_by_side};
use harness::go::{GoInstance, go_reclaims};
use harness::warnings::warnings;
use harness::{CAP, Reply, eventually, in_own_process, wait_until};
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::{Builder, Client, Context, ErrorKind, Retry, Task};

use super::{DEAD, NO_RECLAIM, QueueFixture, Remaining, STREAM, field, noting};

const MS: fn(u64) -> Duration = Duration::from_millis;
const MINUTE: Duration = Duration::from_secs(60);
/// The lock of the unique task `one`.
const LOCK: &str = "taskrunner:unique:one";

/// A run of a task: its id, its attempt, and when it began.
type Run = (String, u32, Instant);
type BoxedError = Box<dyn Error + Send + Sync>;

/// A task that fails with this error, and tells each run.
fn failing<E: Into<BoxedError>>(
    error: impl Fn(u32) -> E + Send + Sync + 'static,
) -> (impl Fn(&Context, ()) -> Result<(), E> + Send + Sync + 'static, Receiver<Run>) {
    let (run, runs) = unbounded();
    let work = move |context: &Context, (): ()| {
        run.send((context.id().to_owned(), context.attempt(), Instant::now())).ok();
        Err(error(context.attempt()))
    };
    (work, runs)
}

fn no_luck(_: u32) -> io::Error {
    io::Error::other("no luck")
}

/// A task that tells its id, and fails on request.
fn failing_when_told()
-> (impl Fn(&Context, ()) -> io::Result<()> + Send + Sync + 'static, Receiver<String>, Sender<()>) {
    let (begun, of_begun) = unbounded();
    let (go, of_go) = bounded(0);
    let work = move |context: &Context, (): ()| {
        begun.send(context.id().to_owned()).ok();
        of_go.recv_timeout(CAP).ok();
        Err(io::Error::other("no luck"))
    };
    (work, of_begun, go)
}

#[test]
fn a_failed_task_is_tried_again_when_its_backoff_says_under_the_same_id_and_then_given_up() {
    let fixture = QueueFixture::new("backoff");
    let (work, runs) = failing(no_luck);
    let (given_up, of_given_up) = unbounded();
    let runner = fixture
        .builder()
        .task(Task::new("fails").retries(3).backoff(|attempt| MS(100) * attempt), work)
        .on_failed_task(move |failed| {
            let (id, name) = (failed.id().to_owned(), failed.name().map(str::to_owned));
            given_up.send((id, name, failed.attempts(), failed.error().to_string())).ok();
            Ok::<(), io::Error>(())
        })
        .start()
        .expect("it starts");
    let first_id = runner.dispatch("fails", &()).expect("it is dispatched");
    let runs = [(); 4].map(|()| runs.recv_timeout(CAP).expect("it is tried"));
    let expected = [1, 2, 3, 4].map(|attempt| (first_id.as_str(), attempt));
    assert_eq!(runs.each_ref().map(|(id, attempt, _)| (id.as_str(), *attempt)), expected);
    for (attempt, pair) in (1..).zip(runs.windows(2)) {
        assert!(pair[1].2 - pair[0].2 >= MS(100) * attempt, "{runs:?}");
    }
    let (id, name, attempts, error) = of_given_up.recv_timeout(CAP).expect("it is given up");
    assert_eq!((id, name.as_deref(), attempts), (first_id, Some("fails"), 4));
    assert!(error.contains("attempt 4") && error.contains("no luck"), "{error}");
    fixture.wait_until_empty();
    assert!(fixture.dead_letters().is_empty());
    // After the stop everything has been reported.
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.errors(ErrorKind::Failed).len(), 4);
}

#[test]
fn an_error_says_when_a_task_is_tried_again_or_that_it_never_is() {
    let fixture = QueueFixture::new("says");
    let (work, runs) = failing(|attempt| match attempt {
        1 => Retry::after(MS(50), "soon"),
        _ => Retry::never(io::Error::other("bad address")),
    });
    let task = Task::new("fails").backoff(|_| MINUTE);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    let id = runner.dispatch("fails", &()).expect("it is dispatched");
    for attempt in 1..=2 {
        assert_eq!(runs.recv_timeout(CAP).expect("it is tried").1, attempt);
    }
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    assert!(field(&dead[0], "error").contains("bad address"), "{dead:?}");
    assert_eq!((field(&dead[0], "id"), field(&dead[0], "attempts")), (id.as_str(), "2"));
    let names: Vec<_> = dead[0].iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["payload", "id", "attempts", "group", "error"]);
    assert!(runs.try_recv().is_err());
}

/// The server copies such an entry, with all its fields, instead of getting it once more.
#[test]
fn a_large_task_and_one_with_other_fields_are_tried_again_as_they_were() {
    let fixture = QueueFixture::new("large-retry");
    let (run, runs) = unbounded();
    let work = move |context: &Context, text: String| {
        run.send((text.len(), context.attempt())).ok();
        Err(io::Error::other("no luck"))
    };
    let task = Task::new("fails").retries(2).backoff(|_| MS(50));
    let _runner = fixture.builder().task(task, work).start().expect("it starts");
    for length in [10, 1_000_000] {
        let message = format!(r#"{{"task_name":"fails","payload":"{}"}}"#, "x".repeat(length));
        fixture.server.command(&["XADD", STREAM, "*", "payload", &message, "trace", "17"]);
        let runs = [(); 3].map(|()| runs.recv_timeout(CAP).expect("it is tried"));
        assert_eq!(runs, [1, 2, 3].map(|attempt| (length, attempt)));
        fixture.wait_until_empty();
        let dead = fixture.dead_letters().pop().expect("it is given up");
        let names: Vec<_> = dead.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["payload", "trace", "id", "attempts", "group", "error"]);
        assert_eq!((field(&dead, "payload"), field(&dead, "trace")), (message.as_str(), "17"));
    }
}

#[test]
fn the_log_says_which_task_failed_why_and_when_it_is_tried_again() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("logged");
        let tasks = ["one", "two"].map(|name| (name, Task::new(name).backoff(|_| MINUTE)));
        let add =
            |builder: Builder, (_, task): &(&str, Task<()>)| builder.task(task.clone(), failing(no_luck).0);
        let runner = tasks.iter().fold(fixture.builder(), add).start().expect("it starts");
        // Each task at once, whatever else fails.
        for (name, _) in tasks {
            let id = runner.dispatch(name, &()).expect("it is dispatched");
            let expected = format!(
                "task {name:?} ({id} in queue \"tests:queue\", attempt 1) failed, and is tried again in 60s: no luck"
            );
            eventually(CAP, || {
                let warnings = warnings.lock().expect("no panic");
                warnings.contains(&expected).then_some(()).ok_or(warnings.clone())
            });
        }
    });
}

#[test]
fn the_error_of_a_task_that_dies_is_logged_once_with_the_way_back() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("dies");
        let task = Task::new("fails").retries(0);
        let runner = fixture.builder().task(task, failing(no_luck).0).start().expect("it starts");
        runner.dispatch("fails", &()).expect("it is dispatched");
        fixture.wait_until_empty();
        runner.stop(CAP).expect("it stops");
        let warnings = warnings.lock().expect("no panic");
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("no luck") && warning.contains("queue dead requeue"), "{warning}");
        // The callback for errors gets both.
        assert_eq!((fixture.errors(ErrorKind::Failed).len(), fixture.errors(ErrorKind::Lost).len()), (1, 1));
    });
}

#[test]
fn a_task_that_waits_for_a_retry_is_counted_and_outlives_the_instance_that_has_run_it() {
    let fixture = QueueFixture::new("outlives");
    let (work, runs) = failing(no_luck);
    let task = || Task::new("fails").backoff(|_| MINUTE);
    let first = fixture.builder().task(task(), work).start().expect("it starts");
    first.dispatch("fails", &()).expect("it is dispatched");
    assert_eq!(runs.recv_timeout(CAP).expect("it is tried").1, 1);
    eventually(CAP, || match first.stats().expect("it is answered") {
        found if (found.failing, found.length, found.pending) == (1, 0, 0) => Ok(()),
        found => Err(format!("{found:?}")),
    });
    first.stop(CAP).expect("it stops");
    // All of them are due now.
    fixture.server.command(&[
        "ZUNIONSTORE",
        &fixture.retries_key(),
        "1",
        &fixture.retries_key(),
        "WEIGHTS",
        "0",
    ]);
    let (note, noted) = noting::<()>();
    let second = fixture.builder().task(task(), note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok(((), 2)));
    second.stop(CAP).expect("it stops");
    assert_eq!((fixture.remaining(), fixture.retry_count()), (Remaining::NONE, 0));
}

#[test]
fn under_a_go_leader_a_failed_task_stays_pending_for_whoever_takes_it_over() {
    let fixture = QueueFixture::new("go-leads");
    let mut go = GoInstance::new(fixture.server.admin(), &key_of(&fixture.group), "go-instance", CAP * 2);
    assert!(go.acquire());
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").retries(2).backoff(|_| MINUTE);
    let runner = fixture.reclaiming_builder().task(task, work).start().expect("it starts");
    eventually(CAP, || runner.elector().status().leader.ok_or("it has not seen the leader"));
    // Whatever is in place of the failed tasks, this goes on.
    fixture.server.command(&["SET", &fixture.retries_key(), "text"]);
    let id = runner.dispatch("fails", &()).expect("it is dispatched");
    for attempt in 1..=3 {
        assert_eq!(runs.recv_timeout(CAP).expect("it is tried").1, attempt);
    }
    assert!(
        fixture.errors(ErrorKind::Permanent).iter().all(|reported| reported.contains("move failed tasks"))
    );
    fixture.server.command(&["DEL", &fixture.retries_key()]);
    fixture.wait_until_empty();
    assert_eq!(
        (field(&fixture.dead_letters()[0], "id"), field(&fixture.dead_letters()[0], "attempts")),
        (id.as_str(), "3")
    );
}

#[test]
fn a_task_that_waits_for_a_retry_when_a_go_instance_becomes_the_leader_is_tried_again_all_the_same() {
    let fixture = QueueFixture::new("go-wins");
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").backoff(|attempt| if attempt == 1 { MS(1000) } else { MINUTE });
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    eventually(CAP, || runner.is_leader().then_some(()).ok_or("it does not lead"));
    runner.dispatch("fails", &()).expect("it is dispatched");
    eventually(CAP, || (fixture.retry_count() == 1).then_some(()).ok_or("it has not failed"));
    fixture.server.command(&["SET", &key_of(&fixture.group), "go-instance", "PX", "60000"]);
    let runs = [(); 2].map(|()| runs.recv_timeout(CAP).expect("it is tried"));
    assert!(runs[1].2 - runs[0].2 >= MS(1000), "{runs:?}");
}

/// A Go leader does not know them.
#[test]
fn under_a_leader_that_does_not_move_failed_tasks_the_others_do() {
    let fixture = QueueFixture::new("old-leader");
    let store = RedisStore::open(&fixture.server.url()).expect("a good URL");
    let leader = Elector::builder(store, fixture.group.as_str()).start().expect("good options");
    leader.wait_for_leadership(CAP).expect("nobody else is there");
    harness::electors::pose_as_runner(&fixture.server, &leader);
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").backoff(|_| MS(50));
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    eventually(CAP, || runner.elector().status().leader.ok_or("it has not seen the leader"));
    runner.dispatch("fails", &()).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP).expect("it is tried").1), [1, 2]);
    assert!(leader.is_leader());
}

/// Long enough for heartbeats to come in time on a busy machine.
const GO_RECLAIM: Duration = Duration::from_secs(1);

/// A worker of the Go implementation, until `end` disconnects: it does new tasks and those that others have left, and
/// deletes them. Returns how many it has done, and how many of them had failed before.
fn go_worker(fixture: &QueueFixture, end: &Receiver<()>, done: &Sender<u32>) -> (u32, u32) {
    let (mut go, mut counts) = (fixture.server.admin(), (0, 0));
    let read = ["XREADGROUP", "GROUP", &fixture.group, "go_host_1", "COUNT", "1", "STREAMS", STREAM, ">"];
    while end.try_recv() == Err(TryRecvError::Empty) {
        let ids: Vec<_> = match go.command(&read) {
            Reply::List(streams) => vec![streams[0].list()[1].list()[0].list()[0].text().to_owned()],
            _ => go_reclaims(&mut go, STREAM, &fixture.group, GO_RECLAIM)
                .into_iter()
                .map(|(id, _)| id)
                .collect(),
        };
        for id in ids {
            let entries = go.command(&["XRANGE", STREAM, &id, &id]);
            // Whoever had it before may have done it after all.
            let Some(entry) = entries.list().first() else { continue };
            let fields: Vec<_> = entry.list()[1].list().iter().map(Reply::text).collect();
            // It looks at this field only.
            assert_eq!(fields[0], "payload");
            let message: serde_json::Value = serde_json::from_str(fields[1]).expect("a message");
            done.send(message["payload"].as_u64().expect("a number") as u32).ok();
            counts = (counts.0 + 1, counts.1 + u32::from(fields.len() > 2));
            go.command(&["XACK", STREAM, &fixture.group, &id]);
            go.command(&["XDEL", STREAM, &id]);
        }
        thread::sleep(MS(1));
    }
    counts
}

/// Go workers fetch the only entry and reclaim it until it has had its tries. Each run fails, which leaves the entry
/// pending, as does an error of their `FailedTaskHandler`. Returns the number of runs.
fn go_fails(fixture: &QueueFixture, max_retry: u32) -> u32 {
    let mut go = fixture.server.admin();
    let read = ["XREADGROUP", "GROUP", &fixture.group, "go_host_1", "COUNT", "1", "STREAMS", STREAM, ">"];
    let id = go.command(&read).list()[0].list()[1].list()[0].list()[0].text().to_owned();
    let idle = NO_RECLAIM.as_millis().to_string();
    let let_time_pass = ["XCLAIM", STREAM, &fixture.group, "go_host_1", "0", &id, "IDLE", &idle, "JUSTID"];

    go.command(&let_time_pass);
    let mut runs = 1;
    // Go judges by the entry's deliveries alone.
    while runs <= max_retry {
        assert_eq!(go_reclaims(&mut go, STREAM, &fixture.group, NO_RECLAIM), [(id.clone(), runs.into())]);
        go.command(&let_time_pass);
        runs += 1;
    }
    runs
}

#[test]
fn beside_go_workers_that_always_come_first_a_failing_task_runs_no_more_often_than_documented() {
    const CALLBACK_TRIES: u32 = 5;
    let bound = "(`retries` + 1) × (`retries` + 1 + `failed_task_tries`)";
    assert!(include_str!("../../../src/guide/from_go.md").contains(bound));

    // With one retry, the task reaches the bound.
    side_by_side([(1, 14), (2, 19)], |(retries, expected)| {
        let fixture = QueueFixture::new("go-first");
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
        fixture.add_entry("payload", r#"{"task_name":"fails","payload":null}"#);
        let client = fixture.client().connect().expect("valid options");
        let mut leader = GoInstance::new(fixture.server.admin(), &key_of(&fixture.group), "go", 10 * MINUTE);
        let mut runs = 0;
        while fixture.dead_letters().is_empty() {
            runs += go_fails(&fixture, retries);

            let (work, our_runs) = failing(no_luck);
            let task = Task::new("fails").retries(retries).backoff(|_| 10 * MINUTE);
            let runner = fixture.builder().task(task, work).on_failed_task(|_| Err(no_luck(0)));
            let runner = runner.start().expect("it starts");
            wait_until(|| fixture.remaining() == Remaining::NONE);
            runner.stop(CAP).expect("it stops");
            runs += our_runs.len() as u32;

            // Under a Go leader, a hand-over enqueues the retry at once.
            assert!(leader.acquire());
            wait_until(|| {
                client.inspector().hand_over(client.queue_name()).expect("an answer");
                fixture.retry_count() == 0
            });
            assert!(leader.release());
        }
        assert_eq!(runs, expected);
        assert!(runs <= (retries + 1) * (retries + 1 + CALLBACK_TRIES));
    });
}

#[test]
#[ignore = "slow"]
fn in_a_group_with_go_workers_each_failed_task_is_done_whoever_leads_and_whoever_tries_it() {
    const TASKS: u32 = 300;
    let fixture = QueueFixture::new("go-workers");
    // As the first instance does, of either kind.
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let (done, of_done) = unbounded();
    let done_here = done.clone();
    let fails_twice = move |context: &Context, number: u32| match context.attempt() {
        1 | 2 => Err(io::Error::other("no luck")),
        _ => {
            done_here.send(number).ok();
            Ok(())
        }
    };
    let task = Task::new("note").backoff(|_| MS(50));
    let queue = fixture.queue().reclaim_delay(GO_RECLAIM);
    let runner = fixture.builder().queue(queue).task(task, fails_twice).start().expect("it starts");
    eventually(CAP, || runner.is_leader().then_some(()).ok_or("it does not lead"));
    let (go_on, end) = bounded::<()>(0);
    let (go_done, had_failed) = thread::scope(|scope| {
        let go = scope.spawn(|| go_worker(&fixture, &end, &done));
        for round in 0..2 {
            let mut missing: HashSet<u32> = (round * TASKS..(round + 1) * TASKS).collect();
            for number in &missing {
                runner.dispatch("note", number).expect("it is dispatched");
            }
            while !missing.is_empty() {
                let number = of_done.recv_timeout(CAP).unwrap_or_else(|_| panic!("{missing:?} are not done"));
                missing.remove(&number);
            }
            // The second half is done under a Go leader.
            fixture.server.command(&["SET", &key_of(&fixture.group), "go-instance", "PX", "60000"]);
            eventually(CAP, || (!runner.is_leader()).then_some(()).ok_or("it leads"));
        }
        drop(go_on);
        go.join().expect("no panic")
    });
    assert!(
        go_done < 2 * TASKS && had_failed > 0,
        "{go_done} were done by the Go worker, {had_failed} of them had failed"
    );
    fixture.wait_until_empty();
    assert!(fixture.dead_letters().is_empty());
}

#[test]
fn a_unique_task_keeps_its_lock_while_it_waits_for_a_retry() {
    let fixture = QueueFixture::new("unique-retry");
    let (work, _runs) = failing(no_luck);
    let task = Task::new("one").unique(MINUTE).backoff(|_| 10 * MINUTE);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    runner.dispatch("one", &()).expect("it is the first");
    eventually(CAP, || (fixture.retry_count() == 1).then_some(()).ok_or("it has not failed"));
    let left = fixture.server.command(&["PTTL", LOCK]).int();
    assert!((10 * 60_000..=11 * 60_000).contains(&left), "{left}");
    assert_eq!(runner.dispatch("one", &()).expect_err("it has not ended").kind(), ErrorKind::Duplicate);
}

#[test]
fn a_unique_task_takes_its_lock_again_if_that_expired_during_the_run() {
    let fixture = QueueFixture::new("expired-lock");
    let (work, begun, go) = failing_when_told();
    let task = Task::new("one").unique(MINUTE).backoff(|_| MINUTE);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    runner.dispatch("one", &()).expect("it is the first");
    begun.recv_timeout(CAP).expect("it runs");
    fixture.server.command(&["DEL", LOCK]);
    go.send_timeout((), CAP).expect("it runs");
    eventually(CAP, || (fixture.retry_count() == 1).then_some(()).ok_or("it has not failed"));
    assert_eq!(runner.dispatch("one", &()).expect_err("it has not ended").kind(), ErrorKind::Duplicate);
}

#[test]
fn a_failed_task_whose_lock_cannot_be_extended_is_kept_and_so_are_those_beside_it() {
    let fixture = QueueFixture::new("odd-lock");
    let odd = r#"{"unique":true,"unique_for":9223372036854775807,"unique_lock_value":"v","task_name":"one"}"#;
    fixture.server.command(&["SET", LOCK, "v"]);
    for message in [odd, r#"{"task_name":"one"}"#] {
        fixture.add_entry("payload", message);
    }
    let task = Task::new("one").backoff(|_| MINUTE);
    let _runner = fixture.builder().task(task, failing(no_luck).0).start().expect("it starts");
    eventually(CAP, || match (fixture.retry_count(), fixture.remaining()) {
        (2, Remaining::NONE) => Ok(()),
        left => Err(left),
    });
}

/// As after a pause of the process that was longer than the reclaim delay.
#[test]
fn a_task_that_fails_after_another_instance_has_taken_it_over_is_left_to_that_one() {
    // Whether it is tried again or given up, and who has it: another instance, or the same one once more.
    for (retries, consumer) in [(1, None), (0, None), (1, Some("other")), (0, Some("other"))] {
        let fixture = QueueFixture::new("late-failure");
        let (work, begun, go) = failing_when_told();
        let task = Task::new("fails").retries(retries).backoff(|_| MINUTE);
        let runner = fixture.builder().task(task, work).start().expect("it starts");
        runner.dispatch("fails", &()).expect("it is dispatched");
        let id = begun.recv_timeout(CAP).expect("it runs");
        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
        let consumer = consumer.unwrap_or_else(|| pending.list()[0].list()[1].text());
        fixture.server.command(&["XCLAIM", STREAM, &fixture.group, consumer, "0", &id]);
        go.send_timeout((), CAP).expect("it runs");
        runner.stop(CAP).expect("it stops");
        assert_eq!(
            (fixture.remaining(), fixture.retry_count(), fixture.dead_letters().len()),
            (Remaining { entries: 1, pending: 1 }, 0, 0),
            "{retries} {consumer}"
        );
    }
}

#[test]
fn in_a_queue_that_several_groups_use_only_the_one_in_which_a_task_has_failed_tries_it_again() {
    let fixture = QueueFixture::new("shared");
    let queue = fixture.queue().delete_on_ack(false);
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").retries(1).backoff(|_| MS(50));
    let one = fixture.builder().queue(queue.clone()).task(task, work).start().expect("it starts");
    let other = QueueFixture { group: format!("{}-other", fixture.group), ..fixture };
    let (note, noted) = noting::<()>();
    let two = other.builder().queue(queue).task("fails", note).start().expect("it starts");
    one.dispatch("fails", &()).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP).expect("it is tried").1), [1, 2]);
    assert_eq!(noted.recv_timeout(CAP), Ok(((), 1)));
    other.wait_until_acknowledged(&other.group, 2);
    assert!(noted.is_empty());
    two.stop(CAP).expect("it stops");
}

/// To read it, the server has to copy it.
#[test]
#[ignore = "slow"]
fn a_large_task_that_waits_for_a_retry_is_not_read_before_it_is_due() {
    const LOOKS: u32 = 50;
    let fixture = QueueFixture::new("large-waits");
    let fill = "redis.call('ZADD', KEYS[1], 9e15, string.rep('x', 2e7))";
    fixture.server.command(&["EVAL", fill, "1", &fixture.retries_key()]);
    let log_slower_than = |micros: i64| {
        fixture.server.command(&["CONFIG", "SET", "slowlog-log-slower-than", &micros.to_string()]);
        fixture.server.command(&["SLOWLOG", "RESET"]);
    };
    let slow_reads = || {
        let log = fixture.server.command(&["SLOWLOG", "GET", "128"]);
        let reads = log.list().iter().filter(|entry| entry.list()[3].list()[0].text() == "ZRANGE");
        Vec::from_iter(reads.map(|entry| entry.list()[2].int()))
    };
    log_slower_than(0);
    fixture.server.command(&[
        "EVAL",
        "return #redis.call('ZRANGE', KEYS[1], 0, 0)[1]",
        "1",
        &fixture.retries_key(),
    ]);
    log_slower_than(slow_reads()[0] / 10);
    let task = Task::new("fails").retries(LOOKS).backoff(|_| MS(20));
    let (work, runs) = failing(no_luck);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    runner.dispatch("fails", &()).expect("it is dispatched");
    (0..LOOKS).for_each(|_| _ = runs.recv_timeout(CAP).expect("it is tried"));
    // A busy machine can make any read slow, but not most of them.
    assert!(slow_reads().len() < LOOKS as usize / 2, "{:?}", slow_reads());
}

#[test]
fn without_memory_failed_tasks_are_kept_and_tried_again_like_any() {
    let fixture = QueueFixture::new("full-retry");
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").retries(2).backoff(|_| MS(50));
    fixture.add_entry("payload", r#"{"task_name":"fails","payload":null}"#);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let _runner = fixture.builder().task(task, work).start();
    assert_eq!([(); 3].map(|()| runs.recv_timeout(CAP).expect("it is tried").1), [1, 2, 3]);
    fixture.wait_until_empty();
    fixture.assert_only_memory_was_short();
}

#[test]
fn of_many_failed_tasks_those_of_one_name_are_made_due_and_the_others_later() {
    let fixture = QueueFixture::new("many-now");
    // Two are due at a time, and every third is of the other task.
    let script = "for i = 1, 3000 do \
                  local message = '{\"task_name\":\"' .. (i % 3 == 0 and 'b' or 'a') .. '\",\"payload\":' .. i .. '}' \
                  redis.call('ZADD', KEYS[1], 9e12 + math.floor(i / 2), \
                  cmsgpack.pack(i .. '-0', {'payload', message, 'retry', i .. '-0 1 group'}, 'no luck')) end";
    fixture.server.command(&["EVAL", script, "1", &fixture.retries_key()]);
    let client = fixture.client();
    let client = client.connect().expect("a good description");
    let found = client.failing(2500).expect("it is answered");
    let ids: HashSet<_> = found.iter().map(|task| &task.id).collect();
    assert_eq!((ids.len(), found[0].error.as_str(), found[0].attempts), (2500, "no luck", 1));
    assert_eq!(client.retry_now(Some("a")).expect("it is answered"), 2000);
    let due = || fixture.server.command(&["ZCOUNT", &fixture.retries_key(), "-inf", "8e12"]).int();
    assert_eq!(due(), 2000);
    assert!(
        client.failing(2000).expect("it is answered").iter().all(|task| task.task.as_deref() == Some("a"))
    );
    assert_eq!(client.retry_now(None).expect("it is answered"), 1000);
    assert_eq!((due(), client.retry_now(None).expect("it is answered")), (3000, 0));
    // What somebody else has written there is listed, too.
    fixture.server.command(&["ZADD", &fixture.retries_key(), "1", "poison"]);
    let odd = client.failing(1).expect("it is answered").remove(0);
    assert_eq!((odd.task, odd.payload), (None, None));
}

#[test]
fn what_does_not_belong_among_the_failed_tasks_is_told_and_delays_none() {
    let fixture = QueueFixture::new("foreign");
    let (work, runs) = failing(no_luck);
    let task = Task::new("fails").retries(2).backoff(|_| MS(50));
    // No key of ours: failed tasks wait for the reclaim delay.
    fixture.server.command(&["SET", &fixture.retries_key(), "text"]);
    let runner = fixture.reclaiming_builder().task(task, work).start().expect("it starts");
    runner.dispatch("fails", &()).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP).expect("it is tried").1), [1, 2]);
    assert!(fixture.wait_for_error(ErrorKind::Permanent, "for the next attempt").contains("WRONGTYPE"));
    // Something that somebody has written there is a task that cannot be read.
    fixture.server.command(&["DEL", &fixture.retries_key()]);
    fixture.server.command(&["ZADD", &fixture.retries_key(), "1", "poison", "2", "\u{1}"]);
    assert_eq!(runs.recv_timeout(CAP).expect("it is tried").1, 3);
    fixture.wait_until_empty();
    wait_until(|| fixture.dead_letters().len() >= 3);
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.server.command(&["XLEN", DEAD]).int(), 3, "{:?}", fixture.dead_letters());
}

#[test]
fn a_task_that_fails_during_a_listing_makes_no_other_appear_twice() {
    let fixture = QueueFixture::new("listing");
    let fail = |id, due| {
        let add = "redis.call('ZADD', KEYS[1], ARGV[2], cmsgpack.pack(ARGV[1], {'payload', '{}'}, 'why'))";
        fixture.server.command(&["EVAL", add, "1", &fixture.retries_key(), id, due]);
    };
    let (proxy, mut admin) = (harness::Proxy::to(&fixture.server), fixture.server.admin());
    let client = Client::builder(proxy.url(), &fixture.group).queue(fixture.queue());
    let client = client.call_limit(CAP).connect().expect("good options");
    let list = || client.failing(10).expect("an answer").into_iter().map(|task| task.id).collect::<Vec<_>>();
    fail("1-0", "2000");
    assert_eq!(list(), ["1-0"]);
    let scripts = admin.scripts();
    proxy.hold_replies();
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(list(), ["1-0"]));
        eventually(CAP, || (admin.scripts() > scripts).then_some(()).ok_or("no page was read"));
        fail("2-0", "1000");
        proxy.pass();
    });
}
