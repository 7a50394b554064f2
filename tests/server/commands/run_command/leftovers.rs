//! Processes that outlive the command.

use super::*;

#[test]
fn a_leftover_process_finishes_under_the_lease() {
    let scene = Scene::new();
    let script = "seq 20000 | tee >(cat > $OUT.copy; sleep 0.3; wc -l < $OUT.copy >> $OUT) > /dev/null; echo exits >&2";
    let first = Process::capture(&mut scene.command(&["--linger", "1h", "--", "bash", "-c", script]));
    first.prints("exits");
    let second = scene.start(&[], "echo second >> $OUT");
    assert_eq!(end(first), (0, "exits\n".to_owned()));
    assert_eq!((end(second).0, scene.written().as_str()), (0, "20000\nsecond\n"));
}

#[test]
fn terminating_or_killing_a_leftover_process_is_reported() {
    let scene = Scene::new();
    let script = "trap '' TERM; setsid sleep 60 & echo $! > $OUT; exit 4";
    let (status, said) = end(scene.start(&["--linger", "100ms", "--grace", "100ms"], script));
    let pid = format!("(pid {})", scene.written().trim());
    assert_eq!((status, said.matches(&pid).count()), (4, 2), "{said}");
    assert!(said.contains("raise --linger") && said.contains("after the grace period"), "{said}");
    let detail = scene.status().last_run.expect("a record").detail;
    assert!(detail.starts_with("exit status 4; leftover processes were terminated"), "{detail}");
}

#[test]
#[ignore = "slow"]
fn an_upload_that_has_to_be_stopped_fails_the_run_and_no_other_machine_repeats_it() {
    let scene = Scene::new();
    let script = "echo began >> $OUT; tail -f /dev/null &";
    let first = scene.start(&["--once-per", "1h"], script);
    scene.wait_for("began");
    let second = scene.start(&["--once-per", "1h"], script);

    ends_with(first, 70, "the run has failed: exit status 0; leftover processes were terminated");
    ends_with(second, 0, "it has no recorded success, but is not repeated");
    assert_eq!(scene.written(), "began\n");
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Failed));
    assert_eq!(scene.status().last_success, None);
}

#[test]
#[ignore = "slow"]
fn a_timeout_during_a_daemons_extra_time_does_not_blame_the_command() {
    let scene = Scene::new();
    let script = "setsid -f tail -f /dev/null";
    ends_with(
        scene.start(&["--timeout", "10s"], script),
        70,
        "exit status 0; leftover processes were terminated",
    );
}

#[test]
#[ignore = "slow"]
fn a_stop_during_a_daemons_extra_time_leaves_a_failure_a_failure() {
    let scene = Scene::new();
    let run =
        scene.start(&[], "setsid -f sh -c 'sleep 8; echo late >> $OUT; exec tail -f /dev/null'; exit 3");
    scene.wait_for("late");
    run.signal(Signal::TERM);
    end(run);
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Failed));
}

#[test]
fn a_stop_while_leftover_processes_finish_interrupts_the_run() {
    let scene = Scene::new();
    let script = format!("(while [ -e /proc/$$ ]; do sleep 0.02; done; {SERVE}) &");
    let run = scene.start(&["--linger", "1h"], &script);
    scene.wait_for("leads");
    run.signal(Signal::TERM);
    ends_with(run, 0, "which the command left running\n");
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Interrupted));
}

#[test]
#[ignore = "slow"]
fn the_sleep_of_a_killed_loop_fails_no_run_but_a_sleep_before_further_work_does() {
    let start = "(sleep 600 & echo > $OUT; wait; echo upload) & until [ -s $OUT ]; do sleep 0.02; done";
    side_by_side([("kill $!", 0), ("true", 70)], |(ending, status)| {
        let scene = Scene::new();
        ends_with(scene.start(&[], &format!("{start}; {ending}")), status, "\"sleep\"");
    });
}
