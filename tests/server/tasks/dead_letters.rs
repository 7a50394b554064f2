//! Dead letters: they come back by one call, can be deleted, and the leader keeps no more than it should.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Proxy, Reply, eventually, rounds};
use taskrunner::runner::{Client, Context, DeadLetterFilter, ErrorKind, Queue, Retention, Task, TaskRunner};

use super::{DEAD, QueueFixture, STREAM, field, noting};

const MINUTE: Duration = Duration::from_secs(60);
const LOCK: &str = "taskrunner:unique:one";

fn client(fixture: &QueueFixture) -> Client {
    let client = fixture.client();
    client.task(Task::<()>::new("one").unique(MINUTE)).connect().expect("a good description")
}

/// Adds a dead letter of this task, as an instance of the group does, and returns its id.
fn bury(fixture: &QueueFixture, id: &str, task: &str, payload: &str) -> String {
    let message = format!(r#"{{"task_name":"{task}","payload":{payload}}}"#);
    let fields =
        ["payload", &message, "id", "5-0", "attempts", "4", "group", &fixture.group, "error", "no luck"];
    fixture.server.command(&[&["XADD", DEAD, id], &fields[..]].concat()).text().to_owned()
}

/// The fields of the entries in the queue.
fn queued(fixture: &QueueFixture) -> Vec<Vec<String>> {
    let entries = fixture.server.command(&["XRANGE", STREAM, "-", "+"]);
    let fields = |entry: &Reply| entry.list()[1].list().iter().map(|text| text.text().to_owned()).collect();
    entries.list().iter().map(fields).collect()
}

#[test]
fn a_task_that_was_given_up_runs_again_from_its_first_attempt_with_all_that_it_had() {
    let fixture = QueueFixture::new("again");
    let (ran, runs) = unbounded();
    let is_mended = std::sync::Arc::new(AtomicBool::new(false));
    let mended = std::sync::Arc::clone(&is_mended);
    let work = move |context: &Context, text: String| {
        ran.send((context.id().to_owned(), context.attempt(), text)).ok();
        if mended.load(Ordering::Relaxed) { Ok(()) } else { Err(io::Error::other("no luck")) }
    };
    let task = Task::new("mail").retries(1).backoff(|_| Duration::from_millis(20));
    let runner = fixture.builder().task(task.clone(), work.clone()).start().expect("it starts");
    let message = r#"{"task_name":"mail","payload":"ada"}"#;
    let id =
        fixture.server.command(&["XADD", STREAM, "*", "payload", message, "trace", "7"]).text().to_owned();
    let reported = fixture.wait_for_error(ErrorKind::Lost, "dead letter");
    let dead = client(&fixture).dead_letters(&DeadLetterFilter::all(), 10).expect("it is answered").remove(0);
    let command =
        format!("queue dead requeue {} --group {} --prefix tests --queue queue`", dead.id, fixture.group);
    assert!(reported.contains("no luck") && reported.contains(&command), "{reported}");
    runner.stop(CAP).expect("it stops");
    assert_eq!(runs.try_iter().map(|(_, attempt, _)| attempt).collect::<Vec<_>>(), [1, 2]);

    let requeued = client(&fixture).requeue(&DeadLetterFilter::ids([dead.id])).expect("it is answered");
    assert_eq!((requeued.tasks, requeued.duplicates.len()), (1, 0));
    assert!(fixture.dead_letters().is_empty());
    // A Go instance reads the first field, and ignores the others.
    let retry = format!("{id} 0 {}", fixture.group);
    assert_eq!(queued(&fixture), [["payload", message, "trace", "7", "retry", &retry]]);
    is_mended.store(true, Ordering::Relaxed);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    assert_eq!(runs.recv_timeout(CAP), Ok((id, 1, "ada".to_owned())));
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_unique_task_comes_back_with_its_lock_and_stays_a_dead_letter_while_another_one_has_it() {
    let fixture = QueueFixture::new("lock");
    let work = |_: &Context, (): ()| Err(io::Error::other("no luck"));
    let task = Task::new("one").unique(MINUTE).retries(0);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    for count in 1..=2 {
        eventually(CAP, || runner.dispatch("one", &()).map_err(|error| error.to_string()));
        eventually(CAP, || (fixture.dead_letters().len() == count).then_some(()).ok_or("it is not dead"));
    }
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.server.command(&["EXISTS", LOCK]).int(), 0);

    let client = client(&fixture);
    let ids: Vec<_> = client.dead_letters(&DeadLetterFilter::all(), 10).expect("it is answered");
    let newer = ids[0].id.clone();
    let requeued = client.requeue(&DeadLetterFilter::all()).expect("it is answered");
    assert_eq!((requeued.tasks, requeued.duplicates), (1, vec![newer.clone()]), "the older one comes first");
    let lasts = fixture.server.command(&["PTTL", LOCK]).int();
    assert!((50_000..=60_000).contains(&lasts), "{lasts}");
    assert_eq!(client.dispatch("one", &()).expect_err("it has a lock").kind(), ErrorKind::Duplicate);
    assert_eq!((fixture.remaining().entries, fixture.dead_letters().len()), (1, 1));

    // The first one ends, and makes room for the second.
    let (note, noted) = noting::<()>();
    let runner = fixture.builder().task("one", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok(((), 1)));
    eventually(CAP, || {
        match client.requeue(&DeadLetterFilter::ids([&newer])).expect("it is answered").tasks {
            1 => Ok(()),
            _ => Err("the lock is held"),
        }
    });
    assert_eq!(noted.recv_timeout(CAP), Ok(((), 1)));
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.server.command(&["EXISTS", LOCK]).int(), 0, "each has released its lock");
}

