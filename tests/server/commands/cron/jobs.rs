//! Where the jobs of a crontab run, and what they get.

use super::*;

#[test]
fn each_due_time_of_each_job_runs_once_on_one_of_two_machines() {
    let (fleet, names) = (CronFixture::new(), ["a", "b", "c", "d"]);
    let line =
        |name| format!("# taskrunner: name={name} missed=all\n@every 500ms echo $TASKRUNNER_DUE >> {name}\n");
    fleet.write("crontab", &names.map(line).concat());
    let _first = fleet.cron("first", &["--ttl", "8s"]);
    fleet.wait_for_lines("a", 1);
    let _second = fleet.cron("second", &["--ttl", "8s"]);
    wait_until(|| {
        let runs = Vec::from_iter(names.iter().flat_map(|name| fleet.runs(&format!("shop/{name}"))));
        runs.iter().filter(|run| run.instance.starts_with("second")).count() >= 3
    });
    for name in names {
        let times = Vec::from_iter(fleet.wait_for_lines(name, 3).iter().map(|line| time(line)));
        assert!(
            times.windows(2).all(|pair| pair[1] == pair[0] + Duration::from_millis(500)),
            "{name}: {times:?}"
        );
    }
}

#[test]
fn a_job_gets_its_variables_shell_and_input_but_no_credentials() {
    let fleet = CronFixture::new();
    fleet.server.command(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);
    fleet.write(
        "crontab",
        "GREETING = 'two  words'\n\
         # taskrunner: name=plain\n\
         @every 500ms echo \"$0 $GREETING $INHERITED $TASKRUNNER_GROUP 5\\%\"; env; echo end\n\
         SHELL=/bin/bash\n\
         # taskrunner: name=input\n\
         @every 500ms echo \"$0 $(tr '\\n' +)\"%one%$two\n",
    );
    let mut command = fleet.command(&["cron", "--group", "shop", "crontab"]);
    command.env("REDIS_URL", format!("redis://app:hunter2@{}?ephemeral=true", fleet.server.address()));
    command.env("TASKRUNNER_DASHBOARD_PASSWORD", "hunter2").env("INHERITED", "kept");
    let machine = Process::capture(&mut command);
    machine.prints("plain: /bin/sh two  words kept shop/plain 5%\n");
    machine.prints("input: /bin/bash one+$two+\n");
    machine.prints("plain: end\n");
    let printed = machine.printed();
    assert_has(&printed, &["plain: TASKRUNNER_TOKEN=", "plain: TASKRUNNER_DUE="]);
    assert!(!printed.contains("hunter2") && !printed.contains("REDIS_URL"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_job_inherits_its_shell_unless_that_cannot_run_commands() {
    let cases = [
        (Some("/bin/false"), "/bin/sh"),
        (Some("/usr/sbin/nologin"), "/bin/sh"),
        (Some("/no/such/shell"), "/bin/sh"),
        (None, "/bin/sh"),
        (Some(""), "/bin/sh"),
        (Some("bin/shell"), "bin/shell"),
        (Some("/bin/bash -e"), "/bin/bash -e"),
        (Some("/bin/bash"), "/bin/bash"),
    ];
    harness::electors::side_by_side(cases, |(inherited, expected)| {
        let fleet = CronFixture::new();
        let echo = "echo ${SHELL-unset} >> out";
        let line = if expected == "/bin/sh" { format!("flock lock -c '{echo}'") } else { echo.to_owned() };
        fleet.write("crontab", &format!("@every 200ms {line}\n"));
        let mut command = fleet.cron_command("first", &[]);
        command.env_remove("SHELL").envs(inherited.map(|shell| ("SHELL", shell)));
        let _machine = Process::capture(&mut command);
        assert_eq!(fleet.wait_for_lines("out", 1)[0], expected, "{inherited:?}");
    });
}

#[test]
fn a_job_keeps_its_history_when_its_line_moves() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "0 3 29 2 * true\n0 4 29 2 * false\n");
    let listing = fleet.exits(&["cron", "--check", "crontab"], 0);
    let groups = ["true-", "false-"].map(|start| {
        format!("shop/{}", listing.split_whitespace().find(|word| word.starts_with(start)).expect(&listing))
    });
    let outcomes =
        || groups.each_ref().map(|it| Vec::from_iter(fleet.runs(it).iter().map(|run| run.outcome)));
    for (count, name) in [(1, "first"), (2, "second")] {
        let mut machine = fleet.cron(name, &[]);
        for group in &groups {
            fleet.wait_for_leader(group, name);
            fleet.exits(&["job", "run", "--group", group], 0);
        }
        let expected = [vec![RunOutcome::Succeeded; count], vec![RunOutcome::Failed; count]];
        eventually(CAP, || if outcomes() == expected { Ok(()) } else { Err(outcomes()) });
        machine.signal(Signal::TERM);
        machine.wait();
        fleet.write("crontab", "# Another order, and another time.\n0 5 29 2 * false\n0 3 29 2 * true\n");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_end_of_one_job_leaves_the_processes_of_another_alone() {
    let script = format!("(setsid sh -c '{LOG_DUE}; {WAIT_FOR_GO}; {LOG_DUE}' &); sleep 600");
    let job = JobFixture::new(Mode::Cron, "", &script);
    job.miss(1);
    let other = "@every 200ms test -e out && echo >> ticks; sleep 60 &\n";
    job.fleet.write("crontab", &(job.fleet.read("crontab") + other));
    let _machine = job.start("first", &["--linger", "0"]);
    job.fleet.wait_for_lines("ticks", 3);
    job.fleet.write("go", "");
    job.fleet.wait_for_lines("out", 2);
}

#[test]
fn a_machine_with_another_zone_is_reported() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "# taskrunner: name=backup\n0 3 29 2 * true\n");
    let _first = fleet.cron("first", &["--zone", "Europe/Berlin"]);
    fleet.wait_for_leader("shop/backup", "first");
    let _second = fleet.cron("second", &[]);
    let (_, text) = eventually(CAP, || fleet.status("shop/backup").disagreement.ok_or("no disagreement"));
    assert_has(&text, &["0 3 29 2 * UTC", "0 3 29 2 * Europe/Berlin"]);
}

#[test]
fn a_job_starts_in_the_home_that_its_file_sets() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "HOME=/usr\n@every 200ms pwd\nHOME=/nowhere\n@every 200ms true\n");
    let machine = fleet.cron("first", &[]);
    machine.prints(": /usr\n");
    machine.prints("failed: exit status");
}
