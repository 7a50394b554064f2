//! The entries of a record.
//!
//! A run is stored as `NUMBER TOKEN DUE START END OUTCOME INSTANCE`, a newline and the detail.

use std::fmt;
use std::time::SystemTime;

use super::value::{Encode, Parse, words};
use crate::election::{Reason, UNUSED};

/// One term of a group. Times are by the store's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TermRecord {
    /// The leader's instance id.
    pub instance: String,
    /// The term's fencing token.
    pub token: u64,
    /// When the lease was acquired.
    pub started_at: SystemTime,
    /// When the lease was released. The time of an expiry is not recorded.
    pub ended_at: Option<SystemTime>,
    /// How the term ended, or `None` for the current term.
    pub end: Option<TermEnd>,
}

/// A term whose job failed or hung.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TermFailure {
    /// The leader's instance id.
    pub instance: String,
    /// The term's fencing token.
    pub token: u64,
    /// When it failed, by the store's clock.
    pub at: SystemTime,
    /// The start of the error's text.
    pub error: String,
}

/// How a term ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TermEnd {
    /// The leader gave the lease up for this reason. If its job kept running, it let the lease expire.
    Released(Reason),
    /// The lease expired or was deleted. The leader crashed, hung or could not reach the store, or the store was down.
    Abandoned,
    /// The instance won the lease and released it without leading, for example because it was stopping.
    Unused,
    /// The leader ran another version, which recorded no reason that this one knows.
    Unknown,
}

/// One run of a job. Times are by the store's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunRecord {
    /// The id of the instance that ran it.
    pub instance: String,
    /// The fencing token of the term in which it started.
    pub token: u64,
    /// Its due time, if it belongs to a schedule.
    pub due: Option<SystemTime>,
    /// When it started.
    pub started_at: SystemTime,
    /// When its outcome was recorded.
    pub ended_at: Option<SystemTime>,
    /// How it ended.
    pub outcome: RunOutcome,
    /// Free text about the outcome, such as `exit status 3`.
    pub detail: String,
    /// The last 4 kB that a failed command printed, if `taskrunner` has captured that.
    pub output: String,
    /// Counts the group's runs from 1.
    pub(crate) number: u64,
}

/// The state or result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RunOutcome {
    /// It has no result yet, and its term still holds the lease.
    Running,
    /// It succeeded.
    Succeeded,
    /// It failed.
    Failed,
    /// It exceeded its timeout.
    TimedOut,
    /// It was stopped by a shutdown or by the end of its term.
    Interrupted,
    /// Its term ended without a result, usually because its machine died or was cut off.
    Abandoned,
    /// It never started. Its detail says why, and how many due times it stands for.
    Skipped,
}

impl RunRecord {
    /// A number alone can come again after Redis has lost data.
    pub(crate) fn is_same_run(&self, other: &Self) -> bool {
        self.token == other.token && self.number == other.number
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.outcome, RunOutcome::Failed | RunOutcome::TimedOut)
    }

    /// The detail of a success that was recorded before its background processes had ended.
    pub(crate) const IN_BACKGROUND: &str = "exit status 0; background processes were still running";
}

impl TermEnd {
    /// The name in the command line's JSON, which is a stable interface.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Released(reason) => reason.as_str(),
            Self::Abandoned => "abandoned",
            Self::Unused => UNUSED,
            Self::Unknown => "unknown",
        }
    }

    fn parse(name: &str) -> Self {
        use Reason::{Expired, Lost, RenewError, Resigned, Silent, SteppedDown, Stopped, WorkFailed};
        let reasons = [Expired, Lost, RenewError, SteppedDown, Resigned, Silent, WorkFailed, Stopped];
        let mut ends = reasons.into_iter().map(Self::Released).chain([Self::Unused]);
        ends.find(|end| end.as_str() == name).unwrap_or(Self::Unknown)
    }
}

impl fmt::Display for TermEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Released(reason) => reason.fmt(f),
            Self::Abandoned => {
                f.write_str("not released: Redis was unavailable, or the leader crashed or hung")
            }
            Self::Unused => f.write_str("released without leading"),
            Self::Unknown => f.write_str("unknown: the leader ran another version"),
        }
    }
}

impl RunOutcome {
    /// The name in the command line's JSON, which is a stable interface.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::Interrupted => "interrupted",
            Self::Skipped => "skipped",
            Self::Abandoned => "abandoned",
        }
    }

    /// An outcome that only a later version knows counts as a failure.
    fn parse(name: &str) -> Self {
        let others = [
            Self::Running,
            Self::Succeeded,
            Self::TimedOut,
            Self::Interrupted,
            Self::Abandoned,
            Self::Skipped,
        ];
        others.into_iter().find(|outcome| outcome.as_str() == name).unwrap_or(Self::Failed)
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.as_str().replace('_', " "))
    }
}

impl Parse for TermRecord {
    fn parse(text: &str) -> Option<Self> {
        let [token, since, ended, reason, instance] = words(text)?;
        let end = if reason == "open" { TermEnd::Abandoned } else { TermEnd::parse(reason) };
        Some(Self {
            instance: instance.to_owned(),
            token: token.parse().ok()?,
            started_at: SystemTime::parse(since)?,
            ended_at: SystemTime::parse(ended),
            end: Some(end),
        })
    }
}

impl Parse for TermFailure {
    fn parse(text: &str) -> Option<Self> {
        let (head, error) = text.split_once('\n')?;
        let [token, at, instance] = words(head)?;
        Some(Self {
            instance: instance.to_owned(),
            token: token.parse().ok()?,
            at: SystemTime::parse(at)?,
            error: error.to_owned(),
        })
    }
}

impl Parse for RunRecord {
    fn parse(text: &str) -> Option<Self> {
        let (head, detail) = text.split_once('\n')?;
        let [number, token, due, started, ended, outcome, instance] = words(head)?;
        Some(Self {
            instance: instance.to_owned(),
            token: token.parse().ok()?,
            due: SystemTime::parse(due),
            started_at: SystemTime::parse(started)?,
            ended_at: SystemTime::parse(ended),
            outcome: RunOutcome::parse(outcome),
            detail: detail.to_owned(),
            output: String::new(),
            number: number.parse().ok()?,
        })
    }
}

impl Encode for RunRecord {
    /// An instance id may contain spaces, but no line break.
    fn encode(&self) -> String {
        let Self { number, token, outcome, instance, detail, .. } = self;
        let times = [self.due, Some(self.started_at), self.ended_at].map(|time| time.encode()).join(" ");
        format!("{number} {token} {times} {} {instance}\n{detail}", outcome.as_str())
    }
}
