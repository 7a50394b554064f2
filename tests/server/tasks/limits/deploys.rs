//! Limits that change, and workers that know nothing of them.

use std::time::Duration;

use harness::{CAP, eventually};
use taskrunner::runner::{Client, Retry, TaskRunner, TaskState};

use super::{HOUR, LimitFixture, per_key, plain};
use crate::tasks::STREAM;

#[test]
#[ignore = "slow"]
fn removing_a_limit_releases_what_it_held_back() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(1, HOUR));
    let before = fleet.start(&task);
    // More keys than one script revisits.
    fleet.send(&task, &Vec::from_iter((0..600).map(|n| format!("{}{}", n / 2, n % 2))).join(" "));
    fleet.next().fail(Retry::postpone(HOUR));
    before.stop(CAP).expect("stopped");
    let _after = fleet.start(&plain());
    (1..600).for_each(|_| drop(fleet.next()));
    fleet.client.retry_now(None).expect("retried");
    fleet.starts(["00"]);
    fleet.leaves_nothing();
}

#[test]
fn admitting_all_moves_each_held_back_task_to_the_queue_once_and_in_the_order_of_its_key() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(1, HOUR));
    // More than one step takes, and one that is stored apart.
    let mut payloads = Vec::from_iter((0..2500).map(|number| format!("{number:04}")));
    payloads.push("x".repeat(5000));
    let ids = fleet.send(&task, &payloads.join(" "));
    let (inspector, mut steps) = (fleet.client.inspector(), Vec::new());
    assert_eq!(inspector.admit_all(STREAM, |count| steps.push(count)).expect("admitted"), 2500);
    assert!(steps.len() > 2 && steps.is_sorted(), "{steps:?}");
    assert_eq!(inspector.admit_all(STREAM, |_| {}).expect("nothing to do"), 0);

    let mut runs = Vec::new();
    for entry in fleet.fixture.server.command(&["XRANGE", STREAM, "-", "+"]).list() {
        let fields = entry.list()[1].list();
        let message: serde_json::Value = serde_json::from_str(fields[1].text()).expect("a message");
        let id = fields.last().and_then(|retry| retry.text().strip_suffix(" 0 ")).expect("no attempt");
        runs.push((message["payload"].as_str().expect("text").to_owned(), id.to_owned()));
    }
    runs.sort_by_key(|(payload, _)| super::key(payload));
    assert!(runs.into_iter().eq(payloads.into_iter().zip(ids)));
    inspector.purge(STREAM, &[TaskState::Waiting], |_| {}).expect("purged");
    fleet.leaves_nothing();
}

#[test]
fn admitting_all_is_refused_until_the_workers_that_have_the_limit_are_gone() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(1, HOUR));
    let (runner, inspector) = (fleet.start(&task), fleet.client.inspector());
    fleet.send(&task, "a1 a2 a3");
    fleet.starts(["a1"]);
    let error = inspector.admit_all(STREAM, |_| {}).expect_err("refused");
    assert!(error.to_string().contains("a worker that has their limits is running"), "{error}");
    runner.stop(CAP).expect("stopped");
    assert_eq!(eventually(CAP, || inspector.admit_all(STREAM, |_| {})), 2);
}

#[test]
#[ignore = "slow"]
fn the_strictest_limit_of_a_live_instance_applies() {
    let (fleet, [slow, fast]) =
        (LimitFixture::new(), [HOUR, Duration::from_millis(1)].map(|period| plain().rate_limit(1, period)));
    let old = fleet.start(&slow);
    fleet.send(&fast, "a1 a2 a3");
    fleet.starts(["a1"]);
    let _new = fleet.start(&fast);
    fleet.runs.1.recv_timeout(Duration::from_secs(5)).expect_err("the old instance still declares its limit");
    old.stop(CAP).expect("stopped");
    fleet.starts(["a2", "a3"]);
    fleet.leaves_nothing();
}

#[test]
#[ignore = "slow"]
fn a_workers_limit_and_key_override_those_of_an_outdated_producer() {
    for outdated in [per_key(3), plain().concurrency_by(1, String::clone), plain().concurrency(9)] {
        let fleet = LimitFixture::new();
        fleet.send(&outdated, "a1 a2 a3");
        fleet.holds_back(0);
        let _runner = fleet.start(&per_key(1));
        for left in [2, 1, 0] {
            let _running = fleet.next();
            fleet.holds_back(left);
        }
        fleet.leaves_nothing();
    }
}

