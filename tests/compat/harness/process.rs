//! Runs the program `taskrunner`.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use rustix::process::Signal;
use serde_json::Value;

use super::{fits, wait_for};

/// A command line that has not started yet.
pub(crate) struct Cli(Command);

impl Cli {
    pub(super) fn new(args: &str, dir: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
        if args.starts_with("cron ") {
            command = harness::command_line::with_default_signals();
        }
        let args = Vec::from_iter(args.split_whitespace());
        command.args(&args).args(harness::command_line::zone_option(&args));
        command.current_dir(dir).env_remove("RUST_LOG").stdin(Stdio::null());
        // On a busy machine, a debug build can spend its whole call limit reading the system's certificates.
        command.env_remove("SSL_CERT_DIR").env("SSL_CERT_FILE", "/dev/null");
        Self(command)
    }

    pub(crate) fn env(mut self, name: &str, value: &str) -> Self {
        self.0.env(name, value);
        self
    }

    /// Appends an option whose value may have spaces.
    pub(crate) fn option(mut self, name: &str, value: &str) -> Self {
        self.0.args([name, value]);
        self
    }

    pub(crate) fn stdin(mut self, path: &Path) -> Self {
        self.0.stdin(File::open(path).expect("a readable file"));
        self
    }

    /// Appends `-- sh -c SCRIPT`.
    pub(crate) fn script(mut self, script: &str) -> Self {
        self.0.args(["--", "sh", "-c", script]);
        self
    }

    /// Runs it to its end, and asserts the exit status.
    #[track_caller]
    pub(crate) fn exits(self, status: i32) -> Process {
        self.spawn().exits(status)
    }

    /// Asserts the exit status of a `cron` whose login is refused.
    ///
    /// It stays up if a busy machine delays the refusal. It is then started again.
    #[track_caller]
    pub(crate) fn exits_at_start(command: impl Fn() -> Self, status: i32) {
        let mut process = command().spawn();
        wait_for(|| {
            if process.stderr().contains("scheduling") {
                process = command().spawn();
            }
            process.0.try_wait()
        });
        process.exits(status);
    }

    pub(crate) fn spawn(mut self) -> Process {
        Process(harness::Process::capture(&mut self.0))
    }

    /// Starts it with a standard output that is full until `meanwhile` returns.
    pub(crate) fn spawn_blocked(mut self, meanwhile: impl FnOnce()) -> Process {
        let (mut reader, mut writer) = UnixStream::pair().expect("a socket pair");
        writer.set_nonblocking(true).expect("a socket");
        while writer.write(b" ").is_ok() {}
        writer.set_nonblocking(false).expect("a socket");
        let (process, mut record) = harness::Process::capture_through(&mut self.0, writer.into());
        meanwhile();
        thread::spawn(move || io::copy(&mut reader, &mut record));
        Process(process)
    }
}

/// A process, with the methods that the frozen programs call.
pub(crate) struct Process(harness::Process);

impl Process {
    /// Waits for the end, and returns the exit status as a shell shows it.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> i32 {
        self.0.exit_code()
    }

    /// Waits for the end, and asserts the exit status.
    #[track_caller]
    pub(crate) fn exits(mut self, status: i32) -> Self {
        assert_eq!(self.wait(), status);
        self
    }

    pub(crate) fn signal(&self, name: &str) {
        let number = match name {
            "STOP" => return self.0.freeze(),
            "CONT" => Signal::CONT,
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "TERM" => Signal::TERM,
            "USR1" => Signal::USR1,
            "USR2" => Signal::USR2,
            _ => panic!("the harness does not know SIG{name}"),
        };
        self.0.signal(number);
    }

    pub(crate) fn stdout(&self) -> String {
        self.0.stdout()
    }

    pub(crate) fn stderr(&self) -> String {
        self.0.stderr()
    }

    /// The complete lines of standard output, each of which must be JSON.
    pub(crate) fn json_lines(&self) -> Vec<Value> {
        let output = self.stdout();
        let lines = output.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    /// The only line of standard output.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        let [line] = self.json_lines().try_into().expect("exactly one line");
        line
    }

    /// Waits for a line that matches the pattern, as in [`assert_json`](super::assert_json).
    #[track_caller]
    pub(crate) fn prints(&mut self, pattern: Value) -> Value {
        let found = wait_for(|| {
            let has_ended = self.0.try_wait().is_some();
            let found = self.json_lines().into_iter().find(|line| fits(line, &pattern));
            (found.is_some() || has_ended).then_some(found)
        });
        let Some(line) = found else { panic!("it ended without printing {pattern}") };
        line
    }
}
