//! How a queue is said to be.

use std::time::{Duration, SystemTime};

use crossbeam_channel::bounded;
use harness::{CAP, Cluster, Reply, Server, eventually, unique_group, wait_until};
use taskrunner::runner::{Client, Context, DeadLetterFilter, ErrorKind, Queue, Task, TaskRunner};

use super::hostile::limit_replies;
use super::{DEAD, QueueFixture, Remaining, STREAM};

#[test]
fn a_queue_that_is_not_there_is_empty() {
    let fixture = QueueFixture::new("stats-none");
    let client = fixture.client();
    let client = client.connect().expect("a good description");
    let found = client.stats().expect("it is answered");
    assert_eq!((found.length, found.pending, found.oldest, found.dead_letters), (0, 0, None, 0));
    assert_eq!((found.delayed, found.next_due, found.instances, found.workers), (0, None, 0, 0));
    assert_eq!((found.leader, found.predicted_wait, found.has_group), (None, Duration::ZERO, false));
    // A stream of other groups'.
    fixture.add_entry("payload", "{}");
    assert_eq!(
        client.stats().map(|found| (found.length, found.has_group)).expect("it is answered"),
        (1, false)
    );
    assert!(client.delayed(10).expect("it is answered").is_empty());
    assert!(client.dead_letters(&DeadLetterFilter::all(), 10).expect("it is answered").is_empty());
}

#[test]
fn what_waits_runs_is_delayed_and_dead_is_told_by_a_client_and_by_an_instance() {
    let fixture = QueueFixture::new("stats");
    let (begun, of_begun) = bounded(10);
    let (end, of_end) = bounded::<()>(0);
    let holds = move |_: &Context, (): ()| {
        begun.send(()).ok();
        // It ends with the test.
        of_end.recv().ok();
        Ok::<(), std::io::Error>(())
    };
    let fails = |_: &Context, _: u64| Err(std::io::Error::other("no luck"));
    let runner = fixture
        .builder()
        .workers(3)
        .task("holds", holds)
        .task(Task::new("fails").retries(0), fails)
        .election(|elector| elector.name("web-1"))
        .start()
        .expect("it starts");
    let before = SystemTime::now();
    for number in [1, 1_790_000_000_000_000_001_u64] {
        runner.dispatch("fails", &number).expect("it is dispatched");
        // One after the other, in this order.
        fixture.wait_until_empty();
    }
    for _ in 0..5 {
        runner.dispatch("holds", &()).expect("it is dispatched");
    }
    for _ in 0..3 {
        of_begun.recv_timeout(CAP).expect("three are begun");
    }
    let later = runner.dispatch_after("holds", &(), Duration::from_secs(3600)).expect("it is dispatched");
    let soon = runner.dispatch_after("holds", &(), Duration::from_secs(1800)).expect("it is dispatched");

    // The two failures may be reported one at a time.
    let has_both_timings =
        |found: &taskrunner::runner::Stats| found.timings.get("fails").is_some_and(|it| it.count >= 2);
    let found = eventually(CAP, || match runner.stats().expect("it is answered") {
        found if found.leader.is_some() && found.instances == 1 && has_both_timings(&found) => Ok(found),
        found => Err(format!("{found:?}")),
    });
    assert_eq!((found.length, found.delayed, found.dead_letters, found.workers), (5, 2, 2, 3));
    assert!(found.has_group);
    // Three run; the others may have been fetched ahead.
    assert!((3..=5).contains(&found.pending), "{found:?}");
    assert!(found.oldest.is_some_and(|age| age < before.elapsed().expect("time goes on") + CAP), "{found:?}");
    assert_eq!(found.next_due, Some(soon.due()));
    assert!(found.leader.as_ref().is_some_and(|leader| leader.id.starts_with("web-1/")), "{found:?}");
    assert_eq!(found.timings["fails"].count, 2);

    let client = fixture.client();
    let client = client.connect().expect("a good description");
    let reported = client.stats().expect("it is answered");
    assert_eq!((reported.length, reported.leader, reported.next_due), (5, found.leader, found.next_due));
    let delayed = client.delayed(10).expect("it is answered");
    let due: Vec<_> = delayed.iter().map(|entry| (entry.id.as_deref(), entry.due)).collect();
    assert_eq!(due, [&soon, &later].map(|task| (Some(task.id()), Some(task.due()))));
    assert_eq!(client.delayed(1).expect("it is answered").len(), 1);
    assert!(
        client.cancel_entry(&delayed[1].entry).expect("it is answered"),
        "an entry of the list can be cancelled"
    );
    let dead = client.dead_letters(&DeadLetterFilter::all(), 10).expect("it is answered");
    let payloads: Vec<_> = dead.iter().map(|entry| entry.payload.as_deref()).collect();
    assert_eq!(payloads, [Some("1790000000000000001"), Some("1")], "the newest first, and as it was");
    assert!(dead[0].error.as_ref().is_some_and(|error| error.contains("no luck")), "{dead:?}");
    assert_eq!((dead[0].task.as_deref(), dead[0].attempts), (Some("fails"), Some(1)));

    drop(end);
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
    let stopped =
        [runner.stats().map(drop), runner.client().dead_letters(&DeadLetterFilter::all(), 1).map(drop)];
    assert_eq!(stopped.map(|refused| refused.expect_err("stopped").kind()), [ErrorKind::Stopped; 2]);
}

