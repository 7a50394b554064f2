//! A command exits with 0 and leaves a process behind, and something else starts `run` again. It may be a healthy job under
//! cron, or a service that daemonizes under a supervisor. With `--linger`, both count as done, and the log names the
//! process.

use harness::command_line::taskrunner;
use harness::{Process, Server};
use taskrunner::election::{RunOutcome, history};

/// Five short runs in a row are a problem under `--restart`.
const RUNS: usize = 6;

/// Runs the script on each of these machines in turn.
fn assert_counts_as_done(machines: [&str; RUNS], script: &str) {
    let server = Server::with(&["--appendonly", "yes", "--appendfsync", "no"]);
    let url = server.url();
    for machine in machines {
        let mut command = taskrunner(&["run", "--redis", &url, "--group", "api", "--name", machine]);
        let mut run = Process::capture(command.args(["--linger", "10ms", "--", "sh", "-c", script]));
        assert_eq!(run.exit_code(), 0);
        run.prints("which the command left running; make the command wait");
    }

    let runs = history(&url, "api").expect("it answers").runs;
    assert_eq!(Vec::from_iter(runs.iter().map(|run| run.outcome)), [RunOutcome::Succeeded; RUNS]);
    assert!(runs.iter().all(|run| run.detail.contains("leftover processes")), "{runs:?}");
    for scope in [&[][..], &["--group", "api"]] {
        let mut problems = Process::capture(taskrunner(&["problems", "--redis", &url]).args(scope));
        assert_eq!(problems.exit_code(), 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_job_that_cron_starts_on_many_machines_raises_no_problem_although_it_leaves_a_helper() {
    assert_counts_as_done(["a", "b", "c", "d", "e", "f"], "sleep 600 & echo worked");
}

#[test]
#[ignore = "slow"]
fn a_daemon_that_a_supervisor_restarts_shows_only_in_the_log_and_the_history() {
    assert_counts_as_done(["a"; RUNS], "setsid sleep 600 &");
}
