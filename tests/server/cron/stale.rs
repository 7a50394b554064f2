//! Machines whose file is not the group's newest.

use taskrunner::election::groups;
use taskrunner::runner::{Monitor, Severity};

use super::*;

const STALE: &str = "Group shop still runs 1 removed job on old";
const MISSING: &str = "Group shop has no machine for 1 job";

#[test]
fn a_machine_that_was_down_during_an_edit_is_stale_even_after_the_others_have_died() {
    let (fleet, mut new) = edited();
    let old = start(&fleet, "old");
    old.prints("this crontab is stale");
    wait_for_critical(&fleet, &[STALE]);
    new.kill();
    wait_for_critical(&fleet, &[STALE, MISSING]);

    let log = taskrunner::election::RunLog::open(&fleet.store(), "shop").expect("a valid name");
    // As when the dead machine's entry expires.
    eventually(CAP, || {
        let mut record = log.read_crontab(false)?;
        record.machines.retain(|machine| machine.id.starts_with("old"));
        log.write_crontab(&record)
    });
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
fn a_start_with_a_restored_file_is_a_rollback() {
    let (fleet, _new) = edited();
    fleet.write("old", &fleet.read("old"));
    let _old = start(&fleet, "old");
    wait_for_critical(&fleet, &["Group shop still runs 1 removed job on new"]);
}

#[test]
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
    job.lead(&["--ttl", "2s"]).kill();
    let _old = Process::capture(
        &mut job.fleet.command(&["cron", "--group", "shop", "--ttl", "4s", "--name", "old", "old"]),
    );
    job.fleet.wait_for_leader(job.group, "old");
    let _second = job.start("second", &[]);
    job.fleet.wait_for_leader(job.group, "second");
}

/// The machine `old` has stopped, and `new` has started with another file.
fn edited() -> (Fleet, Process) {
    let fleet = Fleet::new();
    let deploy = |name| {
        fleet.write(name, &format!("# taskrunner: name={name}\n0 3 29 2 * echo runs {name}\n"));
        start(&fleet, name)
    };
    let mut old = deploy("old");
    old.signal(Signal::TERM);
    old.wait();
    let new = deploy("new");
    (fleet, new)
}

/// A machine has the same name as its file and its job.
fn start(fleet: &Fleet, name: &str) -> Process {
    let machine = Process::capture(
        &mut fleet.command(&["cron", "--group", "shop", "--ttl", "4s", "--name", name, name]),
    );
    fleet.wait_for_leader(&format!("shop/{name}"), name);
    machine
}

#[track_caller]
fn wait_for_critical(fleet: &Fleet, expected: &[&str]) {
    let monitor = Monitor::new(fleet.store());
    eventually(CAP, || {
        let snapshot = monitor.snapshot_of("shop").expect("the server answers");
        let mut problems = snapshot.stuck_after(Duration::ZERO).problems();
        problems.retain(|problem| problem.severity == Severity::Critical);
        if problems.iter().map(|problem| &problem.summary).eq(expected) { Ok(()) } else { Err(problems) }
    });
}
