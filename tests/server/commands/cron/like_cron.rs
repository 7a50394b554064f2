//! A job runs when and where it would under cron, or it is refused with the lines to choose from.

use harness::command_line::{fails, nowhere, refused};

use super::*;

/// A command that gets no zone from the fixture.
fn in_zone(fleet: &CronFixture, tz: &str, args: &[&str]) -> Command {
    let mut command = with_default_signals();
    command.args(args).env("TZ", tz).env("REDIS_URL", fleet.server.url()).current_dir(&fleet.dir);
    command
}

#[test]
fn a_crontab_needs_a_zone_unless_the_machine_is_in_utc() {
    let fleet = CronFixture::new();
    let check = |tz: &str, crontab: &str, flags: &[&str]| {
        fleet.write("crontab", crontab);
        in_zone(&fleet, tz, &[&["cron", "--check", "crontab"], flags].concat())
    };
    let passes = |mut command: Command| harness::run(&mut command).status.success();

    // At any time of the year, London or the Azores have the time of UTC.
    for tz in ["Asia/Tokyo", ":Asia/Tokyo", "Europe/London", "Atlantic/Azores", "Etc/GMT-2"] {
        let like_cron = format!("add CRON_TZ={} to run", tz.trim_start_matches(':'));
        let refusal = refused(check(tz, "@every 1h true\n30 3 * * * true\nCRON_TZ=UTC\n", &[]));
        assert_has(&refusal, &["crontab:2: ", &like_cron, "CRON_TZ=UTC to keep"]);
    }
    refused(in_zone(&fleet, "Asia/Tokyo", &["cron", "--group", "shop", "crontab"]));

    // The smallest zone file: no transitions, and one local time that is nine hours ahead.
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let zone = [&b"TZif"[..], &[0; 16], &counts, &(9 * 3600_u32).to_be_bytes(), b"\0\0JST\0"].concat();
    let path = fleet.dir.path().join("localtime");
    fs::write(&path, zone).expect("a writable directory");
    for tz in ["JST-9", &format!(":{}", path.display())] {
        assert_has(&refused(check(tz, "@daily true", &[])), &["CRON_TZ=AREA/CITY"]);
    }

    // The machine's own zone still counts.
    let is_utc = ["now", "6 months"].into_iter().all(|when| {
        harness::run(Command::new("date").args(["-d", when, "+%z"]).env_remove("TZ")).stdout == b"+0000\n"
    });
    for tz in ["", "UTC", ":UTC", "Etc/UTC", "GMT", "UTC0", "Africa/Abidjan", "Mars", "/dev/zero"] {
        assert_eq!(passes(check(tz, "@daily true", &[])), is_utc, "{tz}");
    }
    for crontab in ["CRON_TZ=Asia/Tokyo\n@daily true", "CRON_TZ=UTC\n@daily true", "@every 1h true"] {
        assert!(passes(check("Asia/Tokyo", crontab, &[])), "{crontab}");
    }
    assert!(passes(check("Asia/Tokyo", "@daily true", &["--zone", "UTC"])));
}

#[test]
fn a_line_needs_no_zone_if_its_times_are_those_of_utc() {
    let fleet = CronFixture::new();
    for (tz, times, status) in [
        ("Europe/Berlin", "*/5 * * * *", 0),
        ("Europe/Berlin", "@hourly", 0),
        ("Europe/Berlin", "0 3 31 2 *", 0),
        ("Asia/Tokyo", "0 */3 * * *", 0),
        ("Asia/Kathmandu", "*/15 * * * *", 0),
        ("Europe/Berlin", "0 */2 * * *", 2),
        ("Europe/Berlin", "*/5 * * * MON", 2),
        // It runs only once in the hour that autumn repeats.
        ("Europe/Berlin", "0 0-23 * * *", 2),
        ("Asia/Kathmandu", "*/10 * * * *", 2),
    ] {
        fleet.write("crontab", &format!("{times} true\n"));
        let checked = harness::run(&mut in_zone(&fleet, tz, &["cron", "--check", "crontab"]));
        assert_eq!(checked.status.code(), Some(status), "{times} in {tz}");
    }

    let run = ["run", "--group", "often", "--cron", "*/5 * * * *", "--", "true"];
    Process::capture(&mut in_zone(&fleet, "Europe/Berlin", &run)).prints("the next run is due");
}

#[test]
fn cron_tz_gets_no_warning_if_it_was_advised_or_moves_no_time() {
    let fleet = CronFixture::new();
    for lines in ["CRON_TZ=UTC\n@daily", "CRON_TZ=Europe/Paris\n@daily", "CRON_TZ=Asia/Tokyo\n@hourly"] {
        fleet.write("crontab", &format!("{lines} true\n"));
        let checked = harness::run(&mut in_zone(&fleet, "Europe/Berlin", &["cron", "--check", "crontab"]));
        assert_eq!(String::from_utf8_lossy(&checked.stderr), "", "{lines}");
    }
}

