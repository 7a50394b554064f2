//! The ways in which `run` ends, with their messages and exit statuses.

use std::os::unix::process::ExitStatusExt;
use std::process::{self, ExitCode};

use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::low_level::emulate_default_handler;

use crate::base::unix_us;
use crate::cli::output::{CliError, exit_with, flush_messages, time_of_day};
use crate::election::Error;
use crate::jobs::PastRun;
use crate::jobs::planner::RunEnding;

// The first five are from sysexits.h, and the last is that of timeout(1).
pub(crate) const USAGE: u8 = 64;
const UNAVAILABLE: u8 = 69;
const WORK_KILLED: u8 = 70;
const IO_ERROR: u8 = 74;
const NOT_LEADER: u8 = 75;
pub(crate) const LOST: u8 = 76;
const TIMED_OUT: u8 = 124;

/// Why to exit while no command is running.
pub(crate) enum EarlyExit {
    Signal(i32),
    /// With the reason why this instance did not become the leader.
    NotLeader(String),
    /// Another instance has done this period's run.
    Skipped {
        past: PastRun,
        has_succeeded: bool,
    },
    /// With the id of a leader that runs the job on a schedule.
    Scheduled(String),
    Error(CliError),
}

/// Exits as the command did, or says why it was stopped.
pub(crate) fn exit_after(ending: RunEnding) -> ExitCode {
    let status = match ending {
        RunEnding::Exited(status)
        | RunEnding::Lingered(status)
        | RunEnding::DetachedFailed(status)
        | RunEnding::Stopped(status) => {
            return match status.code() {
                Some(code) => ExitCode::from(code as u8),
                None => exit_by(status.signal().unwrap_or(SIGTERM)),
            };
        }
        RunEnding::WorkKilled | RunEnding::DetachedUnknown => {
            return exit_with(&format!("the run has failed: {ending}"), WORK_KILLED);
        }
        RunEnding::TimedOut(_) => TIMED_OUT,
        RunEnding::NeedsTerminal => IO_ERROR,
        // The loss was reported when it happened.
        RunEnding::OutputLost => return ExitCode::from(IO_ERROR),
        RunEnding::Demoted(_) | RunEnding::Aborted => LOST,
        RunEnding::KeeperKilled => 128 + SIGKILL as u8,
    };
    exit_with(&format!("the command was stopped: {ending}"), status)
}

impl EarlyExit {
    pub(crate) fn exit(self) -> ExitCode {
        match self {
            Self::Signal(signal) => exit_by(signal),
            Self::Skipped { past, has_succeeded } => {
                let requested = time_of_day(unix_us(past.requested_at));
                let what = if has_succeeded {
                    format!("has done the run of {requested}")
                } else {
                    format!(
                        "has tried the run of {requested}; it has no recorded success, but is not repeated"
                    )
                };
                exit_with(&format!("skipped: {} {what}", past.name()), 0)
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
