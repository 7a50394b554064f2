//! Runs `taskrunner` where it needs quoted arguments, a redirection or a terminal. It needs GNU tools.

use std::io::Write;
use std::process::{Command, Stdio};

use harness::Process;

use super::Redis;

pub(crate) struct Shell(Process);

impl Redis {
    /// Starts `taskrunner` with this shell text as its arguments, and with this server in `REDIS_URL`.
    pub(crate) fn shell(&self, args: &str) -> Shell {
        Shell::start(Command::new("sh").args(["-c", &line(args)]), self)
    }

    /// Like [`shell`](Self::shell), on a terminal on which this text is typed.
    pub(crate) fn terminal(&self, args: &str, typed: &str) -> Shell {
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", &line(args), "/dev/null"]).env("SHELL", "/bin/sh");
        let shell = Shell::start(&mut command, self);
        shell.0.stdin().write_all(typed.as_bytes()).expect("script reads its input");
        shell
    }
}

impl Shell {
    fn start(command: &mut Command, redis: &Redis) -> Self {
        command.env("PROGRAM", env!("CARGO_BIN_EXE_taskrunner")).env("REDIS_URL", redis.url());
        command.env_remove("RUST_LOG").stdin(Stdio::piped());
        Self(Process::capture(command))
    }

    /// Waits for the end, and asserts the exit status.
    #[track_caller]
    pub(crate) fn exits(mut self, status: i32) {
        assert_eq!(self.0.exit_code(), status, "the exit status");
    }
}

/// The test's own parent may ignore the signals that a terminal sends.
fn line(args: &str) -> String {
    format!("exec env --default-signal \"$PROGRAM\" {args}")
}
