//! Commands that fail, crash or hang.

use super::*;

#[test]
fn with_restart_a_broken_machine_hands_over_to_a_healthy_one() {
    let scene = Scene::new();
    let broken = Process::capture(&mut scene.command(&[
        "--restart",
        "--ttl",
        "1h",
        "--wait",
        "1m",
        "--",
        "./missing",
    ]));
    broken.prints("cannot run");
    let _healthy = scene.start(&["--restart"], SERVE);
    scene.wait_for("leads");
    broken.prints("failed 3 times in a row (exit status 127)");
    assert_eq!(broken.stderr().matches("cannot run").count(), 3);
}

#[test]
#[ignore = "slow"]
fn with_restart_the_command_runs_again_after_an_outage() {
    let mut scene = Scene::new();
    let run = scene.start(&["--restart", "--ttl", "5s", "--wait", "100ms"], SERVE);
    scene.wait_for("leads");
    scene.server.kill();
    run.prints("no longer leads");
    scene.server.restart();
    scene.wait_for_lines(2);
}

#[test]
#[cfg(target_os = "linux")]
fn a_timeout_has_its_own_status_whatever_the_command_does() {
    let scene = Scene::new();
    for script in ["sleep 60", "trap 'exit 0' TERM; sleep 60", "trap '' TERM; sleep 60", "sleep 60 &"] {
        let options = ["--timeout", "200ms", "--grace", "100ms", "--ttl", "1d", "--linger", "1h"];
        ends_with(scene.start(&options, script), 124, "exceeded --timeout 200ms");
        assert_eq!(scene.last_outcome(), Some(RunOutcome::TimedOut));
    }
    assert_eq!(end(scene.start(&["--timeout", "18446744073709551615s"], "exit 7")), (7, String::new()));
}

#[test]
#[cfg(target_os = "linux")]
fn on_failure_skip_covers_every_failure_of_the_job_but_no_interruption() {
    let supervisor = "$(cut -d ' ' -f 4 /proc/$PPID/stat)";
    for (script, timeout, outcome) in [
        ("ulimit -c 0; kill -ABRT $$", "1h", RunOutcome::Failed),
        ("kill -KILL $$", "1h", RunOutcome::Failed),
        ("sleep 60", "50ms", RunOutcome::TimedOut),
        ("kill -KILL $PPID; sleep 60", "1h", RunOutcome::Interrupted),
        (&format!("kill -INT {supervisor}; sleep 60"), "1h", RunOutcome::Interrupted),
    ] {
        let scene = Scene::new();
        end(scene.start(&["--once-per", "1h", "--on-failure", "skip", "--timeout", timeout], script));
        assert_eq!(scene.last_outcome(), Some(outcome), "{script}");
        let runs_again = end(scene.start(&["--once-per", "1h"], "exit 7")).0 == 7;
        assert_eq!(runs_again, outcome == RunOutcome::Interrupted, "{script}");
    }
}

#[test]
fn with_restart_a_killed_keeper_counts_as_a_failure() {
    let scene = Scene::new();
    scene.start(&["--restart"], "kill -KILL $PPID; sleep 60").prints("failed 3 times in a row");
}

#[test]
fn a_failed_release_is_reported_once_with_or_without_the_log() {
    for level in ["warn", "off"] {
        let scene = Scene::new();
        let run =
            Process::capture(scene.command(&["--ttl", "1h", "--", "sh", "-c", SERVE]).env("RUST_LOG", level));
        scene.wait_for("leads");
        scene.server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
        run.signal(Signal::TERM);
        let (_, said) = end(run);
        assert_eq!(said.matches("was not released").count(), 1, "{said}");
    }
}

#[test]
fn with_once_per_a_success_during_a_short_outage_reaches_the_history() {
    let scene = Scene::new();
    let script = "echo leads >> $OUT; until [ -e $OUT.go ]; do sleep 0.02; done";
    let run = scene.start(&["--once-per", "1h", "--ttl", "1h"], script);
    scene.wait_for("leads");
    scene.server.freeze();
    fs::write(scene.out().with_extension("go"), "").expect("a writable directory");
    // The outage lasts at least this long, which is longer than a write to the history waits.
    std::thread::sleep(Duration::from_secs(3));
    scene.server.thaw();
    assert_eq!((end(run).0, scene.last_outcome()), (0, Some(RunOutcome::Succeeded)));
}