#[test]
fn a_line_that_enters_an_absolute_directory_needs_no_other() {
    let fleet = CronFixture::new();
    for (line, status) in [
        ("cd /not/yet && true >log 2>&1 &", 0),
        ("cd '/usr' && true", 0),
        ("cd /not/yet || exit; true", 0),
        ("cd ~/bin && true", 0),
        ("cd \"$APP\"/bin && true", 0),
        ("cd bin && true", 2),
        ("cd /usr; true", 2),
        ("cd \"$PWD\"/bin && true", 2),
        ("cd \"/usr/$(cat name)\" && true", 2),
        ("cd \"~/bin\" && true", 2),
        ("cd '$APP' && true", 2),
        ("cd /not/yet && true || true", 2),
        ("cd /usr && true & true", 2),
        ("cd /usr && (true; true) & true", 2),
        ("cd /usr >log && true", 2),
        ("true; cd /usr && true", 2),
    ] {
        fleet.write("crontab", &format!("APP=/usr\n@daily {line}\n"));
        let checked = harness::run(fleet.command(&["cron", "--check", "crontab"]).env("HOME", "/usr"));
        assert_eq!(checked.status.code(), Some(status), "{line}");
    }
}

#[test]
fn a_cr_after_a_quote_that_never_closes_ends_its_line() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "HOME=/usr\r@daily cat%don't forget\r@daily echo second\r\n");
    let checked = harness::run(&mut fleet.command(&["cron", "--check", "crontab"]));
    assert_eq!(String::from_utf8_lossy(&checked.stdout).matches("@daily UTC").count(), 2, "{checked:?}");
}

#[test]
fn as_under_cron_a_quoted_cr_is_part_of_the_command_and_logname_cannot_be_changed() {
    let fleet = CronFixture::new();
    fleet.write(
        "crontab",
        "LOGNAME=other\n# It's a comment\r@every 100ms echo \"$LOGNAME\r\" | tr '\r' '!'\n",
    );
    Process::capture(fleet.cron_command("first", &[]).env("LOGNAME", "shop")).prints(": shop!\n");
}

#[test]
fn a_tilde_in_the_path_finds_a_program_only_under_bash() {
    let fleet = CronFixture::new();
    std::os::unix::fs::symlink("/bin/sh", fleet.dir.path().join("report")).expect("a writable directory");
    let home = fleet.dir.path().parent().expect("it is not the root");
    let name = fleet.dir.path().file_name().expect("it has a name").display();
    let check = |shell: &str| {
        fleet.write(
            "crontab",
            &format!("TASKRUNNER_DIRECTORY=/\nSHELL={shell}\nPATH=~/{name}:/bin\n@daily report\n"),
        );
        harness::run(fleet.command(&["cron", "--check", "crontab"]).env("HOME", home))
    };

    assert_eq!(check("/bin/bash").status.code(), Some(0));
    let under_sh = check("/bin/sh");
    assert_eq!(under_sh.status.code(), Some(3));
    assert_has(&String::from_utf8_lossy(&under_sh.stderr), &["does not expand ~"]);
}

#[test]
fn run_needs_a_zone_unless_the_machine_is_in_utc() {
    let fleet = CronFixture::new();
    let run = |group: &str, options: &[&str]| {
        in_zone(
            &fleet,
            "Asia/Tokyo",
            &[&["run", "--group", group, "--cron"], options, &["--", "true"]].concat(),
        )
    };
    let refusal = fails(run("refused", &["30 3 29 2 *"]), 64);
    assert_has(&refusal, &["add --zone Asia/Tokyo to run", "--zone UTC to keep"]);

    let _option = Process::capture(&mut run("option", &["30 3 29 2 *", "--zone", "Asia/Tokyo"]));
    let _prefix = Process::capture(&mut run("prefix", &["CRON_TZ=UTC 30 3 29 2 *"]));
    let schedule = |group| eventually(CAP, || fleet.status(group).schedule.ok_or("it has no schedule"));
    assert_eq!(schedule("option"), "30 3 29 2 * Asia/Tokyo");
    assert_eq!(schedule("prefix"), "30 3 29 2 * UTC");
}

#[test]
fn a_mistyped_part_of_an_interval_is_not_taken_for_the_command() {
    let fleet = CronFixture::new();
    let check = |line: &str| {
        fleet.write("crontab", &format!("@every {line}\n"));
        fleet.command(&["cron", "--check", "crontab"])
    };
    for (part, error) in [("30M", "M is ambiguous"), ("30", "the unit is missing"), ("30S", "unknown unit")] {
        assert_has(&refused(check(&format!("1h {part} true"))), &["crontab:1: ", error]);
    }

    let listing = harness::run(&mut check("1h 30m 7z a backup.7z")).stdout;
    assert_has(&String::from_utf8_lossy(&listing), &["7z-"]);
}

#[test]
fn run_refuses_day_fields_that_cron_reads_differently() {
    for (days, both, either) in [
        ("*/2 * MON", "'0 3 */2 * +MON'", "'0 3 1-31/2 * MON'"),
        ("13 * */2", "'0 3 13 * +*/2'", "'0 3 13 * 0-6/2'"),
    ] {
        let mut command = with_default_signals();
        command.args(["run", "--group", "g", "--redis", &nowhere(), "--zone", "UTC"]);
        command.args(["--cron", &format!("0 3 {days}"), "--", "true"]);
        assert_has(
            &fails(command, 64),
            &[&format!("{both} to run on the same days"), &format!("{either} to keep")],
        );
    }
}

