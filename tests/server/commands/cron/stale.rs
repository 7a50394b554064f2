//! Machines whose file is not the group's newest.

use harness::electors::key_of;
use taskrunner::election::{RunLog, groups};
use taskrunner::runner::{Monitor, Severity};

use super::*;

const STALE: &str = "Group shop still runs 1 removed job on old";
pub(crate) const MISSING: &str = "Group shop has no machine for 1 job";

#[test]
#[ignore = "slow"]
fn a_machine_that_was_down_during_an_edit_is_stale_even_after_the_others_have_died() {
    let (fleet, mut new) = edited();
    let old = start(&fleet, "old");
    old.prints("this crontab is stale");
    wait_for_critical(&fleet, &[STALE]);
    new.kill();
    wait_for_critical(&fleet, &[STALE, MISSING]);

    expire_entry(&fleet, "new");
    wait_until(|| fleet.status("shop/new").lease.leader.is_none());
    fleet.exits(&["job", "run", "--group", "shop/old"], 0);
    old.prints("old: runs old");
    wait_for_critical(&fleet, &[STALE, MISSING]);
    let is_listed =
        || groups(&fleet.store()).expect("a list").iter().any(|it| it.name.as_deref() == Some("shop/new"));
    assert!(is_listed());
    old.signal(Signal::HUP);
    wait_for_critical(&fleet, &[]);
    assert!(!is_listed());
}

#[test]
#[ignore = "slow"]
fn a_start_with_a_restored_file_is_a_rollback() {
    let (fleet, _new) = edited();
    fleet.write("old", &fleet.read("old"));
    let _old = start(&fleet, "old");
    assert_eq!(newest_jobs(&fleet), ["old"]);
}

#[test]
#[ignore = "slow"]
fn it_takes_a_start_after_the_newest_file_has_stopped_to_roll_back_to_an_untouched_one() {
    let (fleet, mut new) = edited();
    let mut old = start(&fleet, "old");
    new.signal(Signal::TERM);
    new.wait();
    // The run shows that it has read the record since.
    fleet.exits(&["job", "run", "--group", "shop/old"], 0);
    old.prints("old: runs old");
    wait_for_critical(&fleet, &[STALE, MISSING]);
    old.signal(Signal::TERM);
    old.wait();
    let _old = start(&fleet, "old");
    wait_for_critical(&fleet, &[]);
}

#[test]
fn a_stale_machine_leaves_an_edited_job_to_the_others() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    job.fleet.write("old", &job.fleet.read("crontab").replace("job.sh", "old.sh"));
    let file = fs::File::open(job.fleet.dir.path().join("old")).expect("a file");
    file.set_modified(SystemTime::now() - Duration::from_secs(3600)).expect("it is ours");
    stop(start_with(&job.fleet, "first", "old", "backup"));
    job.lead(&["--ttl", "2s"]).kill();
    let _old = Process::capture(
        &mut job.fleet.command(&["cron", "--group", "shop", "--ttl", "4s", "--name", "old", "old"]),
    );
    job.fleet.wait_for_leader(job.group, "old");
    let _second = job.start("second", &[]);
    job.fleet.wait_for_leader(job.group, "second");
}

#[test]
#[ignore = "slow"]
fn machines_that_have_always_had_different_jobs_are_not_critical() {
    let fleet = two_files();
    let [old, _new] = ["old", "new"].map(|name| start(&fleet, name));
    wait_for_critical(&fleet, &[]);
    stop(old);
    let old = start(&fleet, "old");
    wait_for_critical(&fleet, &[]);
    assert!(!old.printed().contains("stale"), "{}", old.printed());
}

#[test]
#[ignore = "slow"]
fn an_older_file_with_an_unknown_job_does_not_become_the_newest() {
    let fleet = two_files();
    let _machines = ["new", "old"].map(|name| start(&fleet, name));
    assert_eq!(newest_jobs(&fleet), ["new"]);
}

#[test]
#[ignore = "slow"]
fn a_rollback_may_start_the_old_machines_before_it_stops_the_new_ones() {
    let fleet = two_files();
    stop(start(&fleet, "old"));
    let [new, _old] = ["new", "old"].map(|name| start(&fleet, name));
    wait_for_critical(&fleet, &[]);
    stop(new);
    wait_for_critical(&fleet, &[]);
    expire_entry(&fleet, "new");
    wait_until(|| newest_jobs(&fleet) == ["old"]);
    wait_for_critical(&fleet, &[]);
}

