//! With default options, no failover loses what a call has confirmed. There are no workers, which could hide a loss.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use harness::replicas::ok;
use harness::sentinels::MASTER;
use harness::{Proxy, Replicas, Sentinels};
use taskrunner::runner::{Client, Error, Schedule, Task, TaskQuery, TaskState};

use super::planned::wait_until_demotion_is_known;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    /// By a new client, which has never seen the replicas.
    First,
    Unique,
    Limited,
    Delayed,
    Batch,
    Schedule,
}

const KINDS: [Kind; 7] =
    [Kind::Plain, Kind::First, Kind::Unique, Kind::Limited, Kind::Delayed, Kind::Batch, Kind::Schedule];

/// One call: when it began and ended in µs, and the id or name of what it has confirmed.
struct Call {
    kind: Kind,
    span: (u64, u64),
    result: Result<String, Error>,
}

fn connect(url: &str) -> Client {
    Client::builder(url, "shop").connect().expect("good options")
}

fn write(kind: Kind, url: &str, client: &Client, number: u64) -> Result<String, Error> {
    let (task, name) = (Task::<u64>::new(format!("{kind:?}")), number.to_string());
    match kind {
        Kind::Plain => task.dispatch(client, &number),
        Kind::First => task.dispatch(&connect(url), &number),
        Kind::Unique => task.unique_by(HOUR, u64::to_string).dispatch(client, &number),
        Kind::Limited => task.concurrency_by(1, |_| String::new()).dispatch(client, &number),
        Kind::Delayed => task.dispatch_after(client, &number, HOUR).map(|it| it.id().to_owned()),
        Kind::Batch => {
            let mut batch = client.batch(&task, &number)?;
            batch.add(&task, &number)?;
            batch.seal().map(|()| batch.id().to_owned())
        }
        Kind::Schedule => {
            client.set_schedule(task, &number, Schedule::every(HOUR).name(&name)).map(|()| name)
        }
    }
}

/// Makes calls of every kind while `disturb` runs. That gets the number of calls which have succeeded.
fn calls_during(url: &str, disturb: impl FnOnce(&AtomicU64)) -> Vec<Call> {
    let (client, is_done, successes) = (connect(url), AtomicBool::new(false), AtomicU64::new(0));
    let produce = |kind| {
        let mut calls = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let began = now_us();
            let result = write(kind, url, &client, began);
            successes.fetch_add(result.is_ok().into(), Ordering::Relaxed);
            calls.push(Call { kind, span: (began, now_us()), result });
            thread::sleep(Duration::from_millis(30));
        }
        calls
    };
    thread::scope(|scope| {
        let producers = KINDS.map(|kind| scope.spawn(move || produce(kind)));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| disturb(&successes)));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        producers.into_iter().flat_map(|producer| producer.join().expect("no panic")).collect()
    })
}

fn wait_for_more(successes: &AtomicU64, more: u64) {
    let goal = successes.load(Ordering::Relaxed) + more;
    eventually(CAP, || (successes.load(Ordering::Relaxed) >= goal).then_some(()).ok_or(goal));
}

/// Fails unless the server has all that these calls have confirmed. Returns their number.
fn assert_all_kept(url: &str, calls: &[Call]) -> usize {
    let client = connect(url);
    let (inspector, queue) = (client.inspector(), client.queue_name());
    let confirmed =
        Vec::from_iter(calls.iter().filter_map(|call| Some((call.kind, call.result.as_ref().ok()?))));
    let is_lost = |(kind, id): &&(Kind, &String)| match kind {
        Kind::Batch => client.batch_info(id).expect("it answers").is_none_or(|batch| batch.total.is_none()),
        Kind::Schedule => client.schedule(id).expect("it answers").is_none(),
        _ => inspector.task(queue, id).expect("it answers").is_none(),
    };
    let lost = Vec::from_iter(confirmed.iter().filter(is_lost));
    assert!(lost.is_empty(), "{lost:?}");
    confirmed.len()
}

fn planned_failovers_with(replicas: usize) {
    let (servers, stalls) = (Sentinels::with_replicas(3, replicas), Stalls::watch());
    let calls = calls_during(&servers.url(), |successes| {
        for round in 0..rounds(20, 1) {
            wait_for_more(successes, 50);
            let old = servers.master();
            let order = || servers.sentinel(round % 3).command(&["SENTINEL", "FAILOVER", MASTER]);
            eventually(CAP, || {
                Some(order()).filter(|it| matches!(it, harness::Reply::Text(_))).ok_or("refused")
            });
            eventually(CAP, || (servers.master() != old).then_some(()).ok_or("no new primary"));
            wait_for_more(successes, 50);
            if round + 1 < rounds(20, 1) {
                servers.wait_until_whole();
                (0..3).for_each(|index| wait_until_demotion_is_known(servers.sentinel(index)));
            }
        }
    });

    let failures =
        Vec::from_iter(calls.iter().filter_map(|call| Some((call.kind, call.result.as_ref().err()?))));
    assert!(failures.is_empty(), "{failures:?}");
    let kept = assert_all_kept(&servers.url(), &calls);
    let pause = calls.iter().map(|call| stalls.time_without(call.span.0, call.span.1)).max().expect("calls");
    eprintln!(
        "planned failovers with {replicas} replicas: all {kept} writes kept; the longest call took {pause:.2?}"
    );
    // The time is judged where a test has the machine to itself.
    assert!(rounds(pause <= Duration::from_secs(2), true), "{pause:?}");
}