/// After a deletion, and before Redis 7 always, the server does not know how many entries a group has not read yet. To
/// count them is to copy them whole, and nobody else is served meanwhile.
#[test]
fn to_count_a_long_queue_that_keeps_its_entries_little_of_it_is_read() {
    let fixture = QueueFixture::new("stats-kept");
    let (mut admin, payload) = (fixture.server.admin(), "x".repeat(10_000));
    for number in 1..=1000 {
        // Of two equal texts a script has only one.
        let payload = format!("{number} {payload}");
        admin.command(&["XADD", STREAM, &format!("{number}-0"), "payload", &payload]);
    }
    admin.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "500-0"]);
    admin.command(&["XDEL", STREAM, "700-0"]);
    let client = Client::builder(fixture.server.url(), fixture.group.as_str()).call_limit(CAP);
    let client = client.queue(fixture.queue().delete_on_ack(false)).connect().expect("a good description");
    let found = client.stats().expect("it is answered");
    // What a script has read stays in its memory for a while.
    let info = admin.command(&["INFO", "memory"]);
    let used = info.text().lines().find_map(|line| line.strip_prefix("used_memory_lua:"));
    let used: u64 = used.expect("a server says it").trim().parse().expect("a number");
    assert!(used < 1 << 20, "{used} bytes were read");
    assert!(found.length_is_estimate && (450..=550).contains(&found.length), "{found:?}");
    // What can be counted is.
    admin.command(&["XGROUP", "SETID", STREAM, &fixture.group, "990-0"]);
    admin.command(&["XDEL", STREAM, "995-0"]);
    let found = client.stats().expect("it is answered");
    assert_eq!((found.length, found.length_is_estimate), (9, false));
}

#[test]
#[ignore = "slow"]
fn however_large_they_are_delayed_tasks_and_dead_letters_are_listed_in_replies_of_bounded_size() {
    const TASKS: usize = 20;

    let fixture = QueueFixture::new("stats-large");
    let (mut admin, text) = (fixture.server.admin(), "x".repeat(1 << 20));
    let delayed = format!("taskrunner:{}:delayed_tasks", fixture.group);
    for number in 0..TASKS {
        // Some are due at the same time.
        let due = (1 + number / 7).to_string();
        let entry = format!(r#"{{"id":"{number:02}","task":"note","time":{due},"payload":"{text}"}}"#);
        admin.command(&["ZADD", &delayed, &due, &entry]);
        admin.command(&["XADD", DEAD, &format!("{}-0", number + 1), "delayed", &entry]);
    }
    limit_replies(&fixture, "12mb");
    let client = fixture.client();
    let client = client.call_limit(CAP).connect().expect("a good description");
    for limit in [TASKS - 1, 10 * TASKS] {
        let count = limit.min(TASKS);
        let found = client.delayed(limit as u32).expect("it is answered");
        let ids = found.iter().map(|entry| entry.id.as_deref().expect("an id").parse().expect("a number"));
        assert_eq!(ids.collect::<Vec<usize>>(), Vec::from_iter(0..count));
        let found = client.dead_letters(&DeadLetterFilter::all(), limit as u32).expect("it is answered");
        let ids = found.iter().map(|entry| entry.id.replace("-0", "").parse().expect("a number"));
        assert_eq!(ids.collect::<Vec<usize>>(), Vec::from_iter((1..=TASKS).rev().take(count)));
    }
}

#[test]
fn a_key_of_another_type_is_named() {
    for key in [STREAM, DEAD, "retries", "delayed_tasks", "instances", "metrics"] {
        let fixture = QueueFixture::new("stats-type");
        let key = match key {
            STREAM | DEAD => key.to_owned(),
            "retries" => fixture.retries_key(),
            name => format!("taskrunner:{}:{name}", fixture.group),
        };
        fixture.server.command(&["SET", &key, "text"]);
        let client = fixture.client();
        let error =
            client.connect().expect("a good description").stats().expect_err("a text is in its place");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error:?}");
        let reported = error.to_string();
        assert!(reported.contains(&key) && reported.contains("WRONGTYPE"), "{reported}");
    }
}

