//! Debian's cron and `taskrunner cron` run one crontab side by side, on a machine that is not in UTC.
//!
//! Each has a mount namespace with an `/etc`, a spool and a `/run` of its own. `tests/soak.sh debian-cron` runs the test.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, thread};

use harness::{CAP, Process, Server, eventually, run};
use tempfile::TempDir;

use super::THIS_BUILD;

/// It is 5:45 ahead of UTC, so even the minutes differ.
const ZONE: &str = "Asia/Kathmandu";
/// How long before the first minute both programs start.
const LEAD: Duration = Duration::from_secs(20);
/// The runs of this many minutes are compared.
const MINUTES: u64 = 2;

/// Logs a run: its minute, directory, environment, arguments and input. The first argument is the number of its line.
const RECORD: &str = r#"#!/bin/sh
line=$1; shift
printf '%s\n' "$(($(date +%s) / 60)) $line in $(pwd -P) $SHELL $HOME $LOGNAME $(printf '[%s]' "$@") <$(tr '\n' '|')>" >>"${0%/*}/out/log"
"#;

/// What taskrunner does with a line.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    /// The same as cron, which runs it in the compared minutes.
    Runs,
    /// The same as cron, which may not run it. Variables count as this.
    Agrees,
    /// Debian's cron and cronie disagree, so it names the difference.
    Warns,
    Refuses,
}
use Verdict::{Agrees, Refuses, Runs, Warns};

/// `RECORD` stands for that script. The words in braces are parts of the first minute's local time.
const LINES: &[(Verdict, &str)] = &[
    (Agrees, "MAILTO=\"\""),
    (Runs, "* * * * * RECORD \"$0\""),
    (Runs, "{minute} {hour} * * * RECORD"),
    (Agrees, "{utc_minute} {utc_hour} * * * RECORD"),
    (Runs, "*/2 * * * * RECORD"),
    (Runs, "1-59/2 0-23 * * * RECORD"),
    (Runs, "0,{minute},59\t{hour}\t{day}\t{month}\t*\tRECORD"),
    (Runs, "  {minute} * * {month_name} {weekday_name} RECORD"),
    (Runs, "* * * * 1-7 RECORD"),
    (Agrees, "* * * * {other_weekday} RECORD"),
    (Runs, "* * {day} * {other_weekday} RECORD"),
    (Runs, "* * {other_day} * {weekday} RECORD"),
    (Agrees, "* * */1 * {other_weekday} RECORD"),
    (Agrees, "* * {other_day} * */1 RECORD"),
    (Agrees, "* * */2 * {weekday} RECORD"),
    (Agrees, "* * * * */2 RECORD"),
    (Agrees, "*/90 * * * * RECORD"),
    (Agrees, "* * 31 2 * RECORD"),
    (Agrees, "@hourly RECORD"),
    (Runs, "* * * * * RECORD 'a  b' \"c'd\" e\\ f '' größe # a comment"),
    (Runs, "* * * * * RECORD ~ ~/bin * $(pwd -P)"),
    (Runs, "* * * * * cd reports && RECORD *"),
    (Runs, "* * * * * RECORD 100\\% $(date +\\%Z)"),
    (Runs, "* * * * * RECORD%one%two \\% three"),
    (Runs, "* * * * * RECORD {a,b} \"${BASH_VERSION:+bash}\" &"),
    (Agrees, "GREETING = ' two  words'"),
    (Agrees, "LITERAL=$HOME/~ # no comment"),
    (Runs, "* * * * * RECORD \"$GREETING\" \"$LITERAL\""),
    (Warns, "* * * * * RECORD 'a\\\\b'"),
    (Warns, "* * * * {weekday}#5 RECORD"),
    (Warns, "* * * * sat-sun RECORD"),
    (Refuses, "* * * * * RECORD &>/dev/null"),
    (Refuses, "* * * * * RECORD%a\\\\%b"),
    (Refuses, "* * * * * RECORD a\\ "),
    (Refuses, "* * * * fri-mon RECORD"),
    (Refuses, "@reboot RECORD"),
    (Agrees, "LOGNAME=other"),
    (Runs, "* * * * * RECORD \"$(printf 'a\rb' | tr '\r' -)\""),
    (Runs, NEED_NO_ADVICE[0]),
    (Agrees, NEED_NO_ADVICE[1]),
    (Agrees, "TZ=America/Lima"),
    (Runs, "{minute} {hour} * * * RECORD $(date +\\%H)"),
    (Agrees, "SHELL=/bin/bash"),
    (Runs, "* * * * * RECORD \"$0\" {a,b} &>/dev/null"),
    (Agrees, "HOME=/usr"),
    (Runs, "* * * * * RECORD ~ ./bi*"),
];
/// Lines that are accepted without a zone or a directory, and run at the same times and places all the same.
const NEED_NO_ADVICE: [&str; 2] = ["* * * * * cd /usr && RECORD bi*", "*/5 * * * * cd ~/reports && RECORD *"];
/// The number of the line that runs every minute.
const EVERY_MINUTE: usize = 2;

