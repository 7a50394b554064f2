//! A release and the current build in one group, rolled forward and back under load, with the ACL permissions that the
//! release documents.
//!
//! `tests/soak.sh` runs these tests once for each release. The instances use the features of its `UPGRADE_FORMAT`.

#![allow(clippy::print_stdout, reason = "the test shows its figures and the instances' warnings")]

mod coalescing;
mod dead_letters;
mod delays;
mod fleet;
// The last release's program, which includes the earlier ones.
#[path = "backoff.rs"]
mod instance;
mod ledger;
mod readme;
mod suspects;
mod timeline;

use std::env;
use std::error::Error;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use fleet::MixedGroup;
use harness::{Server, cluster, rounds, run};
use instance::basic::{self, GROUP};
use instance::bulk::dispatch::{self, workflows};
use instance::bulk::{self, priorities};
use ledger::{Build, Ledger};
use taskrunner::election::{RedisStore, RunOutcome, Standby, group_status, history, resign_to};
use taskrunner::runner::{Client, Task};

const INSTANCES: usize = 3;

#[test]
fn on_one_server_no_task_is_lost_and_two_never_lead() {
    let server = Server::start();
    create_users(&server, "");
    roll_forward_and_back(&server.url(), false);
}

#[test]
fn on_a_cluster_no_task_is_lost_and_two_never_lead() {
    let nodes = [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    for node in &nodes {
        create_users(node, "+asking ~{example_tasks:default* ~{shop:other*");
    }
    roll_forward_and_back(&format!("redis-cluster://{}", nodes[0].address()), true);
}

#[test]
fn a_rollback_to_a_release_without_limits_strands_no_held_back_task() {
    assert_eq!(format(), 2, "this test needs a release without limits");
    let server = Server::start();
    create_users(&server, "");
    let mut fleet = MixedGroup::new(&server.url());
    let client = Client::builder(server.url(), GROUP).connect().expect("a client");
    let task = Task::new("plain").concurrency_by(1, |(key, _): &(u32, Duration)| key.to_string());
    let unfinished = |ledger: &Ledger, numbers: Range<u64>| {
        numbers.filter(|n| !ledger.is_finished(&("plain".into(), format!("{}-{n}", n % 10)))).count()
    };
    fleet.add(Build::Released);
    for numbers in [0..100, 100..200] {
        let payloads = numbers.clone().map(|n| (n as u32 % 10, Duration::from_nanos(n)));
        assert!(task.dispatch_many(&client, payloads).iter().all(Result::is_ok));
        // The release runs the first task of each key, and cannot see the others.
        fleet
            .wait(|ledger| (unfinished(ledger, numbers.clone()) == 90).then_some(()).ok_or("the first ones"));
        if numbers.start > 0 {
            assert_eq!(client.inspector().admit_all("queue", |_| {}).expect("admitted"), 90);
            fleet.wait(|ledger| (unfinished(ledger, 0..200) == 0).then_some(()).ok_or("stranded"));
        }
        fleet.add(Build::Current);
        fleet.wait(|ledger| {
            match (unfinished(ledger, numbers.clone()), server.command(&["KEYS", "*:limit*"])) {
                (0, keys) if keys.list().is_empty() => Ok(()),
                left => Err(left),
            }
        });
        fleet.add(Build::Released);
        (0..2).for_each(|_| fleet.stop_oldest());
    }
    fleet.ledger.check_duplicates(false);
}

/// The entry point of the current build's instances. Does nothing in any other process.
#[test]
#[ignore = "the entry point of a child process"]
fn run_instance() -> Result<(), Box<dyn Error>> {
    env::var_os(fleet::IS_INSTANCE).map_or(Ok(()), |_| match format() {
        2 => basic::main(),
        3 => workflows::main(),
        4 => dispatch::main(),
        5 => priorities::main(),
        6 => bulk::main(),
        7 => instance::services::main(),
        8 => instance::every::main(),
        _ => instance::main(),
    })
}

/// The data format of the release.
fn format() -> u32 {
    env::var("UPGRADE_FORMAT").ok().and_then(|it| it.parse().ok()).expect("run `tests/soak.sh upgrade`")
}

/// Creates `tasks` with the ACL line of the release's guide and a second queue's keys, and `operator`, who may also
/// requeue dead letters.
fn create_users(server: &Server, for_topology: &str) {
    let release = env::var("UPGRADE_RELEASE").expect("run `tests/soak.sh upgrade`");
    let commit = run(Command::new("tests/released/commit.sh").arg(release)).stdout;
    let page = format!("{}:src/guide/redis.md", String::from_utf8_lossy(&commit).trim_end());
    let git = run(Command::new("git").arg("show").arg(page));
    let guide = String::from_utf8(git.stdout).expect("the guide is text");
    let (_, rest) = guide.split_once("ACL SETUSER tasks ").expect("the guide has a runner's ACL");
    let (rules, _) = rest.split_once("```").expect("the code block ends");
    for (user, for_user) in [("tasks", ""), ("operator", "+zcard +zcount +xrevrange")] {
        let command = format!("ACL SETUSER {user} {rules} ~shop:other* {for_topology} {for_user}")
            .replace("example_tasks:default", &format!("{GROUP}:queue"));
        assert_eq!(server.command(&command.split_whitespace().collect::<Vec<_>>()).text(), "OK");
    }
}

fn roll_forward_and_back(url: &str, is_cluster: bool) {
    let store = RedisStore::open(url).expect("a valid URL");
    let mut fleet = MixedGroup::new(url);
    (0..INSTANCES).for_each(|_| fleet.add(Build::Released));
    for round in 0..rounds(6, 1) {
        for (from, to) in [(Build::Released, Build::Current), (Build::Current, Build::Released)] {
            for replaced in 0..INSTANCES {
                fleet.add(to);
                // Halfway, each build leads the mixed group and takes over from the other.
                if replaced == INSTANCES / 2 {
                    if format() >= 4 {
                        wait_for_standbys(&mut fleet, &store);
                    }
                    for build in [to, from] {
                        hand_over(&mut fleet, &store, build);
                        wait_for_backlog(&mut fleet);
                        wait_for_shared_work(&mut fleet, build);
                    }
                }
                // One instance of each rollout crashes. In the first round it is the last of its build.
                if (replaced + 1 + round) % INSTANCES == 0 {
                    fleet.kill_oldest(|ledger, id| format() < 3 || ledger.timeline.is_running("ordered", id));
                } else {
                    fleet.stop_oldest();
                }
            }
            // The remaining build has to finish what the other one left, before that one returns.
            wait_for_backlog(&mut fleet);
            if format() >= 7 {
                fleet.wait(|ledger| ledger.is_serving(to).then_some(()).ok_or("the service has not moved"));
            }
            if format() >= 8 {
                check_periods(&mut fleet, &store, to);
            }
            if format() >= 9 {
                fleet.wait(|ledger| {
                    ledger.has_latest_backoff(to).then_some(()).ok_or("the failing job has not moved")
                });
                fleet.ledger.check_backoffs();
            }
        }
    }
    (0..INSTANCES).for_each(|_| fleet.stop_oldest());
    fleet.ledger.check_terms();
    fleet.ledger.check_duplicates(is_cluster);
    if format() >= 3 {
        println!("{}", fleet.ledger.timeline.check());
    }
    if format() >= 4 {
        dispatch::COALESCING
            .into_iter()
            .for_each(|kind| println!("{}", fleet.ledger.timeline.check_coalescing(kind)));
    }
    println!("{}", fleet.ledger.summary());
}

/// Waits until this build runs the job of `every`, and checks that no period has had a second success.
fn check_periods(fleet: &mut MixedGroup, store: &RedisStore, build: Build) {
    fleet.wait(|ledger| ledger.has_latest_run(build).then_some(()).ok_or("the job of `every` has not moved"));
    let mut runs = fleet.wait(|_| history(store, instance::every::DIGEST)).runs;
    runs.retain(|run| run.outcome == RunOutcome::Succeeded);
    assert!(!runs.is_empty() && runs.is_sorted_by(|later, earlier| later.due > earlier.due), "{runs:#?}");
}

/// Waits until all instances but the leader are listed, while the group has one more than usual.
fn wait_for_standbys(fleet: &mut MixedGroup, store: &RedisStore) {
    let has_priority = |standby: &Standby| format() < 5 || standby.priority > 0;
    fleet.wait(|_| match group_status(store, GROUP).map(|status| status.standbys) {
        Ok(standbys) if standbys.len() == INSTANCES && standbys.iter().all(has_priority) => Ok(()),
        standbys => Err(standbys),
    });
}

/// Asks leaders to resign until an instance of this build begins a term.
fn hand_over(fleet: &mut MixedGroup, store: &RedisStore, build: Build) {
    let before = fleet.ledger.leader();
    let (mut asked, mut named) = (None, Vec::new());
    fleet.wait(|ledger| {
        let latest = ledger.leader();
        if latest != before && latest.is_some_and(|(_, leader)| leader.build == build) {
            return Ok(());
        }
        if asked != latest
            && let Ok(status) = group_status(store, GROUP)
        {
            // Each standby gets its turn, since a release of this build would wake only one of its own.
            let ids = status.standbys.into_iter().map(|standby| standby.id.to_string());
            let next = ids.min_by_key(|id| named.iter().rposition(|it| it == id)).unwrap_or_default();
            if let Ok(Some(_)) = resign_to(store, GROUP, &next) {
                named.push(next);
                asked = latest;
            }
        }
        Err(format!("{latest:?} leads, not the {build:?} build"))
    });
}

/// Waits until this build has continued each kind of work that the other one began.
fn wait_for_shared_work(fleet: &mut MixedGroup, build: Build) {
    fleet.wait(|ledger| ledger.has_shared_tasks(build, &basic::KINDS));
    if format() >= 3 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &workflows::KINDS));
        fleet.wait(|ledger| {
            ledger.timeline.has_resumed(build).then_some(()).ok_or("no checkpoint was resumed")
        });
    }
    if format() >= 4 {
        fleet.wait(|ledger| {
            ledger.has_shared_tasks(build, &[&dispatch::COALESCING[..], &dispatch::KINDS].concat())
        });
    }
    if format() >= 5 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &[priorities::AUDIT]));
    }
    if format() >= 6 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &[bulk::BULK]));
    }
}

/// Waits until every task dispatched so far has finished, while the load continues.
#[track_caller]
fn wait_for_backlog(fleet: &mut MixedGroup) {
    let mut backlog = fleet.ledger.unfinished();
    fleet.wait(|ledger| {
        backlog.retain(|task| !ledger.is_finished(task));
        backlog
            .first()
            .map_or(Ok(()), |task| Err(format!("{} tasks are lost, such as {task:?}", backlog.len())))
    });
}
