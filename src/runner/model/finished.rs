//! What a queue keeps of a task that has finished.

use std::fmt;
use std::time::SystemTime;

/// A task that its queue has [kept](crate::runner::Queue::keep_finished). Times are by the server's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedTask {
    /// What became of it.
    pub state: FinalState,
    /// Its name, if its message can be read.
    pub task: Option<String>,
    /// Its payload as JSON, unless its message is unreadable or over 8 KiB.
    pub payload: Option<String>,
    /// How many attempts it has had.
    pub attempts: u32,
    /// When it was dispatched, or for a follow-up when it was enqueued. `None` for any other delayed task.
    pub dispatched_at: Option<SystemTime>,
    /// When the run that ended it began, if one did.
    pub started_at: Option<SystemTime>,
    /// When it finished.
    pub finished_at: SystemTime,
    /// The [host](crate::runner::Builder::host) of that run.
    pub host: Option<String>,
}

/// What became of a [`FinishedTask`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FinalState {
    /// A run succeeded.
    Succeeded,
    /// It was cancelled, purged, or dropped as the duplicate of a unique task.
    Cancelled,
    /// A newer task with its coalescing key took its place.
    Replaced,
    /// It did not start in time.
    Expired,
}

impl FinalState {
    /// The name in lower case, as in the command line's JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Cancelled => "cancelled",
            Self::Replaced => "replaced",
            Self::Expired => "expired",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Succeeded, Self::Cancelled, Self::Replaced, Self::Expired]
            .into_iter()
            .find(|it| it.as_str() == name)
    }
}

impl fmt::Display for FinalState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
