//! Tells a [waiting shell](super::detached) that its command has ended, so that it need not block in `wait`.
//!
//! bash loses a child's status if a trapped signal interrupts `wait` just as the child ends. A script that calls `kill 0` on
//! its way out causes exactly that. So bash first reads a pipe, which the keeper closes when the command has ended.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;

pub(super) struct CommandWatch {
    pipe: PipeReader,
    writer: Option<PipeWriter>,
    /// Becomes readable when the command ends.
    process: Option<OwnedFd>,
}

impl CommandWatch {
    pub(super) fn open() -> io::Result<Self> {
        let (pipe, writer) = io::pipe()?;
        Ok(Self { pipe, writer: Some(writer), process: None })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.pipe.as_raw_fd()
    }

    /// Lets the shell go on if the command has ended, or cannot be watched.
    pub(super) fn advance(&mut self, command: Option<Pid>) {
        if self.writer.is_some() && self.process.is_none() {
            self.process = command.and_then(open_process);
        }
        let is_running = self.process.as_ref().is_some_and(|process| {
            poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&Timespec::default())) == Ok(0)
        });
        if !is_running {
            self.end();
        }
    }

    pub(super) fn end(&mut self) {
        self.writer = None;
        self.process = None;
    }

    /// What the keeper has to poll.
    pub(super) fn file(&self) -> Option<BorrowedFd<'_>> {
        self.process.as_ref().map(AsFd::as_fd)
    }
}

/// `None` if the process is gone, or the kernel is older than 5.3.
#[cfg(target_os = "linux")]
fn open_process(pid: Pid) -> Option<OwnedFd> {
    rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok()
}

#[cfg(not(target_os = "linux"))]
fn open_process(_: Pid) -> Option<OwnedFd> {
    None
}
