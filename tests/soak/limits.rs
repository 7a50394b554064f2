//! Limits across five processes, judged from what the tasks themselves append to a file.

#![allow(clippy::print_stderr, reason = "the measured figures are printed beside the test's output")]

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::process::{self, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use serde::{Deserialize, Serialize};
use taskrunner::runner::{Client, Context, Queue, Task, TaskRunner};
use tempfile::NamedTempFile;

use crate::support::cluster::Cluster;
use crate::support::stalls::{Stalls, now_us, us};
use crate::support::{CAP, Process, Server, eventually, rounds, test_command};

const VARIABLE: &str = "TASKRUNNER_TEST_LIMITS";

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

fn append(mut file: &fs::File, note: &Note) -> io::Result<()> {
    file.write_all((serde_json::to_string(note)? + "\n").as_bytes())
}

/// The `main` of a worker process.
#[test]
#[ignore = "the entry point of a child process"]
fn serves_as_an_instance_if_asked_to() {
    let Ok(arguments) = env::var(VARIABLE) else { return };
    let (url, path) = arguments.split_once(' ').expect("two arguments");
    let file = Arc::new(OpenOptions::new().append(true).open(path).expect("it exists"));
    let starts = Arc::clone(&file);
    let builder = TaskRunner::builder(url, "shop")
        .queue(Queue::default().reclaim_delay(3 * SECOND))
        .election(|elector| elector.ttl(SECOND))
        .workers(WORKERS)
        .task(ordered(), move |context: &Context, (key, position)| {
            append(&file, &Note::Began { key, position, pid: process::id() })?;
            thread::sleep(SECOND / 50);
            let has_failed = context.attempt() == 1 && (key + position as usize).is_multiple_of(20);
            append(&file, &Note::Returned { key, has_failed })?;
            if has_failed { Err(io::Error::other("no luck")) } else { Ok(()) }
        })
        .task(metered(), move |_, ()| append(&starts, &Note::StartedAt(now_us())))
        .task(busy(), |context, until| context.sleep(Duration::from_micros(until.saturating_sub(now_us()))));
    let runner = builder.start().expect("it starts");
    io::stdin().read_line(&mut String::new()).expect("its input ends with the test");
    runner.stop(CAP).expect("it stops");
}

struct Fleet {
    url: String,
    client: Client,
    processes: Vec<Process>,
    notes: NamedTempFile,
}

impl Fleet {
    fn new(url: String) -> Self {
        let client = Client::builder(&url, "shop").call_limit(CAP).connect().expect("a client");
        let notes = tempfile::Builder::new().append(true).tempfile().expect("a file");
        Self { url, client, processes: Vec::new(), notes }
    }

    fn fill(&mut self) {
        let mut command = test_command("limits::serves_as_an_instance_if_asked_to");
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        command.env(VARIABLE, format!("{} {}", self.url, self.notes.path().display()));
        self.processes.resize_with(PROCESSES, || Process::spawn(&mut command));
    }

    fn kill_oldest(&mut self) {
        let pid = self.processes.remove(0).pid();
        append(self.notes.as_file(), &Note::Killed(pid)).expect("it is noted");
    }

    fn stop_oldest(&mut self) {
        self.processes.remove(0).finish();
    }

    fn finish(mut self) -> Vec<Note> {
        self.processes.clear();
        let text = fs::read_to_string(self.notes.path()).expect("text");
        // A kill can cut a write short at the end of a page, and the next note then follows on the same line.
        let parse =
            |line: &str| line.match_indices('{').find_map(|(at, _)| serde_json::from_str(&line[at..]).ok());
        text.split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
            .map(|line| parse(line).expect("a note"))
            .collect()
    }
}

#[test]
fn on_a_server_1000_keys_keep_their_order_while_processes_are_killed() {
    let server = Server::start();
    assert!(check_order(server.url(), || &server, Fleet::kill_oldest) > 0, "no kill met a running task");
}

#[test]
fn on_a_cluster_1000_keys_keep_their_order_while_processes_are_killed() {
    let cluster = Cluster::start();
    let repeated = check_order(cluster.url(), || primary_of_queue(&cluster), Fleet::kill_oldest);
    assert!(repeated > 0, "no kill met a running task");
}

#[test]
fn through_graceful_stops_and_planned_failovers_1000_keys_keep_their_order_and_no_run_is_repeated() {
    let cluster = Cluster::start();
    let repeated = check_order(
        cluster.url(),
        || primary_of_queue(&cluster),
        |fleet| {
            // The nodes of one shard are three apart.
            let replica = cluster.node((cluster.master_of(cluster.slot("shop:queue")) + 3) % 9);
            assert_eq!(replica.command(&["CLUSTER", "FAILOVER"]).text(), "OK");
            fleet.stop_oldest();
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
fn check_order<'a>(url: String, node: impl Fn() -> &'a Server, disturb: impl Fn(&mut Fleet)) -> u32 {
    const KEYS: usize = 1000;
    let (count, mut fleet) = (rounds(20, 2), Fleet::new(url));
    let per_key = 5 * count;
    fleet.fill();
    for round in 0..count {
        let tasks = (5 * round..5 * round + 5).flat_map(|position| (0..KEYS).map(move |key| (key, position)));
        let from = std::time::Instant::now();
        assert!(ordered().dispatch_many(&fleet.client, tasks).iter().all(Result::is_ok));
        thread::sleep((2 * SECOND).saturating_sub(from.elapsed()));
        disturb(&mut fleet);
        fleet.fill();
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
    for note in fleet.finish() {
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
    let mut fleet = Fleet::new(server.url());
    assert!(metered().dispatch_many(&fleet.client, [(); 10_000]).iter().all(Result::is_ok));
    fleet.fill();
    eventually(4 * CAP, || {
        (fleet.client.stats().expect("stats").instances == PROCESSES as u32).then_some(()).ok_or("starting")
    });
    let from = now_us();
    thread::sleep(running);
    let steady = from..now_us();
    fleet.processes.clear();
    thread::sleep(away);
    fleet.fill();
    thread::sleep(running);
    let until = now_us() + us(away + SECOND);
    assert!(
        busy()
            .dispatch_many(&fleet.client, [until; 4 * PROCESSES * WORKERS as usize])
            .iter()
            .all(Result::is_ok)
    );
    thread::sleep(away + running);

    let starts = fleet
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
