//! Checking and reloading a crontab.

use harness::command_line::{nowhere, refused};
use harness::{BULK_CAP, procfs};

use super::*;

#[test]
fn sighup_adds_changes_and_removes_jobs() {
    let fleet = CronFixture::new();
    let job = |name, every, word| format!("# taskrunner: name={name}\n@every {every} echo {word}\n");
    fleet.write("crontab", &(job("changed", rarely()[1], "old") + &job("removed", "300ms", "runs")));
    let machine = fleet.cron("first", &[]);
    fleet.wait_for_leader("shop/changed", "first");
    machine.prints("removed: runs");
    fleet.write("crontab", &(job("changed", "300ms", "new") + &job("added", "300ms", "runs too")));
    machine.signal(Signal::HUP);
    for text in ["reloaded; scheduling 2 jobs", "changed: new", "added: runs"] {
        machine.prints(text);
    }
    wait_until(|| fleet.status("shop/removed").lease.leader.is_none());
    assert_eq!(fleet.status("shop/changed").schedule.as_deref(), Some("every 300ms"));
    assert!(!machine.printed().contains("changed: old"));
}

#[test]
#[ignore = "slow"]
fn a_removed_job_finishes_its_run_and_is_not_overdue_afterwards() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    job.miss(1);
    let machine = job.start("first", &[]);
    job.fleet.wait_for_lines("out", 1);
    job.fleet.write("crontab", "# taskrunner: name=other\n0 3 29 2 * true\n");
    machine.signal(Signal::HUP);
    job.fleet.wait_for_leader("shop/other", "first");
    job.fleet.write("go", "");
    job.wait_for_runs(&[RunOutcome::Succeeded]);
    wait_until(|| job.status().lease.leader.is_none());
    job.fleet.exits(&["problems", "--critical"], 0);
}

#[test]
#[ignore = "slow"]
fn a_reload_with_an_error_names_its_line_and_the_old_jobs_go_on() {
    let job = JobFixture::every("300ms", Mode::Cron, "", LOG_DUE);
    let machine = job.lead(&[]);
    job.fleet.write("crontab", "@every 300ms echo new\n\n61 * * * * true\n");
    machine.signal(Signal::HUP);
    machine.prints("not reloaded, so the old jobs go on: crontab:3: ");
    job.fleet.wait_for_lines("out", job.logged().len() + 2);
    assert!(!machine.printed().contains(": new"));
}

#[test]
#[ignore = "slow"]
fn a_reload_follows_the_link_in_which_cron_was_started() {
    // A shell names the link in PWD. Under systemd, only the crontab's path does.
    for is_in_shell in [true, false] {
        let fleet = CronFixture::new();
        let current = fleet.dir.path().join("current");
        let deploy = |release: &str, times: &str| {
            fs::create_dir(fleet.dir.path().join(release)).expect("a writable directory");
            fleet.write(&format!("{release}/crontab"), &format!("{times} echo {release} in $(cat name)\n"));
            fleet.write(&format!("{release}/name"), release);
            let link = fleet.dir.path().join("next");
            std::os::unix::fs::symlink(release, &link).expect("a writable directory");
            fs::rename(link, &current).expect("a writable directory");
        };
        deploy("old", "@every 100ms");
        let mut command = fleet.command(&["cron", "--group", "shop", "--wait", "100ms"]);
        match is_in_shell {
            true => command.env("PWD", &current).arg("crontab"),
            false => command.env_remove("PWD").arg(current.join("crontab")),
        };
        let machine = Process::capture(command.current_dir(&current));
        machine.prints("old in old");

        deploy("broken", "61 * * * *");
        machine.signal(Signal::HUP);
        machine.prints("not reloaded");
        let runs = || machine.stdout().matches("old in broken").count();
        let before = runs();
        wait_until(|| runs() >= before + 3);

        deploy("new", "@every 100ms");
        machine.signal(Signal::HUP);
        machine.prints("new in new");
    }
}

#[test]
fn check_lists_the_next_times_without_redis() {
    let fleet = CronFixture::new();
    let check = |text: &str| {
        fleet.write("crontab", text);
        fleet.exits(&["cron", "--check", "--zone", "UTC", "--redis", &nowhere(), "crontab"], 0)
    };
    let clean =
        "0 3 29 2 * echo hunter2\nCRON_TZ=Asia/Tokyo\n# taskrunner: name=report\n30 4 29 feb * true\n";
    let listing = check(clean);
    let rows = Vec::from_iter(listing.lines().filter(|line| !line.starts_with("taskrunner: ")));
    assert_eq!(rows.len(), 3, "{listing}");
    assert_has(rows[1], &["1  ", "echo-", "0 3 29 2 * UTC"]);
    assert_has(rows[2], &["4  ", "report", "Asia/Tokyo"]);
    assert_eq!(["-02-29 03:00:00", "-02-29 04:30:00"].map(|it| listing.matches(it).count()), [3, 3]);
    assert!(!listing.contains("hunter2"));
    assert_has(&check("0 3 */2 * fri true"), &["+fri UTC (both days must match)"]);
    assert_has(&check("0 0 31 2 * true"), &["0 0 31 2 * UTC  never"]);
    assert_has(&check("@every 1h 30m true"), &["true-", "every 90m"]);
}

