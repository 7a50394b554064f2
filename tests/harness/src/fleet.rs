//! Child processes that a test starts, kills and stops.
//!
//! Most children are this test program again. The test starts one with [`child_command`]. The child reads its
//! [`child_arguments`], writes what it does to a [`Journal`](super::Journal), and stops gracefully when its standard
//! input ends. `tests/tools/fleet.rs` has a small example.

use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::{env, thread};

use rustix::process::Signal;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Process, test_command};

/// Holds a child's arguments as JSON.
const ARGUMENTS: &str = "TASKRUNNER_TEST_CHILD";

/// Running processes, addressed by their pids. Dropping the fleet kills them.
///
/// Each process can have an attachment that lives as long as it does, such as its proxy.
pub struct Fleet<T = ()> {
    /// The oldest first.
    members: Vec<(Process, T)>,
}

impl Fleet {
    /// Returns the pid.
    pub fn add(&mut self, process: Process) -> u32 {
        self.add_with(process, ())
    }

    /// Starts the command until the fleet has `size` processes.
    #[track_caller]
    pub fn fill(&mut self, size: usize, command: &mut Command) {
        while self.members.len() < size {
            self.add(Process::spawn(command));
        }
    }
}

impl<T> Fleet<T> {
    pub fn new() -> Self {
        Self { members: Vec::new() }
    }

    /// Returns the pid.
    pub fn add_with(&mut self, process: Process, attachment: T) -> u32 {
        let pid = process.pid();
        self.members.push((process, attachment));
        pid
    }

    /// The oldest first.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|(process, _)| process.pid()).collect()
    }

    #[track_caller]
    pub fn oldest(&self) -> u32 {
        *self.pids().first().expect("the fleet has a process")
    }

    #[track_caller]
    pub fn process(&mut self, pid: u32) -> &mut Process {
        let index = self.index(pid);
        &mut self.members[index].0
    }

    #[track_caller]
    pub fn attachment(&mut self, pid: u32) -> &mut T {
        let index = self.index(pid);
        &mut self.members[index].1
    }

    /// Writes a line to the standard input of a process.
    #[track_caller]
    pub fn send(&mut self, pid: u32, line: &str) {
        writeln!(self.process(pid).stdin(), "{line}").expect("the process reads its input");
    }

    /// Takes a process out of the fleet, whether or not it still runs.
    #[track_caller]
    pub fn remove(&mut self, pid: u32) -> (Process, T) {
        self.members.remove(self.index(pid))
    }

    /// Kills a process with SIGKILL, waits for it and removes it. Panics if it had already ended.
    #[track_caller]
    pub fn kill(&mut self, pid: u32) -> T {
        let (mut process, attachment) = self.remove(pid);
        let status = process.kill();
        assert!(status.signal() == Some(Signal::KILL.as_raw()), "process {pid} had already ended: {status}");
        attachment
    }

    /// Closes the standard input of a process, waits for it and removes it. Panics unless it succeeds.
    #[track_caller]
    pub fn stop(&mut self, pid: u32) -> T {
        let (mut process, attachment) = self.remove(pid);
        process.finish();
        attachment
    }

    #[track_caller]
    pub fn kill_all(&mut self) {
        for pid in self.pids() {
            self.kill(pid);
        }
    }

    /// Stops one process after another, the oldest first.
    #[track_caller]
    pub fn stop_all(&mut self) {
        for pid in self.pids() {
            self.stop(pid);
        }
    }

    #[track_caller]
    fn index(&self, pid: u32) -> usize {
        match self.members.iter().position(|(process, _)| process.pid() == pid) {
            Some(index) => index,
            None => panic!("process {pid} is not in the fleet, which has {:?}", self.pids()),
        }
    }
}

/// A command that runs one test of this program as a child. Its standard input is a pipe.
pub fn child_command(test: &str, arguments: impl Serialize) -> Command {
    let mut command = test_command(test);
    command.env(ARGUMENTS, serde_json::to_string(&arguments).expect("the arguments are JSON"));
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    command
}

/// The arguments that were passed to [`child_command`], or `None` if this process is not such a child.
pub fn child_arguments<T: DeserializeOwned>() -> Option<T> {
    let text = env::var(ARGUMENTS).ok()?;
    Some(serde_json::from_str(&text).unwrap_or_else(|error| panic!("invalid arguments {text}: {error}")))
}

/// The name of the calling test, for a test that is also the entry point of its children.
pub fn this_test() -> String {
    thread::current().name().expect("a test's thread has its name").to_owned()
}

/// Called by a child. Returns when the test stops it, or has ended.
pub fn wait_for_stop() {
    io::copy(&mut io::stdin(), &mut io::sink()).expect("the input is readable");
}
