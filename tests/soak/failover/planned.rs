//! `SENTINEL FAILOVER` under load at the default timing, with instances that join meanwhile.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use harness::sentinels::MASTER;
use harness::{Reply, Sentinels, Server};
use taskrunner::runner::{Client, Context, Queue, Task, TaskRunner};

use super::*;

/// How soon after the announcement every connection must have left the old primary.
const BOUND: Duration = Duration::from_millis(500);

/// The first group has workers throughout. The second gets one only at the end, so that no worker can hide a loss by
/// running a task from the old primary.
const GROUPS: [&str; 2] = ["live", "backlog"];

/// How many replicas a task's dispatch waited for, and when that began, in µs.
type Stamp = (u32, u64);

fn task() -> Task<Stamp> {
    Task::new("stamp")
}

/// Dispatches until `end` disconnects, and returns the tasks that were acknowledged.
fn produce(url: &str, replicas: u32, end: &Receiver<()>) -> Vec<Stamp> {
    let clients = GROUPS.map(|group| {
        Client::builder(url, group).wait_for_replicas(replicas).connect().expect("good options")
    });
    let mut acknowledged = Vec::new();
    while end.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
        for client in &clients {
            let stamp = (replicas, now_us());
            acknowledged.extend(task().dispatch(client, &stamp).map(|_| stamp));
        }
    }
    acknowledged
}

/// The moments of one failover, in µs.
pub(crate) struct Switch {
    ordered: u64,
    /// The first Sentinel named the new primary.
    announced: u64,
    /// The last of our connections left the old primary.
    left: u64,
}

/// Orders a failover, and calls `join` before the announcement and after it.
pub(crate) fn switch(sentinel: &Server, old: &Server, mut join: impl FnMut()) -> Switch {
    let (mut sentinel, mut admin, ordered) = (sentinel.admin(), old.admin(), now_us());
    eventually(CAP, || match sentinel.command(&["SENTINEL", "FAILOVER", MASTER]) {
        Reply::Text(_) => Ok(()),
        refused => Err(refused),
    });
    join();
    let announced = eventually(CAP, || {
        let named = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER]);
        (named.list()[1].text() != old.port().to_string()).then(now_us).ok_or("no announcement")
    });
    join();
    let left = eventually(CAP, || {
        let clients =
            admin.try_command(&["CLIENT", "LIST"]).expect("we leave before the Sentinels disconnect us");
        (!clients.text().contains("name=taskrunner")).then(now_us).ok_or(clients)
    });
    Switch { ordered, announced, left }
}

/// A Sentinel that has not seen the old primary as a replica yet would undo its next promotion.
pub(crate) fn wait_until_demotion_is_known(sentinel: &Server) {
    let is_demoted = |replica: &Reply| {
        replica.list().chunks(2).any(|field| (field[0].text(), field[1].text()) == ("role-reported", "slave"))
    };
    eventually(CAP, || {
        let replicas = sentinel.command(&["SENTINEL", "REPLICAS", MASTER]);
        replicas.list().iter().all(is_demoted).then_some(()).ok_or(replicas)
    });
}

#[test]
fn planned_sentinel_failovers_keep_one_leader_and_lose_no_task() {
    let servers = Sentinels::start();
    let url = servers.url();
    let mut candidates = Candidates::new("planned", Duration::from_secs(5), Duration::from_secs(6), None);
    candidates.add("first", &url);
    candidates.leader();
    let ran = Arc::new(Mutex::new(HashSet::new()));
    let start_runner = |group| {
        let ran = Arc::clone(&ran);
        let note =
            move |_: &Context, stamp| Ok::<_, Infallible>(_ = ran.lock().expect("no panic").insert(stamp));
        let queue = Queue::default().reclaim_delay(Duration::from_secs(3));
        TaskRunner::builder(&url, group).queue(queue).task(task(), note).start().expect("good options")
    };
    let runner = start_runner(GROUPS[0]);

    let mut switches = Vec::new();
    let [plain, durable] = thread::scope(|scope| {
        let (producing, end) = bounded(0);
        let producers = [0, 2].map(|replicas| {
            let (url, end) = (&url, end.clone());
            scope.spawn(move || produce(url, replicas, &end))
        });
        for round in 0..rounds(20, 1) {
            candidates.wait_for_some_moment();
            let (old, mut joined) = (servers.server(servers.master()), Vec::new());
            switches.push(switch(servers.sentinel(round % 3), old, || {
                candidates.add(&format!("joined-{}", candidates.all.len()), &url);
                joined.push(start_runner(GROUPS[0]));
            }));
            // The old primary is demoted only after the lease would have expired on the new one.
            eventually(CAP, || {
                (servers.server(servers.master()).port() != old.port()).then_some(()).ok_or(())
            });
            servers.wait_until_whole();
            (0..3).for_each(|index| wait_until_demotion_is_known(servers.sentinel(index)));
            let leader = candidates.leader().index;
            let joined = candidates.all.iter_mut().enumerate().rev().take(2);
            joined.filter(|(index, _)| *index != leader).for_each(|(_, it)| it.kill9());
        }
        drop(producing);
        producers.map(|producer| producer.join().expect("no panic"))
    });
    for runner in [runner, start_runner(GROUPS[1])] {
        eventually(CAP, || match runner.stats().map(|stats| stats.length) {
            Ok(0) => Ok(()),
            length => Err(length),
        });
    }

    let terms = promotions(&candidates.all).len();
    assert_eq!(candidates.judge(), 0, "two leaders, for this many µs");
    let ran = ran.lock().expect("no panic");
    let lost =
        |tasks: &[Stamp]| tasks.iter().filter(|it| !ran.contains(it)).map(|it| it.1).collect::<Vec<_>>();
    assert!(!plain.is_empty() && !durable.is_empty());
    assert_eq!([lost(&plain), lost(&durable)], [[0; 0]; 2], "tasks were lost");
    let is_in_time =
        |it: &Switch, at| at <= it.announced || candidates.stalls.time_without(it.announced, at) <= BOUND;
    let times = |of: fn(&Switch) -> u64| figures(&switches.iter().map(of).collect::<Vec<_>>());
    eprintln!(
        "planned failovers: announced after {}; the old primary left {} later; {terms} terms; lost none of {} tasks",
        times(|it| it.announced - it.ordered),
        times(|it| it.left - it.announced),
        plain.len() + durable.len(),
    );
    assert!(switches.iter().all(|it| is_in_time(it, it.left)));
}
