//! Asks a job's shell about its line, without running any of it.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, WaitOptions, waitpid};

use crate::cli::process::{Reaper, is_program};

/// Any other `SHELL` may be a wrapper that ignores `-n`, and runs the line.
const KNOWN_SHELLS: [&str; 7] = ["ash", "bash", "dash", "ksh", "mksh", "sh", "zsh"];
/// The login shells of accounts that may not log in.
const REFUSING_SHELLS: [&str; 4] = ["false", "git-shell", "nologin", "true"];
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Together, how long a killed shell may take to end.
const EXIT_CHECKS: u32 = 1000;
const EXIT_CHECK_PAUSE: Duration = Duration::from_millis(2);

/// One `/bin/sh` that starts the shells and reports their exit statuses, since any run's end may reap our own children.
pub(super) struct ShellProbe<'a> {
    reaper: &'a Reaper,
    pid: Pid,
    socket: UnixStream,
    answers: HashMap<String, bool>,
}

pub(super) fn is_known_shell(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|name| KNOWN_SHELLS.contains(&name))
}

/// Whether this process lacks a `SHELL` with which a job's programs, such as `flock -c`, can run a command.
///
/// A relative one may work, since it depends on the job's directory and `PATH`. One with a space may have arguments.
pub(super) fn inherits_unusable_shell() -> bool {
    std::env::var_os("SHELL").filter(|shell| !shell.is_empty()).is_none_or(|shell| {
        let path = Path::new(&shell);
        let name = path.file_name().unwrap_or_default();
        let is_plain_path = path.is_absolute() && !shell.as_encoded_bytes().contains(&b' ');
        (is_plain_path && !is_program(&shell, None))
            || REFUSING_SHELLS.iter().any(|refusing| name == *refusing)
    })
}

impl<'a> ShellProbe<'a> {
    pub(super) fn start(reaper: &'a Reaper) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(ANSWER_LIMIT))?;
        socket.set_write_timeout(Some(ANSWER_LIMIT))?;
        let mut command = Command::new("/bin/sh");
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(Stdio::null());
        // A variable such as BASH_ENV would make a shell run a file.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        Ok(Self { pid: reaper.spawn(command.process_group(0))?, reaper, socket, answers: HashMap::new() })
    }

    /// The line goes to standard input, because older versions of dash ignore `-n` together with `-c`.
    pub(super) fn can_parse(&mut self, shell: &str, line: &str) -> io::Result<bool> {
        self.succeeds(format!("printf %s {} | {} -n", quoted(line), quoted(shell)))
    }

    /// Whether the word is a keyword or a built-in command.
    pub(super) fn has_builtin(&mut self, shell: &str, word: &str) -> io::Result<bool> {
        self.succeeds(format!(
            r#"{} -c 'PATH=/dev/null; command -v -- "$1"' sh {}"#,
            quoted(shell),
            quoted(word)
        ))
    }

    /// Whether `&>` is a redirection, and not `&` followed by `>`.
    pub(super) fn redirects_both_outputs(&mut self, shell: &str) -> io::Result<bool> {
        self.succeeds(format!("! {} -c 'false &>/dev/null'", quoted(shell)))
    }

    fn succeeds(&mut self, script: String) -> io::Result<bool> {
        if let Some(answer) = self.answers.get(&script) {
            return Ok(*answer);
        }
        writeln!(self.socket, "if {{ {script}; }} </dev/null >/dev/null; then printf y; else printf n; fi")?;
        let mut answer = [0];
        self.socket.read_exact(&mut answer)?;
        Ok(*self.answers.entry(script).or_insert(answer == *b"y"))
    }
}

impl Drop for ShellProbe<'_> {
    fn drop(&mut self) {
        // It also ends when its socket closes.
        self.reaper.kill_leftovers(self.pid).ok();

        // Otherwise it would stay a zombie until the next run ends. An error means that it has been reaped already.
        for _ in 0..EXIT_CHECKS {
            if !matches!(waitpid(Some(self.pid), WaitOptions::NOHANG), Ok(None)) {
                break;
            }
            thread::sleep(EXIT_CHECK_PAUSE);
        }
    }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
