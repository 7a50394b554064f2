//! `taskrunner cron`, and what its jobs share with a scheduled `taskrunner run`.

#[cfg(target_os = "linux")]
pub(crate) mod background;
mod deploys;
mod edits;
mod failures;
mod fences;
mod files;
mod isolation;
mod jobs;
mod late_results;
mod like_cron;
mod logs;
mod operating;
mod outages;
mod probes;
mod round_trips;
mod saving;
mod secrets;
pub(crate) mod stale;
#[cfg(target_os = "linux")]
mod waiting_shell;

use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use harness::command_line::{AT_HOME, with_default_signals, zone_option};
use harness::electors::term_of;
use harness::{CAP, Process, Server, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::{GroupStatus, RedisStore, RunOutcome, RunRecord, group_status, history};
use tempfile::TempDir;

use crate::commands::run_command::schedule::rarely;

const LOG_DUE: &str = "echo $TASKRUNNER_DUE >> out";
/// Waits until the test writes the file `go`.
const WAIT_FOR_GO: &str = "until [ -e go ]; do sleep 0.05; done";

/// A server, and the working directory of all machines. Their group is `shop`, and their jobs write to the file `out`.
pub(crate) struct CronFixture {
    pub(crate) server: Server,
    pub(crate) dir: TempDir,
}

impl CronFixture {
    fn new() -> Self {
        Self { server: Server::start(), dir: tempfile::tempdir().expect("a temporary directory") }
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.path().join(file), text).expect("a writable directory");
    }

    /// Moves the link `crontab` to a new file, which running machines load only after SIGHUP.
    fn deploy(&self, text: &str) {
        let (_, file) =
            tempfile::NamedTempFile::new_in(&self.dir).and_then(|it| Ok(it.keep()?)).expect("a file");
        fs::write(&file, text).expect("a writable file");
        let link = self.dir.path().join("next");
        std::os::unix::fs::symlink(file, &link).expect("a writable directory");
        fs::rename(link, self.dir.path().join("crontab")).expect("a writable directory");
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = with_default_signals();
        command.args(args).args(zone_option(args));
        command.env("REDIS_URL", self.server.url()).env_remove("RUST_LOG");
        command.current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// Starts a machine that runs the file `crontab`.
    fn cron(&self, name: &str, flags: &[&str]) -> Process {
        Process::capture(&mut self.cron_command(name, flags))
    }

    fn cron_command(&self, name: &str, flags: &[&str]) -> Command {
        self.command(
            &[&["cron", "--group", "shop", "--wait", "100ms", "--name", name, "crontab"], flags].concat(),
        )
    }

    /// Runs `taskrunner` to its end, checks its exit status, and returns what it has printed.
    #[track_caller]
    pub(crate) fn exits(&self, args: &[&str], code: i32) -> String {
        let mut process = Process::capture(&mut self.command(args));
        assert_eq!(process.exit_code(), code, "{args:?}");
        process.printed()
    }

    pub(crate) fn store(&self) -> RedisStore {
        RedisStore::open(&self.server.url()).expect("a good URL")
    }

    /// On a busy machine, a read can exceed its limit of 2 s.
    fn status(&self, group: &str) -> GroupStatus {
        eventually(CAP, || group_status(&self.store(), group))
    }

    /// Oldest first.
    fn runs(&self, group: &str) -> Vec<RunRecord> {
        eventually(CAP, || history(&self.store(), group)).runs.into_iter().rev().collect()
    }

    /// Waits until this machine leads the job and has declared its schedule.
    #[track_caller]
    pub(crate) fn wait_for_leader(&self, group: &str, name: &str) {
        eventually(CAP, || {
            let status = self.status(group);
            let leader = status.lease.leader.as_ref().map(|it| &it.id).filter(|id| id.starts_with(name));
            let has_declared = leader.is_some() && leader == status.job.declared.as_ref().map(|(_, id)| id);
            if has_declared && status.last_due.is_some() { Ok(()) } else { Err(Box::new(status)) }
        });
    }

    /// Waits until a file has at least this many lines, and returns all of them.
    #[track_caller]
    pub(crate) fn wait_for_lines(&self, file: &str, count: usize) -> Vec<String> {
        eventually(CAP, || {
            let lines = Vec::from_iter(self.read(file).lines().map(str::to_owned));
            if lines.len() >= count { Ok(lines) } else { Err(lines) }
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Run,
    Cron,
}

/// Runs a test for `run` and for `cron`, side by side.
pub(crate) fn in_both_modes(test: impl Fn(Mode) + Sync) {
    thread::scope(|scope| {
        for mode in [Mode::Run, Mode::Cron] {
            let (thread, test) = (thread::Builder::new().name(format!("{mode:?}")), &test);
            thread.spawn_scoped(scope, move || test(mode)).expect("a thread");
        }
    });
}

/// One shell script on a schedule, under either command.
pub(crate) struct JobFixture {
    pub(crate) fleet: CronFixture,
    pub(crate) group: &'static str,
    mode: Mode,
    every: &'static str,
    /// As in a crontab's comment.
    options: &'static str,
}

impl JobFixture {
    /// No due time of this job arrives during a test.
    pub(crate) fn new(mode: Mode, options: &'static str, script: &str) -> Self {
        Self::every(rarely()[1], mode, options, script)
    }

    fn every(every: &'static str, mode: Mode, options: &'static str, script: &str) -> Self {
        let fleet = CronFixture::new();
        fleet.write("job.sh", script);
        fleet.write("crontab", &format!("# taskrunner: name=backup {options}\n@every {every} sh job.sh\n"));
        Self { fleet, group: if mode == Mode::Run { "backup" } else { "shop/backup" }, mode, every, options }
    }

    pub(crate) fn start(&self, name: &str, flags: &[&str]) -> Process {
        Process::capture(&mut self.command(name, flags))
    }

    fn command(&self, name: &str, flags: &[&str]) -> Command {
        if self.mode == Mode::Cron {
            return self.fleet.cron_command(name, flags);
        }
        let mut command = self.fleet.command(&["run", "--group", self.group, "--every", self.every]);
        command.args(["--capture", "--wait", "100ms", "--name", name]).args(flags);
        command.args(self.options.split_whitespace().map(|option| format!("--{option}")));
        command.args(["--", "sh", "job.sh"]);
        command
    }

    /// Starts the only machine, and waits until it takes requests.
    pub(crate) fn lead(&self, flags: &[&str]) -> Process {
        let machine = self.start("first", flags);
        self.fleet.wait_for_leader(self.group, "first");
        machine
    }

    /// Leaves the job as if its last machine had stopped some due times ago. Returns those times.
    pub(crate) fn miss(&self, count: u32) -> Vec<SystemTime> {
        let mut machine = self.lead(&[]);
        machine.signal(Signal::TERM);
        machine.wait();
        let (status, interval) = (self.status(), humantime::parse_duration(self.every).expect("a duration"));
        let first = status.next_due.expect("it was announced") - interval * count;
        let [done, next] = [first - interval, first].map(micros);
        self.fleet.server.command(&[
            "HSET",
            &self.key(),
            "last_due",
            &done,
            "next_due",
            &next,
            "announced",
            &next,
        ]);
        (0..count).map(|index| first + interval * index).collect()
    }

    /// The key of its record.
    fn key(&self) -> String {
        let lease = self.status().lease.key;
        if self.mode == Mode::Run { term_of(&lease) } else { format!("{lease}:term") }
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.fleet.status(self.group)
    }

    /// Runs `taskrunner job ACTION`, and returns what it has printed.
    #[track_caller]
    pub(crate) fn control(&self, action: &str) -> String {
        self.fleet.exits(&["job", action, "--group", self.group], 0)
    }

    /// Waits until the history has exactly these outcomes, oldest first.
    #[track_caller]
    pub(crate) fn wait_for_runs(&self, outcomes: &[RunOutcome]) -> Vec<RunRecord> {
        eventually(CAP, || {
            let runs = self.fleet.runs(self.group);
            if runs.iter().map(|run| &run.outcome).eq(outcomes) { Ok(runs) } else { Err(runs) }
        })
    }

    /// Waits until no due time is open. A retry is announced as the next due time too, but is much closer.
    #[track_caller]
    fn wait_until_idle(&self) {
        eventually(CAP, || {
            let status = self.status();
            if status.next_due > Some(status.now + Duration::from_secs(3600)) {
                Ok(())
            } else {
                Err(Box::new(status))
            }
        });
    }

    /// The due times that the script has logged.
    fn logged(&self) -> Vec<SystemTime> {
        self.fleet.read("out").lines().map(time).collect()
    }
}

fn micros(time: SystemTime) -> String {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_micros().to_string()
}

fn time(text: &str) -> SystemTime {
    humantime::parse_rfc3339(text).expect(text)
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}