#[test]
fn on_a_cluster_the_same_is_told_of_keys_on_different_nodes() {
    let cluster = Cluster::start();
    let group = unique_group("stats-cluster");
    let runner = TaskRunner::builder(cluster.url(), group.as_str())
        .call_limit(CAP)
        .workers(4)
        .declare("later")
        .start()
        .expect("it starts");
    let later = runner.dispatch_after("later", &1, Duration::from_secs(3600)).expect("it is dispatched");
    let found = eventually(CAP, || match runner.stats() {
        Ok(found) if found.leader.is_some() && found.instances == 1 => Ok(found),
        other => Err(format!("{other:?}")),
    });
    assert_eq!((found.length, found.delayed, found.workers), (0, 1, 4));
    assert_eq!(found.next_due, Some(later.due()));
    runner.stop(CAP).expect("it stops");
}

/// Runs commands on the stream `S`, which has the entries 1 to 10 and the group `shop`.
fn with_ten_entries(server: &Server, commands: &str) {
    let entries: String = (1..=10).map(|id| format!("XADD S {id} payload x; ")).collect();
    for command in format!("DEL S; {entries}XGROUP CREATE S shop 0; {commands}").split("; ") {
        let words: Vec<_> = command.split(' ').map(|word| if word == "S" { STREAM } else { word }).collect();
        assert!(!matches!(server.command(&words), Reply::Error(_)), "{command}");
    }
}

fn length_and_pending(server: &Server, delete_on_ack: bool) -> (u64, u64) {
    let queue = Queue::new("tests", "queue").delete_on_ack(delete_on_ack);
    let client = Client::builder(server.url(), "shop").queue(queue).call_limit(CAP).connect();
    let stats = client.expect("valid options").stats().expect("it is answered");
    assert!(!stats.length_is_estimate);
    (stats.length, stats.pending)
}

const FETCH_TWO: &str = "XREADGROUP GROUP shop c COUNT 2 STREAMS S >";

#[test]
fn the_length_is_right_after_a_trim_or_a_deletion() {
    let server = Server::start();
    for (delete_on_ack, then, expected) in [
        (false, "XACK S shop 1 2; XTRIM S MAXLEN 3", (3, 0)),
        (false, &format!("XACK S shop 1 2; XTRIM S MAXLEN 3; {FETCH_TWO}; XACK S shop 8"), (2, 1)),
        (false, &format!("XACK S shop 1 2; XDEL S 3; {FETCH_TWO}; XACK S shop 4 5"), (5, 0)),
        (false, "XTRIM S MAXLEN 0", (2, 2)),
        (true, "XTRIM S MAXLEN 0", (2, 2)),
    ] {
        with_ten_entries(&server, &format!("{FETCH_TWO}; {then}"));
        assert_eq!(length_and_pending(&server, delete_on_ack), expected, "{then}");
    }
}

