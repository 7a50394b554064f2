//! What a group is used for.

use std::fmt;

/// What a group is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum GroupKind {
    /// A plain election.
    Election,
    /// An election whose leaders record runs, as `taskrunner run` and [`once_per`](crate::election::once_per) do.
    Job,
    /// The election of a task runner.
    Queue,
    /// A set of shards.
    Shards,
}

impl GroupKind {
    /// The kind's name in the command line's JSON, which is a stable interface.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Job => "job",
            Self::Queue => "queue",
            Self::Shards => "shards",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Election, Self::Job, Self::Queue, Self::Shards].into_iter().find(|it| it.as_str() == name)
    }
}

impl fmt::Display for GroupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
