//! Stored schedules run once for each due time, while their leader is killed or replaced and a client keeps editing them.
//!
//! The stream keeps its entries, so it shows every dispatch. A journal shows every run.
//!
//! On an overloaded machine, leases also expire unplanned. The instances log that, and missed times then fail the test.

#![allow(clippy::print_stdout, reason = "the test shows its figures")]

mod editor;
mod go;
mod judge;
pub(crate) mod reports;

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{process, thread};

use crossbeam_channel::{RecvTimeoutError, bounded};
use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{
    BULK_CAP, CAP, Fleet, Journal, JournalWriter, Server, cluster, eventually, rounds, wait_until,
};
use serde::{Deserialize, Serialize};
use taskrunner::election::{RedisStore, RenewErrorPolicy, group_status, inspect};
use taskrunner::runner::{Client, Context, Queue, TaskResult, TaskRunner};

use self::editor::{Editor, Payload};

const GROUP: &str = "shop";
const STREAM: &str = "shop:queue";
const TASK: &str = "report";
const INSTANCES: usize = 3;
/// How often the customers' schedules are due, in ms. A takeover fits into it, so `Missed::Once` loses nothing.
const PERIOD: u64 = 6000;
const TTL: Duration = Duration::from_secs(2);
const EDIT_PAUSE: Duration = Duration::from_millis(10);

#[test]
fn on_one_server_each_due_time_runs_once_through_kills_deploys_and_edits() {
    let server = Server::start();
    soak(&server.url(), &[server]);
}

#[test]
fn on_a_cluster_each_due_time_runs_once_through_kills_deploys_and_edits() {
    let nodes = [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    soak(&nodes[0].cluster_url(), &nodes);
}

#[test]
#[ignore = "the entry point of a child process"]
fn run_instance() -> TaskResult {
    let Some((url, journal)) = child_arguments::<(String, JournalWriter<Run>)>() else { return Ok(()) };
    env_logger::Builder::new().parse_filters("warn").init();
    let pid = process::id();
    let runner = TaskRunner::builder(url, GROUP)
        .queue(Queue::default().delete_on_ack(false).reclaim_delay(Duration::from_secs(5)))
        .call_limit(CAP / 2)
        .election(move |elector| elector.name(pid.to_string()).ttl(TTL).renew_error(RenewErrorPolicy::Retry))
        .task(TASK, move |context: &Context, (schedule, _): Payload| {
            journal.write(Run { schedule, due: unix_ms(context.due().ok_or("no due time")?), pid });
            TaskResult::Ok(())
        })
        .start()?;
    wait_for_stop();
    Ok(runner.stop(CAP)?)
}

#[derive(Deserialize, Serialize)]
struct Run {
    schedule: usize,
    due: u64,
    pid: u32,
}

struct Kill {
    pid: u32,
    /// The due time that it was dispatching.
    due: u64,
}

fn soak(url: &str, nodes: &[Server]) {
    let (customers, faults) = rounds((10_000, 6), (3000, 2));
    let client = Client::builder(url, GROUP).task(TASK).call_limit(CAP).connect().expect("valid options");
    let mut group = Group::start(url);
    let mut editor = Editor::set_all(client, customers);
    let index = DueIndex::find(nodes);

    thread::scope(|scope| {
        let (_editing, ended) = bounded::<()>(0);
        let editor = &mut editor;
        scope.spawn(move || {
            while ended.recv_timeout(EDIT_PAUSE) == Err(RecvTimeoutError::Timeout) {
                editor.edit_some();
            }
        });
        group.interrupt_dispatches(&index, customers, faults);
    });
    let end = now();
    index.wait_until_at_most(0, end);
    editor.remove_all();

    let dispatches = judge::read_dispatches(index.node);
    judge::check_dispatches(&editor, &dispatches, &group.kills, end);
    eventually(BULK_CAP, || judge::check_runs(&dispatches, group.journal.entries(), &group.kills));
    group.fleet.stop_all();
    let runs = group.journal.entries();
    assert_eq!(judge::check_runs(&dispatches, runs, &group.kills), Ok(()));
    assert_eq!(judge::read_dispatches(index.node).len(), dispatches.len(), "a removed schedule ran");
    assert_eq!(index.node.command(&["KEYS", "*stored*"]).list(), []);
    println!(
        "{} schedules, {} edits, {} dispatches; {} runs of killed processes were repeated",
        editor.histories.len(),
        editor.histories.iter().map(Vec::len).sum::<usize>(),
        dispatches.len(),
        runs.len() - dispatches.len(),
    );
}

struct Group<'a> {
    url: &'a str,
    store: RedisStore,
    fleet: Fleet,
    journal: Journal<Run>,
    kills: Vec<Kill>,
}