#[test]
fn planned_failovers_with_one_replica_lose_nothing_and_fail_no_call() {
    planned_failovers_with(1);
}

#[test]
fn planned_failovers_with_two_replicas_lose_nothing_and_fail_no_call() {
    planned_failovers_with(2);
}

#[test]
fn a_crash_loses_nothing_although_the_promoted_replica_lags() {
    let mut kept = 0;
    for round in 0..rounds(40, 2) {
        let mut servers = Replicas::start(1 + round % 2);
        let proxy = Proxy::to(&servers.master);
        let calls = calls_during(&proxy.url(), |successes| {
            wait_for_more(successes, 20);
            servers.lag(0, Duration::from_millis(500));
            wait_for_more(successes, 10);
            servers.cut(0);
            servers.master.kill();
            servers.promote(0);
            proxy.retarget(servers.replica(0).address());
            wait_for_more(successes, 20);
        });
        kept += assert_all_kept(&proxy.url(), &calls);
    }
    eprintln!("crashes with a lagging replica: all {kept} confirmed writes kept");
}

#[test]
fn a_unique_task_that_survives_a_failover_unconfirmed_is_no_duplicate_and_is_there_once() {
    let mut servers = Sentinels::start();
    let client = connect(&servers.url());
    let unique = |name: &str| Task::<u64>::new(name).unique(HOUR);
    write(Kind::Plain, "", &client, 0).expect("it succeeds");
    // The other replica gets the tasks, and is promoted.
    ok(servers.server(2), &["CONFIG", "SET", "replica-priority", "0"]);
    eventually(CAP, || {
        let replicas = servers.sentinel(0).command(&["SENTINEL", "REPLICAS", MASTER]);
        let is_excluded = |it: &harness::Reply| {
            it.list().chunks(2).any(|it| (it[0].text(), it[1].text()) == ("slave-priority", "0"))
        };
        replicas.list().iter().any(is_excluded).then_some(()).ok_or("the Sentinel does not know yet")
    });
    servers.freeze(2);

    let length = || servers.server(1).command(&["XLEN", "shop:queue"]).int();
    let ids = thread::scope(|scope| {
        let tasks = [unique("plain"), unique("limited").concurrency_by(1, u64::to_string)];
        let calls = tasks.map(|task| {
            scope.spawn({
                let client = &client;
                move || task.dispatch(client, &1)
            })
        });
        eventually(CAP, || (length() == 3).then_some(()).ok_or("they are not replicated"));
        ok(servers.sentinel(0), &["SENTINEL", "FAILOVER", MASTER]);
        calls.map(|call| call.join().expect("no panic").expect("it succeeds"))
    });
    assert_eq!(length(), 3);
    for id in ids {
        assert!(client.inspector().task(client.queue_name(), &id).expect("it answers").is_some());
    }
}

#[test]
fn a_task_that_is_sent_to_the_new_primary_keeps_its_id() {
    let servers = Sentinels::with_replicas(3, 1);
    let client = connect(&servers.url());
    write(Kind::Plain, "", &client, 0).expect("it succeeds");
    let task = Task::<u64>::new;
    let tasks = [
        task("plain"),
        task("unique").unique(HOUR),
        task("limited").concurrency_by(1, u64::to_string),
        task("coalescing").coalesce_by(u64::to_string),
    ];
    // The replica stops following, but stays fit for a promotion.
    ok(servers.server(1), &["CONFIG", "SET", "masterauth", "wrong"]);
    assert_eq!(servers.server(1).command(&["CLIENT", "KILL", "TYPE", "master"]).int(), 1);

    let ids_at = |url: &str| {
        let client = connect(url);
        let page = client.inspector().list(client.queue_name(), &TaskQuery::new(TaskState::Waiting));
        BTreeSet::from_iter(page.expect("it answers").tasks.into_iter().map(|task| task.id))
    };
    let old = servers.server(0).url();
    let first_ids = thread::scope(|scope| {
        let calls = tasks.each_ref().map(|task| scope.spawn(|| task.dispatch(&client, &1)));
        let ids = eventually(CAP, || {
            Some(ids_at(&old)).filter(|ids| ids.len() == 5).ok_or("they have not arrived")
        });
        assert_eq!(servers.server(1).command(&["XLEN", "shop:queue"]).int(), 1);
        ok(servers.sentinel(0), &["SENTINEL", "FAILOVER", MASTER]);
        for call in calls {
            assert!(ids.contains(&call.join().expect("no panic").expect("it succeeds")));
        }
        ids
    });
    assert_eq!(ids_at(&servers.url()), first_ids);
}