#[test]
#[ignore = "slow"]
fn what_only_the_system_cron_can_do_gets_advice_with_its_line() {
    let fleet = CronFixture::new();
    let header = "# /etc/cron.d/shop\nSHELL=/bin/sh\nPATH=/usr/local/sbin:/usr/local/bin:/sbin:/bin:/usr/sbin:/usr/bin\n\n";
    for (line, advice) in [
        ("17 *\t* * *\troot\tcd / && run-parts --report /etc/cron.hourly", "remove that column"),
        ("30 3 * * 0 root test -e /run/systemd/system || TOKEN=hunter2 /sbin/scrub", "remove that column"),
        ("09,39 *     * * *     nobody   [ -x /usr/lib/clean ] && /usr/lib/clean", "runuser -u nobody"),
        ("@reboot root /usr/sbin/warm-up", "as a service"),
    ] {
        fleet.write("crontab", &format!("{header}{line}\n"));
        for args in [&["cron", "--check", "crontab"][..], &["cron", "--group", "shop", "crontab"]] {
            assert_has(&refused(fleet.command(args)), &["crontab:5: ", advice]);
        }
    }
    fleet.write("crontab", &format!("{header}MAILTO=root\n@daily true\n@daily ./misspelt\n"));
    let warnings = ["crontab:5: MAILTO sends no mail", "--notify", "crontab:7: the command's first word"];
    assert_has(&fleet.exits(&["cron", "--check", "crontab"], 3), &warnings);
    assert!(!fleet.exits(&["cron", "--check", "--notify", "true", "crontab"], 3).contains("MAILTO"));
}

#[test]
#[ignore = "slow"]
fn a_crontab_can_start_empty_and_become_empty_again() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "# Nothing yet.\n");
    let mut machine = fleet.cron("first", &[]);
    machine.prints("scheduling 0 jobs");
    assert_has(&fleet.exits(&["cron", "--check", "crontab"], 0), &["has no jobs"]);
    fleet.write("crontab", "# taskrunner: name=backup\n0 3 29 2 * true\n");
    machine.signal(Signal::HUP);
    fleet.wait_for_leader("shop/backup", "first");
    fleet.write("crontab", "");
    machine.signal(Signal::HUP);
    wait_until(|| fleet.status("shop/backup").lease.leader.is_none());
    wait_until(|| machine.printed().matches("has no jobs").count() == 2);
    wait_until(|| fleet.exits(&["problems"], 3).contains("warning: The crontab of group shop was emptied"));
    assert_has(&fleet.exits(&["problems"], 3), &["\"backup\""]);
    fleet.exits(&["problems", "--critical"], 0);
    machine.signal(Signal::TERM);
    assert_eq!(machine.exit_code(), 128 + 15);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_reload_works_under_nohup() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "@yearly true\n");
    let mut command = Command::new("env");
    command.args([
        "--ignore-signal=HUP",
        env!("CARGO_BIN_EXE_taskrunner"),
        "cron",
        "--group",
        "shop",
        "--zone=UTC",
        "crontab",
    ]);
    command.envs([AT_HOME]);
    let machine = Process::capture(command.env("REDIS_URL", fleet.server.url()).current_dir(&fleet.dir));
    machine.prints("scheduling 1 job");
    machine.signal(Signal::HUP);
    machine.prints("reloaded");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_line_that_will_not_do_what_it_seems_to_gets_a_warning_and_is_not_run() {
    let fleet = CronFixture::new();
    // An empty warning stands for none.
    let mut cases = vec![
        ("bash", "source ./env.sh; [[ -e a ]] &> out", ""),
        ("bash", "shopt -s nullglob; echo $(echo ran > out) '; echo ran > out; '", ""),
        ("bash", "echo ran > out; echo 'hunter2", "syntax error"),
        ("sh", "true # taskrunner: timeout=2s", "the line above"),
        ("sh", "echo '&> ; source # taskrunner: a=b' # 5% > a", ""),
        ("sh", "date +backup-%F", "percent sign"),
        ("sh", "echo \"$(date '+a %F')\"", "percent sign"),
        ("sh", "cat%select a > 2", ""),
        ("sh", "true; false &", "remove the final &"),
        ("sh", "cd /; false &", ""),
        ("sh", "cd /tmp && A=1 no-such-program", "its runs will fail"),
        ("sh", "cd /bin && A=$(echo a b) ./sh", ""),
        ("sh", "cat /tmp/b-%F.tar", "percent sign"),
        ("sh", "no-such-mail -s hunter2", "its runs will fail"),
        ("sh", "no-such-user /home/pi/backup", "as that user"),
        ("false", "echo 'only known shells are asked", ""),
    ];
    if fs::exists("/bin/dash").expect("a readable directory") {
        let lines = ["source ./env.sh; job", "cd / && if [[ -e a ]]; then :; fi"];
        cases.extend(lines.map(|line| ("dash", line, "SHELL=/bin/bash")));
    }
    let lines = cases.iter().map(|(shell, line, _)| format!("SHELL=/bin/{shell}\n0 3 29 2 * {line}\n"));
    fleet.write("crontab", &String::from_iter(lines));
    let (printed, machine) = (fleet.exits(&["cron", "--check", "crontab"], 3), fleet.cron("first", &[]));
    for (number, (_, line, warning)) in (1..).zip(cases) {
        let found =
            printed.lines().find(|it| it.contains(&format!("crontab:{}: ", 2 * number))).unwrap_or("");
        assert!(found.contains(warning) && found.is_empty() == warning.is_empty(), "{line}: {printed}");
        machine.prints(found);
    }
    assert!(!printed.contains("hunter2") && !fleet.dir.path().join("out").exists(), "{printed}");
}

