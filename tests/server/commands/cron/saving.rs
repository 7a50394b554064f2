//! What happens when somebody saves the crontab, and sends no signal.

use std::os::unix::fs::symlink;

use harness::command_line::refused;
use harness::editors::as_editors_save;

use super::*;

const KEPT: &str = "# taskrunner: name=kept\n0 3 29 2 * true\n";
const REMOVED: &str = "# taskrunner: name=removed\n@every 300ms echo >> out\n";
const NOT_LOADED: &str = "The edited crontab of group shop was not loaded on first";

fn machine_with_both_jobs() -> (CronFixture, Process) {
    let fleet = CronFixture::new();
    fleet.write("crontab", &[KEPT, REMOVED].concat());
    let machine = fleet.cron("first", &[]);
    fleet.wait_for_lines("out", 1);
    (fleet, machine)
}

fn assert_old_job_goes_on(fleet: &CronFixture) {
    fleet.wait_for_lines("out", fleet.read("out").lines().count() + 2);
}

#[test]
#[ignore = "slow"]
fn a_job_that_is_commented_out_stops() {
    let (fleet, machine) = machine_with_both_jobs();
    fleet.write("crontab", &format!("{KEPT}#{}", REMOVED.replace("@every", "# @every")));
    machine.prints("reloaded; scheduling 1 job");
    wait_until(|| fleet.status("shop/removed").lease.leader.is_none());
}

#[test]
#[ignore = "slow"]
fn a_file_that_is_incomplete_or_invalid_is_a_problem_until_it_is_corrected() {
    let cases = [
        (Some(""), "crontab is empty", "crontab: "),
        (Some(KEPT.trim_end()), "lacks its last newline", "crontab: "),
        (Some("\nCRON_TZ=UTC PGPASSWORD=hunter2 pg_dump\n"), "crontab:2: CRON_TZ", "crontab:2: "),
        (None, "cannot read crontab", "crontab: "),
    ];
    harness::electors::side_by_side(cases, |(text, cause, place)| {
        let (fleet, machine) = machine_with_both_jobs();
        // The test server always has a warning about its persistence.
        let problems = || fleet.exits(&["problems"], 3);
        match text {
            Some(text) => fleet.write("crontab", text),
            None => fs::remove_file(fleet.dir.path().join("crontab")).expect("a writable directory"),
        }
        machine.prints(cause);
        wait_until(|| problems().contains(NOT_LOADED));
        assert_has(&problems(), &[&format!("{place}the machine's log")]);
        assert!(!problems().contains("hunter2"));
        assert_old_job_goes_on(&fleet);

        fleet.write("crontab", &[KEPT, REMOVED].concat());
        machine.prints("reloaded; scheduling 2 jobs");
        wait_until(|| !problems().contains(NOT_LOADED));
    });
}

#[test]
#[ignore = "slow"]
fn a_moved_link_waits_for_sighup() {
    let (fleet, machine) = machine_with_both_jobs();
    fleet.deploy(KEPT);
    machine.prints("send SIGHUP to reload it");
    assert_old_job_goes_on(&fleet);
    assert!(!machine.printed().contains("reloaded"));
    machine.signal(Signal::HUP);
    machine.prints("reloaded; scheduling 1 job");
}

#[test]
#[ignore = "slow"]
fn the_update_of_a_config_map_is_loaded() {
    let fleet = CronFixture::new();
    let path = |name: &str| fleet.dir.path().join(name);
    let update = |directory: &str, text: &str| {
        fs::create_dir(path(directory)).expect("a writable directory");
        fleet.write(&format!("{directory}/crontab"), text);
        symlink(directory, path("..data_tmp")).expect("a writable directory");
        fs::rename(path("..data_tmp"), path("..data")).expect("a writable directory");
    };
    update("..2027_01_10_12_00_00.1", KEPT);
    symlink("..data/crontab", path("crontab")).expect("a writable directory");
    let machine = fleet.cron("first", &[]);
    machine.prints("scheduling 1 job");

    update("..2027_01_10_12_05_00.2", &[KEPT, REMOVED].concat());
    machine.prints("reloaded; scheduling 2 jobs");
}

