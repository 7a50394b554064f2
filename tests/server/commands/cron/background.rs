//! Processes that outlive a job's shell.

use std::time::Instant;

use harness::electors::side_by_side;
use harness::{BULK_CAP, median};
use taskrunner::election::RunOutcome::{Failed, Succeeded};

use super::*;

pub(crate) const NOTIFY: [&str; 2] =
    ["--notify", "echo \"$TASKRUNNER_STATUS: $TASKRUNNER_DETAIL\" >> notified"];
pub(super) const KILLED: &str = "exit status 0; leftover processes were terminated";

#[test]
#[ignore = "slow"]
fn a_line_that_ends_with_an_ampersand_has_the_result_of_its_command() {
    let job = JobFixture::new(Mode::Cron, "", "sleep 0.2; exit 7");
    job.fleet.write("crontab", &job.fleet.read("crontab").replace("job.sh", "job.sh >/dev/null 2>&1 &"));
    let _machine = job.lead(&["--linger", "0"]);
    job.control("run");
    assert_eq!(job.wait_for_runs(&[Failed])[0].detail, "exit status 7");
}

#[test]
#[ignore = "slow"]
fn a_failure_before_the_final_ampersand_replaces_a_recorded_success() {
    let job = detaching("until [ -e fail ]; do sleep 0.1; done; exit 7");
    let _machine = job.start("first", &NOTIFY);
    job.wait_for_runs(&[Succeeded]);
    job.fleet.write("fail", "");
    job.fleet.wait_for_lines("notified", 1);
    job.wait_for_runs(&[Failed]);
    assert_eq!(job.status().last_success, None);
    assert_has(&problems(&job), &["shop/backup", "exit status 7"]);
}

#[test]
#[ignore = "slow"]
fn a_failure_before_the_final_ampersand_is_notified_once_without_waiting_for_other_processes() {
    let job = detaching("sleep 600 & exit 7");
    let _machine = job.start("first", &NOTIFY);
    job.fleet.wait_for_lines("notified", 1);
    job.fleet.write("job.sh", "true");
    job.control("run");
    job.wait_for_runs(&[Failed, Succeeded]);
    assert_eq!(job.fleet.read("notified").lines().count(), 1);
}

#[test]
#[ignore = "slow"]
fn the_command_before_the_final_ampersand_succeeds_unless_it_has_to_be_stopped() {
    side_by_side(
        [("true", Succeeded), ("exec tail -f /dev/null", Failed), ("exec setsid sleep 600", Succeeded)],
        |(script, outcome)| {
            let job = detaching(script);
            let _machine = job.start("first", &NOTIFY);
            job.wait_for_runs(&[Succeeded]);
            job.fleet.write("job.sh", "true");
            job.control("run");
            job.wait_for_runs(&[outcome, Succeeded]);
            assert_eq!(job.fleet.read("notified").contains(KILLED), outcome == Failed, "{script}");
        },
    );
}

#[test]
#[ignore = "slow"]
fn work_that_has_to_be_stopped_fails_the_run_which_is_neither_retried_nor_passed_on() {
    in_both_modes(|mode| {
        // In a crontab, the process could otherwise go on until the next run.
        let options = if mode == Mode::Cron {
            "retries=2 retry-delay=100ms timeout=4s"
        } else {
            "retries=2 retry-delay=100ms"
        };
        let job = JobFixture::new(mode, options, &format!("tail -f /dev/null & {LOG_DUE}"));
        let missed = job.miss(1);
        let _machine = job.start("first", &NOTIFY);
        assert_has(&job.fleet.wait_for_lines("notified", 1)[0], &["failed: ", KILLED, "\"tail\""]);

        job.wait_until_idle();
        let run = job.wait_for_runs(&[Failed]).remove(0);
        assert_eq!(job.logged(), missed);
        assert_eq!(job.status().last_success, None);

        job.fleet.write("job.sh", "true");
        job.control("run");
        assert_eq!(job.wait_for_runs(&[Failed, Succeeded])[1].token, run.token);
    });
}

#[test]
#[ignore = "slow"]
fn an_agent_that_has_to_be_stopped_does_not_fail_the_run() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "cp $(command -v sleep) gpg-agent; setsid ./gpg-agent 600 &");
        let _machine = job.lead(&[]);
        job.control("run");
        wait_until(|| job.wait_for_runs(&[Succeeded])[0].detail.contains(KILLED));
        assert!(!problems(&job).contains("backup"));
    });
}

#[test]
#[ignore = "slow"]
fn a_mail_that_a_job_or_its_notification_hands_to_a_daemon_is_delivered() {
    // The delivery takes longer than other leftover processes get.
    let mail = |subject: &str| format!("setsid -f sh -c 'sleep 4; echo {subject} >> out'");
    let cases = [(Mode::Run, 0), (Mode::Cron, 0), (Mode::Cron, 1)];
    side_by_side(cases, |(mode, status)| {
        let job = JobFixture::new(mode, "", &format!("{}; exit {status}", mail("report")));
        let _machine = job.lead(&["--notify", &mail("alert")]);
        job.control("run");

        let expected: &[&str] = if status == 0 { &["report"] } else { &["report", "alert"] };
        assert_eq!(job.fleet.wait_for_lines("out", expected.len()), expected);
        wait_until(|| job.status().last_run.is_some_and(|run| run.detail == format!("exit status {status}")));
    });
}

#[test]
fn a_run_waits_for_its_background_processes_but_not_for_a_daemon() {
    let job = JobFixture::new(Mode::Cron, "", "setsid sleep 600 & (sleep 3.5; echo done > out) &");
    let _machine = job.lead(&[]);
    job.control("run");
    wait_until(|| job.status().last_run.is_some_and(|run| run.detail.contains(KILLED)));
    assert_eq!(job.fleet.read("out"), "done\n");
}

