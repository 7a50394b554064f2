//! The record of a service whose writes fail.

use harness::command_line::taskrunner;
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
    scene.server.command(&["DEL", &key_of(&scene.group)]);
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
    let repaired_at = scene.status().now;
    scene.server.command(&["ACL", "SETUSER", "default", "+hset"]);

    let runs = wait_for_runs(&scene, &[Failed, Failed, Running]);
    assert!(runs.iter().all(|run| run.started_at < repaired_at), "{runs:?}");
    assert!(runs[1].ended_at < Some(repaired_at), "{runs:?}");
}