#[test]
#[ignore = "needs root and Debian's cron"]
fn each_job_runs_as_under_debians_cron_unless_we_say_why_not() {
    let debians = env::var("DEBIAN_CRON").expect("tests/soak.sh debian-cron sets it");
    let (server, machine) = (Server::start(), Machine::new());
    // The checks come first, so that they cannot delay the start. Any minute will do for them.
    let verdicts = machine.follow_advice(crontab(0, &machine.path("record")));
    for ((expected, line), verdict) in LINES.iter().zip(verdicts) {
        assert_eq!(verdict, if *expected == Runs { Agrees } else { *expected }, "{line}");
    }

    let plain = NEED_NO_ADVICE.map(|line| line.replace("RECORD", "true") + "\n");
    fs::write(machine.path("ours.crontab"), plain.concat()).expect("a writable directory");
    let checked = run(machine.command("ours").args([THIS_BUILD, "cron", "--check", "ours.crontab"]));
    assert!(checked.status.success(), "{checked:?}");

    let first_minute = start_of_a_minute();
    let lines = crontab(first_minute, &machine.path("record"));
    let accepted = lines.iter().zip(LINES).filter(|(_, (verdict, _))| *verdict != Refuses);
    let accepted = Vec::from_iter(machine.advice().into_iter().chain(accepted.map(|(line, _)| line.clone())));
    for (file, lines) in [("theirs.crontab", lines), ("ours.crontab", accepted)] {
        fs::write(machine.path(file), lines.join("\n") + "\n").expect("a writable directory");
    }
    let _theirs = Process::capture(machine.command("theirs").args([&debians, "-f"]));
    let arguments = ["cron", "--group", "shop", "--redis", &server.url(), "ours.crontab"];
    let ours = Process::capture(machine.command("ours").arg(THIS_BUILD).args(arguments));
    ours.prints("scheduling");

    let [theirs, ours] = ["theirs", "ours"].map(|side| machine.runs(side, first_minute));
    for (number, (verdict, line)) in (1..).zip(LINES) {
        let [theirs, ours] =
            [&theirs, &ours].map(|runs| Vec::from_iter(runs.iter().filter(|run| run.line == number)));
        eprintln!("{verdict:?}: {line}\n  cron: {theirs:?}\n  ours: {ours:?}");
        assert!(*verdict != Runs || !theirs.is_empty(), "cron has not run {line}");
        assert!(matches!(verdict, Warns | Refuses) || ours == theirs, "they differ in {line}");
    }
}

/// Waits until a minute is at least [`LEAD`] away, and returns it, counted from the Unix epoch.
fn start_of_a_minute() -> u64 {
    let now = || UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
    if now() % 60 + LEAD.as_secs() >= 60 {
        thread::sleep(LEAD);
    }
    now() / 60 + 1
}

fn crontab(minute: u64, record: &Path) -> Vec<String> {
    let date = |zone: &str, minute: u64, format: &str| {
        let mut date = Command::new("date");
        date.envs([("TZ", zone), ("LC_ALL", "C")]).args(["-d", &format!("@{}", minute * 60), format]);
        String::from_utf8(run(&mut date).stdout).expect("UTF-8").trim().to_owned()
    };
    let in_two_days = minute + 2 * 24 * 60;
    let parts = [
        ("{minute}", date(ZONE, minute, "+%-M")),
        ("{hour}", date(ZONE, minute, "+%-H")),
        ("{day}", date(ZONE, minute, "+%-d")),
        ("{month}", date(ZONE, minute, "+%-m")),
        ("{month_name}", date(ZONE, minute, "+%b")),
        ("{weekday}", date(ZONE, minute, "+%w")),
        ("{weekday_name}", date(ZONE, minute, "+%a")),
        ("{other_day}", date(ZONE, in_two_days, "+%-d")),
        ("{other_weekday}", date(ZONE, in_two_days, "+%w")),
        ("{utc_minute}", date("UTC", minute, "+%-M")),
        ("{utc_hour}", date("UTC", minute, "+%-H")),
    ];
    let fill = |(number, (_, line)): (usize, &(Verdict, &str))| {
        let line = line.replace("RECORD", &format!("{} {number}", record.display()));
        parts.iter().fold(line, |line, (name, value)| line.replace(name, value))
    };
    (1..).zip(LINES).map(fill).collect()
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    minute: u64,
    line: usize,
    details: String,
}

