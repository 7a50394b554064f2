//! Limits across five processes, judged from what the tasks themselves append to a file.

#![allow(clippy::print_stderr, reason = "the measured figures are printed beside the test's output")]

use std::collections::HashSet;
use std::time::Duration;
use std::{io, process, thread};

use harness::cluster::Cluster;
use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::stalls::{Stalls, now_us, us};
use harness::{CAP, Fleet, Journal, JournalWriter, Server, eventually, rounds};
use serde::{Deserialize, Serialize};
use taskrunner::runner::{Client, Context, Queue, Task, TaskResult, TaskRunner};

const SECOND: Duration = Duration::from_secs(1);
const PROCESSES: usize = 5;
const WORKERS: u32 = 10;
const RATE: usize = 100;
/// The default for this rate.
const BURST: usize = 10;

/// Its payload is a key, and a position within that key.
fn ordered() -> Task<(usize, u32)> {
    Task::new("ordered").backoff(|_| SECOND / 10).concurrency_by(1, |(key, _): &(usize, u32)| key.to_string())
}

fn metered() -> Task<()> {
    Task::new("metered").rate_limit(RATE as u32, SECOND)
}

/// It keeps a worker busy until this time.
fn busy() -> Task<u64> {
    Task::new("busy")
}

#[derive(Debug, Deserialize, Serialize)]
enum Note {
    Began { key: usize, position: u32, pid: u32 },
    Returned { key: usize, has_failed: bool },
    Killed(u32),
    StartedAt(u64),
}

/// The `main` of a worker process.
#[test]
#[ignore = "the entry point of a child process"]
fn serves_as_an_instance_if_asked_to() {
    let Some((url, journal)) = child_arguments::<(String, JournalWriter<Note>)>() else { return };
    let starts = journal.clone();
    let builder = TaskRunner::builder(url, "shop")
        .interrupt_after(Duration::ZERO)
        .queue(Queue::default().reclaim_delay(3 * SECOND))
        .election(|elector| elector.ttl(SECOND))
        .workers(WORKERS)
        .task(ordered(), move |context: &Context, (key, position)| {
            journal.write(Note::Began { key, position, pid: process::id() });
            thread::sleep(SECOND / 50);
            let has_failed = context.attempt() == 1 && (key + position as usize).is_multiple_of(20);
            journal.write(Note::Returned { key, has_failed });
            if has_failed { Err(io::Error::other("no luck")) } else { Ok(()) }
        })
        .task(metered(), move |_, ()| -> TaskResult {
            starts.write(Note::StartedAt(now_us()));
            Ok(())
        })
        .task(busy(), |context, until| context.sleep(Duration::from_micros(until.saturating_sub(now_us()))));
    let runner = builder.start().expect("it starts");
    wait_for_stop();
    runner.stop(CAP).expect("it stops");
}

/// The group `shop`: its worker processes, and a client.
struct Shop {
    url: String,
    client: Client,
    fleet: Fleet,
    journal: Journal<Note>,
}

impl Shop {
    fn new(url: String) -> Self {
        let client = Client::builder(&url, "shop").call_limit(CAP).connect().expect("a client");
        Self { url, client, fleet: Fleet::new(), journal: Journal::new() }
    }

    fn fill(&mut self) {
        let arguments = (&self.url, self.journal.writer());
        let mut command = child_command("limits::serves_as_an_instance_if_asked_to", arguments);
        self.fleet.fill(PROCESSES, &mut command);
    }

    fn kill_oldest(&mut self) {
        let pid = self.fleet.oldest();
        self.fleet.kill(pid);
        self.journal.write(Note::Killed(pid));
    }

    fn finish(mut self) -> Vec<Note> {
        self.fleet.kill_all();
        self.journal.take()
    }
}

#[test]
fn on_a_server_1000_keys_keep_their_order_while_processes_are_killed() {
    let server = Server::start();
    assert!(check_order(server.url(), || &server, Shop::kill_oldest) > 0, "no kill met a running task");
}

#[test]
fn on_a_cluster_1000_keys_keep_their_order_while_processes_are_killed() {
    let cluster = Cluster::start();
    let repeated = check_order(cluster.url(), || primary_of_queue(&cluster), Shop::kill_oldest);
    assert!(repeated > 0, "no kill met a running task");
}

#[test]
fn through_graceful_stops_and_planned_failovers_1000_keys_keep_their_order_and_no_run_is_repeated() {
    let cluster = Cluster::start();
    // Within four node timeouts of its last election, a replica starts no other. Its failover then fails, and blocks writes for 5 s.
    for index in 0..9 {
        assert_eq!(
            cluster.node(index).command(&["CONFIG", "SET", "cluster-node-timeout", "1000"]).text(),
            "OK"
        );
    }
    let repeated = check_order(
        cluster.url(),
        || primary_of_queue(&cluster),
        |shop| {
            // The nodes of one shard are three apart.
            let replica = cluster.node((cluster.master_of(cluster.slot("shop:queue")) + 3) % 9);
            assert_eq!(replica.command(&["CLUSTER", "FAILOVER"]).text(), "OK");
            shop.fleet.stop(shop.fleet.oldest());
            let mut asked_at = std::time::Instant::now();
            eventually(4 * CAP, || {
                // A primary that was just promoted can ignore the request, which its replica then drops after 5 s.
                if asked_at.elapsed() > 6 * SECOND {
                    replica.command(&["CLUSTER", "FAILOVER"]);
                    asked_at = std::time::Instant::now();
                }
                (primary_of_queue(&cluster).port() == replica.port()).then_some(()).ok_or("a replica")
            });
            cluster.wait_until_whole();
        },
    );
    assert_eq!(repeated, 0);
}

