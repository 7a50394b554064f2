//! The shell that waits for the command before a line's final `&`. Only the line's own trap excuses its failure.

use harness::electors::side_by_side;
use harness::process::freeze;
use rustix::process::{Pid, getpgid, kill_process, kill_process_group};
use taskrunner::election::RunOutcome::{Failed, Succeeded};

use super::background::{KILLED, NOTIFY};
use super::*;

const SHELLS: [&str; 2] = ["dash", "bash"];
/// The keeper looks for background processes every 3 s.
const PAST_THE_CHECK: Duration = Duration::from_secs(4);
const SEVEN: &str = "exit status 7 from the command before the final &";
/// A script with this keeps its own status.
const SIGNALLING_TRAP: &str = "trap 'trap \"\" TERM; kill 0' EXIT";
const HIDDEN: &str = "from the command before the final &; if its script calls \"kill 0\"";
const UNKNOWN: &str = "the status of the command before the final & is unknown";
const ACCEPTED: &str = "but the run does not count as failed, since the line's trap";
/// A process that may be stopped without failing the run.
const AGENT: &str = "cp $(command -v sleep) gpg-agent; (./gpg-agent 600 &)";
/// Its shell pauses between two steps.
const PAUSING_TRAP: &str = "mkdir lock; trap 'kill -STOP $$; sleep 0.1; rmdir lock' EXIT";

/// A run whose shell is waiting for `job.sh`.
struct WaitingRun {
    job: JobFixture,
    machine: Process,
    shell: Pid,
}

impl WaitingRun {
    /// The line begins with `setup`. The script has the same shell.
    fn start(shell: &str, setup: &str, script: &str) -> Self {
        Self::launch("1h", shell, &format!("{setup};"), script)
    }

    /// `setup` includes the operator that comes before the script.
    fn launch(grace: &str, shell: &str, setup: &str, script: &str) -> Self {
        let job = JobFixture::new(Mode::Cron, "", script);
        let line = format!("echo $$ > shell; {setup} {shell} job.sh &");
        let crontab = job.fleet.read("crontab").replace("sh job.sh", &line);
        job.fleet.write("crontab", &format!("SHELL=/bin/{shell}\n{crontab}"));
        let machine = job.lead(&[&NOTIFY[..], &["--grace", grace]].concat());
        job.control("run");

        let pid = job.fleet.wait_for_lines("shell", 1)[0].parse().ok().and_then(Pid::from_raw);
        let run = Self { job, machine, shell: pid.expect("a process id") };
        // The shell traps SIGQUIT at the end of its line, and then sleeps only to wait for its command.
        wait_until(|| {
            let caught = u64::from_str_radix(&run.shell_field("SigCgt"), 16).expect("a mask");
            caught >> (Signal::QUIT.as_raw() - 1) & 1 == 1 && run.shell_field("State").starts_with('S')
        });
        run
    }

