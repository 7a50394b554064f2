//! The processes of the group.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use tempfile::NamedTempFile;

use super::ledger::{Build, InstanceId, Ledger};
use crate::support::{CAP, Process, eventually};

/// Set in a process of the test binary that is to be an instance.
pub(super) const IS_INSTANCE: &str = "UPGRADE_IS_INSTANCE";

pub(super) struct Fleet {
    url: String,
    /// The oldest first.
    processes: VecDeque<Instance>,
    pub(super) ledger: Ledger,
}

impl Fleet {
    pub(super) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), processes: VecDeque::new(), ledger: Ledger::default() }
    }

    /// Starts an instance, and waits until it has finished a task.
    pub(super) fn add(&mut self, build: Build) {
        let instance = Instance::start(build, &self.url);
        let id = instance.id;
        self.processes.push_back(instance);
        self.wait(|ledger| ledger.has_worked(id).then_some(()).ok_or(("has finished no task", id)));
    }

    pub(super) fn stop_oldest(&mut self) {
        let mut instance = self.processes.pop_front().expect("an instance runs");
        instance.process.close_stdin();
        let status = instance.process.wait_within(2 * CAP);
        instance.read(&mut self.ledger);
        assert!(status.success(), "{:?}: {status}", instance.id);
    }

    /// Kills the oldest instance at a moment when `condition` holds for it.
    pub(super) fn kill_oldest(&mut self, condition: impl Fn(&Ledger, InstanceId) -> bool) {
        let mut instance = self.processes.pop_front().expect("an instance runs");
        eventually(2 * CAP, || {
            instance.process.freeze();
            instance.read(&mut self.ledger);
            if condition(&self.ledger, instance.id) {
                return Ok(());
            }
            instance.process.thaw();
            thread::sleep(Duration::from_millis(10));
            Err("no moment for the kill")
        });
        instance.process.kill();
        instance.read(&mut self.ledger);
        self.ledger.killed.push(instance.id);
    }

    /// Reads the logs until `condition` holds. Panics as soon as an instance has ended or two have led at once.
    #[track_caller]
    pub(super) fn wait<T, E: Debug>(&mut self, mut condition: impl FnMut(&Ledger) -> Result<T, E>) -> T {
        eventually(2 * CAP, || {
            thread::sleep(Duration::from_millis(50));
            for instance in &mut self.processes {
                let status = instance.process.try_wait();
                instance.read(&mut self.ledger);
                assert_eq!(status, None, "{:?} has ended", instance.id);
            }
            self.ledger.check_terms();
            condition(&self.ledger)
        })
    }
}

/// A process and its log.
struct Instance {
    id: InstanceId,
    process: Process,
    log: BufReader<File>,
    /// The beginning of a line that is still being written.
    line: Vec<u8>,
}

impl Instance {
    fn start(build: Build, url: &str) -> Self {
        let program = match build {
            Build::Released => env::var("UPGRADE_INSTANCE").expect("run `tests/soak.sh upgrade`").into(),
            Build::Current => env::current_exe().expect("a running test has a file"),
        };
        let file = NamedTempFile::new().expect("a temporary file");
        let log = BufReader::new(file.reopen().expect("the file exists"));
        let login = |user| url.replace("://", &format!("://{user}:password@"));
        let process = Process::spawn(
            Command::new(program)
                // The released program ignores its arguments.
                .args(["--exact", "upgrade::run_instance", "--ignored", "--nocapture"])
                .env(IS_INSTANCE, "1")
                .env("REDIS_URL", login("tasks"))
                .env("OPERATOR_URL", login("operator"))
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(file.into_file()),
        );
        Self { id: InstanceId { build, pid: process.pid() }, process, log, line: Vec::new() }
    }

    fn read(&mut self, ledger: &mut Ledger) {
        while self.log.read_until(b'\n', &mut self.line).expect("the log is readable") > 0 {
            if let Some(line) = self.line.strip_suffix(b"\n") {
                ledger.record(self.id, &String::from_utf8_lossy(line));
                self.line.clear();
            }
        }
    }
}
