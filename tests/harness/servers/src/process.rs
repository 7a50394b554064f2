//! A child process that cannot outlive its test.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Output};
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::NamedTempFile;

use super::wait::{CAP, eventually};

/// A child process. Every wait for it has a limit. Dropping it kills it, and shows its captured output if the test is
/// failing.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The command line, for messages.
    name: String,
    /// Standard output and standard error, if they are captured.
    files: Option<[NamedTempFile; 2]>,
}

impl Process {
    /// Starts the command with the streams that it was given.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        let name = format!("{} {:?}", command.get_program().display(), Vec::from_iter(command.get_args()));
        match command.spawn() {
            Ok(child) => Self { child, name, files: None },
            Err(error) => panic!("{name} cannot be started: {error}"),
        }
    }

    /// Starts the command and records its output. Unlike a pipe, the record never fills up.
    #[track_caller]
    pub fn capture(command: &mut Command) -> Self {
        Self::record(command, None)
    }

    /// Like [`capture`](Self::capture), but standard output goes to `stdout`. Returns the file to copy it to.
    #[track_caller]
    pub fn capture_through(command: &mut Command, stdout: OwnedFd) -> (Self, File) {
        let process = Self::record(command, Some(stdout));
        let file = share(&process.files.as_ref().expect("the output is captured")[0]);
        (process, file)
    }

    #[track_caller]
    fn record(command: &mut Command, stdout: Option<OwnedFd>) -> Self {
        let files =
            [(); 2].map(|()| tempfile::Builder::new().append(true).tempfile().expect("a temporary file"));
        command.stdout(stdout.unwrap_or_else(|| share(&files[0]).into())).stderr(share(&files[1]));
        let mut process = Self::spawn(command);
        process.files = Some(files);
        process
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, which: Signal) {
        signal(self.pid(), which);
    }

    /// Signals the process group that the process leads, if anything is left of it.
    pub fn signal_group(&self, which: Signal) {
        kill_process_group(Pid::from_child(&self.child), which).ok();
    }

    pub fn freeze(&self) {
        freeze(self.pid());
    }

    pub fn thaw(&self) {
        thaw(self.pid());
    }

    /// Kills the process (SIGKILL) unless it has ended, and waits for it.
    pub fn kill(&mut self) -> ExitStatus {
        self.child.kill().and_then(|()| self.child.wait()).expect("a child can be killed")
    }

    /// The exit status, if the process has ended.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        self.wait_within(CAP)
    }

    #[track_caller]
    pub fn wait_within(&mut self, cap: Duration) -> ExitStatus {
        eventually(cap, || self.try_wait().ok_or_else(|| format!("{} is still running", self.name)))
    }

    /// Waits for the end, and returns the exit status as a shell shows it.
    #[track_caller]
    pub fn exit_code(&mut self) -> i32 {
        let status = self.wait();
        status.code().or(status.signal().map(|signal| 128 + signal)).expect("a code or a signal")
    }

    /// Closes standard input if it is a pipe, and checks that the process then ends successfully.
    #[track_caller]
    pub fn finish(&mut self) {
        self.close_stdin();
        let status = self.wait();
        assert!(status.success(), "{}: {status}", self.name);
    }

    pub fn stdin(&self) -> &ChildStdin {
        self.child.stdin.as_ref().expect("standard input is an open pipe")
    }

    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    pub fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("standard output is a pipe")
    }

    pub fn take_stderr(&mut self) -> ChildStderr {
        self.child.stderr.take().expect("standard error is a pipe")
    }

    /// The captured standard output so far.
    pub fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.captured(0)).into_owned()
    }

    /// The captured standard error so far.
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.captured(1)).into_owned()
    }

    /// The captured standard output, followed by standard error.
    pub fn printed(&self) -> String {
        self.stdout() + &self.stderr()
    }

    /// Waits until either captured stream has this text.
    #[track_caller]
    pub fn prints(&self, text: &str) {
        eventually(CAP, || self.printed().contains(text).then_some(()).ok_or(("it has not printed", text)));
    }

    fn captured(&self, stream: usize) -> Vec<u8> {
        fs::read(&self.files.as_ref().expect("the output is captured")[stream]).expect("a temporary file")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already. SIGKILL also ends a frozen process.
        self.child.kill().and_then(|()| self.child.wait()).ok();
        if thread::panicking() && self.files.is_some() {
            eprintln!("--- output of {} ---\n{}---", self.name, self.printed());
        }
    }
}

fn share(file: &NamedTempFile) -> File {
    file.as_file().try_clone().expect("a file can be shared")
}

/// Runs the command to its end, like [`Command::output`] but within [`CAP`].
#[track_caller]
pub fn run(command: &mut Command) -> Output {
    let mut process = Process::capture(command);
    Output { status: process.wait(), stdout: process.captured(0), stderr: process.captured(1) }
}

/// A command that runs one test of this binary.
pub fn test_command(test: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("a running test has a file"));
    command.args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads=1"]);
    command
}

/// Stops a process (SIGSTOP); returns once all its threads have stopped.
pub fn freeze(pid: u32) {
    signal(pid, Signal::STOP);
    let from = Instant::now();
    while !is_frozen(pid) {
        assert!(from.elapsed() < CAP, "process {pid} does not stop");
        thread::yield_now();
        // tests/stall.sh may have resumed it meanwhile.
        signal(pid, Signal::STOP);
    }
}

/// Resumes a stopped process.
pub fn thaw(pid: u32) {
    signal(pid, Signal::CONT);
}

/// Sends a signal to a child process that has not been waited for, so that its id cannot have been reused.
pub fn signal(pid: u32, signal: Signal) {
    let target = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id is a positive i32");
    kill_process(target, signal).unwrap_or_else(|error| panic!("{signal:?} to process {pid}: {error}"));
}

/// Whether every thread of the process is stopped (state T). The signal reaches them one by one.
fn is_frozen(pid: u32) -> bool {
    if !cfg!(target_os = "linux") {
        let state = run(Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()])).stdout;
        return state.contains(&b'T');
    }
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("freezing needs /proc");
    let mut states = tasks.flatten().filter_map(|task| {
        let stat = fs::read_to_string(task.path().join("stat")).ok()?;
        // The name before the state is in parentheses, and may contain any character itself.
        stat.rsplit_once(')')?.1.trim_start().chars().next()
    });
    states.all(|state| state == 'T')
}