/// Does what a worker that knows no limits does with the first three entries: it ends one, stores one for a retry, and puts one back in
/// the stream. Other tasks surround them, so that a search takes several steps.
const WORKER_WITHOUT_LIMITS: &str = r#"
    redis.call('XGROUP', 'CREATE', KEYS[1], ARGV[1], '0')
    local entries = redis.call('XRANGE', KEYS[1], '-', '+')
    local other = {'payload', '{"task_name":"other","payload":0}'}
    for i = 1, 3000 do
      redis.call('XADD', KEYS[1], '*', unpack(other))
      redis.call('ZADD', KEYS[2], 9e12 + i, cmsgpack.pack(i .. '-0', other, ''))
    end
    for _, entry in ipairs(entries) do redis.call('XDEL', KEYS[1], entry[1]) end
    redis.call('ZADD', KEYS[2], 9e12, cmsgpack.pack(ARGV[2], entries[2][2], 'no luck'))
    redis.call('XADD', KEYS[1], '*', unpack(entries[3][2]))"#;

#[test]
#[ignore = "slow"]
fn a_task_that_a_worker_without_limits_has_ended_loses_its_permit_and_one_that_it_retries_does_not() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let ids = fleet.send(&task, "a1 b1 c1 a2 b2 c2");
    let fixture = &fleet.fixture;
    fixture.server.command(&[
        "EVAL",
        WORKER_WITHOUT_LIMITS,
        "2",
        STREAM,
        &fixture.retries_key(),
        &fixture.group,
        &ids[1],
    ]);
    let inspector = fleet.client.inspector();
    inspector.pause(STREAM).expect("paused");
    let _runner = fleet.start_with(fixture.builder().task("other", crate::tasks::noting::<u8>().0), &task);
    fleet.holds_back(2);
    inspector.resume(STREAM).expect("resumed");
    fleet.starts(["a2", "c1"]);
    fleet.starts(["c2"]);
    fleet.holds_back(1);
    fleet.client.retry_now(Some("hook")).expect("retried");
    fleet.starts(["b1"]);
    fleet.starts(["b2"]);
}

#[test]
#[ignore = "slow"]
fn a_permit_that_was_handed_over_is_released_if_a_worker_without_limits_ends_its_task() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    fleet.hand_over_once(&task, "a1 a2 a3");
    fleet.fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    let _runner = fleet.start(&task);
    fleet.starts(["a3"]);
    fleet.leaves_nothing();
}

#[test]
#[ignore = "slow"]
fn a_permit_is_not_handed_over_after_the_limit_was_lowered() {
    let fleet = LimitFixture::new();
    let _old = fleet.start(&per_key(2));
    fleet.send(&per_key(2), "a1 a2 a3");
    let [_a1, a2] = fleet.starts(["a1", "a2"]);
    let _new = fleet.start(&per_key(1));
    let limit = || fleet.client.stats().expect("stats").limits.remove(0);
    eventually(CAP, || (limit().count == 1).then_some(()).ok_or("not lowered"));
    // Paused, or a worker would hide a wrong admission by holding the task back again.
    fleet.client.inspector().pause(STREAM).expect("paused");
    drop(a2);
    eventually(CAP, || (limit().admitted == 1).then_some(()).ok_or("both permits are in use"));
    assert_eq!(limit().limited, 1);
}

#[test]
#[ignore = "slow"]
fn what_a_worker_without_limits_has_run_is_charged_to_the_rate() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(1, HOUR));
    fleet.send(&task, "a1 a2");
    fleet.fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    let _runner = fleet.start(&task);
    eventually(CAP, || {
        (fleet.client.stats().expect("stats").limits[0].admitted == 0).then_some(()).ok_or("admitted")
    });
    fleet.holds_back(1);
}

