use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn parse(text: impl AsRef<[u8]>) -> Result<Crontab, (usize, String)> {
    let mut bytes = Vec::new();
    as_utf8(text.as_ref()).read_to_end(&mut bytes).expect("it is in memory");
    Crontab::parse(
        &with_line_feeds(&bytes),
        &Setting {
            zone: "UTC",
            notifies: false,
            login: "shop",
            users: "www-data:x:33:33::/:/bin/false\nmail:x:8:8::/:/bin/false\n",
        },
    )
}

/// Everything about each job but its line, by name.
fn jobs(text: impl AsRef<[u8]>) -> BTreeMap<String, String> {
    let describe = |job: CronJob| {
        let Timetable { schedule, missed, max_late, retries, retry_delay } = &job.timetable;
        let options = (job.timeout, missed, max_late, retries, retry_delay);
        let env = BTreeMap::from_iter(job.env());
        (
            job.name.clone(),
            format!("{} {:?} {:?} {env:?} {options:?}", schedule.timing(), job.command, job.input),
        )
    };
    parse(text).unwrap_or_else(|error| panic!("{error:?}")).jobs.into_iter().map(describe).collect()
}

#[test]
fn variables_and_options_apply_to_the_jobs_below_them() {
    let text = "A = ' 1 '\n@daily true\nCRON_TZ=Asia/Tokyo\n# taskrunner: name=b timeout=1h\n#taskrunner: retries=2 missed=skip\n\
                5 4 * jan-mar Sun date +\\%s%one%two\n";
    let found = Vec::from_iter(jobs(text));
    assert_eq!(
        found[0].1,
        r#"5 4 * jan-mar Sun Asia/Tokyo "date +%s" "one\ntwo\n" {"A": " 1 ", "CRON_TZ": "Asia/Tokyo"} (Some(3600s), Skip, None, 2, 60s)"#
    );
    assert_eq!(found[1].1, r#"@daily UTC "true" "" {"A": " 1 "} (None, Once, None, 0, 60s)"#);
    assert_eq!([&found[0].0, &found[1].0], ["b", "true-724ba2"]);
}

/// Machines of different releases compare these digests.
#[test]
fn a_jobs_digest_has_the_last_value_of_each_variable_above_it() {
    let text =
        "B=1\nA=2\n# taskrunner: name=a\n@daily true\nB=\nAA=3\n# taskrunner: name=b\n@daily true\nA=4";
    let digests = Vec::from_iter(parse(text).expect("valid").jobs.iter().map(|job| job.digest(true)));
    let expected = |name: &str, variables: &str| {
        let never = Duration::MAX.as_millis();
        short_digest(format!("{name} @daily UTC once 0 {never} {never} 60000\n{variables}true\n").as_bytes())
    };
    assert_eq!(digests, [expected("a", "A=2\nB=1\n"), expected("b", "A=2\nAA=3\nB=\n")]);
}

#[test]
fn both_days_must_match_if_either_begins_with_a_star() {
    let first = |line: &str| {
        let next = parse(line).expect("valid").jobs[0].timetable.schedule.next_after(SystemTime::UNIX_EPOCH);
        next.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
            .map(|time| time.as_secs() / 86_400 + 1)
    };
    // 1 January 1970 was a Thursday.
    assert_eq!(
        ["0 0 */2 * fri true", "0 0 3-31/2 * fri true", "0 0 * * 7 true"].map(first),
        [Some(9), Some(2), Some(4)]
    );
}

#[test]
fn a_job_is_named_after_its_program_and_never_after_a_variable() {
    for (command, expected) in [
        ("cd /srv && ./bin/backup.sh --all", "backup.sh"),
        ("PASSWORD=hunter2 pg_dump shop", "pg_dump"),
        ("export A='x y' B=$(date); cd \"/a b\" && backup", "backup"),
        ("PASSWORD='my hunter2 x' pg_dump", "job"),
        ("test -x /usr/bin/a || { b; }", "job"),
    ] {
        assert_eq!(program_name(command), expected);
    }
    assert_eq!(jobs("@daily true").into_keys().next(), jobs("@hourly true").into_keys().next());
    assert_eq!(jobs("@daily true\n@hourly true").len(), 2);
}

#[test]
fn an_error_has_its_line_and_says_what_to_do() {
    for (line, advice) in [
        ("@reboot true", "as a service"),
        ("17 * * * * root cd / && run-parts /etc/cron.hourly", "remove that column"),
        ("@daily www-data php cron.php", "runuser -u www-data"),
        ("* * * * PASSWORD=hunter2 true", "five time fields"),
        ("* * * * *", "five time fields"),
        ("61 * * * * true", "not a cron expression (invalid minute: "),
        ("0 3 L 13 * true", "invalid month: "),
        ("0 3 * * 8 true", "invalid day of the week: "),
        ("~ 3 * * * true", "a fixed value"),
        ("0 1~5 * * * true", "a fixed value"),
        ("0 3 * * ~/hunter2 x", "five time fields"),
        ("0 22-2 * * * true", "cannot wrap around"),
        ("0 0 * * Friday-mon true", "cannot wrap around"),
        ("export A=hunter2", "NAME=VALUE"),
        ("CRON_TZ=Mars", "no time zone"),
        ("@hourly true", "a name of its own"),
        ("# taskrunner: name=a/b", "letters"),
        ("# taskrunner: retry=3", "retries"),
        ("# taskrunner: timeout=5", "invalid timeout"),
        ("# taskrunner: name=a", "no job follows"),
        ("# taskrunner: name=a\n#0 3 * * * backup\n@daily date", "no job follows"),
        ("#Taskrunner name=a\n\n@daily date", "no job follows"),
        ("0 3 * mysql -phunter2 shop", "five time fields"),
        ("0 0 3 * * * date", "not six"),
        ("@\0d\0", "UTF-8"),
    ] {
        let (number, error) =
            parse(format!("@hourly true\n{line}\n")).err().unwrap_or_else(|| panic!("{line} passes"));
        assert!(number == 2 && error.contains(advice) && !error.contains("hunter2"), "{line}: {error}");
    }
    let warnings = parse("MAILTO=ops\nMAILTO=\"\"").expect("valid").warnings;
    assert!(matches!(&warnings[..], [(1, mail)] if mail.contains("--notify")), "{warnings:?}");
    let warnings = parse("TZ=Asia/Tokyo\nSHELL=/no/shell\n## taskrunner: name=a\n# taskrunner runs this")
        .expect("valid")
        .warnings;
    assert!(matches!(&warnings[..], [(1, zone), (2, _)] if zone.contains("CRON_TZ")), "{warnings:?}");
}

#[test]
fn a_line_that_is_too_long_is_told_from_one_in_another_encoding() {
    let longest = format!("A={}", "x".repeat(MAX_LINE_BYTES - 2));
    assert!(parse(&longest).is_ok());
    let (_, error) = parse(longest + "x").err().expect("it is too long");
    assert!(error.contains("longer than 64 KiB") && !error.contains("UTF-8"), "{error}");
}

#[test]
fn the_spellings_of_other_crons_mean_the_same_here() {
    for (theirs, ours) in [
        ("0 0 * January,sept Sunday true", "0 0 * Jan,sep Sun true"),
        ("0 0 * * tues-thursday true", "0 0 * * tue-thu true"),
        ("0 0 * * 6-0,0-0 true", "0 0 * * 6-7,0-0 true"),
        ("-0 0 * * * true", "0 0 * * * true"),
        ("-@daily -n  true", "@daily true"),
    ] {
        assert_eq!(jobs(theirs), jobs(ours));
    }
    assert_eq!(parse("CRON_TZ=Asia/Tokyo\nCRON_TZ=\n@daily true").expect("valid").jobs[0].zone, "UTC");
}

#[test]
fn generated_names_that_collide_are_explained() {
    // The digests of these commands begin alike.
    let lines = "@daily echo 3932\n@daily echo 5982";
    let (_, error) = parse(lines).err().expect("it is refused");
    assert!(error.contains("generated from their commands collide; give one of them a name"), "{error}");
    assert_eq!(jobs(format!("# taskrunner: name=a\n{lines}")).len(), 2);

    let (_, error) = parse("# taskrunner: name=a\n@daily true\n".repeat(2)).err().expect("it is refused");
    assert!(error.contains("also called a; "), "{error}");
}

#[test]
fn a_doubtful_line_gets_the_warning_that_fits() {
    for (text, ending) in [
        ("A='a # b'\nB=shop # the database", "on its own line"),
        ("*/60 */24 */2 * 1 true\n*/90 * * * * true", "use @every"),
        ("\n*/1440 * * * * true", "use @every"),
        ("\n0 */36 * * * true", "use @every"),
        ("0 0 */31 */12 * true\n0 0 1 */13 * true", "use @every"),
        ("0 0 1 * */7 true\n0 0 * * */14 true", "use @every"),
        ("A=$B\nPATH=$PATH:/opt/bin", "write out every directory"),
        ("\nHOME=/nowhere", "the jobs below will fail"),
        ("HOME=/bin\nRANDOM_DELAY=5\n@daily ./sh", "different minutes"),
        ("CRON_TZ=Asia/Tokyo\n@every 1d true\n@every 5m true", "five time fields"),
    ] {
        let warnings = parse(text).expect("valid").warnings;
        assert!(matches!(&warnings[..], [(2, warning)] if warning.ends_with(ending)), "{text}: {warnings:?}");
    }
}

#[test]
fn the_files_of_this_machine_parse_or_get_advice() {
    let paths = fs::read_dir("/etc/cron.d").into_iter().flatten().flatten().map(|entry| entry.path());
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    for bytes in paths.chain(["/etc/crontab".into()]).filter_map(|path| fs::read(path).ok()) {
        match Crontab::parse(&bytes, &Setting { zone: "UTC", notifies: true, users: &users, login: "root" }) {
            Ok(crontab) => assert!(crontab.jobs.is_empty(), "a user was taken for a command"),
            Err((_, error)) => {
                assert!(error.contains("remove that column") || error.contains("as a service"), "{error}");
            }
        }
    }
}

fn job_line() -> impl Strategy<Value = (Vec<&'static str>, String)> {
    let fields = [
        &["*", "0", "*/5", "1-9,30"][..],
        &["*", "3", "8-18/2"],
        &["*", "1", "*/2"],
        &["*", "jan", "2-11"],
        &["*", "7", "mon-fri"],
    ];
    (fields.map(proptest::sample::select).to_vec(), "echo [a-z%\\\\#=' ü]{0,12}x")
}

proptest! {
    #![proptest_config(servers::cases(4))]

    #[test]
    fn neither_the_order_of_lines_nor_the_editor_changes_a_job(
        lines in proptest::collection::vec(job_line(), 1..6),
        (start, ending, space, end) in ("\u{feff}?", "\n|\r\n|\r", "[ \t]{1,3}", any::<bool>()),
    ) {
        let render = |space: &str| Vec::from_iter(lines.iter().enumerate().map(|(number, (fields, command))| {
            format!("{}{space}{command}{number}", fields.join(space))
        }));
        let mut saved = render(&space);
        saved.reverse();
        let saved = format!("{start}# \u{e9}{ending}{space}{}{}", saved.join(&format!("{space}{ending}")), if end { &ending } else { "" });
        let clean = jobs(render(" ").join("\n") + "\n");
        prop_assert_eq!(clean.len(), lines.len());
        prop_assert_eq!(jobs(saved), clean);
    }

    #[test]
    fn any_text_gives_jobs_or_an_error_on_one_of_its_lines(text in "([*0-9@a-z#=%/,\\- \t\"\\\\]{0,9}|\\* |\n|# taskrunner: |.){0,30}") {
        if let Err((line, error)) = parse(&text) {
            prop_assert!(line <= text.split(['\n', '\r']).count() && !error.is_empty());
        }
    }
}

#[test]
fn a_refusal_names_an_invisible_character_but_a_command_may_have_one() {
    for (line, name) in [
        ("0\u{a0}3 * * * true", "no-break space (U+00A0)"),
        ("\u{a0}0 3 * * * true", "no-break space (U+00A0)"),
        ("@daily\u{3000}true", "unusual space (U+3000)"),
        ("0 3\u{200b} * * * true", "invisible character (U+200B)"),
    ] {
        let (_, error) = parse(line).err().expect(line);
        assert!(error.contains(name), "{error}");
    }
    assert_eq!(jobs("0 3 * * * echo 5\u{a0}km").len(), 1);
}