    fn shell_field(&self, name: &str) -> String {
        let status = fs::read_to_string(format!("/proc/{}/status", self.shell)).unwrap_or_default();
        let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":\t"));
        value.unwrap_or_default().to_owned()
    }

    fn go(&self) {
        self.job.fleet.write("go", "");
    }

    /// Returns when the script has ended, and its shell has not seen that.
    fn end_script_behind_paused_shell(&self) {
        freeze(self.shell.as_raw_pid().unsigned_abs());
        self.go();
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.shell));
        let children = children.expect("the shell exists");
        // The script is its youngest child.
        let stat = format!("/proc/{}/stat", children.split_whitespace().last().expect("it has a child"));
        wait_until(|| fs::read_to_string(&stat).map_or(true, |stat| stat.contains(") Z ")));
    }

    /// The keeper notes that every second, and shows no sign of it.
    fn wait_until_known_to_ignore_sigterm(&self) {
        self.job.fleet.wait_for_lines("ready", 1);
        thread::sleep(PAST_THE_CHECK);
    }

    fn resume_shell_after_the_check(&self) {
        thread::sleep(PAST_THE_CHECK);
        // A stop would have ended it.
        kill_process(self.shell, Signal::CONT).ok();
    }

    /// Requests a run of another command. That stops what is left of the first run, as the next due time would.
    fn request_next_run(&self) {
        let crontab = format!("# taskrunner: name=backup\n@every {} true\n", self.job.every);
        self.job.fleet.write("crontab", &crontab);
        self.machine.signal(Signal::HUP);
        self.machine.prints("reloaded");
        self.job.fleet.wait_for_leader(self.job.group, "first");
        self.job.control("run");
    }

    /// The first run, once its shell has ended. A later run shows that its notification has had its chance.
    fn result(&self) -> RunRecord {
        wait_until(|| self.shell_field("State").is_empty());
        self.request_next_run();
        eventually(CAP, || {
            let mut runs = self.job.fleet.runs(self.job.group);
            if runs.len() > 1 { Ok(runs.remove(0)) } else { Err(runs) }
        })
    }

    #[track_caller]
    fn assert_failed(&self, detail: &str) {
        let run = self.result();
        assert_eq!((run.outcome, &*run.detail), (Failed, detail));
        assert_eq!(self.job.fleet.read("notified"), format!("failed: {detail}\n"));
    }

    /// For a detail that has a process id, or differs between the shells.
    #[track_caller]
    fn assert_failed_with(&self, part: &str) {
        let run = self.result();
        assert_has(&run.detail, &[part]);
        assert_eq!(run.outcome, Failed);
        assert_eq!(self.job.fleet.read("notified"), format!("failed: {}\n", run.detail));
    }

    #[track_caller]
    fn assert_succeeded(&self) {
        let run = self.result();
        assert_eq!(run.outcome, Succeeded);
        assert!(!run.detail.contains("names unknown"), "{run:?}");
        assert_eq!(self.job.fleet.read("notified"), "");
    }

    fn is_locked(&self) -> bool {
        self.job.fleet.dir.path().join("lock").exists()
    }
}

#[test]
#[ignore = "slow"]
fn a_failure_counts_although_its_shell_is_paused_across_the_check() {
    side_by_side(SHELLS, |shell| {
        let run = WaitingRun::start(shell, "true", &format!("{WAIT_FOR_GO}; exit 7"));
        run.end_script_behind_paused_shell();
        run.resume_shell_after_the_check();
        run.assert_failed(SEVEN);
    });
}

