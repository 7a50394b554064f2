//! The record of a service whose writes fail.

use std::net::TcpListener;

use harness::Proxy;
use harness::command_line::taskrunner;
use harness::electors::{expect_listeners, expire, prompt_renewal};
use taskrunner::election::RunOutcome::{Abandoned, Failed, Interrupted, Running};
use taskrunner::election::{RunRecord, history};

use super::*;

/// A service that fails each time that the test calls `crash`.
const FRAGILE: &str =
    "echo leads >> $OUT; until [ -e $OUT.crash ]; do sleep 0.05; done; rm $OUT.crash; exit 3";

fn crash(scene: &Scene) {
    fs::write(scene.out().with_extension("crash"), "").expect("a writable directory");
}

/// Waits until the history has exactly these outcomes, oldest first.
#[track_caller]
fn wait_for_runs(scene: &Scene, outcomes: &[RunOutcome]) -> Vec<RunRecord> {
    eventually(CAP, || {
        let mut runs = eventually(CAP, || history(&scene.store(), &scene.group)).runs;
        runs.reverse();
        if runs.iter().map(|run| &run.outcome).eq(outcomes) { Ok(runs) } else { Err(runs) }
    })
}

#[track_caller]
fn wait_for_problems(scene: &Scene, is_expected: fn(&str) -> bool) {
    eventually(CAP, || {
        let mut problems = Process::capture(&mut taskrunner(&["problems", "--redis", &scene.server.url()]));
        let was_read = problems.exit_code() != 1;
        if was_read && is_expected(&problems.stdout()) { Ok(()) } else { Err(problems.printed()) }
    });
}

/// Starts the service behind a proxy, and waits until its start is recorded.
fn start_behind_proxy(scene: &Scene, options: &[&str]) -> (Proxy, Process) {
    let proxy = Proxy::to(&scene.server);
    let mut command = scene.command(options);
    command.args(["--ttl", "1h", "--", "sh", "-c", FRAGILE]);
    let machine =
        Process::capture(command.env("REDIS_URL", proxy.url()).env("RUST_LOG", "taskrunner::runs=debug"));
    wait_for_runs(scene, &[Running]);
    scene.wait_for("leads");
    (proxy, machine)
}

/// The ids of the open connections, oldest first, without subscribers and the one that asks.
fn connections(scene: &Scene) -> Vec<String> {
    let list = scene.server.command(&["CLIENT", "LIST", "TYPE", "normal"]);
    let list = list.text();
    let others = list.lines().filter(|line| !line.contains("cmd=client"));
    others.filter_map(|line| Some(line.strip_prefix("id=")?.split_once(' ')?.0.to_owned())).collect()
}

fn close_connection_for_records(scene: &Scene) {
    // The election has connected first.
    for id in connections(scene).iter().skip(1) {
        scene.server.command(&["CLIENT", "KILL", "ID", id]);
    }
}

#[test]
fn a_machine_that_cannot_open_a_connection_records_all_that_its_service_does() {
    let scene = Scene::new();
    let mut leader = scene.start(&["--ttl", "1h"], SERVE);
    wait_for_runs(&scene, &[Running]);
    scene.server.command(&["ACL", "SETUSER", "missed", "on", ">old", "~*", "&*", "+@all"]);
    let mut command =
        scene.command(&["--restart", "--ttl", "1h", "--wait", "200ms", "--", "sh", "-c", FRAGILE]);
    let standby =
        Process::capture(command.env("REDIS_URL", scene.server.url().replace("//", "//missed:old@")));
    standby.prints("waiting for");

    // Open connections stay logged in.
    scene.server.command(&["ACL", "SETUSER", "missed", "resetpass", ">new"]);
    leader.kill();
    // Saves the wait for its expiry.
    expire(&mut scene.server.admin(), &key_of(&scene.group));
    wait_for_runs(&scene, &[Abandoned, Running]);
    wait_for_problems(&scene, |text| !text.contains("Job "));
    standby.prints("recorded over the election's connection");

    crash(&scene);
    wait_for_runs(&scene, &[Abandoned, Failed, Running]);
    wait_for_problems(&scene, |text| text.contains("exit status 3") && text.contains("running again"));

    standby.signal(Signal::TERM);
    wait_for_runs(&scene, &[Abandoned, Failed, Interrupted]);
}

#[test]
fn starts_and_ends_that_redis_has_refused_are_written_later_with_their_own_times() {
    let scene = Scene::new();
    let machine = scene.start(&["--restart", "--ttl", "1h"], FRAGILE);
    wait_for_runs(&scene, &[Running]);

    scene.server.command(&["ACL", "SETUSER", "default", "-hset"]);
    for starts in [2, 3] {
        crash(&scene);
        scene.wait_for_lines(starts);
    }
    machine.prints("the history does not show this run yet");
    let repaired_at = eventually(CAP, || group_status(&scene.store(), &scene.group)).now;
    scene.server.command(&["ACL", "SETUSER", "default", "+hset"]);

    let runs = wait_for_runs(&scene, &[Failed, Failed, Running]);
    assert!(runs.iter().all(|run| run.started_at < repaired_at), "{runs:?}");
    assert!(runs[1].ended_at < Some(repaired_at), "{runs:?}");
}

