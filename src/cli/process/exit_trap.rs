//! Finds out how the `EXIT` trap of a [waiting shell](super::detached) ends. The result is only logged.
//!
//! A shell's exit status does not show that the last command of its trap has failed. So the trap gets one more line, which
//! writes that command's status to a pipe.

use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::io::ioctl_fionread;

/// The keeper's end of that pipe.
pub(super) struct ExitTrap {
    pipe: PipeReader,
    /// The line `set` if there is a trap, and then its status if it has reached its end.
    received: Vec<u8>,
}

impl ExitTrap {
    pub(super) fn open() -> io::Result<Self> {
        let (pipe, mut writer) = io::pipe()?;
        // The prefix that `script` relies on.
        writer.write_all(b"taskrunner_first ")?;
        Ok(Self { pipe, received: Vec::new() })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.pipe.as_raw_fd()
    }

    /// Whether the line has a trap. Call this only once the shell has detached, since it reads the pipe itself until then.
    pub(super) fn is_set(&mut self) -> bool {
        self.read().is_some()
    }

    /// The trap's result, given that of the shell. `None` if there is no trap.
    pub(super) fn status(&mut self, shell: ExitStatus) -> Option<ExitStatus> {
        Some(match self.read()?.trim_end().parse::<u8>() {
            Ok(code) => ExitStatus::from_raw(i32::from(code) << 8),
            // `set -e`, `exit` or a signal has ended the shell before the trap's last line.
            Err(_) => shell,
        })
    }

    /// What follows the line `set`. It never blocks.
    fn read(&mut self) -> Option<&str> {
        let available = ioctl_fionread(&self.pipe).ok()?;
        (&self.pipe).take(available).read_to_end(&mut self.received).ok()?;
        str::from_utf8(&self.received).ok()?.strip_prefix("set\n")
    }
}

/// The shell code that adds the line. `pipe` is the path of the pipe.
///
/// Only the shell can unquote its list of traps, which begins with `trap -- TEXT EXIT`. A prefix turns that entry into a call of
/// our function. ksh93 lists `EXIT` last, so its trap is left as it is.
///
/// A final backslash or a here-document could swallow the line, so such a trap is judged by the shell's status alone. `command`
/// bypasses a function that is called `echo`.
pub(super) fn script(pipe: &str) -> String {
    format!(
        r#"{{
            taskrunner_trap=
            taskrunner_first() {{ case ${{4-}} in EXIT) taskrunner_trap=$3; esac; }}
            trap >>{pipe}
            . {pipe}
            case $taskrunner_trap in
                '' | *\\ | *'<<'*) ;;
                *) trap -- "$taskrunner_trap
                    command -p echo \"\$?\" >>{pipe}" EXIT
            esac
            case $taskrunner_trap in ?*) command -p echo set >>{pipe}; esac
            unset taskrunner_trap
            unset -f taskrunner_first
        }} 2>/dev/null"#
    )
}

/// What to log about a trap that has ended with this status.
pub(super) fn warning(status: ExitStatus) -> Option<String> {
    match status.code() {
        Some(0) => None,
        Some(code) => Some(format!(
            "the line's EXIT trap ended with exit status {code}; if that is a failure, its clean-up may be incomplete; \
             background processes usually end before the trap, so write \"kill $! || true\" if it signals one"
        )),
        None => Some(
            "the line's EXIT trap was killed, so its clean-up may be incomplete; if it ran out of time, make it or the \
             background processes end sooner, or raise --grace"
                .to_owned(),
        ),
    }
}