#[test]
#[ignore = "slow"]
fn a_saved_file_waits_for_the_program_of_a_new_job_but_not_for_that_of_an_old_one() {
    const OLD: &str = "0 3 29 2 * ./never-installed\n";
    let fleet = CronFixture::new();
    fleet.write("crontab", OLD);
    let machine = fleet.cron("first", &[]);
    machine.prints("scheduling 1 job");

    fleet.write("crontab", &format!("{OLD}@every 300ms ./report -c 'echo installed'\n"));
    machine.prints("not reloaded, so the old jobs go on: crontab:2: ");
    wait_until(|| fleet.exits(&["problems"], 3).contains(NOT_LOADED));

    symlink("/bin/sh", fleet.dir.path().join("report")).expect("a writable directory");
    machine.prints(": installed");
    assert!(!machine.printed().contains("exit status 127"), "{}", machine.printed());
}

#[test]
#[ignore = "slow"]
fn a_job_that_a_stalled_writer_has_left_out_loses_no_due_time() {
    const INTERVAL: Duration = Duration::from_secs(1);
    let fleet = CronFixture::new();
    let whole = format!("{KEPT}# taskrunner: name=later missed=all\n@every {INTERVAL:?} {LOG_DUE}\n");
    fleet.write("crontab", &whole);
    let machine = fleet.cron("first", &[]);
    fleet.wait_for_lines("out", 1);

    fleet.write("crontab", KEPT);
    machine.prints("reloaded; scheduling 1 job");
    wait_until(|| fleet.status("shop/later").lease.leader.is_none());
    let runs_before = fleet.read("out").lines().count();
    fleet.write("crontab", &whole);

    // The last run before the gap may still have been going.
    let dues = Vec::from_iter(fleet.wait_for_lines("out", runs_before + 2).iter().map(|line| time(line)));
    assert!(dues.windows(2).all(|pair| pair[1] == pair[0] + INTERVAL), "{dues:?}");
}

#[test]
fn the_check_warns_of_a_missing_last_newline() {
    let fleet = CronFixture::new();
    for (text, is_cut_off) in [(KEPT, false), (KEPT.trim_end(), true)] {
        fleet.write("crontab", text);
        let printed = fleet.exits(&["cron", "--check", "crontab"], 0);
        assert_eq!(printed.contains("lacks its last newline"), is_cut_off, "{printed}");
    }
}

#[test]
fn a_crontab_has_the_same_jobs_however_an_editor_has_saved_it() {
    let fleet = CronFixture::new();
    let check = |bytes: &[u8]| {
        fs::write(fleet.dir.path().join("crontab"), bytes).expect("a writable directory");
        fleet.command(&["cron", "--check", "crontab"])
    };
    let listing = |bytes: &[u8]| String::from_utf8(harness::run(&mut check(bytes)).stdout).expect("UTF-8");

    // An unnamed job's name is a digest of its command.
    let text = "# Tâches\n0 3 29 2 * echo größe\n\n# taskrunner: name=report\n30 4 29 2 *\ttrue # été\n";
    let expected = listing(text.as_bytes());
    assert_has(&expected, &["2     echo-", "5     report"]);
    for (editor, bytes) in as_editors_save(text) {
        assert_eq!(listing(&bytes), expected, "{editor}");
    }

    let latin1 = |text: &str| Vec::from_iter(text.chars().map(|it| u8::try_from(it).expect("Latin-1")));
    let in_comments = text.replace("größe", "size");
    assert_eq!(listing(&latin1(&in_comments)), listing(in_comments.as_bytes()));
    for line in ["@daily echo größe", "@daily echo ' # é'", "@daily cat # a%é", "A=1 # é"] {
        assert_has(&refused(check(&latin1(&format!("\n{line}\n")))), &["crontab:2: ", "not UTF-8"]);
    }
}