#[test]
#[ignore = "slow"]
fn a_workers_higher_limit_replaces_a_producers_by_its_first_start() {
    let fleet = LimitFixture::new();
    fleet.send(&per_key(1), "a1 a2 a3");
    let _runner = fleet.start(&per_key(2));
    let _running = fleet.next();
    assert_eq!(fleet.client.stats().expect("stats").limited, 1);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_was_taken_over_admits_no_successor() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let fixture = &fleet.fixture;
    let runner = fleet.start(&task);
    fleet.send(&task, "a1 a2");
    let run = fleet.next();
    let claimed =
        fixture.server.command(&["XAUTOCLAIM", STREAM, &fixture.group, "another", "0", "0", "JUSTID"]);
    drop(run);
    eventually(CAP, || (runner.activity().busy == 0).then_some(()).ok_or("it runs"));
    runner.stop(CAP).expect("stopped");
    fleet.holds_back(1);
    let entry = claimed.list()[1].list()[0].text();
    fixture.server.command(&["XCLAIM", STREAM, &fixture.group, "another", "0", entry, "IDLE", "3700000"]);
    let _runner = fleet.start(&task);
    fleet.starts(["a1"]);
    fleet.starts(["a2"]);
    fleet.leaves_nothing();
}

#[test]
#[ignore = "slow"]
fn frequent_scripts_go_by_digest_and_survive_the_loss_of_the_cache_or_the_permission() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let run = |count| (0..count).for_each(|_| assert_eq!(fleet.send(&task, "a1")[0], fleet.next().id));
    let command = |line: &str| fleet.fixture.server.command(&Vec::from_iter(line.split(' ')));
    let runner = fleet.start(&task);
    run(30);
    let stats = command("INFO commandstats");
    let calls =
        stats.text().split("evalsha:calls=").nth(1).and_then(|rest| rest.split(',').next()?.parse().ok());
    assert!(calls > Some(30_u32), "{stats:?}");
    for loss in ["SCRIPT FLUSH", "ACL SETUSER default -evalsha"] {
        command(loss);
        run(3);
    }
    fleet.leaves_nothing();
    runner.stop(CAP).expect("stopped");
    let _never_allowed = fleet.start(&task);
    run(15);
    assert_eq!(format!("{:?}", fleet.fixture.errors.lock().expect("no panic")), "[]");
}

#[test]
#[ignore = "slow"]
fn a_call_that_may_not_write_records_changes_nothing() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let (ids, inspector) = (fleet.send(&task, "a1 a2 a3 a4"), fleet.client.inspector());
    fleet.fixture.server.command(&["ACL", "SETUSER", "default", "-hset"]);
    fleet.client.cancel(&ids[1]).expect_err("denied");
    inspector.purge(STREAM, &[TaskState::Limited], |_| {}).expect_err("denied");
    inspector.admit_all(STREAM, |_| {}).expect_err("denied");
    fleet.fixture.server.command(&["ACL", "SETUSER", "default", "+hset"]);
    let _runner = fleet.start(&task);
    assert_eq!([(); 4].map(|()| fleet.next().id)[..], ids);
    fleet.leaves_nothing();
}

#[test]
fn limits_need_only_the_documented_permissions() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(100, Duration::from_secs(1)));
    let (fixture, guide) = (&fleet.fixture, include_str!("../../../../src/guide/redis.md"));
    let rights =
        |from: &str| guide.split_once(from).and_then(|(_, rest)| rest.split('`').next()).expect("documented");
    let url = |user: &str, rights: &str| {
        let rule = format!("ACL SETUSER {user} on >password ~tests:* ~taskrunner:* {rights}");
        assert_eq!(fixture.server.command(&Vec::from_iter(rule.split_whitespace())).text(), "OK");
        fixture.server.url().replace("://", &format!("://{user}:password@"))
    };
    let client = |url| {
        Client::builder(url, &*fixture.group)
            .call_limit(CAP)
            .queue(fixture.queue())
            .connect()
            .expect("a client")
    };
    let producer = rights("only dispatches tasks needs `");
    let error = task.dispatch(&client(url("old", producer)), "a0").expect_err("too few permissions");
    assert_eq!(error.kind(), taskrunner::runner::ErrorKind::Permanent);
    fleet.leaves_nothing();
    let client = client(url("new", &format!("{producer} {}", rights("tasks with limits, it also needs `"))));
    ["a1", "a2"].into_iter().for_each(|payload| _ = task.dispatch(&client, payload).expect("dispatched"));
    // The repair is needed, too.
    fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    let worker =
        TaskRunner::builder(url("worker", rights("ACL SETUSER tasks")), &*fixture.group).call_limit(CAP);
    let _runner = fleet.start_with(worker, &task);
    fleet.next().fail(Retry::postpone(Duration::from_millis(1)));
    fleet.starts(["a2"]);
    fleet.leaves_nothing();
}
