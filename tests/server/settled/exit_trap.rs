//! A line has an `EXIT` trap and a background process, which is stopped first. One program's trap relies on that order, as
//! `background_stops` shows. The other's expects a live process or more time, so the log says that it failed or was killed.

use harness::electors::{expire, side_by_side};
use rustix::process::Signal;
use taskrunner::election::RunOutcome::Failed;

use super::background_stops::{SHELLS, left_running};

const HELPER: &str = "echo > ready; exec tail -f /dev/null";
const FAILED: &str = "EXIT trap ended with exit status 1";

/// Stops the machine while the helper runs. Returns its log, and whether the line's lock is left.
fn stop_with(shell: &str, traps: &str) -> (String, bool) {
    let (job, mut machine) = left_running(shell, &format!("mkdir lock; {traps}; sh job.sh &"), HELPER, "1h");
    machine.signal(Signal::TERM);
    machine.wait();
    // The helper had to be stopped.
    job.wait_for_runs(&[Failed]);
    (machine.stderr(), job.fleet.dir.path().join("lock").exists())
}

#[test]
#[ignore = "slow"]
fn a_trap_that_fails_is_logged_once() {
    // `kill` succeeds until the shell has reaped the helper, so these traps first wait for that.
    let traps = [
        "set -e; trap 'wait; kill $!; rmdir lock' EXIT",
        "trap 'wait; kill $! && rmdir lock' 0",
        "set -e; trap 'exit 1' TERM; trap 'wait; kill $!; rmdir lock' EXIT",
    ];
    for shell in SHELLS {
        side_by_side(traps, |traps| {
            let (log, is_locked) = stop_with(shell, traps);
            assert!(is_locked && log.contains(FAILED), "{shell}: {traps}: {log}");
            assert_eq!(log.matches("EXIT trap").count(), 1, "{shell}: {traps}: {log}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_trap_that_succeeds_is_not_logged() {
    let traps = [
        "set -euC; trap 'wait; kill $! || true; rmdir lock' EXIT",
        "trap 'status=$?; rmdir lock; exit $status' EXIT",
        r#"trap "rmdir 'lock' # a comment" EXIT; trap 'exit 143' TERM"#,
        "trap 'rmdir lock; exit 1' TERM",
        r"set -e; trap 'rmdir lock; test x != \' EXIT",
        "set -e; printf() { command printf '[job] '; }; trap 'rmdir lock' EXIT",
    ];
    for shell in SHELLS {
        side_by_side(traps, |traps| {
            let (log, is_locked) = stop_with(shell, traps);
            assert!(!is_locked && !log.contains("EXIT trap"), "{shell}: {traps}: {log}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_trap_that_fails_after_the_process_has_ended_by_itself_is_logged() {
    side_by_side(SHELLS, |shell| {
        let (_job, machine) = left_running(shell, "trap 'kill $!' EXIT; sh job.sh &", "echo > ready", "1h");
        machine.prints(FAILED);
    });
}

#[test]
#[ignore = "slow"]
fn a_trap_that_is_killed_is_logged_however_the_run_is_stopped() {
    for shell in SHELLS {
        side_by_side(["run", "abort", "stop", "lost lease"], |ending| {
            let (job, machine) = left_running(shell, "trap 'sleep 600' EXIT; sh job.sh &", HELPER, "1s");
            match ending {
                "stop" => machine.signal(Signal::TERM),
                "lost lease" => expire(&mut job.fleet.server.admin(), &job.status().lease.key),
                request => _ = job.control(request),
            }
            machine.prints("EXIT trap was killed");
        });
    }
}
