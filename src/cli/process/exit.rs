//! The ways in which `run` ends, with their messages and exit statuses.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::process::{self, ExitCode, ExitStatus};
use std::time::Duration;

use humantime::format_duration;
use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::low_level::emulate_default_handler;

use crate::cli::output::time::{TimeOfDay, unix_us};
use crate::cli::output::{CliError, exit_with, flush_messages};
use crate::election::{Error, PastRun, Reason, RunOutcome, RunRecord};

// The first four are from sysexits.h, and the last is that of timeout(1).
pub(crate) const USAGE: u8 = 64;
const UNAVAILABLE: u8 = 69;
const NEEDS_TERMINAL: u8 = 74;
const NOT_LEADER: u8 = 75;
pub(crate) const LOST: u8 = 76;
const TIMED_OUT: u8 = 124;

/// How one run of the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The command ended without being asked to.
    Exited(ExitStatus),
    /// The same, but processes that it left behind had to be stopped. They may be mere helpers, such as `gpg-agent`.
    Lingered(ExitStatus),
    /// The command before a crontab line's final `&` has failed. The shell had succeeded, so the run is not retried.
    DetachedFailed(ExitStatus),
    /// This process received a stop signal and forwarded it.
    Stopped(ExitStatus),
    TimedOut(Duration),
    /// An operator has stopped it.
    Aborted,
    NeedsTerminal,
    Demoted(Reason),
    KeeperKilled,
}

/// Why to exit while no command is running.
pub(crate) enum EarlyExit {
    Signal(i32),
    /// With the reason why this instance did not become the leader.
    NotLeader(String),
    /// Another instance has done this period's run.
    Skipped(PastRun),
    /// With the id of a leader that runs the job on a schedule.
    Scheduled(String),
    Error(CliError),
}

impl Ending {
    pub(crate) fn outcome(self) -> RunOutcome {
        match self {
            Self::Exited(status) | Self::Lingered(status) if status.success() => RunOutcome::Succeeded,
            Self::Exited(_)
            | Self::Lingered(_)
            | Self::DetachedFailed(_)
            | Self::Aborted
            | Self::NeedsTerminal => RunOutcome::Failed,
            Self::TimedOut(_) => RunOutcome::TimedOut,
            Self::Stopped(_) | Self::Demoted(_) | Self::KeeperKilled => RunOutcome::Interrupted,
        }
    }

    /// Whether the command itself is at fault.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self.outcome(), RunOutcome::Failed | RunOutcome::TimedOut) && self != Self::Aborted
    }

    /// Whether this is a reason to let another machine try.
    pub(crate) fn may_succeed_elsewhere(self) -> bool {
        self.is_failure() || self == Self::KeeperKilled
    }

    pub(crate) fn exit(self) -> ExitCode {
        let status = match self {
            Self::Exited(status)
            | Self::Lingered(status)
            | Self::DetachedFailed(status)
            | Self::Stopped(status) => {
                return match status.code() {
                    Some(code) => ExitCode::from(code as u8),
                    None => exit_by(status.signal().unwrap_or(SIGTERM)),
                };
            }
            Self::TimedOut(_) => TIMED_OUT,
            Self::NeedsTerminal => NEEDS_TERMINAL,
            Self::Demoted(_) | Self::Aborted => LOST,
            Self::KeeperKilled => 128 + SIGKILL as u8,
        };
        exit_with(&format!("the command was stopped: {self}"), status)
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => f.write_str(&status.to_string().replace(':', "")),
            Self::Lingered(status) => {
                write!(f, "{}; {}", Self::Exited(*status), RunRecord::LEFTOVERS)
            }
            Self::DetachedFailed(status) => {
                write!(f, "{} from the command before the final &", Self::Exited(*status))
            }
            Self::Stopped(_) => f.write_str("taskrunner received a stop signal"),
            Self::TimedOut(limit) => write!(f, "it exceeded --timeout {}", format_duration(*limit)),
            Self::Aborted => f.write_str("an operator aborted it"),
            Self::NeedsTerminal => f.write_str("it tried to use the terminal, but must run without prompts"),
            Self::Demoted(reason) => write!(f, "the instance no longer leads ({reason})"),
            Self::KeeperKilled => f.write_str("its keeper process was killed"),
        }
    }
}

impl EarlyExit {
    pub(crate) fn exit(self) -> ExitCode {
        match self {
            Self::Signal(signal) => exit_by(signal),
            Self::Skipped(past) => {
                let requested = TimeOfDay(unix_us(past.requested_at));
                exit_with(&format!("skipped: {} has done the run of {requested}", past.name()), 0)
            }
            Self::Scheduled(leader) => {
                exit_with(&format!("skipped: {leader} runs this job on a schedule"), 0)
            }
            Self::NotLeader(why) => exit_with(&format!("{why}, so the command did not run"), NOT_LEADER),
            Self::Error(CliError::Usage(message)) => exit_with(&message, USAGE),
            Self::Error(CliError::Runtime(message)) => exit_with(&message, UNAVAILABLE),
            Self::Error(CliError::Status(status)) => ExitCode::from(status),
        }
    }
}

impl From<CliError> for EarlyExit {
    fn from(error: CliError) -> Self {
        Self::Error(error)
    }
}

impl From<Error> for EarlyExit {
    fn from(error: Error) -> Self {
        Self::Error(error.into())
    }
}

/// Dies from the signal that ended the command or the wait, so that a shell or systemd sees the same.
fn exit_by(signal: i32) -> ExitCode {
    // The first process of a container cannot kill itself.
    if [SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2].contains(&signal) && process::id() != 1 {
        flush_messages();
        emulate_default_handler(signal).ok();
    }
    ExitCode::from(128 + signal as u8)
}
