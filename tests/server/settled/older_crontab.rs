//! A machine starts with an older crontab after the newer one's machines have died. That is a rollback, or only a reboot.

use std::time::Duration;

use harness::{CAP, Process, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::RunLog;
use taskrunner::runner::{Monitor, Problem, ProblemKind, Severity};

use crate::commands::cron::stale::{
    MISSING, edited, expire_entry, newest_jobs, start, start_with, stop, two_files, wait_for_critical,
};
use crate::commands::cron::{CronFixture, assert_has};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
#[ignore = "slow"]
fn the_rollback_of_a_killed_canary_is_not_critical_and_its_warning_ends_after_a_day() {
    let fleet = two_files();
    let old = start(&fleet, "old");
    kill(&fleet, start(&fleet, "new"));
    wait_for_critical(&fleet, &[MISSING]);
    stop(old);
    let _again = start_with(&fleet, "again", "old", "old");
    wait_for_warning(&fleet);
    fleet.exits(&["problems", "--critical"], 0);

    backdate_removals(&fleet, 23 * HOUR);
    wait_for_warning(&fleet);
    backdate_removals(&fleet, HOUR);
    wait_for_no_problem(&fleet);
}

#[test]
#[ignore = "slow"]
fn after_a_reboot_the_missing_job_is_named_until_the_advice_is_followed() {
    let fleet = two_files();
    let mut old = start(&fleet, "old");
    kill(&fleet, start(&fleet, "new"));
    // Another reboot does not clear the warning.
    for _ in 0..2 {
        stop(old);
        old = start(&fleet, "old");
        wait_for_warning(&fleet);
    }
    assert_has(&fleet.exits(&["problems"], 3), &["lacks \"new\"", "copy the newer file"]);

    fleet.write("old", &fleet.read("new"));
    old.signal(Signal::HUP);
    fleet.wait_for_leader("shop/new", "old");
    wait_for_no_problem(&fleet);
}

#[test]
#[ignore = "slow"]
fn the_same_holds_if_the_dead_machine_once_had_the_older_file() {
    for name in ["old", "new"] {
        let (fleet, new) = edited();
        kill(&fleet, new);
        let _started = start_with(&fleet, name, "old", "old");
        wait_for_warning(&fleet);
    }
}

#[test]
#[ignore = "slow"]
fn a_start_just_after_the_death_gets_the_warning_too() {
    let fleet = two_files();
    start(&fleet, "new").kill();
    let _old = start(&fleet, "old");
    expire_entry(&fleet, "new");
    wait_for_warning(&fleet);
}

#[test]
#[ignore = "slow"]
fn the_newest_file_wins_again_if_its_machine_was_only_cut_off() {
    let fleet = two_files();
    let new = start(&fleet, "new");
    new.signal(Signal::STOP);
    expire_entry(&fleet, "new");
    let _old = start(&fleet, "old");
    wait_for_warning(&fleet);
    new.signal(Signal::CONT);
    wait_until(|| newest_jobs(&fleet) == ["new"]);
    wait_for_no_problem(&fleet);
}

#[test]
#[ignore = "slow"]
fn a_machine_with_a_replaced_file_gives_way_once_the_newer_file_is_back() {
    let fleet = two_files();
    fleet.write("new", &fleet.read("old").replace("runs old", "was edited"));
    stop(start_with(&fleet, "new", "old", "old"));
    kill(&fleet, start_with(&fleet, "new", "new", "old"));
    let _old = start(&fleet, "old");
    // This waits until it has taken the job over.
    let _new = start_with(&fleet, "new", "new", "old");
}

#[test]
#[ignore = "slow"]
fn a_reload_a_clean_stop_or_a_newer_file_removes_a_job_without_a_warning() {
    let fleet = two_files();
    let old = start(&fleet, "old");
    kill(&fleet, start(&fleet, "new"));
    old.signal(Signal::HUP);
    wait_until(|| newest_jobs(&fleet) == ["old"]);
    wait_for_no_problem(&fleet);

    let fleet = two_files();
    stop(start(&fleet, "new"));
    expire_entry(&fleet, "new");
    let _old = start(&fleet, "old");
    wait_for_no_problem(&fleet);

    let fleet = two_files();
    kill(&fleet, start(&fleet, "new"));
    fleet.write("old", &fleet.read("old"));
    let _edited = start(&fleet, "old");
    wait_for_no_problem(&fleet);
}

/// Kills the machine `new`, and waits until the group has noticed.
fn kill(fleet: &CronFixture, mut new: Process) {
    new.kill();
    expire_entry(fleet, "new");
    let monitor = Monitor::new(fleet.store());
    wait_until(|| {
        let snapshot = eventually(CAP, || monitor.snapshot_of("shop"));
        let mut members = snapshot.groups.iter().flat_map(|it| &it.shards).flat_map(|it| &it.members);
        !members.any(|member| member.id.starts_with("new"))
    });
}

fn backdate_removals(fleet: &CronFixture, by: Duration) {
    let log = RunLog::open(&fleet.store(), "shop").expect("a valid name");
    eventually(CAP, || {
        let mut record = log.read_crontab(true)?;
        for entry in record.catalog.iter_mut().flatten() {
            entry.removed_at = entry.removed_at.map(|at| at - by);
        }
        log.write_crontab(&record)
    });
}

/// Waits until the only problem is the warning about the job `new`.
#[track_caller]
fn wait_for_warning(fleet: &CronFixture) {
    eventually(CAP, || match &problems(fleet)[..] {
        [only]
            if (only.kind, only.severity) == (ProblemKind::UnheldShards, Severity::Warning)
                && only.cause.contains("\"new\"") =>
        {
            Ok(())
        }
        others => Err(others.to_vec()),
    });
}

#[track_caller]
fn wait_for_no_problem(fleet: &CronFixture) {
    eventually(CAP, || match problems(fleet) {
        none if none.is_empty() => Ok(()),
        some => Err(some),
    });
}

/// The test server always has a warning about its persistence, which is left out.
fn problems(fleet: &CronFixture) -> Vec<Problem> {
    let snapshot = eventually(CAP, || Monitor::new(fleet.store()).snapshot_of("shop"));
    let mut problems = snapshot.stuck_after(Duration::ZERO).problems();
    problems.retain(|problem| problem.group.is_some());
    problems
}
