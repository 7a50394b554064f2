//! Decides a run's result from what the keeper has seen. It does no I/O and reads no clock.
//!
//! A [detached](crate::cli::process::detached) command's failure counts, unless our stop began while that command was running.
//! If a signal has hidden its status, or the line's own trap may have caused or accepted it, that is only logged.

#[cfg(test)]
mod tests;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use signal_hook::consts::SIGHUP;

use crate::cli::process::protocol::{Cause, Message, Report};
use crate::cli::process::signals::STOP_SIGNALS;

/// A shell shows a death by a signal as this plus the signal's number.
const SIGNAL_BASE: i32 = 128;
/// ksh93 adds this instead.
const KSH_SIGNAL_BASE: i32 = 256;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// The shell has reached the end of its line, and waits for the detached command. That counts as an exit with 0.
    Detached,
    /// The keeper has reaped the command that it started, which may be such a shell.
    Exited(ExitStatus),
    /// The shell's `wait` has returned this. Its `EXIT` trap comes next.
    Waited(ExitStatus),
    /// The same, after a stop signal has reached the shell.
    WaitedAfterSignal(ExitStatus),
    /// The detached command has outlived its shell, so the keeper has reaped it.
    Orphaned(ExitStatus),
    /// The same, after a trap of the line has run. That may have ended the command on purpose.
    OrphanedAfterTrap(ExitStatus),
    /// A stop signal has reached the run's processes. Before our stop, somebody else has sent it.
    Signalled,
    /// The keeper is about to stop the run. Only the first stop counts.
    Stop { cause: Cause, has_detached_ended: bool },
}

#[derive(Default)]
pub(crate) struct Verdict {
    status: Option<ExitStatus>,
    is_shell_waiting: bool,
    stop: Option<Cause>,
    has_foreign_signal: bool,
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
    /// Only the supervisor knows whether that signal was part of its own stop.
    FailedAfterSignal(ExitStatus),
    /// It has died of a signal that ended its shell too. After its own `kill 0`, a healthy script looks the same.
    Hidden(ExitStatus),
    /// A trap of the line has accepted the failure, or may have caused it.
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
            // A line's own trap for our stop signal makes `wait` return that signal, in place of the command's status.
            Observation::Waited(status) if self.stop.is_some() && is_stop_signal(status) => {}
            Observation::Waited(status) => self.detached_ended(status, DetachedResult::Failed),
            Observation::WaitedAfterSignal(status) | Observation::Orphaned(status) => {
                let result = if is_killed(status) {
                    DetachedResult::Hidden
                } else if self.is_only_signal_ours() {
                    // The command had ended before that signal.
                    DetachedResult::Failed
                } else {
                    DetachedResult::FailedAfterSignal
                };
                self.detached_ended(status, result);
            }
            Observation::OrphanedAfterTrap(status) => {
                let result = if is_killed(status) { DetachedResult::Hidden } else { DetachedResult::Excused };
                self.detached_ended(status, result);
            }
            Observation::Signalled => self.has_foreign_signal |= self.stop.is_none(),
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

    /// Whether our stop has begun, and nobody else has signalled the run before that.
    pub(crate) fn is_only_signal_ours(&self) -> bool {
        self.stop.is_some() && !self.has_foreign_signal
    }

    /// Returns the detached command's failure, or the reason why it does not count, if that is news.
    ///
    /// It waits for the `EXIT` trap, so that the notification has all of the output. A stop ends that wait, since the
    /// keeper may be killed together with the trap. A failure after a signal does not wait, or the supervisor would take a
    /// later stop for its cause. The trap can still accept such an early failure, so the last message counts.
    pub(super) fn take_failure(&mut self) -> Option<Message> {
        let is_urgent = self.stop.is_some() || matches!(self.detached, DetachedResult::FailedAfterSignal(_));
        if self.sent == self.detached || self.is_shell_waiting && !is_urgent {
            return None;
        }
        let message = match self.detached {
            DetachedResult::Failed(status) => Message::DetachedFailed(status),
            DetachedResult::FailedAfterSignal(status) => Message::DetachedFailedAfterSignal(status),
            DetachedResult::Hidden(status) => Message::DetachedHidden(status),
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

    fn detached_ended(&mut self, status: ExitStatus, failed: fn(ExitStatus) -> DetachedResult) {
        if self.wants_detached_status() {
            self.detached = if status.success() { DetachedResult::Succeeded } else { failed(status) };
        }
    }

    /// The shell has the last word: its trap may call `exit`, and without `/proc` it reports nothing else.
    ///
    /// It exits with the status of a failure that it has reported, so a 0 is the trap's choice.
    fn shell_exited(&mut self, status: ExitStatus) {
        self.is_shell_waiting = false;
        self.detached = match (status.code(), self.detached) {
            (Some(0), DetachedResult::Failed(failure) | DetachedResult::FailedAfterSignal(failure)) => {
                DetachedResult::Excused(failure)
            }
            (Some(0) | None, result) | (_, result @ DetachedResult::FailedAfterSignal(_)) => result,
            // Our stop may have made the trap fail.
            (Some(_), result) if self.stop.is_some() => result,
            (Some(_), _) => DetachedResult::Failed(status),
        };
    }
}

/// A shell pattern for the statuses that do not count after somebody else's signal.
pub(crate) fn hidden_codes() -> String {
    let signals = STOP_SIGNALS.into_iter().chain([SIGHUP]);
    let deaths = signals.flat_map(|signal| [SIGNAL_BASE + signal, KSH_SIGNAL_BASE + signal]);
    Vec::from_iter(deaths.map(|code| code.to_string())).join(" | ")
}

fn is_stop_signal(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| STOP_SIGNALS.contains(&(code - SIGNAL_BASE)))
}

/// Whether it has died of a signal that asks a process to end. A crash or an out-of-memory kill is a failure.
fn is_killed(status: ExitStatus) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - SIGNAL_BASE));
    signal.is_some_and(|signal| signal == SIGHUP || STOP_SIGNALS.contains(&signal))
}

pub(crate) fn exit_code(code: u8) -> ExitStatus {
    ExitStatus::from_raw(i32::from(code) << 8)
}
