//! A result that misses its term is one true row.

use taskrunner::election::RunOutcome::{Abandoned, Failed, Succeeded};

use super::*;

const SHORTEST_RUN: Duration = Duration::from_millis(300);

/// Lets a run end while Redis refuses its result, and calls `meanwhile` once its term is over.
fn record_late(mode: Mode, is_scheduled: bool, outcome: RunOutcome, meanwhile: fn(&JobFixture)) {
    let exit = u8::from(outcome == Failed);
    let job = JobFixture::new(mode, "", &format!("echo ran >> out; {WAIT_FOR_GO}; exit {exit}"));
    if is_scheduled {
        job.miss(1);
    }
    let machine = job.lead(&["--ttl", "5s", "--notify", "echo failed >> notified"]);
    if !is_scheduled {
        job.control("run");
    }
    job.fleet.wait_for_lines("out", 1);
    let started = job.status().last_run.expect("it is running");
    thread::sleep(SHORTEST_RUN);

    refuse_result(&job, &machine);
    let term_end = SystemTime::now();
    meanwhile(&job);
    job.fleet.server.command(&["ACL", "SETUSER", "default", "+hset"]);

    let run = job.wait_for_runs(&[outcome]).remove(0);
    assert_eq!((run.started_at, run.due), (started.started_at, started.due));
    assert!(run.ended_at >= Some(run.started_at + SHORTEST_RUN) && run.ended_at < Some(term_end), "{run:?}");
    assert_has(&run.detail, &["recorded late"]);
    assert_eq!(job.status().last_success, run.ended_at.filter(|_| outcome == Succeeded));

    run_once_more(&job);
    job.wait_for_runs(&[outcome, Succeeded]);
    assert_eq!(job.fleet.read("out"), "ran\n");
    assert_eq!(job.fleet.read("notified").is_empty(), outcome == Succeeded);
}

#[test]
#[ignore = "slow"]
fn a_requested_run_is_recorded_late() {
    record_late(Mode::Cron, false, Succeeded, |_| {});
}

#[test]
#[ignore = "slow"]
fn a_scheduled_run_keeps_its_start_and_length() {
    record_late(Mode::Run, true, Succeeded, |_| {});
}

#[test]
#[ignore = "slow"]
fn a_late_failure_is_notified() {
    record_late(Mode::Cron, true, Failed, |_| {});
    record_late(Mode::Run, false, Failed, |_| {});
}

#[test]
#[ignore = "slow"]
fn a_late_result_restores_a_row_that_redis_has_lost() {
    record_late(Mode::Run, true, Succeeded, |job| {
        job.fleet.server.command(&["FLUSHALL"]);
    });
}

#[test]
#[ignore = "slow"]
fn a_failure_that_was_notified_in_its_term_is_not_notified_again() {
    let job = JobFixture::new(Mode::Run, "", &format!("echo ran >> out; {WAIT_FOR_GO}; exit 1"));
    // With `--finish`, the attempts to record the result would use up the lease.
    let flags = ["--ttl", "8s", "--on-renew-error", "demote", "--finish", "0"];
    let machine = job.lead(&[&flags[..], &["--notify", "echo failed >> notified"]].concat());
    job.control("run");
    refuse_result(&job, &machine);
    job.fleet.wait_for_lines("notified", 1);
    job.fleet.server.command(&["ACL", "SETUSER", "default", "+hset"]);
    job.wait_for_runs(&[Failed]);

    run_once_more(&job);
    job.wait_for_runs(&[Failed, Succeeded]);
    assert_eq!(job.fleet.read("notified"), "failed\n");
}

#[test]
#[ignore = "slow"]
fn a_result_that_later_runs_have_replaced_does_not_return_after_a_data_loss() {
    let job = JobFixture::new(Mode::Run, "missed=all", &format!("echo ran >> out; {WAIT_FOR_GO}; exit 1"));
    job.miss(2);
    let first = job.lead(&["--ttl", "5s", "--notify", "echo failed >> notified"]);
    refuse_result(&job, &first);
    first.signal(Signal::STOP);
    job.fleet.server.command(&["ACL", "SETUSER", "default", "+hset"]);

    job.fleet.write("job.sh", "true");
    let mut second = job.start("second", &[]);
    second.prints("the next run is due");
    second.signal(Signal::TERM);
    second.wait();
    first.signal(Signal::CONT);
    first.prints("the next run is due");

    job.fleet.server.command(&["FLUSHALL"]);
    first.prints("Redis has lost the record");
    run_once_more(&job);
    assert_eq!(job.wait_for_runs(&[Succeeded])[0].due, None);
    assert_eq!(job.fleet.read("notified"), "");
}

#[test]
#[ignore = "slow"]
fn without_its_result_a_requested_run_is_a_problem_until_another_machine_repeats_it() {
    let job = JobFixture::new(Mode::Run, "", &format!("echo ran >> out; {WAIT_FOR_GO}"));
    let first = job.lead(&["--ttl", "5s"]);
    job.control("run");
    refuse_result(&job, &first);
    first.prints("the requested run has ended (");
    first.signal(Signal::STOP);
    job.fleet.server.command(&["ACL", "SETUSER", "default", "+hset"]);

    job.wait_for_runs(&[Abandoned]);
    let problems = job.fleet.exits(&["problems", "--format", "json"], 3);
    let advice = "That instance's log says if the run ended while Redis was away. If it did not,";
    assert_has(&problems, &["on first", advice, "taskrunner history"]);

    let _second = job.start("second", &[]);
    job.wait_for_runs(&[Abandoned, Succeeded]);
}

/// Lets the first run end while Redis refuses its result, and waits for the end of its term.
fn refuse_result(job: &JobFixture, machine: &Process) {
    job.fleet.wait_for_lines("out", 1);
    job.fleet.server.command(&["ACL", "SETUSER", "default", "-hset"]);
    job.fleet.write("go", "");
    machine.prints("could not be recorded");
}

/// A further run shows that any repeat or notification has had its chance.
fn run_once_more(job: &JobFixture) {
    job.wait_until_idle();
    job.fleet.wait_for_leader(job.group, "first");
    job.fleet.write("job.sh", "true");
    job.control("run");
}
