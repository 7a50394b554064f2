//! How one run of a command has ended, and what that says about the command and its machine.

use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;

use humantime::format_duration;

use crate::election::Reason;
use crate::records::{RunOutcome, RunRecord};

/// The exit code of a shell whose child has died of SIGTERM.
pub(crate) const CHILD_TERMINATED: i32 = 143;
const KEEP_STATUS: &str =
    r#"if its script calls "kill 0", keep its status with: trap 'trap "" TERM; kill 0' EXIT"#;

/// How one run of the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunEnding {
    /// The command ended without being asked to.
    Exited(ExitStatus),
    /// The same, but processes that it left behind had to be stopped. That does not change its result: it has failed
    /// anyway, they are idle like `gpg-agent` or `sleep`, or the user has set `--linger`.
    Lingered(ExitStatus),
    /// The command has exited with 0, but processes that it left behind had to be stopped. They may have been its work.
    WorkKilled,
    /// The command before a crontab line's final `&` has failed.
    DetachedFailed(ExitStatus),
    /// A signal has ended the shell's wait for that command, so its status is unknown.
    DetachedUnknown,
    /// The command has succeeded, but its captured standard output could not be passed on.
    OutputLost,
    /// This process received a stop signal and forwarded it.
    Stopped(ExitStatus),
    TimedOut(Duration),
    /// An operator has stopped it.
    Aborted,
    NeedsTerminal,
    Demoted(Reason),
    KeeperKilled,
}

impl RunEnding {
    pub(crate) fn outcome(self) -> RunOutcome {
        match self {
            Self::Exited(status) | Self::Lingered(status) if status.success() => RunOutcome::Succeeded,
            Self::Exited(_)
            | Self::Lingered(_)
            | Self::WorkKilled
            | Self::DetachedFailed(_)
            | Self::DetachedUnknown
            | Self::OutputLost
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

    /// Whether it has failed after the command exited with 0. Most of the work may be done, so it is never retried.
    pub(crate) fn is_final_failure(self) -> bool {
        matches!(self, Self::WorkKilled | Self::DetachedFailed(_) | Self::DetachedUnknown)
    }

    /// Whether this is a reason to let another machine try.
    pub(crate) fn may_succeed_elsewhere(self) -> bool {
        match self {
            Self::WorkKilled => false,
            Self::KeeperKilled => true,
            _ => self.is_failure(),
        }
    }
}

impl fmt::Display for RunEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => f.write_str(&status.to_string().replace(':', "")),
            Self::Lingered(status) => {
                write!(f, "{}; {}", Self::Exited(*status), RunRecord::LEFTOVERS)
            }
            Self::WorkKilled => Self::Lingered(ExitStatus::default()).fmt(f),
            Self::DetachedFailed(status) => {
                write!(f, "{} from the command before the final &", Self::Exited(*status))?;
                // It has no code if a signal has ended its shell too.
                if status.code().is_none_or(|code| code == CHILD_TERMINATED) {
                    write!(f, "; {KEEP_STATUS}")?;
                }
                Ok(())
            }
            Self::DetachedUnknown => f.write_str(
                "the status of the command before the final & is unknown, since a signal ended its shell's wait; to keep \
                 the status, run the command in the foreground",
            ),
            Self::OutputLost => f.write_str("exit status 0, but its output was lost"),
            Self::Stopped(_) => f.write_str("taskrunner received a stop signal"),
            Self::TimedOut(limit) => write!(f, "it exceeded --timeout {}", format_duration(*limit)),
            Self::Aborted => f.write_str(RunRecord::ABORTED),
            Self::NeedsTerminal => f.write_str("it tried to use the terminal, but must run without prompts"),
            Self::Demoted(reason) => write!(f, "the instance no longer leads ({reason})"),
            Self::KeeperKilled => f.write_str("its keeper process was killed"),
        }
    }
}