#[test]
fn check_warns_of_what_debians_cron_reads_differently() {
    let fleet = CronFixture::new();
    // An empty warning stands for none.
    let cases = [
        (r"@daily find /tmp -name hunter2 -exec rm {} \\;", "two backslashes"),
        (r"@daily find /tmp -name hunter2 -exec rm {} \;", ""),
        (r"@daily date +\%F # \\", ""),
        (r"@daily cat%a\\b%c\\", ""),
        ("0 3 * * 5#2 true", "every week"),
        ("0 3 * * 6-0 true", "write 7"),
        ("0 3 * * mon,Sat-Sunday true", "write 7"),
        ("0 3 * * 6-7,0-0 true", ""),
        ("A='hunter2 '", "last spaces"),
        ("CRON_TZ=Etc/GMT+12", ""),
        ("@daily true", "Debian's cron ignores it"),
    ];
    fleet.write("crontab", &String::from_iter(cases.map(|(line, _)| format!("{line}\n"))));
    let printed = fleet.exits(&["cron", "--check", "crontab"], 0);
    for (number, (line, warning)) in (1..).zip(cases) {
        let found = printed.lines().find(|it| it.contains(&format!("crontab:{number}: "))).unwrap_or("");
        assert!(found.contains(warning) && found.is_empty() == warning.is_empty(), "{line}: {printed}");
    }
    assert!(!printed.contains("hunter2"), "{printed}");
}

#[test]
fn check_warns_of_a_notify_command_whose_program_is_missing() {
    let fleet = CronFixture::new();
    fs::create_dir(fleet.dir.path().join("bin")).expect("a writable directory");
    std::os::unix::fs::symlink("/bin/sh", fleet.dir.path().join("bin/alert")).expect("a writable directory");
    fleet.write("crontab", "PATH=bin\n@daily true\n@hourly false\n");
    for (notify, warnings) in [
        ("/no/such/alert hunter2", 1),
        ("./no-such-alert", 1),
        ("A=1 no-such-alert", 1),
        ("alert", 0),
        ("bin/alert", 0),
        ("cd bin && ./alert", 0),
        ("if true; then :; fi", 0),
        ("$ALERT", 0),
    ] {
        let printed = fleet
            .exits(&["cron", "--check", "--notify", notify, "crontab"], if warnings > 0 { 3 } else { 0 });
        assert_eq!(printed.matches("--notify: ").count(), warnings, "{notify}: {printed}");
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_variable_for_each_job_takes_memory_in_proportion_to_the_jobs() {
    let memory_kb = |jobs: usize| {
        let fleet = CronFixture::new();
        // With this shell, no process is started to check each line. An interval loads three times as fast as a rare date.
        let lines = (0..jobs).map(|job| format!("VARIABLE_{job}=1\n@every 1h echo {job}\n"));
        fleet.write("crontab", &format!("SHELL=/bin/true\n{}", String::from_iter(lines)));
        // Without Redis, the machine keeps the file and takes no lease.
        let machine = fleet.cron("first", &["--commands-differ", "--redis", &nowhere()]);
        eventually(BULK_CAP, || {
            machine.printed().contains("scheduling").then_some(()).ok_or("it is loading")
        });
        procfs::memory_kb(machine.pid())
    };
    // If each job had a copy of the variables above it, ten times the jobs would have a hundred times the copies.
    let [few, many] = [200, 2000].map(memory_kb);
    assert!(many <= 10 * few, "{few} kB, and {many} kB for ten times the jobs");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn checking_the_commands_leaves_no_process_behind() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "0 3 29 2 * echo leap day\n");
    let machine = fleet.cron("first", &[]);
    machine.prints("scheduling");

    let children = format!("/proc/{0}/task/{0}/children", machine.pid());
    wait_until(|| fs::read_to_string(&children).expect("the process runs").is_empty());
}