fn primary_of_queue(cluster: &Cluster) -> &Server {
    cluster.node(cluster.master_of(cluster.slot("shop:queue")))
}

/// Calls `disturb` every 2 s, and replaces the processes that it ends. Returns how many runs a kill has repeated.
fn check_order<'a>(url: String, node: impl Fn() -> &'a Server, disturb: impl Fn(&mut Shop)) -> u32 {
    const KEYS: usize = 1000;
    let (count, mut shop) = (rounds(20, 2), Shop::new(url));
    let per_key = 5 * count;
    shop.fill();
    for round in 0..count {
        let tasks = (5 * round..5 * round + 5).flat_map(|position| (0..KEYS).map(move |key| (key, position)));
        let from = std::time::Instant::now();
        assert!(ordered().dispatch_many(&shop.client, tasks).iter().all(Result::is_ok));
        thread::sleep((2 * SECOND).saturating_sub(from.elapsed()));
        disturb(&mut shop);
        shop.fill();
    }
    let node = node();
    eventually(4 * CAP, || {
        let keys = node.command(&["KEYS", "*shop:queue?*"]);
        let of_queue = [":queues", ":history", ":reclaim:", ":token"];
        let is_clean = keys.list().iter().all(|key| of_queue.iter().any(|part| key.text().contains(part)));
        (is_clean && node.command(&["XLEN", "shop:queue"]).int() == 0).then_some(()).ok_or(keys)
    });

    /// The last run of a key.
    #[derive(Clone, Copy, Debug)]
    struct LastRun {
        position: u32,
        pid: u32,
        /// `None` until it has returned.
        has_failed: Option<bool>,
    }
    let (mut last, mut killed, mut repeated) = ([None::<LastRun>; KEYS], HashSet::new(), 0);
    for note in shop.finish() {
        match note {
            Note::Began { key, position, pid } => {
                let is_in_turn = match last[key] {
                    None => position == 0,
                    Some(run) if position != run.position => {
                        position == run.position + 1 && run.has_failed == Some(false)
                    }
                    Some(run) if run.has_failed == Some(true) => true,
                    Some(run) => {
                        repeated += 1;
                        killed.contains(&run.pid)
                    }
                };
                assert!(is_in_turn, "{note:?} after {:?}", last[key]);
                last[key] = Some(LastRun { position, pid, has_failed: None });
            }
            Note::Returned { key, has_failed } => {
                last[key].as_mut().expect("it began").has_failed = Some(has_failed);
            }
            Note::Killed(pid) => _ = killed.insert(pid),
            Note::StartedAt(_) => unreachable!("none was dispatched"),
        }
    }
    for run in last {
        assert_eq!(run.map(|run| (run.position + 1, run.has_failed)), Some((per_key, Some(false))));
    }
    eprintln!(
        "{per_key} tasks for each of {KEYS} keys, {count} rounds: in order, and {repeated} runs were repeated"
    );
    repeated
}

#[test]
fn a_rate_holds_and_is_reached_also_after_all_workers_were_down_or_busy() {
    let (running, away) = rounds((20 * SECOND, 60 * SECOND), (3 * SECOND, SECOND));
    let (server, stalls) = (Server::start(), Stalls::watch());
    let mut shop = Shop::new(server.url());
    // The backlog lasts 100 s at this rate, and the workers are free for about 60 s at most.
    assert!(metered().dispatch_many(&shop.client, [(); 10_000]).iter().all(Result::is_ok));
    shop.fill();
    eventually(4 * CAP, || {
        (shop.client.stats().expect("stats").instances == PROCESSES as u32).then_some(()).ok_or("starting")
    });
    let from = now_us();
    thread::sleep(running);
    let steady = from..now_us();
    shop.fleet.kill_all();
    thread::sleep(away);
    shop.fill();
    thread::sleep(running);
    // There are four times as many of these tasks as workers, so that every worker gets one.
    let until = now_us() + us(away + SECOND);
    assert!(
        busy()
            .dispatch_many(&shop.client, [until; 4 * PROCESSES * WORKERS as usize])
            .iter()
            .all(Result::is_ok)
    );
    thread::sleep(away + running);

    let starts = shop
        .finish()
        .into_iter()
        .filter_map(|note| if let Note::StartedAt(at) = note { Some(at) } else { None });
    let mut starts = Vec::from_iter(starts);
    starts.sort_unstable();
    let count =
        |from: u64, to: u64| starts.partition_point(|at| *at < to) - starts.partition_point(|at| *at < from);
    assert!(
        count(until - us(away / 2), until) == 0 && count(until, u64::MAX) > 0,
        "the workers were not busy"
    );
    for &at in &starts {
        // A task that the machine has held up between its permission and its note belongs to an earlier second.
        let (late, started) =
            (stalls.within(at - us(SECOND / 4), at) as usize * RATE / 1_000_000, count(at, at + us(SECOND)));
        assert!(started <= RATE + BURST + late, "{started} tasks started in one second");
    }
    let most = starts.iter().map(|at| count(*at, at + us(SECOND))).max().expect("tasks ran");
    let (started, time) =
        (count(steady.start, steady.end) as f64, stalls.time_without(steady.start, steady.end));
    assert!(started / time.as_secs_f64() >= 0.95 * RATE as f64, "{started} tasks in {time:?}");
    eprintln!(
        "a backlog ran at {:.1} tasks a second, and the busiest second had {most}",
        started / running.as_secs_f64()
    );
}
