//! A release and the current build in one group, rolled forward and back under load, with the ACL permissions that the
//! release documents.
//!
//! `tests/soak.sh` runs these tests once for each release. The instances of both builds run its program, `release_*.rs`, or else
//! the last one before it. A program wraps the previous one, and can use only what its release has.

#![allow(clippy::print_stdout, reason = "the test shows its figures and the instances' warnings")]

mod coalescing;
mod dead_letters;
mod delays;
mod fleet;
mod floors;
mod ledger;
mod lockouts;
mod readme;
mod release_0_1_1;
mod release_0_1_2;
mod release_0_1_3;
mod release_0_1_4;
mod release_4f39bc6;
mod release_9215a0f;
mod release_aed8c8dc;
mod release_e903b6a8;
mod scaling;
mod stored;
mod suspects;
mod timeline;

use std::env;
use std::error::Error;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use fleet::MixedGroup;
use harness::{Server, cluster, rounds, run};
use ledger::{Build, Ledger};
use release_4f39bc6::GROUP;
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
    if is_skipped_unless(format() == 2) {
        return;
    }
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
    env::var_os(fleet::IS_INSTANCE).map_or(Ok(()), |_| match env::var("UPGRADE_PROGRAM")?.as_str() {
        "release_4f39bc6" => release_4f39bc6::main(),
        "release_9215a0f" => release_9215a0f::main(),
        "release_e903b6a8" => release_e903b6a8::main(),
        "release_aed8c8dc" => release_aed8c8dc::main(),
        "release_0_1_1" => release_0_1_1::main(),
        "release_0_1_2" => release_0_1_2::main(),
        "release_0_1_3" => release_0_1_3::main(),
        "release_0_1_4" => release_0_1_4::main(),
        other => Err(format!("`run_instance` needs a line for {other}").into()),
    })
}

/// A row of `tests/releases.txt`.
struct Release {
    commit: &'static str,
    format: u32,
    is_last: bool,
}

fn release() -> Release {
    let name = env::var("UPGRADE_RELEASE").expect("run `tests/soak.sh upgrade`");
    let mut rows = include_str!("../../releases.txt")
        .trim_end()
        .lines()
        .map(|row| Vec::from_iter(row.split_whitespace()));
    let row =
        rows.find(|row| row.first().is_some_and(|first| *first == name)).expect("the table has the release");
    Release { commit: row[1], format: row[2].parse().expect("a number"), is_last: rows.next().is_none() }
}

/// The data format of the release.
fn format() -> u32 {
    release().format
}

/// Returns whether the calling test must be skipped, and says so.
fn is_skipped_unless(applies: bool) -> bool {
    if !applies {
        println!("skipped: this test does not apply to format {}", format());
    }
    !applies
}

/// Creates `tasks` with the ACL line of the release's guide and a second queue's keys, and `operator`, who may also
/// requeue dead letters.
fn create_users(server: &Server, for_topology: &str) {
    let page = format!("{}:src/guide/redis.md", release().commit);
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
        release_e903b6a8::COALESCING
            .into_iter()
            .for_each(|kind| println!("{}", fleet.ledger.timeline.check_coalescing(kind)));
    }
    println!("{}", fleet.ledger.summary());
}

/// Waits until this build runs the job of `every`, and checks that no period has had a second success.
fn check_periods(fleet: &mut MixedGroup, store: &RedisStore, build: Build) {
    fleet.wait(|ledger| ledger.has_latest_run(build).then_some(()).ok_or("the job of `every` has not moved"));
    let mut runs = fleet.wait(|_| history(store, release_0_1_3::DIGEST)).runs;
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
    fleet.wait(|ledger| ledger.has_shared_tasks(build, &release_4f39bc6::KINDS));
    if format() >= 3 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &release_9215a0f::KINDS));
        fleet.wait(|ledger| {
            ledger.timeline.has_resumed(build).then_some(()).ok_or("no checkpoint was resumed")
        });
    }
    if format() >= 4 {
        fleet.wait(|ledger| {
            ledger.has_shared_tasks(
                build,
                &[&release_e903b6a8::COALESCING[..], &release_e903b6a8::KINDS].concat(),
            )
        });
    }
    if format() >= 5 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &[release_aed8c8dc::AUDIT]));
    }
    if format() >= 6 {
        fleet.wait(|ledger| ledger.has_shared_tasks(build, &[release_0_1_1::BULK]));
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
