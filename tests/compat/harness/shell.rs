//! Runs `taskrunner` where it needs quoted arguments, a redirection or a terminal.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use super::{Redis, wait_for};

/// Dropping it kills the process.
pub(crate) struct Shell(Child);

impl Redis {
    /// Starts `taskrunner` with this shell text as its arguments, and with this server in `REDIS_URL`.
    pub(crate) fn shell(&self, args: &str) -> Shell {
        Shell::start(Command::new("sh").args(["-c", &line(args)]), self)
    }

    /// Like [`shell`](Self::shell), on a terminal on which this text is typed.
    pub(crate) fn terminal(&self, args: &str, typed: &str) -> Shell {
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", &line(args), "/dev/null"]).env("SHELL", "/bin/sh");
        let mut shell = Shell::start(&mut command, self);
        shell.0.stdin.as_mut().expect("a pipe").write_all(typed.as_bytes()).expect("script reads its input");
        shell
    }
}

impl Shell {
    fn start(command: &mut Command, redis: &Redis) -> Self {
        command.env("PROGRAM", env!("CARGO_BIN_EXE_taskrunner")).env("REDIS_URL", redis.url());
        command.env_remove("RUST_LOG").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(command.spawn().expect("sh and util-linux are installed"))
    }

    /// Waits for the end, and asserts the exit status.
    #[track_caller]
    pub(crate) fn exits(mut self, status: i32) {
        let ended = wait_for(|| self.0.try_wait().expect("a child can be waited for"));
        assert_eq!(ended.code(), Some(status), "the exit status");
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // It may have ended already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// The test's own parent may ignore the signals that a terminal sends.
fn line(args: &str) -> String {
    format!("exec env --default-signal \"$PROGRAM\" {args}")
}