impl<'a> Group<'a> {
    fn start(url: &'a str) -> Self {
        let store = RedisStore::open(url).expect("a valid URL");
        let mut group = Self { url, store, fleet: Fleet::new(), journal: Journal::new(), kills: Vec::new() };
        group.fill();
        group
    }

    /// Kills and deploys in turn, until `faults` of them have hit a leader that had dispatched only some of the customers.
    fn interrupt_dispatches(&mut self, index: &DueIndex<'_>, customers: usize, faults: usize) {
        let mut hits = 0;
        for _ in 0..3 * faults {
            // With two occurrences left, a kill would cost `Missed::Once` one of them.
            let due = eventually(CAP, || {
                let due = now().next_multiple_of(PERIOD);
                (index.count(due - PERIOD) == 0).then_some(due).ok_or("the leader does not catch up")
            });
            thread::sleep(Duration::from_millis(due.saturating_sub(now())));
            index.wait_until_at_most(rand::random_range(customers / 2..customers), due);

            let leader = self.leader();
            let is_kill = hits % 2 == 0;
            if is_kill {
                self.fleet.kill(leader);
                self.kills.push(Kill { pid: leader, due });
            } else {
                self.fleet.process(leader).close_stdin();
            }
            let left = index.count(due);
            println!("{} with {left} schedules left", if is_kill { "a kill" } else { "a deploy" });
            if !is_kill {
                self.deploy(leader);
            }
            self.fill();

            hits += usize::from(left > 0);
            if hits == faults {
                return;
            }
        }
        panic!("only {hits} of {faults} faults hit a leader while it was dispatching");
    }

    /// Replaces all instances one by one, beginning with `first`.
    fn deploy(&mut self, first: u32) {
        let mut old = self.fleet.pids();
        old.sort_by_key(|pid| *pid != first);
        for pid in old {
            self.fleet.stop(pid);
            self.fill();
        }
    }

    /// Starts the missing instances, and waits until one leads and the others stand by.
    fn fill(&mut self) {
        let mut command = child_command("schedules::run_instance", (self.url, self.journal.writer()));
        self.fleet.fill(INSTANCES, &mut command);
        wait_until(|| {
            let standbys = group_status(&self.store, GROUP).expect("the server answers").standbys;
            let mut ready = Vec::from_iter(standbys.iter().filter_map(|standby| pid_of(&standby.id)));
            ready.push(self.leader());
            self.fleet.pids().iter().all(|pid| ready.contains(pid))
        });
    }

    fn leader(&self) -> u32 {
        eventually(CAP, || {
            let holder = inspect(&self.store, GROUP).expect("the server answers").leader;
            let pid = holder.and_then(|holder| pid_of(&holder.id));
            pid.filter(|pid| self.fleet.pids().contains(pid)).ok_or("no live instance leads")
        })
    }
}

/// The sorted set of the schedules by due time, which shows how far the leader is.
struct DueIndex<'a> {
    node: &'a Server,
    key: String,
}

impl<'a> DueIndex<'a> {
    fn find(nodes: &'a [Server]) -> Self {
        let on_node = |node: &'a Server| {
            let key = node.command(&["KEYS", "*:stored-due:*"]).list().first()?.text().to_owned();
            Some(Self { node, key })
        };
        nodes.iter().find_map(on_node).expect("a node has the schedules")
    }

    /// How many schedules have an occurrence up to `due` left.
    fn count(&self, due: u64) -> usize {
        self.node.command(&["ZCOUNT", &self.key, "-inf", &due.to_string()]).int() as usize
    }

    #[track_caller]
    fn wait_until_at_most(&self, most: usize, due: u64) {
        wait_until(|| self.count(due) <= most);
    }
}

fn pid_of(instance: &str) -> Option<u32> {
    instance.split_once('/')?.0.parse().ok()
}

/// In Unix ms, like all times of this test. The servers have the same clock.
pub(crate) fn now() -> u64 {
    unix_ms(SystemTime::now())
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}
