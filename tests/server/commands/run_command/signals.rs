//! Which signals reach the command, and how often.

#[cfg(target_os = "linux")]
use harness::command_line::taskrunner;
#[cfg(target_os = "linux")]
use rustix_libc_wrappers::process::SignalExt;

use super::*;

/// Logs each SIGTERM as it arrives, and exits a moment after the first.
const COUNTER: &str = "trap 'echo term >> $OUT; left=${left:-10}' TERM; echo leads >> $OUT; \
    while [ \"$left\" != 0 ]; do sleep 0.03 & wait $!; left=${left:+$((left - 1))}; done; echo ended >> $OUT";

#[test]
fn other_signals_go_to_the_command_and_leave_a_standby_waiting() {
    let signals = [
        Signal::HUP,
        Signal::USR1,
        Signal::USR2,
        Signal::WINCH,
        Signal::ALARM,
        Signal::TTIN,
        Signal::TTOU,
        Signal::CONT,
        Signal::URG,
        Signal::IO,
        Signal::PROF,
        Signal::VTALARM,
        #[cfg(target_os = "linux")]
        Signal::POWER,
        #[cfg(target_os = "linux")]
        Signal::rt_min(),
        #[cfg(target_os = "linux")]
        Signal::rt_max(),
    ];
    let scene = Scene::new();
    let traps = signals.map(|signal| format!("trap 'echo got {0}. >> $OUT' {0}; ", signal.as_raw())).concat();
    let leader = scene.start(&["--ttl", "1h"], &(traps + SERVE));
    scene.wait_for("leads");
    let standby = scene.start(&[], "exit 7");
    standby.prints("waiting for");
    for signal in signals {
        standby.signal(signal);
        leader.signal(signal);
        scene.wait_for(&format!("got {}.", signal.as_raw()));
    }
    leader.signal(Signal::TERM);
    assert_eq!((end(leader).0, end(standby).0), (128 + 15, 7));
}

#[test]
#[cfg(target_os = "linux")]
fn a_signal_that_is_ignored_from_the_start_stays_ignored() {
    let scene = Scene::new();
    let mut command = Command::new("nohup");
    command.args([
        env!("CARGO_BIN_EXE_taskrunner"),
        "run",
        "--group",
        &scene.group,
        "--redis",
        &scene.server.url(),
    ]);
    command.args(["--", "sh", "-c", "kill -HUP $$; exit 7"]).stdout(Stdio::null());
    assert_eq!(end(Process::capture(&mut command)).0, 7);
}

/// The program, as a parent that blocks all signals starts it.
#[cfg(target_os = "linux")]
fn with_blocked_signals(scene: &Scene, arguments: &[&str]) -> Process {
    let mut command = Command::new("env");
    command.args(["--default-signal", "--block-signal"]).arg(taskrunner(&[]).get_program());
    command.args(arguments).current_dir(&scene.dir);
    Process::capture(
        command.env("REDIS_URL", scene.server.url()).env("OUT", scene.out()).stdin(Stdio::null()),
    )
}

#[test]
#[cfg(target_os = "linux")]
fn a_command_ends_and_can_be_stopped_although_the_parent_has_blocked_all_signals() {
    let scene = Scene::new();
    // With these limits, only a signal wakes the keeper or ends the command during the test.
    let run = ["run", "--group", &scene.group, "--ttl", "1d", "--grace", "1h", "--"];
    assert_eq!(end(with_blocked_signals(&scene, &[&run[..], &["sleep", "0.3"]].concat())).0, 0);

    let service = with_blocked_signals(&scene, &[&run[..], &["sleep", "600"]].concat());
    wait_until(|| scene.last_outcome() == Some(RunOutcome::Running));
    service.signal(Signal::TERM);
    assert_eq!(end(service).0, 128 + 15);
}

#[test]
#[cfg(target_os = "linux")]
fn a_line_that_ends_in_an_ampersand_ends_although_the_parent_has_blocked_all_signals() {
    let scene = Scene::new();
    let crontab = "TASKRUNNER_DIRECTORY=.\nSHELL=/bin/bash\n@every 200ms echo began >> $OUT; sleep 0.1 &\n";
    fs::write(scene.dir.path().join("crontab"), crontab).expect("a writable directory");
    let _machine = with_blocked_signals(&scene, &["cron", "--group", "shop", "--ttl", "1d", "crontab"]);
    scene.wait_for_lines(2);
}

