//! Tasks whose key the release has not computed, mostly because it could not read their payload. This build's instance can.

use crossbeam_channel::unbounded;
use harness::{eventually, wait_until};
use serde_json::Value;
use taskrunner::runner::{ErrorKind, Task, TaskQuery, TaskState};

use super::fixture::Loaded;
use super::instance::Instance;
use super::tasks::{coalescing, ordered, unique};
use super::{CAP, Fixture, HOUR};

pub(super) fn a_delayed_task_takes_the_lock_that_it_owes(fixture: Fixture) {
    expect_one_run_with_lock(&fixture.load(), "unreadable-unique");
}

pub(super) fn a_delayed_task_stays_unique_under_a_leader_that_does_not_know_it(fixture: Fixture) {
    let redis = fixture.load();
    let leader = Instance::start(&redis, "unknown-unique", [Task::new("other")], |builder, _| builder);
    wait_until(|| leader.runner.client().stats().is_ok_and(|stats| stats.delayed == 0));
    leader.stop();
    expect_one_run_with_lock(&redis, "unknown-unique");
}

fn expect_one_run_with_lock(redis: &Loaded, group: &'static str) {
    let client = redis.client(group);
    let (sender, dispatches) = unbounded();
    let instance = Instance::start(redis, group, [], |builder, _| {
        builder.task(unique::<String>(), move |_, _| {
            sender.send(unique::<String>().dispatch(&client, "during the run").map_err(|error| error.kind()))
        })
    });
    assert_eq!(dispatches.recv_timeout(CAP), Ok(Err(ErrorKind::Duplicate)));

    redis.expect_no_keys("*note:key*");
    instance.drain(redis);
    assert!(dispatches.is_empty(), "it ran twice");
}

pub(super) fn a_refused_task_still_expires(fixture: Fixture) {
    let redis = fixture.load();
    let instance = Instance::start(&redis, "unreadable-expiring", [Task::new("note")], |builder, _| builder);
    let runs = instance.drain(&redis);
    assert_eq!(Vec::from_iter(runs.iter().map(|run| (&*run.label, run.attempt))), [("note for a year", 1)]);
}

pub(super) fn a_refused_task_keeps_its_place_within_its_key(fixture: Fixture) {
    let redis = fixture.load();
    let instance = Instance::start(&redis, "unreadable-ordered", [], |builder, reporter| {
        builder
            .task(ordered::<Value>(), move |context, payload| reporter.report(context, &payload.to_string()))
    });

    // The first task has postponed itself, and keeps the key until the refused one has joined the line.
    let client = instance.runner.client();
    let held_back = || client.inspector().list("queue", &TaskQuery::new(TaskState::Limited));
    wait_until(|| held_back().is_ok_and(|page| page.tasks.len() == 2));
    client.retry_now(None).expect("an answer");

    let runs = instance.drain(&redis);
    assert_eq!(Vec::from_iter(runs.iter().map(|run| &*run.label)), ["note 1", "note \"two\"", "note 3"]);
}

pub(super) fn a_refused_task_does_not_run_after_a_later_one_with_its_coalescing_key(fixture: Fixture) {
    const GROUP: &str = "unreadable-coalescing";
    // A key remembers its last run for two hours.
    let redis = Fixture { age: HOUR / 2, ..fixture }.load();
    let client = redis.client(GROUP);
    let keys = redis.server.command(&["KEYS", &format!("*:limit-timers:{GROUP}")]);
    let timers = || redis.server.command(&["ZRANGE", keys.list()[0].text(), "0", "-1", "WITHSCORES"]);
    let stored = timers();

    // The pause holds the task back until the key's timer has had its chance to forget that run.
    eventually(CAP, || client.inspector().pause("queue"));
    let instance = Instance::start(&redis, GROUP, [coalescing()], |builder, _| builder);
    wait_until(|| timers() != stored);
    client.inspector().resume("queue").expect("an answer");

    let runs = instance.drain(&redis);
    assert!(runs.is_empty(), "{runs:?}");
}