#[test]
#[ignore = "slow"]
fn a_helper_that_outlasts_an_explicit_linger_is_no_problem() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "sleep 600 &");
        job.fleet.write("crontab", &job.fleet.read("crontab").replace("sh job.sh", "setsid -f sh job.sh"));
        let _machine = job.lead(&["--linger", "0"]);
        job.control("run");
        job.wait_for_runs(&[Succeeded]);
        assert!(!problems(&job).contains("backup"));
    });
}

/// The process gets up to a third of the interval before SIGTERM, and another third before SIGKILL. A machine that cannot
/// start a run in the last third rightly skips due times, so there the test is repeated with an interval that fits its speed.
#[test]
#[ignore = "slow"]
fn a_background_process_costs_no_due_time_even_if_it_ignores_sigterm() {
    let script = format!("trap '' TERM; tail -f /dev/null & {LOG_DUE}");
    let mut interval = Duration::from_secs(1);
    eventually(BULK_CAP, || {
        let job = JobFixture::every(format!("{interval:?}").leak(), Mode::Cron, "missed=skip", &script);
        let _machine = job.lead(&["--grace", "1h"]);
        // Three runs in a row show it. The other two allow for a slow start.
        for runs in 1..=5 {
            job.fleet.wait_for_lines("out", runs);
            if job.logged().windows(3).any(|times| times[2] == times[0] + 2 * interval) {
                assert_has(&problems(&job), &["warning: Job shop/backup", "\"tail\""]);
                return Ok(());
            }
        }
        interval = shortest_interval(&job);
        Err(("due times were skipped between", job.logged()))
    });
}

/// An interval in a third of which this machine can start ten processes. It is 1 s unless the machine is very busy.
fn shortest_interval(job: &JobFixture) -> Duration {
    let starts = [(); 3].map(|()| {
        let from = Instant::now();
        job.fleet.exits(&["--version"], 0);
        from.elapsed()
    });
    Duration::from_secs((30 * median(&starts)).min(CAP / 5).as_secs() + 1)
}

#[test]
#[ignore = "slow"]
fn a_background_process_does_not_hold_back_a_failure() {
    let job = JobFixture::new(Mode::Cron, "", "sleep 600 & exit 7");
    let _machine = job.lead(&[]);
    job.control("run");
    assert_has(&job.wait_for_runs(&[Failed])[0].detail, &["exit status 7", "\"sleep\""]);
}

#[test]
#[ignore = "slow"]
fn a_timeout_that_stops_a_background_process_leads_to_no_retry() {
    let (job, _machine) = lingering("timeout=4s retries=2");
    assert_has(&job.wait_for_runs(&[Failed])[0].detail, &[KILLED]);
    job.wait_until_idle();
}

#[test]
#[ignore = "slow"]
fn a_run_fails_and_is_not_repeated_if_its_machine_stops_or_dies_before_its_background_process() {
    for signal in [Signal::INT, Signal::KILL] {
        let (job, mut first) = lingering("");
        if signal == Signal::KILL {
            job.wait_for_runs(&[Succeeded]);
        }
        first.signal(signal);
        first.wait();
        let _second = job.start("second", &[]);
        job.fleet.wait_for_leader(job.group, "second");
        assert_has(&problems(&job), &["warning: Job shop/backup"]);
        assert_has(&job.wait_for_runs(&[Failed])[0].detail, &[KILLED]);
        assert_eq!(job.status().last_success, None);
        job.fleet.write("job.sh", "true");
        job.control("run");
        assert_eq!(job.wait_for_runs(&[Failed, Succeeded])[1].due, None);
    }
}

#[test]
#[ignore = "slow"]
fn a_background_process_gives_way_to_an_edited_schedule() {
    let (job, machine) = lingering("");
    job.fleet.write("crontab", &job.fleet.read("crontab").replace(job.every, "500ms"));
    machine.signal(Signal::HUP);
    job.fleet.wait_for_lines("out", 2);
}

#[test]
#[ignore = "slow"]
fn a_background_process_gives_way_to_a_requested_run_and_can_be_aborted() {
    let (job, machine) = lingering("");
    job.control("run");
    job.wait_for_runs(&[Failed, Succeeded]);
    machine.prints("backup: terminating");
    assert_has(&problems(&job), &["warning: Job shop/backup", "\"tail\""]);
    job.control("abort");
    job.wait_for_runs(&[Failed, Failed]);
    assert_eq!(job.fleet.runs(job.group)[1].detail, "an operator aborted it");
}

/// A job that is due, and whose line ends with the script in the background.
fn detaching(script: &str) -> JobFixture {
    let job = JobFixture::new(Mode::Cron, "", script);
    let crontab = job.fleet.read("crontab").replace("sh job.sh", "mkdir -p logs; sh job.sh &");
    job.fleet.write("crontab", &crontab);
    job.miss(1);
    job
}

/// Starts a machine, and waits until a run's shell has succeeded and left a process behind.
fn lingering(options: &'static str) -> (JobFixture, Process) {
    let job = JobFixture::new(Mode::Cron, options, &format!("tail -f /dev/null & {LOG_DUE}"));
    job.miss(1);
    // With a short ttl, a stall could end the lease, and so stop the process.
    let machine = job.start("first", &[]);
    job.wait_until_idle();
    (job, machine)
}

/// The test server always has a warning about its persistence.
fn problems(job: &JobFixture) -> String {
    job.fleet.exits(&["problems"], 3)
}