#[test]
#[ignore = "slow"]
fn a_restart_that_swaps_the_newest_file_for_an_older_one_is_a_rollback() {
    let (fleet, new) = edited();
    let other = Process::capture(&mut fleet.command(&["cron", "--group", "shop", "--name", "other", "new"]));
    other.prints("scheduling");
    stop(new);
    let _restarted = start_with(&fleet, "new", "old", "old");
    assert_eq!(newest_jobs(&fleet), ["old"]);
    // The rollback may still reach it, and its job does no harm until it runs.
    fleet.wait_for_leader("shop/new", "other");
    assert_has(
        &fleet.exits(&["problems", "--stuck-after", "1ms"], 3),
        &["warning: Group shop still runs 1 removed job"],
    );
    fleet.exits(&["job", "run", "--group", "shop/new"], 0);
    wait_for_critical(&fleet, &["Group shop still runs 1 removed job on other"]);
}

#[test]
#[ignore = "slow"]
fn a_rollback_right_after_the_kill_of_a_canary_counts_under_any_name() {
    for name in ["again", "new"] {
        let (fleet, mut canary) = if name == "new" {
            edited()
        } else {
            let fleet = two_files();
            let canary = start(&fleet, "new");
            (fleet, canary)
        };
        canary.kill();
        let _again = start_with(&fleet, name, "old", "old");
        assert_eq!(newest_jobs(&fleet), ["new"], "the canary may be alive");
        expire_entry(&fleet, "new");
        wait_until(|| newest_jobs(&fleet) == ["old"]);
        wait_for_critical(&fleet, &[]);
    }
}

#[test]
#[ignore = "slow"]
fn the_jobs_of_a_crontab_may_be_without_machines_for_a_handover() {
    let fleet = two_files();
    stop(start(&fleet, "old"));
    let stopped_ago = |seconds| {
        let seen = micros(SystemTime::now() - Duration::from_secs(seconds));
        fleet.server.command(&["HSET", &format!("{{{}}}:roster", key_of("shop")), "seen", &seen]);
    };
    stopped_ago(0);
    fleet.exits(&["problems", "--critical"], 0);
    stopped_ago(10);
    assert_has(&fleet.exits(&["problems", "--critical"], 3), &["shop/old has no leader"]);
}

/// The files `old` and `new`, each with a job of that name.
pub(crate) fn two_files() -> CronFixture {
    let fleet = CronFixture::new();
    for (name, hours) in [("old", 2), ("new", 1)] {
        fleet.write(name, &format!("# taskrunner: name={name}\n0 3 29 2 * echo runs {name}\n"));
        let file = fs::File::open(fleet.dir.path().join(name)).expect("a file");
        file.set_modified(SystemTime::now() - Duration::from_secs(3600 * hours)).expect("it is ours");
    }
    fleet
}

/// The machine `new` has gone from the old file to the new one.
pub(crate) fn edited() -> (CronFixture, Process) {
    let fleet = two_files();
    stop(start_with(&fleet, "new", "old", "old"));
    let new = start(&fleet, "new");
    (fleet, new)
}

/// A machine has the same name as its file and its job.
pub(crate) fn start(fleet: &CronFixture, name: &str) -> Process {
    start_with(fleet, name, name, name)
}

pub(crate) fn start_with(fleet: &CronFixture, name: &str, file: &str, job: &str) -> Process {
    let machine = Process::capture(
        &mut fleet.command(&["cron", "--group", "shop", "--ttl", "4s", "--name", name, file]),
    );
    fleet.wait_for_leader(&format!("shop/{job}"), name);
    machine
}

pub(crate) fn stop(mut machine: Process) {
    machine.signal(Signal::TERM);
    machine.wait();
}

/// The entry of a machine that is gone would stay for 30 s.
pub(crate) fn expire_entry(fleet: &CronFixture, name: &str) {
    let log = RunLog::open(&fleet.store(), "shop").expect("a valid name");
    eventually(CAP, || {
        let mut record = log.read_crontab(false)?;
        record.machines.retain(|machine| !machine.id.starts_with(name));
        log.write_crontab(&record)
    });
}

pub(crate) fn newest_jobs(fleet: &CronFixture) -> Vec<String> {
    let log = RunLog::open(&fleet.store(), "shop").expect("a valid name");
    let catalog = log.read_crontab(true).expect("the server answers").catalog.expect("a catalog");
    catalog.into_iter().filter(|it| it.removed_at.is_none()).map(|it| it.line.name).collect()
}

#[track_caller]
pub(crate) fn wait_for_critical(fleet: &CronFixture, expected: &[&str]) {
    let monitor = Monitor::new(fleet.store());
    eventually(CAP, || {
        let snapshot = monitor.snapshot_of("shop").expect("the server answers");
        let mut problems = snapshot.stuck_after(Duration::ZERO).problems();
        problems.retain(|problem| problem.severity == Severity::Critical);
        if problems.iter().map(|problem| &problem.summary).eq(expected) { Ok(()) } else { Err(problems) }
    });
}