#[test]
fn sigterm_lets_the_run_of_a_period_finish() {
    let scene = Scene::new();
    let script = "echo began >> $OUT; until [ -e $OUT.go ]; do sleep 0.02; done; echo ended >> $OUT";
    let first = scene.start(&["--once-per", "1h"], script);
    scene.wait_for("began");
    first.signal(Signal::TERM);
    first.prints("letting the run finish for up to 5m");
    fs::write(scene.out().with_extension("go"), "").expect("a writable directory");

    assert_eq!(end(first).0, 0);
    ends_with(scene.start(&["--once-per", "1h"], script), 0, "skipped");
    assert_eq!(scene.written(), "began\nended\n");
}

#[test]
#[cfg(target_os = "linux")]
fn one_stop_signal_arrives_once_however_the_command_is_wrapped() {
    for (wrapper, signal) in [
        ("sh -c \"$0\"; true", Signal::TERM),
        ("trap 'sleep 0.1; exit' TERM; sh -c \"$0\" & wait", Signal::TERM),
        ("exec setsid sh -c \"$0\"", Signal::TERM),
        ("setsid sh -c \"$0\"; true", Signal::TERM),
        // A background job ignores SIGINT, so it needs SIGTERM.
        ("sh -c \"$0\" & wait", Signal::INT),
    ] {
        let scene = Scene::new();
        let run =
            Process::capture(&mut scene.command(&["--grace", "1h", "--", "sh", "-c", wrapper, COUNTER]));
        scene.wait_for("leads");
        run.signal(signal);
        end(run);
        assert_eq!(scene.written(), "leads\nterm\nended\n", "{wrapper}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_stop_signal_reaches_a_job_under_timeout() {
    let scene = Scene::new();
    let run =
        Process::capture(&mut scene.command(&["--grace", "1h", "--", "timeout", "1h", "sh", "-c", COUNTER]));
    scene.wait_for("leads");
    run.signal(Signal::TERM);
    scene.wait_for("term\nended\n");
}

#[test]
#[cfg(target_os = "linux")]
fn a_job_that_its_wrapper_shields_gets_sigterm_before_the_grace_period_ends() {
    let scene = Scene::new();
    let job = "trap 'exit 7' TERM; echo leads >> $OUT; sleep 60 & wait";
    let wrapper = "trap : TERM; setsid sh -c \"$0\"; exit $?";
    let run = Process::capture(
        &mut scene.command(&["--grace", "6s", "--ttl", "1h", "--", "sh", "-c", wrapper, job]),
    );
    scene.wait_for("leads");
    run.signal(Signal::TERM);
    assert_eq!(end(run).0, 7);
}

#[test]
fn a_suspended_command_is_reported_and_can_still_stop_cleanly() {
    let scene = Scene::new();
    let run = scene.start(&["--grace", "1h"], "trap 'exit 7' QUIT; kill -STOP $$");
    run.prints("suspended by SIGSTOP");
    run.signal(Signal::QUIT);
    assert_eq!(end(run).0, 7);
}

#[test]
#[ignore = "slow"]
fn a_suspended_keeper_does_not_hold_the_lease_forever() {
    assert_eq!(end(Scene::new().start(&[], "kill -STOP $PPID; exit 7")).0, 7);
}

#[test]
fn the_end_of_the_lease_cuts_the_grace_period_short_without_a_second_sigterm() {
    let steal =
        |scene: &Scene| _ = scene.server.command(&["SET", &key_of(&scene.group), "other", "EX", "600"]);
    side_by_side([steal as fn(&Scene), |scene| scene.server.freeze()], |fault| {
        let scene = Scene::new();
        let run = scene
            .start(&["--ttl", "5s", "--grace", "1h"], &format!("trap 'echo term >> $OUT' TERM; {SERVE}"));
        scene.wait_for("leads");
        scene.resign();
        scene.wait_for("term");
        fault(&scene);
        run.prints("the command was stopped");
        assert_eq!(scene.written(), "leads\nterm\n");
    });
}