#[test]
fn the_record_catches_up_after_the_server_was_at_maxclients() {
    let scene = Scene::new();
    let machine = scene.start(&["--restart", "--ttl", "1h"], FRAGILE);
    wait_for_runs(&scene, &[Running]);

    let mut admin = scene.server.admin();
    admin.command(&["CONFIG", "SET", "maxclients", "1"]);
    admin.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    crash(&scene);
    machine.prints("the history does not show this run yet");
    admin.command(&["CONFIG", "SET", "maxclients", "100"]);

    wait_for_runs(&scene, &[Failed, Running]);
    wait_for_problems(&scene, |text| text.contains("running again"));
}

#[test]
fn the_last_result_of_a_term_waits_out_a_short_outage() {
    let scene = Scene::new();
    let (proxy, mut machine) = start_behind_proxy(&scene, &[]);

    proxy.refuse(true);
    proxy.reset_all();
    crash(&scene);
    machine.prints("trying again to record the result");
    proxy.refuse(false);

    assert_eq!(machine.exit_code(), 3);
    wait_for_runs(&scene, &[Failed]);
}

#[test]
#[ignore = "slow"]
fn a_write_that_times_out_does_not_cost_the_election_its_connection() {
    let scene = Scene::new();
    let (proxy, machine) = start_behind_proxy(&scene, &["--restart"]);
    let before = connections(&scene);

    proxy.hold();
    crash(&scene);
    machine.prints("the history does not show this run yet");
    proxy.pass();

    wait_for_runs(&scene, &[Failed, Running]);
    assert!(connections(&scene).iter().any(|id| before.contains(id)), "none of {before:?} is left");
}

#[test]
#[ignore = "slow"]
fn a_machine_whose_new_connections_hang_records_its_runs_after_a_renewal() {
    let scene = Scene::new();
    let (proxy, machine) = start_behind_proxy(&scene, &["--restart"]);
    let key = key_of(&scene.group);
    expect_listeners(&mut scene.server.admin(), &key, 1);

    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    proxy.retarget(silent.local_addr().expect("an address"));
    close_connection_for_records(&scene);
    crash(&scene);
    machine.prints("the history does not show this run yet");

    prompt_renewal(&mut scene.server.admin(), &key, 1);
    wait_for_runs(&scene, &[Failed, Running]);
}

#[test]
fn a_single_failed_connect_causes_no_warning() {
    let scene = Scene::new();
    let (proxy, machine) = start_behind_proxy(&scene, &[]);

    proxy.refuse(true);
    close_connection_for_records(&scene);
    crash(&scene);

    let (_, said) = end(machine);
    // On a stalled machine, a retry may be a second failed connect.
    assert!(!said.contains("election's connection") || said.contains("trying again"), "{said}");
}

#[test]
fn a_stray_carriage_return_hides_no_output() {
    let scene = Scene::new();
    end(scene.start(&["--capture", "--ttl", "1h"], r"printf 'disk full\r45\nin.csv\r: not found\n'; exit 1"));
    wait_for_problems(&scene, |text| text.contains("exit status 1: in.csv"));
    wait_until(|| printed_by(&scene, "history").contains("disk full"));
}

#[test]
fn status_says_that_a_command_whose_only_run_was_abandoned_has_never_succeeded() {
    let scene = Scene::new();
    let mut machine = scene.start(&["--ttl", "1h"], SERVE);
    wait_for_runs(&scene, &[Running]);
    machine.kill();
    // Saves the wait for its expiry.
    scene.server.command(&["DEL", &key_of(&scene.group)]);
    wait_until(|| printed_by(&scene, "status").contains("succeeded  never"));
}

fn printed_by(scene: &Scene, command: &str) -> String {
    let output = run(&mut taskrunner(&[command, "--group", &scene.group, "--redis", &scene.server.url()]));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "slow"]
fn status_tells_a_daemon_in_its_backoff_from_a_stopped_one() {
    let scene = Scene::new();
    let shows_backoff = || {
        let args = ["status", "--group", &scene.group, "--redis", &scene.server.url()];
        let output = run(&mut taskrunner(&args));
        String::from_utf8_lossy(&output.stdout).contains("waiting to restart")
    };
    let mut failing = scene.start(&["--restart", "--wait", "1m"], "exit 1");
    wait_until(shows_backoff);
    failing.kill();

    let mut healthy = scene.start(&["--restart"], SERVE);
    wait_for_runs(&scene, &[Failed, Failed, Failed, Running]);
    assert!(!shows_backoff());
    healthy.signal(Signal::TERM);
    healthy.wait();
    assert!(!shows_backoff());
}