#[test]
#[ignore = "slow"]
fn a_trap_finishes_although_the_check_comes_between_its_steps() {
    for shell in SHELLS {
        side_by_side(["true", "setsid -f sleep 600"], |daemon| {
            let run = WaitingRun::start(shell, &format!("{daemon}; {PAUSING_TRAP}"), WAIT_FOR_GO);
            run.go();
            wait_until(|| run.shell_field("State").starts_with('T'));
            run.resume_shell_after_the_check();
            if daemon == "true" {
                run.assert_succeeded();
            } else {
                wait_until(|| run.job.status().last_run.is_some_and(|run| run.detail.contains(KILLED)));
            }
            assert!(!run.is_locked(), "{shell}: {daemon}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_stop_after_the_command_has_ended_changes_neither_its_result_nor_the_trap() {
    for shell in SHELLS {
        side_by_side([(0, "true"), (7, "true"), (7, "setsid -f sleep 600")], |(code, daemon)| {
            let setup = format!("{daemon}; mkdir lock; trap 'rmdir lock' EXIT");
            let run = WaitingRun::start(shell, &setup, &format!("{WAIT_FOR_GO}; exit {code}"));
            run.end_script_behind_paused_shell();
            run.request_next_run();
            if code == 0 {
                run.assert_succeeded();
            } else {
                run.assert_failed(SEVEN);
            }
            assert!(!run.is_locked(), "{shell}: {daemon}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_stop_during_the_trap_does_not_hide_a_failure_or_skip_the_later_steps() {
    side_by_side(SHELLS, |shell| {
        let setup = "mkdir lock; trap 'sh -c \"echo > trapped; exec sleep 600\"; rmdir lock' EXIT";
        let run = WaitingRun::start(shell, setup, &format!("{WAIT_FOR_GO}; exit 7"));
        run.go();
        run.job.fleet.wait_for_lines("trapped", 1);
        run.request_next_run();
        run.assert_failed(SEVEN);
        assert!(!run.is_locked(), "{shell}");
    });
}

/// bash can lose a status if the signal and the exit reach it together.
#[test]
#[ignore = "slow"]
fn a_failure_counts_although_its_shell_is_paused_across_the_signal_and_the_exit() {
    side_by_side(SHELLS, |shell| {
        let script = format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 7");
        // A machine that a script has started in the background ignores this signal.
        let run = WaitingRun::start(shell, "trap '' INT", &script);
        run.end_script_behind_paused_shell();
        kill_process(run.shell, Signal::CONT).expect("it is paused");
        run.assert_failed(SEVEN);
    });
}

#[test]
fn a_script_that_fails_and_signals_its_process_group_has_failed() {
    let run = WaitingRun::start("sh", "true", &format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 7"));
    run.go();
    run.assert_failed(SEVEN);
}

#[test]
#[ignore = "slow"]
fn the_command_keeps_its_own_result_whoever_signals_the_process_group() {
    // The start of the line, and of the script.
    let senders = [
        ("trap 'sleep 0.1' EXIT", SIGNALLING_TRAP),
        ("true", "trap '' TERM; trap 'kill 0; sleep 2' EXIT"),
        ("trap 'kill 0' EXIT", "true"),
        ("true", "trap 'kill -9 $PPID; sleep 0.1' EXIT"),
    ];
    for (shell, code) in SHELLS.into_iter().flat_map(|shell| [(shell, 0), (shell, 7)]) {
        side_by_side(senders, |(setup, script)| {
            let run = WaitingRun::start(shell, setup, &format!("{script}; {WAIT_FOR_GO}; exit {code}"));
            run.go();
            run.job.wait_for_runs(&[if code == 0 { Succeeded } else { Failed }]);
            if code == 0 { run.assert_succeeded() } else { run.assert_failed(SEVEN) }
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_script_that_hides_its_status_has_failed_and_is_told_how_to_keep_it() {
    for shell in SHELLS {
        side_by_side([0, 3], |code| {
            let run =
                WaitingRun::start(shell, "true", &format!("trap 'kill 0' EXIT; {WAIT_FOR_GO}; exit {code}"));
            run.go();
            run.assert_failed_with(HIDDEN);
            run.machine.prints(SIGNALLING_TRAP);
        });
    }
}

#[test]
fn a_script_that_signals_its_shell_before_the_end_of_the_line_is_not_retried() {
    let job = JobFixture::new(Mode::Cron, "retries=1 retry-delay=100ms", "trap 'kill 0' EXIT; exit 3");
    job.miss(1);
    // The `wait` lets the script win the race with the end of the line.
    job.fleet.write("crontab", &job.fleet.read("crontab").replace("sh job.sh", "sh job.sh & wait; true &"));
    let _machine = job.start("second", &[]);
    job.wait_until_idle();
    assert_has(&job.wait_for_runs(&[Failed])[0].detail, &[HIDDEN]);
}

/// Both scripts send the signal and then exit with 1, the most common status of a failure.
#[test]
#[ignore = "slow"]
fn a_status_that_the_script_chooses_after_its_own_signal_counts() {
    let by_handler = format!("trap 'exit 1' TERM; {WAIT_FOR_GO}; kill 0");
    let by_work = format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 1");
    for shell in SHELLS {
        side_by_side([&by_handler, &by_work], |script| {
            let run = WaitingRun::start(shell, "trap 'echo $? > seen' EXIT", script);
            run.go();
            run.assert_failed("exit status 1 from the command before the final &");
            assert_eq!(run.job.fleet.read("seen"), "1\n", "{shell}: {script}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn after_the_scripts_own_signal_the_trap_decides_whether_a_failure_counts() {
    let endings =
        [("exit 0", Succeeded), ("[ $status != 7 ] || exit 0", Succeeded), ("exit $status", Failed)];
    for shell in SHELLS {
        side_by_side(endings, |(ending, outcome)| {
            // The trap outlasts the delay after which a failure is notified while its run goes on.
            let setup = format!("trap 'status=$?; sleep 3; {ending}' EXIT");
            let run = WaitingRun::start(shell, &setup, &format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 7"));
            run.go();
            if outcome == Succeeded {
                run.assert_succeeded();
                run.machine.prints(ACCEPTED);
            } else {
                run.assert_failed(SEVEN);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn after_our_stop_the_trap_decides_whether_an_earlier_failure_counts() {
    // The stop signals the shell only if it finds another process.
    for (shell, other) in SHELLS.into_iter().flat_map(|shell| [(shell, "true"), (shell, AGENT)]) {
        side_by_side([("exit 0", Succeeded), ("exit $?", Failed)], |(trap, outcome)| {
            let setup = format!("{other}; trap '{trap}' EXIT");
            let run = WaitingRun::start(shell, &setup, &format!("{WAIT_FOR_GO}; exit 1"));
            run.end_script_behind_paused_shell();
            run.request_next_run();
            if outcome == Succeeded {
                run.assert_succeeded();
                run.machine.prints(ACCEPTED);
            } else {
                run.assert_failed("exit status 1 from the command before the final &");
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_trap_may_accept_a_status() {
    side_by_side(SHELLS, |shell| {
        let run =
            WaitingRun::start(shell, "trap '[ $? != 7 ] || exit 0' EXIT", &format!("{WAIT_FOR_GO}; exit 7"));
        run.go();
        run.machine.prints("ended with exit status 7, but the run does not count as failed");
        run.assert_succeeded();
    });
}

#[test]
#[ignore = "slow"]
fn a_command_that_the_lines_trap_stops_has_failed() {
    for shell in SHELLS {
        side_by_side(["trap 'kill $!' EXIT", "trap 'kill $!; exit 0' TERM"], |setup| {
            let script = format!("trap 'sleep 0.2; exit 1' TERM; echo > ready; {WAIT_FOR_GO}");
            let run = WaitingRun::start(shell, setup, &script);
            run.job.fleet.wait_for_lines("ready", 1);
            kill_process(run.shell, Signal::TERM).expect("it is waiting");
            run.assert_failed("exit status 1 from the command before the final &");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_command_that_a_service_manager_stops_has_failed() {
    for shell in SHELLS {
        side_by_side(["true", "trap 'exit 3' TERM"], |handler| {
            let script = format!("{handler}; echo > ready; {WAIT_FOR_GO}");
            let mut run = WaitingRun::start(shell, "true", &script);
            run.job.fleet.wait_for_lines("ready", 1);
            run.machine.signal(Signal::TERM);
            run.machine.prints("letting the run finish");
            kill_process_group(getpgid(Some(run.shell)).expect("it runs"), Signal::TERM).expect("it is sent");
            run.machine.wait();
            run.job.wait_for_runs(&[Failed]);
            assert_eq!(run.job.fleet.read("notified").lines().count(), 1, "{shell}: {handler}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_trap_may_end_a_command_that_ignores_a_service_managers_signal() {
    side_by_side(SHELLS, |shell| {
        let script = format!("trap '' TERM; echo > ready; {WAIT_FOR_GO}");
        let mut run = WaitingRun::start(shell, "trap 'kill -9 $!' EXIT", &script);
        run.wait_until_known_to_ignore_sigterm();
        run.machine.signal(Signal::TERM);
        run.machine.prints("letting the run finish");
        kill_process_group(getpgid(Some(run.shell)).expect("it runs"), Signal::TERM).expect("it is sent");
        run.machine.wait();
        run.job.wait_for_runs(&[Failed]);
    });
}

#[test]
#[ignore = "slow"]
fn a_status_that_the_shell_discards_during_its_trap_is_no_success() {
    side_by_side(SHELLS, |shell| {
        let setup = "trap 'echo > trapped; while kill -0 $!; do sleep 0.05; done' EXIT";
        let script = format!(
            "trap '' TERM; echo > ready; {WAIT_FOR_GO}; kill 0; until [ -e trapped ]; do sleep 0.05; done; exit 7"
        );
        let run = WaitingRun::start(shell, setup, &script);
        run.wait_until_known_to_ignore_sigterm();
        run.go();
        run.assert_failed_with(UNKNOWN);
    });
}

#[test]
#[ignore = "slow"]
fn a_trap_that_a_stop_finds_alone_has_the_whole_grace_period() {
    side_by_side(SHELLS, |shell| {
        // Other processes get SIGTERM after three quarters of it.
        // `timeout` has a process group of its own.
        let setup = "mkdir lock; trap 'kill -STOP $$; timeout 60 sleep 9.5 && rmdir lock' EXIT";
        let run = WaitingRun::launch("12s", shell, &format!("{setup};"), WAIT_FOR_GO);
        run.go();
        wait_until(|| run.shell_field("State").starts_with('T'));
        run.request_next_run();
        let detail = run.result().detail;
        assert!(!run.is_locked(), "{shell}");
        assert_eq!(detail, "exit status 0");
    });
}

#[test]
#[ignore = "slow"]
fn a_failure_before_a_stop_counts_although_the_shell_has_another_child() {
    side_by_side(SHELLS, |shell| {
        let run = WaitingRun::start(shell, "sleep 600 & true", &format!("{WAIT_FOR_GO}; exit 7"));
        run.end_script_behind_paused_shell();
        run.request_next_run();
        run.assert_failed(SEVEN);
    });
}

#[test]
#[ignore = "slow"]
fn a_pipeline_whose_last_command_has_ended_does_not_keep_the_trap_from_running() {
    side_by_side(SHELLS, |shell| {
        let setup = "mkdir lock; trap 'rmdir lock; kill -9 $(cat first)' EXIT";
        let first = "sh -c 'trap \"\" TERM; echo $$ > first; exec sleep 600'";
        let run = WaitingRun::launch("1h", shell, &format!("{setup}; {first} |"), WAIT_FOR_GO);
        run.job.fleet.wait_for_lines("first", 1);
        run.end_script_behind_paused_shell();
        run.request_next_run();
        run.assert_failed_with(UNKNOWN);
        assert!(!run.is_locked(), "{shell}");
    });
}

#[test]
#[ignore = "slow"]
fn a_failure_before_the_machines_own_stop_counts_although_that_signals_the_shell() {
    side_by_side(SHELLS, |shell| {
        let mut run = WaitingRun::start(shell, "(sleep 600 &)", &format!("{WAIT_FOR_GO}; exit 7"));
        run.end_script_behind_paused_shell();
        run.machine.signal(Signal::TERM);
        run.machine.prints("letting the run finish");
        run.machine.signal(Signal::TERM);
        run.machine.wait();
        run.job.wait_for_runs(&[Failed]);
    });
}

#[test]
#[ignore = "slow"]
fn a_failure_after_the_scripts_own_signal_is_notified_while_another_process_goes_on() {
    side_by_side(SHELLS, |shell| {
        let script = format!("trap '' TERM; sleep 600 & {WAIT_FOR_GO}; kill 0; exit 7");
        let run = WaitingRun::start(shell, "true", &script);
        run.go();
        assert_eq!(run.job.fleet.wait_for_lines("notified", 1), [format!("failed: {SEVEN}")]);
    });
}

#[test]
#[ignore = "slow"]
fn under_pipefail_a_pipeline_that_we_stop_is_not_blamed_for_its_status() {
    let first = "sh -c 'trap \"exit 1\" TERM; echo > ready; while :; do sleep 0.05; done'";
    let script = format!("echo $$ > last; {WAIT_FOR_GO}");
    let run = WaitingRun::launch("1h", "bash", &format!("set -o pipefail; {first} |"), &script);
    run.go();
    run.job.fleet.wait_for_lines("ready", 1);
    let last = format!("/proc/{}", run.job.fleet.wait_for_lines("last", 1)[0]);
    wait_until(|| fs::metadata(&last).is_err());
    run.request_next_run();
    run.assert_failed_with(KILLED);
}

#[test]
#[ignore = "slow"]
fn under_pipefail_the_failure_of_a_pipelines_first_command_counts() {
    // The script reads until the first command has ended.
    let run = WaitingRun::launch("1h", "bash", "set -o pipefail; (exit 7) |", &format!("cat; {WAIT_FOR_GO}"));
    run.go();
    run.assert_failed(SEVEN);
}

#[test]
#[ignore = "slow"]
fn a_failure_after_the_scripts_own_signal_counts_although_another_child_survives() {
    side_by_side(SHELLS, |shell| {
        let helper = "sh -c 'trap \"\" TERM; echo > ready; exec sleep 600' &";
        let script = format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 7");
        let run = WaitingRun::launch("1h", shell, helper, &script);
        run.wait_until_known_to_ignore_sigterm();
        run.go();
        assert_eq!(run.job.fleet.wait_for_lines("notified", 1), [format!("failed: {SEVEN}")]);
    });
}

#[test]
#[ignore = "slow"]
fn a_failure_after_the_scripts_own_signal_outlasts_the_machines_stop_during_the_trap() {
    side_by_side(SHELLS, |shell| {
        let script = format!("{SIGNALLING_TRAP}; {WAIT_FOR_GO}; exit 7");
        let mut run = WaitingRun::start(shell, "trap 'echo > trapped; sleep 600' EXIT", &script);
        run.go();
        run.job.fleet.wait_for_lines("trapped", 1);
        run.machine.signal(Signal::TERM);
        run.machine.prints("letting the run finish");
        run.machine.signal(Signal::TERM);
        run.machine.wait();
        run.job.wait_for_runs(&[Failed]);
    });
}
