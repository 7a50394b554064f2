//! A crontab's job leaves a background process, which is stopped. One program needs its shell's trap to wait until that process
//! has saved its work. The other needs the trap to run although the process does not end.

use harness::Process;
use harness::electors::side_by_side;
use rustix::process::{Pid, Signal, getpgid, kill_process_group};
use taskrunner::election::RunOutcome::Succeeded;

use crate::commands::cron::{JobFixture, Mode};

pub(super) const SHELLS: [&str; 2] = ["dash", "bash"];
const CLEAN_UP: &str = "trap 'echo cleaned >> out' EXIT";
/// Needs a second to save its work. The trap is set by the time that it writes `ready`.
const SAVING: &str = "trap 'trap \"\" TERM; echo > stopping; sleep 1; echo saved >> out; exit' TERM
    echo $$ > ready; while :; do sleep 0.1; done";
const STUBBORN: &str = "trap '' TERM; echo > ready; exec sleep 600";

#[test]
#[ignore = "slow"]
fn the_exit_trap_waits_until_every_background_process_has_saved_its_work() {
    // The last command, an earlier one, one whose parent ends at once, and a daemon.
    let commands =
        ["sh job.sh &", "sh job.sh & sleep 600 &", "(sh job.sh; :) &", "setsid sh job.sh & sleep 600 &"];
    for shell in SHELLS {
        side_by_side(commands, |command| {
            let (job, machine) =
                left_running(shell, &format!("set -euC; {CLEAN_UP}; {command}"), SAVING, "1h");
            job.control("run");
            assert_eq!(job.fleet.wait_for_lines("out", 2), ["saved", "cleaned"], "{shell}: {command}");
            machine.prints("which the command left running");
        });
    }
}

#[test]
#[ignore = "slow"]
fn the_exit_trap_waits_however_the_run_is_stopped() {
    for shell in SHELLS {
        side_by_side(["stop", "interrupt", "two signals", "abort", "service manager"], |ending| {
            let (job, machine) = left_running(shell, &format!("{CLEAN_UP}; sh job.sh &"), SAVING, "1h");
            match ending {
                "abort" => _ = job.control("abort"),
                "service manager" => {
                    let pid =
                        job.fleet.read("ready").trim().parse().ok().and_then(Pid::from_raw).expect("an id");
                    kill_process_group(getpgid(Some(pid)).expect("it runs"), Signal::TERM)
                        .expect("it is sent");
                }
                "interrupt" => machine.signal(Signal::INT),
                _ => machine.signal(Signal::TERM),
            }
            if ending == "two signals" {
                job.fleet.wait_for_lines("stopping", 1);
                machine.signal(Signal::TERM);
            }
            assert_eq!(job.fleet.wait_for_lines("out", 2), ["saved", "cleaned"], "{shell}: {ending}");
        });
    }
}

/// So the trap has all the time that the grace period, a handover or the lease leaves.
#[test]
#[ignore = "slow"]
fn the_exit_trap_does_not_wait_for_a_process_that_ignores_the_signal() {
    let script = "trap '' TERM; echo > ready; until [ -e stop ]; do sleep 0.1; done; echo ended >> out";
    let traps = ["touch stop; wait", "kill -9 $!; echo ended >> out", "(sleep 1; touch stop) &"];
    for shell in SHELLS {
        for signal in [Signal::TERM, Signal::INT] {
            side_by_side(traps, |trap| {
                let (job, machine) =
                    left_running(shell, &format!("trap '{trap}' EXIT; sh job.sh &"), script, "1h");
                machine.signal(signal);
                assert_eq!(job.fleet.wait_for_lines("out", 1), ["ended"], "{shell}, {signal:?}: {trap}");
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_exit_trap_runs_within_the_grace_period_although_a_handler_never_ends() {
    side_by_side(SHELLS, |shell| {
        let line = "echo worked >> out; trap 'kill -0 $! && echo cleaned >> out' EXIT; sh job.sh &";
        let script = "trap 'sleep 600' TERM; echo > ready; sleep 600 & wait";
        let (job, _machine) = left_running(shell, line, script, "8s");
        job.control("run");
        assert_eq!(job.fleet.wait_for_lines("out", 3), ["worked", "cleaned", "worked"], "{shell}");
    });
}

#[test]
#[ignore = "slow"]
fn a_signal_for_the_shell_alone_runs_the_exit_trap() {
    side_by_side(SHELLS, |shell| {
        let script = "echo > ready; until [ -e late ]; do sleep 0.1; done; kill $1; exec sleep 600";
        let (job, _machine) = left_running(shell, &format!("{CLEAN_UP}; sh job.sh $$ &"), script, "1h");
        job.fleet.write("late", "");
        assert_eq!(job.fleet.wait_for_lines("out", 1), ["cleaned"], "{shell}");
    });
}

#[test]
#[ignore = "slow"]
fn an_exit_trap_that_hangs_does_not_keep_the_job_from_running() {
    side_by_side(SHELLS, |shell| {
        let line = "echo worked >> out; trap 'sleep 600' EXIT; sh job.sh &";
        let (job, _machine) = left_running(shell, line, STUBBORN, "1s");
        job.control("run");
        assert_eq!(job.fleet.wait_for_lines("out", 2), ["worked", "worked"], "{shell}");
    });
}

#[test]
#[ignore = "slow"]
fn a_trap_unlocks_without_a_temporary_directory() {
    for shell in SHELLS {
        side_by_side(["TERM", "EXIT"], |condition| {
            let line = format!(
                "export TMPDIR=$PWD/missing; mkdir lock || exit 0; trap 'rmdir lock' {condition}; \
                 echo worked >> out; sh job.sh &"
            );
            let (job, _machine) = left_running(shell, &line, "echo > ready; exec sleep 600", "1h");
            job.control("run");
            assert_eq!(job.fleet.wait_for_lines("out", 2), ["worked", "worked"], "{shell}: {condition}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_trap_for_the_stop_signal_runs_at_once_so_that_it_can_end_the_process() {
    side_by_side(SHELLS, |shell| {
        let line = "echo worked >> out; trap 'kill -9 $!' TERM; sh job.sh &";
        let (job, _machine) = left_running(shell, line, STUBBORN, "1h");
        job.control("run");
        assert_eq!(job.fleet.wait_for_lines("out", 2), ["worked", "worked"], "{shell}");
    });
}

/// A job whose line has ended once, and its machine. `script` is the text of `job.sh`.
pub(super) fn left_running(shell: &str, line: &str, script: &str, grace: &str) -> (JobFixture, Process) {
    let job = JobFixture::new(Mode::Cron, "", script);
    let crontab = job.fleet.read("crontab").replace("sh job.sh", line);
    job.fleet.write("crontab", &format!("SHELL=/bin/{shell}\n{crontab}"));
    job.miss(1);

    let machine = job.start("first", &["--grace", grace, "--finish", "0"]);
    job.fleet.wait_for_lines("ready", 1);
    job.wait_for_runs(&[Succeeded]);
    (job, machine)
}