/// Otherwise a late release would take the lock from a task that was requeued meanwhile.
#[test]
fn a_unique_task_has_released_its_lock_once_it_is_a_dead_letter() {
    let fixture = QueueFixture::new("released");
    let lines = fixture.server.monitor(CAP);
    let task = Task::new("one").unique(MINUTE).retries(0);
    let runner =
        fixture.builder().task(task, |_: &Context, (): ()| Err("no luck")).start().expect("it starts");
    runner.dispatch("one", &()).expect("it is dispatched");
    fixture.wait_for_error(ErrorKind::Lost, "dead letter");
    let rest = lines.skip_while(|line| !line.contains(&format!(r#""XADD" "{DEAD}""#)));
    let of_script = Vec::from_iter(rest.take_while(|line| line.contains(" lua] ")));
    assert!(of_script.iter().any(|line| line.contains(&format!(r#""DEL" "{LOCK}""#))), "{of_script:?}");
    runner.stop(CAP).expect("it stops");
}

/// If its lock could not be released when it was given up.
#[test]
fn a_unique_task_that_has_its_lock_still_comes_back_with_it() {
    let fixture = QueueFixture::new("still");
    let message =
        r#"{"unique":true,"unique_for":60,"unique_key":"one","unique_lock_value":"ours","task_name":"one"}"#;
    fixture.server.command(&["XADD", DEAD, "*", "payload", message]);
    fixture.server.command(&["SET", LOCK, "ours", "PX", "1000"]);
    assert_eq!(client(&fixture).requeue(&DeadLetterFilter::all()).expect("it is answered").tasks, 1);
    assert!(fixture.server.command(&["PTTL", LOCK]).int() > 50_000);
}

#[test]
fn dead_letters_are_selected_by_id_task_and_age() {
    let fixture = QueueFixture::new("selected");
    let time = fixture.server.command(&["TIME"]);
    let now: u64 = time.list()[0].text().parse().expect("seconds");
    let hours_ago = |hours: u64| format!("{}000-0", now - hours * 3600);
    for (hours, task) in [(50, "mail"), (30, "report"), (10, "mail"), (1, "mail")] {
        bury(&fixture, &hours_ago(hours), task, &hours.to_string());
    }
    let client = client(&fixture);
    let hours = |hours: u64| Duration::from_secs(hours * 3600 + 600);
    let found = |filter: &DeadLetterFilter| {
        let found = client.dead_letters(filter, 10).expect("it is answered");
        let counts = client.count_dead_letters(filter).expect("it is answered");
        assert_eq!(counts.values().sum::<u64>(), found.len() as u64);
        found.into_iter().map(|letter| letter.payload.expect("a payload")).collect::<Vec<_>>()
    };
    let all = DeadLetterFilter::all;
    assert_eq!(found(&all()), ["1", "10", "30", "50"], "the newest first");
    assert_eq!(found(&all().task("mail")), ["1", "10", "50"]);
    assert_eq!(found(&all().newer_than(hours(10))), ["1", "10"]);
    assert_eq!(found(&all().older_than(hours(10))), ["30", "50"]);
    assert_eq!(found(&all().older_than(hours(1)).newer_than(hours(30)).task("mail")), ["10"]);
    let ids = || DeadLetterFilter::ids([hours_ago(50), hours_ago(1), "7-0".to_owned()]);
    assert_eq!(found(&ids()), ["50", "1"]);
    assert_eq!(found(&ids().older_than(hours(10))), ["50"]);
    assert_eq!(found(&DeadLetterFilter::ids([""; 0])), [""; 0], "no ids are not all");
    let counts = client.count_dead_letters(&all()).expect("it is answered");
    assert_eq!(counts, BTreeMap::from([("mail".to_owned(), 3), ("report".to_owned(), 1)]));

    let requeued = client.requeue(&all().task("mail").newer_than(hours(10))).expect("it is answered");
    assert_eq!((requeued.tasks, fixture.remaining().entries), (2, 2));
    assert!(queued(&fixture)[0][1].ends_with("\"payload\":10}"), "the oldest first");
    assert_eq!(client.delete_dead_letters(&all().task("report")).expect("it is answered"), 1);
    assert_eq!((fixture.remaining().entries, found(&all())), (2, vec!["50".to_owned()]));
    assert_eq!(client.delete_dead_letters(&all()).expect("it is answered"), 1);
    assert_eq!(client.delete_dead_letters(&all()).expect("it is answered"), 0);
}

/// Otherwise one would keep all others from being listed over a slow network.
#[test]
#[ignore = "slow"]
fn a_large_dead_letter_is_listed_requeued_and_deleted_without_being_sent() {
    const BYTES: usize = 20_000_000;
    let fixture = QueueFixture::new("large-letter");
    let proxy = Proxy::to(&fixture.server);
    let client = Client::builder(proxy.url(), fixture.group.as_str()).queue(fixture.queue());
    let client = client.call_limit(CAP).connect().expect("a good description");
    let script = "redis.call('XADD', KEYS[1], '*', 'payload', ARGV[1] .. string.rep('x', ARGV[2]) .. '\"}')";
    let head = r#"{"unique":true,"unique_for":60,"unique_lock_value":"v","task_name":"one","payload":""#;
    for task in ["one", "two"] {
        let head = head.replace("one", task);
        fixture.server.command(&["EVAL", script, "1", DEAD, &head, &BYTES.to_string()]);
    }
    let of = |task: &str| DeadLetterFilter::all().task(task);
    let found = client.dead_letters(&of("one"), 10).expect("it is answered").remove(0);
    assert_eq!((found.task.as_deref(), found.payload.map(|payload| payload.len())), (Some("one"), None));
    assert!(found.message.is_some_and(|message| message.starts_with(head)));
    assert_eq!(client.requeue(&of("one")).expect("it is answered").tasks, 1);
    assert_eq!(fixture.server.command(&["GET", LOCK]).text(), "v");
    let length = "return #redis.call('XRANGE', KEYS[1], '-', '+')[1][2][2]";
    assert_eq!(fixture.server.command(&["EVAL", length, "1", STREAM]).int() as usize, head.len() + BYTES + 2);
    assert_eq!(client.delete_dead_letters(&of("two")).expect("it is answered"), 1);
    assert!(proxy.traffic().to_client.bytes < BYTES as u64, "{:?}", proxy.traffic());
}

/// Otherwise this would go on for ever.
#[test]
#[ignore = "slow"]
fn tasks_that_die_again_while_all_are_requeued_are_not_requeued_again() {
    let tasks = rounds(2000, 500);
    let fixture = QueueFixture::new("meanwhile");
    let script =
        "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', '{\"task_name\":\"fails\"}') end";
    fixture.server.command(&["EVAL", script, "1", DEAD, &tasks.to_string()]);
    let work = |_: &Context, (): ()| Err(io::Error::other("no luck"));
    let runner = fixture.builder().task(Task::new("fails").retries(0), work).start().expect("it starts");
    let requeued = client(&fixture).requeue(&DeadLetterFilter::all()).expect("it is answered");
    assert_eq!(requeued.tasks, tasks);
    fixture.wait_until_empty();
    assert_eq!(fixture.server.command(&["XLEN", DEAD]).int() as u64, tasks);
    runner.stop(CAP).expect("it stops");
}

#[test]
fn in_a_queue_of_several_groups_a_task_runs_again_only_in_the_one_that_has_given_it_up() {
    let fixture = QueueFixture::new("groups");
    let queue = || Queue::new("tests", "queue").delete_on_ack(false);
    let of_group =
        |group: &str| TaskRunner::builder(fixture.server.url(), group).call_limit(CAP).queue(queue());
    let (note, noted) = noting::<u32>();
    let other = of_group("other").task("note", note).start().expect("it starts");
    let (ran, runs) = unbounded();
    let work = move |context: &Context, _: u32| {
        ran.send(context.attempt()).ok();
        Err(io::Error::other("no luck"))
    };
    let runner = of_group("first").task(Task::new("note").retries(0), work).start().expect("it starts");
    runner.dispatch("note", &7).expect("it is dispatched");
    assert_eq!((noted.recv_timeout(CAP), runs.recv_timeout(CAP)), (Ok((7, 1)), Ok(1)));
    eventually(CAP, || (fixture.dead_letters().len() == 1).then_some(()).ok_or("it is not dead"));
    // Whoever asks for it.
    assert_eq!(other.client().requeue(&DeadLetterFilter::all()).expect("it is answered").tasks, 1);
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    fixture.wait_until_acknowledged("other", 2);
    assert!(noted.is_empty());
    other.stop(CAP).expect("it stops");
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_delayed_task_that_could_not_be_moved_comes_back_and_is_due_at_once() {
    let fixture = QueueFixture::new("delayed");
    let entry = r#"{"id":"a","task":"note","time":1,"payload":7}"#;
    fixture.server.command(&["XADD", DEAD, "*", "delayed", entry, "error", "too large"]);
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    assert_eq!(client(&fixture).requeue(&DeadLetterFilter::all()).expect("it is answered").tasks, 1);
    assert_eq!(noted.recv_timeout(CAP), Ok((7, 1)));
    fixture.wait_until_empty();
    assert!(fixture.dead_letters().is_empty());
    runner.stop(CAP).expect("it stops");
}

#[test]
fn the_leader_deletes_dead_letters_beyond_their_retention_and_says_how_many_of_which_tasks() {
    let fixture = QueueFixture::new("old");
    let time = fixture.server.command(&["TIME"]);
    let now: u64 = time.list()[0].text().parse().expect("seconds");
    let days_ago = |days: u64, number: u32| format!("{}000-{number}", now - days * 24 * 3600);
    for number in 0..600 {
        bury(&fixture, &days_ago(31, number), if number < 400 { "mail" } else { "report" }, "1");
    }
    bury(&fixture, &days_ago(29, 0), "mail", "2");
    let retention = Retention::unlimited().max_age(30 * 24 * 60 * MINUTE);
    let runner = fixture.builder().dead_letter_retention(retention).start().expect("it starts");
    let reported = fixture.wait_for_error(ErrorKind::Lost, "deleted 600 dead letters");
    assert!(
        reported.contains("400 of task \"mail\"") && reported.contains("200 of task \"report\""),
        "{reported}"
    );
    assert_eq!(fixture.dead_letters().len(), 1);
    assert_eq!(field(&fixture.dead_letters()[0], "attempts"), "4");
    assert_eq!(fixture.errors(ErrorKind::Lost).len(), 1, "they are reported together");
    runner.stop(CAP).expect("it stops");
}

#[test]
fn dead_letters_of_any_age_stay_unless_a_retention_is_set() {
    let unlimited = Retention::unlimited();
    for (retention, expected) in [
        (None, &["format 1", "old", "recent"][..]),
        (Some(unlimited), &["format 1", "old", "recent"]),
        (Some(unlimited.max_age(Duration::MAX).max_count(u64::MAX)), &["format 1", "old", "recent"]),
        (Some(unlimited.max_count(2)), &["old", "recent"]),
        (Some(unlimited.max_age(60 * MINUTE)), &["recent"]),
    ] {
        let fixture = QueueFixture::new("retention");
        let message = r#"{"task_name":"format 1"}"#;
        fixture.server.command(&[
            "XADD", DEAD, "1-0", "payload", message, "id", "1-0", "attempts", "4", "error", "bad",
        ]);
        bury(&fixture, "2-0", "old", "1");
        bury(&fixture, "*", "recent", "1");
        let (note, noted) = noting::<()>();
        let builder =
            retention.into_iter().fold(fixture.builder(), |builder, it| builder.dead_letter_retention(it));
        let runner = builder.task("note", note).start().expect("it starts");
        // The leader moves the second task after its first round of chores.
        for _ in 0..2 {
            runner.client().dispatch_after("note", &(), Duration::ZERO).expect("it is dispatched");
            noted.recv_timeout(CAP).expect("it runs");
        }
        runner.stop(CAP).expect("it stops");
        let left = client(&fixture).count_dead_letters(&DeadLetterFilter::all()).expect("it is answered");
        assert_eq!(left.keys().collect::<Vec<_>>(), expected, "{retention:?}");
        assert_eq!(fixture.errors(ErrorKind::Permanent), [""; 0]);
    }
}

#[test]
fn the_retention_that_an_earlier_release_has_registered_by_default_does_not_apply()
-> taskrunner::runner::TaskResult {
    let server = harness::Server::start();
    for (queue, is_default) in [("by-default", true), ("chosen", false)] {
        let options = format!(
            r#"{{"dead_max_age_ms":1000,"dead_max_count":null,"delete_on_ack":true,"reclaim_delay_ms":30000,"spares_format_1":{is_default}}}"#
        );
        server.command(&["HSET", "taskrunner:g:queues", queue, &format!("9999999999999 0 {options}")]);
        server.command(&[
            "XADD",
            &format!("g:{queue}:dead"),
            "1-1",
            "payload",
            "{}",
            "group",
            "g",
            "error",
            "bad",
        ]);
    }
    let runner = super::runner_at(&server.url()).declare("note").start()?;
    // The leader moves the second task after its first round of chores in that queue.
    for moved in 1..=2 {
        runner.client().prepare("note").queue("by-default").delay(Duration::from_millis(1)).send(&())?;
        harness::wait_until(|| server.command(&["XLEN", "g:by-default"]).int() == moved);
    }
    harness::wait_until(|| server.command(&["XLEN", "g:chosen:dead"]).int() == 0);
    assert_eq!(server.command(&["XLEN", "g:by-default:dead"]).int(), 1);
    Ok(())
}

#[test]
fn a_retention_limit_of_zero_is_refused() {
    let fixture = QueueFixture::new("zero");
    for retention in [Retention::unlimited().max_count(0), Retention::unlimited().max_age(Duration::ZERO)] {
        let error = fixture.builder().dead_letter_retention(retention).start().expect_err("it is refused");
        assert!(error.to_string().contains("Retention::unlimited()"), "{error}");
    }
}

/// Workers give tasks up faster than they can be moved. Those that did not fit had to wait for the reclaim delay.
#[test]
#[ignore = "slow"]
fn of_many_tasks_that_are_given_up_at_once_each_becomes_a_dead_letter_at_once() {
    let tasks = rounds(5000, 2000);
    let fixture = QueueFixture::new("many");
    fixture.fill(tasks);
    let fails = |_: &Context, _: u32| Err::<(), _>(io::Error::other("no luck"));
    let runner = fixture.builder().task(Task::new("note").retries(0), fails).start().expect("it starts");
    fixture.wait_until_empty();
    assert_eq!(fixture.server.command(&["XLEN", DEAD]).int(), i64::from(tasks));
    runner.stop(CAP).expect("it stops");
}