#[test]
fn the_length_is_right_after_a_failover() {
    let (primary, replica) = (Server::with(&["--repl-diskless-sync", "no"]), Server::start());
    let replicates = |expected| {
        eventually(CAP, || match replica.command(&["XPENDING", STREAM, "shop"]) {
            Reply::List(summary) if summary[0].int() == expected => Ok(()),
            other => Err(other),
        });
    };
    // The replica gets the group's read counter with the snapshot, and some versions never update it.
    with_ten_entries(&primary, FETCH_TWO);
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    replicates(2);
    primary.command(&["XREADGROUP", "GROUP", "shop", "c", "COUNT", "4", "STREAMS", STREAM, ">"]);
    primary.command(&["XACK", STREAM, "shop", "1", "2", "3", "4", "5"]);
    replicates(1);
    replica.command(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(length_and_pending(&replica, false), (5, 1));
}

#[test]
fn the_predicted_wait_is_at_least_the_delay_that_tasks_are_seeing() {
    let fixture = QueueFixture::new("stats-stuck");
    let (server, group) = (&fixture.server, &*fixture.group);
    let client = Client::builder(server.url(), group)
        .call_limit(CAP)
        .queue(fixture.queue())
        .connect()
        .expect("valid options");
    let now = || server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds") * 1000;
    let ids = [3, 2].map(|hours| format!("{}-0", now() - hours * 3_600_000));
    ids.iter().for_each(|id| _ = server.command(&["XADD", STREAM, id, "payload", "{}"]));
    let fetch =
        || server.command(&["XREADGROUP", "GROUP", group, "hung", "COUNT", "1", "STREAMS", STREAM, ">"]);
    let with_workers = |workers: u32| {
        let record = format!("{} {workers} host\t{STREAM}", now());
        server.command(&["HSET", &format!("taskrunner:{group}:instances"), "id", &record]);
        let (stats, hours) = (client.stats().expect("a reply"), |time: Duration| time.as_secs() / 3600);
        (stats.is_served(), stats.waiting, stats.longest_wait.map(hours), hours(stats.predicted_wait))
    };
    assert_eq!(with_workers(0), (false, 2, Some(3), 3), "no worker has ever started");
    server.command(&["XGROUP", "CREATE", STREAM, group, "0"]);
    fetch();
    assert_eq!(with_workers(2), (true, 1, Some(2), 2), "a task waits behind a hung one");
    fetch();
    assert_eq!(with_workers(3), (true, 0, None, 0), "a worker is free");
    server.command(&["XCLAIM", STREAM, group, &format!("{group}:returned"), "0", &ids[0]]);
    assert_eq!(with_workers(1), (true, 1, Some(3), 3), "a task was handed back");
    server.command(&["XCLAIM", STREAM, group, &format!("{group}:unknown:mail"), "0", &ids[0], &ids[1]]);
    assert_eq!(with_workers(1), (true, 0, None, 0), "unknown tasks delay no others");
}

#[test]
fn workers_that_hang_in_other_queues_raise_the_predicted_wait_of_an_empty_one() {
    let fixture = QueueFixture::new("stats-stalled");
    let builder = fixture.builder().add_queue("bulk").add_queue("mail").workers(2);
    let runner =
        builder.task("hang", |context: &Context, (): ()| context.sleep(CAP * 2)).start().expect("it starts");
    for queue in ["bulk", "mail"] {
        runner.client().prepare("hang").queue(queue).send(&()).expect("it is dispatched");
    }
    let wait = || runner.stats().expect("a reply").predicted_wait;
    eventually(CAP, || (!wait().is_zero()).then_some(()).ok_or("no wait is predicted"));
    let _idle = fixture.builder().start().expect("it starts");
    eventually(CAP, || wait().is_zero().then_some(()).ok_or("a wait is predicted"));
}

#[test]
fn an_unreadable_payload_does_not_count_as_a_run() {
    let fixture = QueueFixture::new("stats-unreadable");
    let runner = fixture.builder().task("note", super::noting::<String>().0).start().expect("it starts");
    fixture.fill(1);
    fixture.wait_for_error(ErrorKind::Payload, "could not read");
    runner.stop(CAP).expect("it stops");
    let client = Client::builder(fixture.server.url(), &*fixture.group)
        .call_limit(CAP)
        .connect()
        .expect("valid options");
    assert_eq!(client.stats().expect("a reply").timings.get("note"), None);
}

#[test]
fn entries_that_were_acknowledged_and_not_deleted_do_not_count_and_are_deleted_unless_there_are_many() {
    for (acknowledged, left) in [(2, 3), (1001, 1004)] {
        let fixture = QueueFixture::new("undeleted");
        fixture.fill(acknowledged + 3);
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0"]);
        let count = (acknowledged + 1).to_string();
        let read = fixture.server.command(&[
            "XREADGROUP",
            "GROUP",
            &fixture.group,
            "go",
            "COUNT",
            &count,
            "STREAMS",
            STREAM,
            ">",
        ]);
        let mut ids =
            Vec::from_iter(read.list()[0].list()[1].list().iter().map(|entry| entry.list()[0].text()));
        ids.remove(1);
        fixture.server.command(&[&["XACK", STREAM, &fixture.group], &ids[..]].concat());
        let client = fixture.client().connect().expect("valid options");
        client.inspector().pause("tests:queue").expect("it is paused");
        let stats = client.stats().expect("a reply");
        assert_eq!((stats.length, stats.running, stats.waiting), (3, 1, 2));
        let _runner = fixture.builder().start().expect("it starts");
        wait_until(|| {
            fixture.server.command(&["EXISTS", &format!("{STREAM}:history:{}", fixture.group)]).int() == 1
        });
        assert_eq!(fixture.remaining(), Remaining { entries: left, pending: 1 });
    }
}
