//! What an instance does on a real server after a thread of its own has died, or while one cannot keep up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::unbounded;
use servers::{CAP, Server};

use super::settling::settlement::{Acknowledgement, ScheduledRetry, Settlement};
use crate::runner::client::Context;
use crate::runner::error::ErrorKind;
use crate::runner::model::{Counts, Entry};
use crate::runner::settings::Queue;
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};
use crate::runner::task_runner::TaskRunner;

#[test]
#[ignore = "needs a server"]
fn the_death_of_the_election_is_told_and_tasks_go_on() {
    let server = Server::start();
    let ((ran, of_ran), (told, of_told)) = (unbounded(), unbounded());
    let runner = TaskRunner::builder(server.url(), "group")
        .queue(Queue::new("tests", "queue"))
        .task("note", move |_: &Context, number: u32| ran.send(number))
        .on_error(move |error| _ = told.send((error.kind(), error.to_string())))
        .start()
        .expect("it starts");
    runner.elector().die();
    let (kind, what) = of_told.recv_timeout(CAP).expect("it is reported");
    assert!(kind == ErrorKind::System && what.contains("elector has panicked"), "{kind:?}: {what}");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(of_ran.recv_timeout(CAP), Ok(1));
    runner.stop(CAP).expect_err("the election has died");
}

#[test]
#[ignore = "needs a server"]
fn once_the_thread_that_acknowledges_has_died_an_instance_leaves_all_tasks_to_others() {
    const TASKS: u32 = 20;
    let server = Server::start();
    let (ran, of_ran) = unbounded();
    let start = |name: &'static str| {
        let (ran, (told, of_told)) = (ran.clone(), unbounded());
        let runner = TaskRunner::builder(server.url(), "group")
            .queue(Queue::new("tests", "queue").reclaim_delay(Duration::from_millis(200)))
            .workers(2)
            .task("note", move |_: &Context, number: u32| {
                ran.send((name, number)).ok();
                Ok::<(), std::io::Error>(())
            })
            .on_error(move |error| _ = told.send((error.kind(), error.to_string())))
            .start();
        (runner.expect("it starts"), of_told)
    };
    let (dead, told) = start("dead");
    dead.dispatch("note", &0).expect("it is dispatched");
    assert_eq!(of_ran.recv_timeout(CAP), Ok(("dead", 0)));
    // Otherwise the other instance could reclaim this task, too.
    servers::wait_until(|| dead.client().stats().is_ok_and(|stats| stats.length == 0));
    // No batch has an entry that it does not have.
    let batch = EntryBatch::new(&"consumer".into(), Vec::new(), CAP);
    dead.instance.settle(
        &dead.instance.queues[0],
        Settlement::Acknowledge(Acknowledgement { entry: FetchedEntry { batch, index: 0 }, lock: None }),
    );
    let (kind, what) = told.recv_timeout(CAP).expect("it is reported");
    assert_eq!(kind, ErrorKind::System, "{what}");
    assert_eq!(dead.health().map_err(|error| error.to_string()), Err(what.clone()));

    let (sound, _told) = start("sound");
    (1..=TASKS).for_each(|number| _ = sound.dispatch("note", &number).expect("it is dispatched"));
    // With so short a reclaim delay, a stall can repeat any task, also the first.
    let mut by_sound = BTreeSet::new();
    while by_sound.len() < TASKS as usize {
        match of_ran.recv_timeout(CAP) {
            Ok((_, 0)) => {}
            Ok(("sound", number)) => _ = by_sound.insert(number),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(by_sound, BTreeSet::from_iter(1..=TASKS));
    assert!(what.contains("tr-settle") && what.contains("no more tasks"), "{what}");
    sound.stop(CAP).expect("it stops");
    dead.stop(CAP).expect_err("nobody acknowledges");
}

/// Those that did not fit were left pending, and had to wait for the reclaim delay.
#[test]
#[ignore = "slow, needs a server"]
fn if_tasks_fail_faster_than_the_server_can_be_told_none_is_left_out() {
    const TASKS: usize = 30_000;
    let server = Server::start();
    let fetch = "redis.call('XGROUP', 'CREATE', KEYS[1], 'group', '0', 'MKSTREAM') \
                 for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '0-' .. i, 'payload', 'x') end \
                 redis.call('XREADGROUP', 'GROUP', 'group', 'consumer', 'COUNT', ARGV[1], 'STREAMS', KEYS[1], '>')";
    server.command(&["EVAL", fetch, "1", "tests:queue", &TASKS.to_string()]);
    let entry = |number| Entry {
        id: format!("0-{number}").into(),
        fields: [("payload", "x")].into_iter().collect(),
        deliveries: 1,
        has_waited: false,
    };
    let batch = EntryBatch::new(&"consumer".into(), (1..=TASKS).map(entry).collect(), CAP);
    let runner = TaskRunner::builder(server.url(), "group").queue(Queue::new("tests", "queue"));
    let runner = runner.start().expect("it starts");
    for index in 0..TASKS {
        let entry = FetchedEntry { batch: Arc::clone(&batch), index };
        let (delay, error) = (CAP * 100, "no luck".to_owned());
        runner.instance.settle(
            &runner.instance.queues[0],
            Settlement::Retry(Box::new(ScheduledRetry {
                message: None,
                entry,
                delay,
                counts: Counts::default(),
                lock: None,
                error,
            })),
        );
    }
    // Whoever stops waits for what is not settled.
    runner.stop(CAP).expect("it stops");
    assert_eq!(server.command(&["ZCARD", "tests:queue:retries:group"]).int(), TASKS as i64);
}

#[test]
#[ignore = "needs a server"]
fn a_long_task_does_not_keep_the_payloads_of_its_fetch_in_memory() {
    let (server, (go, held)) = (Server::start(), unbounded::<()>());
    for number in 0..60 {
        let message = format!(r#"{{"task_name":"note","payload":[{number},"{}"]}}"#, "x".repeat(100_000));
        server.command(&["XADD", "group:queue", "*", "payload", &message]);
    }
    let work = move |_: &Context, (number, _): (u32, String)| {
        if number == 50 { held.recv_timeout(2 * CAP) } else { Ok(()) }
    };
    let runner =
        TaskRunner::builder(server.url(), "group").workers(60).task("note", work).start().expect("it starts");
    let in_memory = || runner.instance.queues[0].fetched.all().iter().map(|batch| batch.len()).sum::<usize>();
    servers::wait_until(|| runner.activity().done == 59 && in_memory() == 1);
    drop(go);
}
