//! Edits and rollbacks of a crontab.

use taskrunner::election::RunOutcome::{Failed, Running, Skipped, Succeeded};

use super::*;

/// The group of the line `sh job.sh` without a name.
fn unnamed(fleet: &CronFixture) -> String {
    let listing = fleet.exits(&["cron", "--check", "crontab"], 0);
    format!("shop/{}", listing.split_whitespace().find(|word| word.starts_with("sh-")).expect(&listing))
}

/// Waits until the job's record has left this name.
fn wait_for_move(fleet: &CronFixture, group: &str) -> GroupStatus {
    let log = taskrunner::election::RunLog::open(&fleet.store(), "shop").expect("a valid name");
    let log = log.of_job(group.trim_start_matches("shop/"));
    eventually(CAP, || log.status().ok().filter(|it| it.schedule.is_none()).ok_or("it has not moved"))
}

fn reload(fleet: &CronFixture, machine: &Process, text: &str) {
    let reloads = || machine.stderr().matches("reloaded; ").count();
    let before = reloads();
    fleet.deploy(text);
    machine.signal(Signal::HUP);
    wait_until(|| reloads() > before);
}

#[test]
#[ignore = "slow"]
fn a_line_that_a_rollback_restores_waits_for_its_next_due_time() {
    let fleet = CronFixture::new();
    let line = |file| format!("# taskrunner: name={file}\n@every 300ms echo $TASKRUNNER_DUE >> {file}\n");
    fleet.write("crontab", &line("old"));
    let machine = fleet.cron("first", &[]);
    fleet.wait_for_lines("old", 1);
    reload(&fleet, &machine, &line("new"));
    // Its last run may still be going.
    wait_until(|| fleet.status("shop/old").lease.leader.is_none());
    let edited = fleet.wait_for_lines("new", fleet.read("new").lines().count() + 2);
    let count = fleet.read("old").lines().count();
    reload(&fleet, &machine, &line("old"));
    let restored = fleet.wait_for_lines("old", count + 1);
    assert!(time(&restored[count]) > time(&edited[1]), "{restored:?} after {edited:?}");
}

#[test]
#[ignore = "slow"]
fn a_job_that_was_removed_between_two_restarts_records_its_open_times_as_skipped() {
    let job = JobFixture::new(Mode::Cron, "", LOG_DUE);
    job.miss(2);
    let original = job.fleet.read("crontab");
    job.fleet.write("crontab", "# taskrunner: name=other\n0 3 29 2 * true\n");
    let _first = job.start("first", &[]);
    job.fleet.wait_for_leader("shop/other", "first");
    job.fleet.deploy(&original);
    let _second = job.start("second", &[]);
    job.wait_until_idle();
    assert_eq!(job.fleet.read("out"), "");
    assert_eq!(job.wait_for_runs(&[Skipped])[0].detail, "2 due times; the job was removed from the crontab");
}

#[test]
#[ignore = "slow"]
fn a_removed_job_leaves_no_due_time_to_catch_up_on() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let machine = job.lead(&[]);
    reload(&job.fleet, &machine, "");
    wait_until(|| job.status().last_due.is_none());
}

