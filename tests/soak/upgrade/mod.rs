//! The last release and the current build in one group, rolled forward and back under load, with the ACL permissions that
//! the release documents.
//!
//! The instances of both builds run the program in [`instance`]. `tests/scripts/upgrade.sh` builds it for the release.

#![allow(clippy::print_stdout, reason = "the test shows its figures and the instances' warnings")]

mod checkpoints;
mod coalescing;
mod dead_letters;
mod fleet;
mod floors;
mod instance;
mod ledger;
mod lockouts;
mod periodic;
mod readme;
mod scaling;
mod stored;
mod suspects;
mod timeline;

use std::env;
use std::error::Error;
use std::process::Command;

use fleet::MixedGroup;
use harness::{Server, cluster, rounds, run};
use instance::GROUP;
use ledger::Build;
use taskrunner::election::{RedisStore, RunOutcome, group_status, history, resign_to};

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
    roll_forward_and_back(&nodes[0].cluster_url(), true);
}

/// The entry point of the current build's instances. Does nothing in any other process.
#[test]
#[ignore = "the entry point of a child process"]
fn run_instance() -> Result<(), Box<dyn Error>> {
    env::var_os(fleet::IS_INSTANCE).map_or(Ok(()), |_| instance::main())
}

/// Creates `tasks` with the ACL line of the release's guide and a second queue's keys, and `operator`, who may also
/// requeue dead letters.
fn create_users(server: &Server, for_topology: &str) {
    let commit = env::var("UPGRADE_COMMIT").expect("run `tests/soak.sh upgrade`");
    let page = format!("{commit}:src/guide/redis.md");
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
                    wait_for_standbys(&mut fleet, &store);
                    for build in [to, from] {
                        hand_over(&mut fleet, &store, build);
                        wait_for_backlog(&mut fleet);
                        wait_for_shared_work(&mut fleet, build);
                    }
                }
                // One instance of each rollout crashes. In the first round it is the last of its build.
                if (replaced + 1 + round) % INSTANCES == 0 {
                    fleet.kill_oldest(|ledger, id| ledger.timeline.is_running("ordered", id));
                } else {
                    fleet.stop_oldest();
                }
            }
            // The remaining build has to finish what the other one left, before that one returns.
            wait_for_backlog(&mut fleet);
            fleet.wait(|ledger| ledger.is_serving(to).then_some(()).ok_or("the service has not moved"));
            check_periods(&mut fleet, &store, to);
            fleet.wait(|ledger| {
                ledger.has_latest_backoff(to).then_some(()).ok_or("the failing job has not moved")
            });
            fleet.ledger.check_backoffs();
        }
    }
    (0..INSTANCES).for_each(|_| fleet.stop_oldest());
    fleet.ledger.check_terms();
    fleet.ledger.check_duplicates(is_cluster);
    println!("{}", fleet.ledger.timeline.check());
    for kind in instance::coalescing::KINDS {
        println!("{}", fleet.ledger.timeline.check_coalescing(kind));
    }
    println!("{}", fleet.ledger.summary());
}

/// Waits until this build runs the job of `every`, and checks that no period has had a second success.
fn check_periods(fleet: &mut MixedGroup, store: &RedisStore, build: Build) {
    fleet.wait(|ledger| ledger.has_latest_run(build).then_some(()).ok_or("the job of `every` has not moved"));
    let mut runs = fleet.wait(|_| history(store, instance::electors::DIGEST)).runs;
    runs.retain(|run| run.outcome == RunOutcome::Succeeded);
    assert!(!runs.is_empty() && runs.is_sorted_by(|later, earlier| later.due > earlier.due), "{runs:#?}");
}

/// Waits until all instances but the leader are listed, while the group has one more than usual.
fn wait_for_standbys(fleet: &mut MixedGroup, store: &RedisStore) {
    fleet.wait(|_| match group_status(store, GROUP).map(|status| status.standbys) {
        Ok(standbys) if standbys.len() == INSTANCES && standbys.iter().all(|it| it.priority > 0) => Ok(()),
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
            // Each standby gets its turn, since the leader would always wake the one with the highest priority.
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
    let kinds = [
        &instance::basic::KINDS[..],
        &instance::coalescing::KINDS,
        &instance::idempotency::KINDS,
        &instance::limits::KINDS,
        &instance::workflows::KINDS,
        &[instance::finished::AUDIT],
    ];
    fleet.wait(|ledger| ledger.has_shared_tasks(build, &kinds.concat()));
    fleet.wait(|ledger| ledger.timeline.has_resumed(build).then_some(()).ok_or("no checkpoint was resumed"));
    fleet.wait(|ledger| ledger.has_repeated_bulk(build).then_some(()).ok_or("no bulk dispatch was repeated"));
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
