//! A crontab's line ends in `&`. One program relies on its shell's trap, and the other on an alert if that command fails.

use harness::electors::{expire, side_by_side};
use harness::{CAP, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::RunOutcome::{Failed, Succeeded};

use crate::commands::cron::background::NOTIFY;
use crate::commands::cron::{JobFixture, Mode};

const LOCKING: &str = "mkdir lock || exit 0; trap 'rmdir lock' EXIT; echo worked >> out; sh job.sh &";
const SHELLS: [&str; 2] = ["sh", "bash"];

#[test]
#[ignore = "slow"]
fn a_line_that_unlocks_in_a_trap_works_on_every_run_although_its_helper_stays() {
    for shell in SHELLS {
        let job = due(shell, "", LOCKING, "exec tail -f /dev/null");
        let machine = job.start("first", &NOTIFY);
        job.wait_for_runs(&[Succeeded]);

        job.control("run");
        job.fleet.wait_for_lines("out", 2);
        machine.prints("terminating \"tail\"");
        assert!(job.fleet.read("notified").contains("leftover processes were terminated"), "{shell}");
    }
}

#[test]
#[ignore = "slow"]
fn a_failure_before_the_final_ampersand_is_notified_and_not_retried() {
    for shell in SHELLS {
        let job = due(shell, "retries=2", LOCKING, "exit 7");
        let _machine = job.start("first", &NOTIFY);
        let notified = job.fleet.wait_for_lines("notified", 1);
        assert_eq!(notified, ["failed: exit status 7 from the command before the final &"], "{shell}");
        job.wait_for_runs(&[Failed]);
        assert_eq!(job.fleet.read("out"), "worked\n", "{shell}");
        assert!(!is_locked(&job), "{shell}");
    }
}

#[test]
#[ignore = "slow"]
fn the_lock_is_free_however_the_helper_is_stopped() {
    let is_unlocked_after = |ending| {
        let options = if ending == "timeout" { "timeout=4s" } else { "" };
        let job = due("sh", options, LOCKING, "trap '' TERM; echo $$ > helper; exec sleep 600");
        let machine = job.start("first", &["--ttl", "4s", "--grace", "0", "--finish", "0"]);
        let helper = format!("/proc/{}", job.fleet.wait_for_lines("helper", 1)[0]);
        // Its shell has succeeded. The timeout may have stopped the helper already.
        wait_until(|| job.status().last_run.is_some_and(|run| run.ended_at.is_some()));

        match ending {
            "stop" => machine.signal(Signal::TERM),
            "abort" => _ = job.control("abort"),
            "lost lease" => expire(&mut job.fleet.server.admin(), &job.status().lease.key),
            "crash" => machine.signal(Signal::KILL),
            _ => {}
        }
        wait_until(|| !std::fs::exists(&helper).expect("a readable directory"));
        !is_locked(&job)
    };
    side_by_side(["stop", "abort", "timeout", "lost lease", "crash"], |ending| {
        // Without a grace period, the trap has only a moment, which a busy machine can miss.
        eventually(2 * CAP, || is_unlocked_after(ending).then_some(()).ok_or(ending));
    });
}

#[test]
#[ignore = "slow"]
fn a_line_keeps_its_own_trap_for_the_stop_signal() {
    for shell in SHELLS {
        let line = "set -euC; for it in TERM EXIT; do trap \"echo $it >> out\" $it; done; sh job.sh &";
        let job = due(shell, "", line, "exec sleep 600");
        let machine = job.start("first", &["--finish", "0"]);
        job.wait_for_runs(&[Succeeded]);

        machine.signal(Signal::TERM);
        job.fleet.wait_for_lines("out", 1);
        wait_until(|| job.fleet.read("out").contains("EXIT"));
        assert_eq!(job.fleet.read("out"), "TERM\nEXIT\n", "{shell}");
    }
}

/// A job that is due. `script` is the text of `job.sh`.
fn due(shell: &str, options: &'static str, line: &str, script: &str) -> JobFixture {
    let job = JobFixture::new(Mode::Cron, options, script);
    let crontab = job.fleet.read("crontab").replace("sh job.sh", line);
    job.fleet.write("crontab", &format!("SHELL=/bin/{shell}\n{crontab}"));
    job.miss(1);
    job
}

fn is_locked(job: &JobFixture) -> bool {
    job.fleet.dir.path().join("lock").exists()
}