#[test]
fn a_crontab_needs_a_directory_unless_it_starts_in_the_home_directory() {
    let fleet = CronFixture::new();
    let start = fleet.dir.path().canonicalize().expect("it exists");
    let home = start.join("home");
    fs::create_dir(&home).expect("a writable directory");
    let job = |name: &str| format!("# taskrunner: name={name}\n@every 200ms echo {name} $(pwd -P) $HOME\n");
    let cron = || {
        let mut command = fleet.cron_command("first", &[]);
        command.env("HOME", &home);
        command
    };

    fleet.write("crontab", &job("unnamed"));
    let (like_cron, unchanged) = (format!("HOME={}", home.display()), "TASKRUNNER_DIRECTORY=.");
    assert_has(&refused(cron()), &["crontab:2: ", &like_cron, unchanged]);

    let lines = [unchanged, &job("kept"), &like_cron, &job("home"), "TASKRUNNER_DIRECTORY=/usr", &job("usr")];
    fleet.write("crontab", &lines.join("\n"));
    let machine = Process::capture(&mut cron());
    for (name, directory) in [("home", &*home), ("kept", &start), ("usr", "/usr".as_ref())] {
        machine.prints(&format!("{name}: {name} {} {}\n", directory.display(), home.display()));
    }
}

#[test]
fn a_line_that_would_hide_a_failure_or_differ_from_every_cron_is_refused() {
    let fleet = CronFixture::new();
    let mut cases = vec![
        ("SHELL=/usr/bin/env\n@daily true; false hunter2 &", "remove it"),
        ("\n@daily cat%hunter2\\\\%b", "into a file"),
        ("\n@daily echo hunter2\\ \n", "put that space in quotes"),
        ("\n# taskrunner: timeout=5M\n@daily true", "write m for minutes"),
    ];
    if fs::exists("/bin/dash").expect("a readable directory") {
        cases.push(("SHELL=/bin/dash\n@daily false hunter2 &>/dev/null", "SHELL=/bin/bash"));
        cases.push(("SHELL=/bin/dash\n@daily false &>>log", "& >FILE"));
    }
    for (crontab, advice) in cases {
        fleet.write("crontab", crontab);
        for args in [&["cron", "--check", "crontab"][..], &["cron", "--group", "shop", "crontab"]] {
            assert_has(&refused(fleet.command(args)), &["crontab:2: ", advice]);
        }
    }

    fleet.write("crontab", "LOGNAME=shop\n@daily echo '&>' # &>\nSHELL=/bin/bash\n@daily true &>/dev/null\n");
    Process::capture(fleet.command(&["cron", "--check", "crontab"]).env("LOGNAME", "shop")).finish();
}

#[test]
fn a_check_fails_if_it_says_that_runs_will_fail() {
    let fleet = CronFixture::new();
    for crontab in [
        "@daily no-such-program",
        "@daily echo 'a",
        "HOME=/nowhere\n@daily true",
        "SHELL=/no/shell\n@daily true",
    ] {
        fleet.write("crontab", crontab);
        assert_has(&fleet.exits(&["cron", "--check", "crontab"], 3), &["will fail", "NEXT RUNS"]);
    }
}

#[test]
fn no_part_of_a_variables_value_gets_into_a_jobs_name() {
    let fleet = CronFixture::new();
    let commands = [
        r"PGPASSWORD=plum\ hunter2 true",
        "PGPASSWORD=plum' hunter2 'x true",
        "PGPASSWORD=$(echo hunter2 | cat) true",
        "PGPASSWORD=`echo hunter2 | cat` true",
        "PGPASSWORD=${OTHER:-plum hunter2 x} true",
        "PGPASSWORD=plum\u{a0}hunter2 true",
        r"export PGPASSWORD=plum\;hunter2; true",
        "export PGPASSWORD='plum&hunter2 x' && true",
    ];
    fleet.write("crontab", &String::from_iter(commands.map(|command| format!("@daily {command}\n"))));
    let listing = harness::run(&mut fleet.command(&["cron", "--check", "crontab"])).stdout;
    let listing = String::from_utf8(listing).expect("UTF-8");
    assert_eq!(listing.matches(" job-").count(), commands.len(), "{listing}");
}

#[test]
fn a_job_whose_date_never_comes_runs_only_on_request() {
    let fleet = CronFixture::new();
    fleet.write("crontab", "# taskrunner: name=off\n0 0 31 2 * echo requested\n");
    let machine = fleet.cron("first", &[]);
    fleet.wait_for_leader("shop/off", "first");
    assert_eq!(fleet.status("shop/off").next_due, None);
    fleet.exits(&["job", "run", "--group", "shop/off"], 0);
    machine.prints("off: requested");
    fleet.exits(&["problems", "--critical"], 0);
    assert!(!machine.printed().contains("due time"), "{}", machine.printed());
}
