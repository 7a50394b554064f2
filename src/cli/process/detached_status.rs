//! Finds out how the command before a line's final `&` ends.
//!
//! The status of its [waiting shell](super::detached) is not enough: the `EXIT` trap comes in between, and a signal can end
//! the shell. So the shell writes the command's status to a pipe as soon as it has it.

use std::io::{self, PipeReader, Read};
use std::os::fd::{AsRawFd, RawFd};

use rustix::io::ioctl_fionread;
use rustix::process::Pid;

use super::keeper::verdict::{Observation, exit_code};

/// The keeper's end of that pipe. It has the line `pid N`, and later `waited STATUS`.
/// The line `pipefail` comes first if that option is set.
pub(super) struct DetachedStatus {
    pipe: PipeReader,
    received: String,
}

impl DetachedStatus {
    pub(super) fn open() -> io::Result<Self> {
        let (pipe, _) = io::pipe()?;
        Ok(Self { pipe, received: String::new() })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.pipe.as_raw_fd()
    }

    /// The command, or the last one of its pipeline. `None` if the shell cannot reach the pipe.
    pub(super) fn pid(&mut self) -> Option<Pid> {
        Pid::from_raw(self.value("pid ")?.parse().ok()?)
    }

    /// Whether every command of a pipeline can fail it, and not only the last one.
    pub(super) fn has_pipefail(&mut self) -> bool {
        self.value("pipefail").is_some()
    }

    /// The command's status, once the shell has written it.
    pub(super) fn observation(&mut self) -> Option<Observation> {
        let code = self.value("waited ")?.parse().ok()?;
        Some(Observation::DetachedEnded(exit_code(code)))
    }

    /// It never blocks. Each line is a single write, so it arrives whole.
    fn value(&mut self, name: &str) -> Option<&str> {
        let available = ioctl_fionread(&self.pipe).ok()?;
        (&self.pipe).take(available).read_to_string(&mut self.received).ok()?;
        self.received.lines().find_map(|line| line.strip_prefix(name))
    }
}