#[test]
fn a_job_that_gets_a_name_and_loses_it_again_keeps_its_run_history_and_pause() {
    let job = JobFixture::every("200ms", Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    let (fleet, named, plain) = (&job.fleet, job.fleet.read("crontab"), "@every 200ms sh job.sh\n");
    fleet.write("crontab", plain);
    let (machine, old) = (job.start("first", &[]), unnamed(fleet));
    fleet.wait_for_lines("out", 1);
    fleet.exits(&["job", "pause", "--group", &old], 0);
    reload(fleet, &machine, &named);
    machine.prints("backup: waiting until no machine has this job");
    assert_eq!(fleet.runs(&old)[0].outcome, Running);
    fleet.write("go", "");
    wait_for_move(fleet, &old);
    let runs = fleet.runs(job.group);
    assert!(runs[0].outcome == Succeeded && job.status().paused_since.is_some(), "{runs:?}");
    assert_eq!(job.logged(), [runs[0].due.expect("it was due")]);

    fleet.exits(&["job", "resume", "--group", &old], 0);
    fleet.wait_for_lines("out", 2);
    reload(fleet, &machine, plain);
    wait_for_move(fleet, job.group);
    fleet.wait_for_lines("out", job.logged().len() + 1);
    assert!(job.logged().is_sorted_by(|a, b| a < b), "{:?}", job.logged());
}

#[test]
#[ignore = "slow"]
fn a_renamed_job_runs_under_one_name_while_a_machine_has_the_old_file() {
    let job = JobFixture::every("200ms", Mode::Cron, "missed=all", LOG_DUE);
    let mut stale = job.lead(&[]);
    job.fleet.deploy(&job.fleet.read("crontab").replace("backup", "dump"));
    let second = job.start("second", &[]);
    second.prints("dump: waiting until no machine has this job under the name backup");
    job.fleet.wait_for_lines("out", job.logged().len() + 2);
    stale.signal(Signal::TERM);
    stale.wait();
    job.fleet.wait_for_lines("out", job.logged().len() + 2);
    assert!(job.logged().is_sorted_by(|a, b| *a + Duration::from_millis(200) == *b), "{:?}", job.logged());
}

#[test]
#[ignore = "slow"]
fn a_machine_that_has_missed_a_reload_is_named_after_a_minute() {
    let fleet = CronFixture::new();
    let file = |database| format!("DB={database}\n0 3 29 2 * true\n");
    fleet.write("crontab", &file("old"));
    let [stale, current] = ["stale", "current"].map(|name| {
        let machine = fleet.cron(name, &[]);
        machine.prints("scheduling");
        machine
    });
    reload(&fleet, &current, &file("hunter2"));
    let log = taskrunner::election::RunLog::open(&fleet.store(), "shop").expect("a valid name");
    let read = || log.read_crontab(false).expect("the server answers");
    wait_until(|| matches!(&read().machines[..], [a, b] if a.file != b.file));
    // The test server always has a warning about its persistence.
    assert!(!fleet.exits(&["problems"], 3).contains("crontabs"), "it may be a deploy");
    eventually(CAP, || {
        let mut record = log.read_crontab(false)?;
        record.machines.iter_mut().for_each(|machine| machine.loaded_at -= Duration::from_secs(120));
        log.write_crontab(&record)
    });
    let text = "the crontab on stale has differed from the one loaded later on current";
    wait_until(|| fleet.exits(&["problems"], 3).contains(text));
    assert_has(&fleet.exits(&["problems"], 3), &["--commands-differ"]);
    stale.prints(text);
    reload(&fleet, &stale, &format!("# A comment does not count.\n{}", file("hunter2")));
    wait_until(|| read().disagreement().is_none());
}

#[test]
#[ignore = "slow"]
fn a_requested_run_moves_with_a_renamed_job() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    let machine = job.lead(&[]);
    job.control("run");
    job.fleet.wait_for_lines("out", 1);
    job.control("run");
    reload(&job.fleet, &machine, &job.fleet.read("crontab").replace("backup", "dump"));
    machine.prints("dump: waiting until no machine has this job");
    job.fleet.write("go", "");
    job.fleet.wait_for_lines("out", 2);
    assert!(
        !wait_for_move(&job.fleet, job.group).job.is_run_requested,
        "the request stays under the old name"
    );
}

#[test]
#[ignore = "slow"]
fn a_rename_after_an_edit_keeps_the_pause_even_if_commands_may_differ() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let machine = job.lead(&["--commands-differ"]);
    job.control("pause");
    for (old, new) in [("job.sh", "job.sh --fast"), ("backup", "dump")] {
        reload(&job.fleet, &machine, &job.fleet.read("crontab").replace(old, new));
    }
    wait_for_move(&job.fleet, job.group);
    assert!(job.fleet.status("shop/dump").paused_since.is_some());
}

#[test]
#[ignore = "slow"]
fn a_run_that_began_before_a_rename_is_shown_and_aborted_under_the_new_name() {
    let job = JobFixture::new(Mode::Cron, "", "sleep 600");
    let machine = job.lead(&[]);
    job.control("run");
    job.wait_for_runs(&[Running]);
    reload(&job.fleet, &machine, &job.fleet.read("crontab").replace("backup", "dump"));
    machine.prints("dump: waiting until no machine has this job");
    assert_has(&job.fleet.exits(&["history", "--group", "shop/dump"], 0), &["running"]);
    job.fleet.exits(&["job", "abort", "--group", "shop/dump"], 0);
    job.wait_for_runs(&[Failed]);
}

#[test]
#[ignore = "slow"]
fn a_job_that_two_machines_know_by_different_names_has_each_problem_once() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let _stale = job.lead(&[]);
    job.control("pause");
    job.fleet.deploy(&job.fleet.read("crontab").replace("backup", "dump"));
    let second = job.start("second", &[]);
    second.prints("dump: waiting until no machine has this job");
    let problems = job.fleet.exits(&["problems", "--group", "shop"], 3);
    assert_eq!(problems.matches("is paused").count(), 1, "{problems}");
}

#[test]
#[ignore = "slow"]
fn a_removed_job_neither_keeps_nor_takes_a_request_to_run() {
    let job = JobFixture::new(Mode::Cron, "", WAIT_FOR_GO);
    let machine = job.lead(&[]);
    job.control("run");
    job.wait_for_runs(&[Running]);
    job.control("run");
    reload(&job.fleet, &machine, "");
    job.fleet.write("go", "");
    wait_until(|| !job.status().job.is_run_requested);
    assert_has(&job.fleet.exits(&["job", "run", "--group", job.group], 2), &["was removed"]);
    job.wait_for_runs(&[Succeeded]);
}
