//! The processes of the group.

use std::fmt::Debug;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use harness::{CAP, Fleet, Journal, Process, eventually, test_command};

use super::ledger::{Build, InstanceId, Ledger};

/// Set in a process of the test binary that is to be an instance.
pub(super) const IS_INSTANCE: &str = "UPGRADE_IS_INSTANCE";

pub(super) struct MixedGroup {
    url: String,
    processes: Fleet<Log>,
    pub(super) ledger: Ledger,
}

impl MixedGroup {
    pub(super) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), processes: Fleet::new(), ledger: Ledger::default() }
    }

    /// Starts an instance, and waits until it has finished a task.
    pub(super) fn add(&mut self, build: Build) {
        let journal = Journal::of_text();
        let process = Process::spawn(command(build, &self.url).stderr(journal.file()));
        let id = InstanceId { build, pid: process.pid() };
        self.processes.add_with(process, Log { id, journal });
        self.wait(|ledger| ledger.has_worked(id).then_some(()).ok_or(("has finished no task", id)));
    }

    pub(super) fn stop_oldest(&mut self) {
        let (mut process, mut log) = self.processes.remove(self.processes.oldest());
        process.close_stdin();
        let status = process.wait_within(2 * CAP);
        log.read(&mut self.ledger);
        assert!(status.success(), "{:?}: {status}", log.id);
    }

    /// Stops the oldest instance while the others are frozen. They continue once `meanwhile` has returned.
    pub(super) fn stop_oldest_while_others_freeze(&mut self, meanwhile: impl FnOnce()) {
        let others = self.processes.pids().split_off(1);
        for pid in &others {
            self.processes.process(*pid).freeze();
        }
        self.processes.process(self.processes.oldest()).close_stdin();
        meanwhile();
        for pid in &others {
            self.processes.process(*pid).thaw();
        }
        self.stop_oldest();
    }

    /// Kills the oldest instance at a moment when `condition` holds for it.
    pub(super) fn kill_oldest(&mut self, condition: impl Fn(&Ledger, InstanceId) -> bool) {
        let (mut process, mut log) = self.processes.remove(self.processes.oldest());
        eventually(2 * CAP, || {
            process.freeze();
            log.read(&mut self.ledger);
            if condition(&self.ledger, log.id) {
                return Ok(());
            }
            process.thaw();
            thread::sleep(Duration::from_millis(10));
            Err("no moment for the kill")
        });
        process.kill();
        log.read(&mut self.ledger);
        self.ledger.killed.push(log.id);
    }

    /// Reads the logs until `condition` holds. Panics as soon as an instance has ended or two have led at once.
    #[track_caller]
    pub(super) fn wait<T, E: Debug>(&mut self, mut condition: impl FnMut(&Ledger) -> Result<T, E>) -> T {
        eventually(2 * CAP, || {
            thread::sleep(Duration::from_millis(50));
            for pid in self.processes.pids() {
                let status = self.processes.process(pid).try_wait();
                let log = self.processes.attachment(pid);
                log.read(&mut self.ledger);
                assert_eq!(status, None, "{:?} has ended", log.id);
            }
            self.ledger.check_terms();
            condition(&self.ledger)
        })
    }
}

/// The standard error of one instance.
struct Log {
    id: InstanceId,
    journal: Journal<String>,
}

impl Log {
    fn read(&mut self, ledger: &mut Ledger) {
        for line in self.journal.take() {
            ledger.record(self.id, &line);
        }
    }
}

fn command(build: Build, url: &str) -> Command {
    let mut command = match build {
        Build::Released => Command::new(env::var("UPGRADE_INSTANCE").expect("run `tests/soak.sh upgrade`")),
        Build::Current => test_command("upgrade::run_instance"),
    };
    let login = |user| url.replace("://", &format!("://{user}:password@"));
    command.env(IS_INSTANCE, "1").env("REDIS_URL", login("tasks")).env("OPERATOR_URL", login("operator"));
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    command
}
