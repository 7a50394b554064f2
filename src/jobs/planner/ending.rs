//! How one run of a command has ended, and what that says about the command and its machine.

use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;

use humantime::format_duration;

use crate::election::Reason;
use crate::records::{RunOutcome, RunRecord};

/// How one run of the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunEnding {
    /// The command ended without being asked to.
    Exited(ExitStatus),
    /// The same, but processes that it left behind had to be stopped. They may be mere helpers, such as `gpg-agent`.
    Lingered(ExitStatus),
    /// The command before a crontab line's final `&` has failed. The shell had succeeded, so the run is not retried.
    DetachedFailed(ExitStatus),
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
            | Self::DetachedFailed(_)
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

    /// Whether this is a reason to let another machine try.
    pub(crate) fn may_succeed_elsewhere(self) -> bool {
        self.is_failure() || self == Self::KeeperKilled
    }
}

impl fmt::Display for RunEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => f.write_str(&status.to_string().replace(':', "")),
            Self::Lingered(status) => {
                write!(f, "{}; {}", Self::Exited(*status), RunRecord::LEFTOVERS)
            }
            Self::DetachedFailed(status) => {
                write!(f, "{} from the command before the final &", Self::Exited(*status))
            }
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
