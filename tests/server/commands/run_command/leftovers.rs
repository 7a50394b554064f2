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
    assert_eq!(detail, "exit status 4; leftover processes were terminated");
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
