//! Decides a run's result from what the keeper has seen. It does no I/O and reads no clock.
//!
//! A [detached](crate::cli::process::detached) command's failure counts, whoever has signalled it. There are two exceptions:
//! the line's trap may accept it, and if our stop has ended the command, it counts as a leftover process instead.

#[cfg(test)]
mod tests;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use crate::cli::process::protocol::{Cause, Message, Report};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// The shell has reached the end of its line, and waits for the detached command. That counts as an exit with 0.
    Detached,
    /// The keeper has reaped the command that it started, which may be such a shell.
    Exited(ExitStatus),
    /// The shell's `wait` has returned this, or the keeper has reaped a detached command that outlived its shell.
    DetachedEnded(ExitStatus),
    /// The keeper is about to stop the run. Only the first stop counts.
    Stop { cause: Cause, has_detached_ended: bool },
}

#[derive(Default)]
pub(crate) struct Verdict {
    status: Option<ExitStatus>,
    is_shell_waiting: bool,
    stop: Option<Cause>,
    detached: DetachedResult,
    /// What the supervisor was last told.
    sent: DetachedResult,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum DetachedResult {
    #[default]
    Unknown,
    Succeeded,
    Failed(ExitStatus),
    /// A trap of the line has accepted the failure.
    Excused(ExitStatus),
    /// Our stop may have caused its status.
    Stopped,
}

impl Verdict {
    pub(super) fn note(&mut self, observation: Observation) {
        match observation {
            Observation::Detached => {
                self.is_shell_waiting |= self.status.is_none();
                self.status.get_or_insert_default();
            }
            Observation::Exited(status) if self.is_shell_waiting => self.shell_exited(status),
            Observation::Exited(status) => self.status = Some(status),
            Observation::DetachedEnded(_) if !self.wants_detached_status() => {}
            Observation::DetachedEnded(status) if status.success() => {
                self.detached = DetachedResult::Succeeded;
            }
            Observation::DetachedEnded(status) => self.detached = DetachedResult::Failed(status),
            Observation::Stop { .. } if self.stop.is_some() => {}
            Observation::Stop { cause, has_detached_ended } => {
                self.stop = Some(cause);
                if self.wants_detached_status() && !has_detached_ended {
                    self.detached = DetachedResult::Stopped;
                }
            }
        }
    }

    /// Set once the command is reaped or has detached. From then on, its id may belong to another process.
    pub(super) fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    pub(super) fn is_shell_waiting(&self) -> bool {
        self.is_shell_waiting
    }

    /// Whether the detached command's status is unknown, and would count.
    pub(crate) fn wants_detached_status(&self) -> bool {
        self.detached == DetachedResult::Unknown
    }

    /// Returns the detached command's failure, or that the trap has accepted it, if that is news.
    ///
    /// It waits for the `EXIT` trap, so that the notification has all of the output. A stop ends that wait, since the
    /// keeper may be killed together with the trap. The trap can still accept such an early failure, so the last message
    /// counts.
    pub(super) fn take_failure(&mut self) -> Option<Message> {
        if self.sent == self.detached || self.is_shell_waiting && self.stop.is_none() {
            return None;
        }
        let message = match self.detached {
            DetachedResult::Failed(status) => Message::DetachedFailed(status),
            DetachedResult::Excused(status) => Message::DetachedExcused(status),
            DetachedResult::Unknown | DetachedResult::Succeeded | DetachedResult::Stopped => return None,
        };
        self.sent = self.detached;
        Some(message)
    }

    /// The last message. Call it when no child is left, so that the command has been reaped.
    pub(super) fn report(&self) -> Report {
        Report::Ended { status: self.status.unwrap_or_default(), cause: self.stop.unwrap_or(Cause::Exit) }
    }

    /// The shell has the last word: its trap may call `exit`, and without `/proc` it reports nothing else.
    ///
    /// It exits with the status of a failure that it has reported, so a 0 is the trap's choice.
    fn shell_exited(&mut self, status: ExitStatus) {
        self.is_shell_waiting = false;
        self.detached = match (status.code(), self.detached) {
            (Some(0), DetachedResult::Failed(failure)) => DetachedResult::Excused(failure),
            (Some(0) | None, result) => result,
            // Our stop may have made the trap fail.
            (Some(_), result) if self.stop.is_some() => result,
            (Some(_), _) => DetachedResult::Failed(status),
        };
    }
}

pub(crate) fn exit_code(code: u8) -> ExitStatus {
    ExitStatus::from_raw(i32::from(code) << 8)
}