/// The files of a machine in [`ZONE`], whose only user is root.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        let machine = Self(tempfile::tempdir().expect("a temporary directory"));
        for directory in ["etc/pam.d", "home/reports/2026", "out", "ours", "theirs"] {
            fs::create_dir_all(machine.path(directory)).expect("a writable directory");
        }
        for (file, text) in [
            ("etc/passwd", &*format!("root:x:0:0::{}:/bin/sh\n", machine.path("home").display())),
            ("etc/group", "root:x:0:\n"),
            (
                "etc/pam.d/cron",
                &["auth", "account", "session"].map(|it| format!("{it} required pam_permit.so\n")).concat(),
            ),
            ("record", RECORD),
            ("theirs.crontab", ""),
        ] {
            fs::write(machine.path(file), text).expect("a writable directory");
        }
        fs::set_permissions(machine.path("record"), fs::Permissions::from_mode(0o755)).expect("it is ours");
        symlink(format!("/usr/share/zoneinfo/{ZONE}"), machine.path("etc/localtime"))
            .expect("a writable directory");
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs its further arguments on this machine, outside the home directory. The log of the runs goes to `side`.
    ///
    /// The namespace of process ids ends all jobs with the command.
    fn command(&self, side: &str) -> Command {
        let set_up = r#"mount --bind "$0" out; mount --bind etc /etc; mount -t tmpfs none /run; mount -t tmpfs none /var/spool
            install -D -m 600 theirs.crontab /var/spool/cron/crontabs/root; exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", set_up, side]);
        command.current_dir(&self.0).env_clear().env("HOME", self.path("home"));
        command.envs([("PATH", "/usr/bin:/bin"), ("LOGNAME", "root")]);
        command
    }

    /// The lines that make the jobs run when and where they do under cron.
    fn advice(&self) -> [String; 2] {
        [format!("CRON_TZ={ZONE}"), format!("HOME={}", self.path("home").display())]
    }

    /// Does what `--check` says until `ours.crontab` passes: it adds the lines that follow cron, and drops the refused ones.
    fn follow_advice(&self, mut lines: Vec<String>) -> Vec<Verdict> {
        let mut verdicts = vec![Agrees; lines.len()];
        let advice = self.advice();
        let mut added = [""; 2];
        loop {
            let text = format!("{}\n{}\n", added.join("\n"), lines.join("\n"));
            fs::write(self.path("ours.crontab"), text).expect("a writable directory");
            let output = run(self.command("ours").args([THIS_BUILD, "cron", "--check", "ours.crontab"]));
            let said = String::from_utf8(output.stderr).expect("UTF-8");
            let index_in = |message: &str| {
                let number: usize = message.split(':').nth(2).and_then(|it| it.parse().ok()).expect(&said);
                number - added.len() - 1
            };

            if output.status.success() {
                for warning in said.lines().filter(|message| message.contains("Debian's cron")) {
                    verdicts[index_in(warning)] = Warns;
                }
                assert_eq!(
                    added,
                    advice.each_ref().map(String::as_str),
                    "the zone and the directory are missing"
                );
                return verdicts;
            }
            let error = said.lines().last().expect("a message");
            eprintln!("{error}");
            if let Some(at) = advice.iter().position(|line| error.contains(&format!("add {line} "))) {
                assert!(added[at].is_empty(), "the advice has not helped: {error}");
                added[at] = &advice[at];
            } else {
                let index = index_in(error);
                assert!(!lines[index].is_empty(), "an empty line is refused: {error}");
                lines[index].clear();
                verdicts[index] = Refuses;
            }
        }
    }

    /// Waits for a run after the compared minutes, and returns the runs within them.
    fn runs(&self, side: &str, first_minute: u64) -> Vec<Run> {
        let compared = first_minute..first_minute + MINUTES;
        let parse = |line: &str| {
            let mut words = line.splitn(3, ' ');
            Some(Run {
                minute: words.next()?.parse().ok()?,
                line: words.next()?.parse().ok()?,
                details: words.next()?.into(),
            })
        };
        let mut runs = eventually(Duration::from_secs(60 * (MINUTES + 1)) + CAP, || {
            let log = fs::read_to_string(self.path(side).join("log")).unwrap_or_default();
            let runs = Vec::from_iter(log.lines().filter_map(parse));
            let is_over = runs.iter().any(|run| run.line == EVERY_MINUTE && run.minute >= compared.end);
            if is_over { Ok(runs) } else { Err(format!("{side}: {log}")) }
        });
        runs.retain(|run| compared.contains(&run.minute));
        runs.sort();
        runs
    }
}
