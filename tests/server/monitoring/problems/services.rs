//! A command without a schedule that does not stay up.

use std::time::UNIX_EPOCH;

use harness::command_line::taskrunner;
use harness::{Process, Reply, wait_until};
use rustix::process::Signal;
use taskrunner::election::{RunOutcome, RunRecord, history};

use super::Shop;

impl Shop {
    fn service(&self, name: &str, flags: &[&str], script: &str) -> Process {
        let mut command =
            taskrunner(&["run", "--redis", &self.server.url(), "--group", "api", "--name", name]);
        Process::capture(command.args(flags).args(["--", "sh", "-c", script]))
    }

    fn service_runs(&self) -> Vec<RunRecord> {
        history(&self.server.url(), "api").expect("the server answers").runs
    }
}

#[test]
#[ignore = "slow"]
fn a_service_that_a_watchdog_keeps_stopping_is_reported() {
    let shop = Shop::new();
    let start = |count| {
        let machine = shop.service("web-1", &[], "exec sleep 600");
        wait_until(|| shop.service_runs().len() == count);
        machine
    };
    for count in 1..=5 {
        let mut machine = start(count);
        shop.has_no_problem();
        machine.signal(Signal::TERM);
        machine.wait();
    }

    let _machine = start(6);
    shop.reports("failing", &["warning", "does not stay up", "5 runs in a row", "stop signal"]);
}

#[test]
#[ignore = "slow"]
fn the_problem_of_a_service_whose_only_machine_died_dates_from_its_last_renewal() {
    let shop = Shop::new();
    let mut machine = shop.service("web-1", &["--ttl", "4s"], "exec sleep 600");
    wait_until(|| shop.service_runs().len() == 1);
    let started = shop.service_runs()[0].started_at.duration_since(UNIX_EPOCH).expect("a time").as_secs();
    let term_key = shop.server.command(&["KEYS", "*:term"]).list()[0].text().to_owned();
    let renewed = || match shop.server.command(&["HGET", &term_key, "renewed"]) {
        Reply::Nil => 0,
        seconds => seconds.text().parse().expect("a number"),
    };
    wait_until(|| renewed() > started);
    machine.kill();

    let problem = shop.reports("job_failed", &["abandoned"]);
    assert_eq!(problem["since_us"], renewed() * 1_000_000);
}

#[test]
#[ignore = "slow"]
fn a_service_whose_only_machine_was_killed_needs_a_start_and_no_success() {
    let shop = Shop::new();
    let mut machine = shop.service("web-1", &["--ttl", "4s"], "exec sleep 600");
    wait_until(|| shop.service_runs().len() == 1);
    machine.kill();

    let problem = shop.reports("job_failed", &["abandoned"]);
    let advice = problem["advice"].as_str().expect("a text");
    assert!(advice.contains("start it again") && !advice.contains("next success"), "{advice}");

    let _machine = shop.service("web-1", &[], "exec sleep 600");
    shop.has_no_problem();
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_service_that_daemonizes_is_reported_but_a_short_loop_with_an_agent_is_not() {
    let (daemon, polls) = (Shop::new(), Shop::new());
    let flags = ["--restart", "--linger", "10ms"];
    let agent = polls.server.dir().join("ssh-agent");
    std::fs::copy("/bin/sleep", &agent).expect("it is copied");
    let poll = format!("{} 600 & sleep 0.1", agent.display());
    let _machines =
        [daemon.service("web-1", &flags, "tail -f /dev/null &"), polls.service("web-1", &flags, &poll)];

    daemon.reports("failing", &["does not stay up", "keep that in the foreground"]);
    wait_until(|| polls.service_runs().len() > 6);
    let problems = polls.problems("");
    assert!(problems.is_empty(), "{problems:?}");
}

#[test]
#[ignore = "slow"]
fn the_history_says_why_the_system_refused_to_start_the_command() {
    let shop = Shop::new();
    // A start needs more open files than anything before it.
    let is_refused = |limit: &u32| {
        shop.shell(&format!("ulimit -n {limit}; taskrunner run --group api --capture -- true")).0 != 0
    };
    (4..48).rev().find(is_refused).expect("some limit is too low");

    let run = &shop.service_runs()[0];
    assert!(run.outcome == RunOutcome::Failed && run.detail.contains("Too many open files"), "{run:?}");
    shop.reports("job_failed", &["critical", "Too many open files"]);
}
