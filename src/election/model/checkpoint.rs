//! The value that a leader leaves for its successors.

use std::fmt;
use std::sync::Arc;

/// The size of the largest checkpoint.
pub(crate) const MAX_CHECKPOINT_BYTES: usize = 64 << 10;

/// Orders a group's checkpoints, so that a late write never replaces a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckpointVersion {
    /// The token of the term that has saved it.
    pub(crate) token: u64,
    /// Each save of that term has a larger one.
    pub(crate) number: u64,
}

/// A checkpoint that a store has had.
#[derive(Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub(crate) version: CheckpointVersion,
    /// By the store's clock, in Unix µs.
    pub(crate) saved_at: u64,
    pub(crate) value: CheckpointValue,
}

/// The user's bytes. `Debug` shows only their number, so that no log has them.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CheckpointValue(pub(crate) Arc<[u8]>);

impl Checkpoint {
    /// The field `saved`, which `includes/checkpoint.lua` describes.
    pub(crate) fn summary(&self) -> String {
        let CheckpointVersion { token, number } = self.version;
        format!("{token} {number} {} {}", self.saved_at, self.value.0.len())
    }

    /// The same value, with a version below all saves of this term. It differs only if an operator has lowered the token.
    fn before_saves_of(self: Arc<Self>, token: u64) -> Arc<Self> {
        if self.version.token <= token {
            return self;
        }
        Arc::new(Self { version: CheckpointVersion { token, number: 0 }, ..Arc::unwrap_or_clone(self) })
    }

    /// The reverse of [`summary`](Self::summary).
    pub(crate) fn parse(summary: &str, value: &[u8]) -> Option<Self> {
        let mut numbers = summary.split(' ').map(|word| word.parse().ok());
        let version = CheckpointVersion { token: numbers.next()??, number: numbers.next()?? };
        Some(Self { version, saved_at: numbers.next()??, value: CheckpointValue(value.into()) })
    }
}

/// What an instance knows of its job's progress. It puts that back if the store has lost it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    /// The token of the instance's latest term.
    pub(crate) token: u64,
    pub(crate) checkpoint: Option<Arc<Checkpoint>>,
    /// When the last successful run of `every` started, by the store's clock in Unix µs.
    pub(crate) period: Option<u64>,
}

impl Progress {
    pub(crate) fn is_empty(&self) -> bool {
        self.checkpoint.is_none() && self.period.is_none()
    }
}

/// What an instance knows of the checkpoint. It outlasts a term, since a restart of Redis often ends that.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownCheckpoint {
    latest: Option<Arc<Checkpoint>>,
    /// The last term that has read or saved.
    token: u64,
    /// How many saves have begun.
    saves: u64,
}

impl KnownCheckpoint {
    pub(crate) fn exists(&self) -> bool {
        self.latest.is_some()
    }

    pub(crate) fn of_term(&self, token: u64) -> Option<Arc<Checkpoint>> {
        self.latest.clone().filter(|_| self.token == token)
    }

    /// The checkpoint, whichever term has read or saved it.
    pub(crate) fn latest(&self) -> Option<Arc<Checkpoint>> {
        self.latest.clone()
    }

    pub(crate) fn next_version(&mut self, token: u64) -> CheckpointVersion {
        self.saves += 1;
        CheckpointVersion { token, number: self.saves }
    }

    /// Notes what the term with this token has read or saved, and returns the checkpoint from which it goes on.
    pub(crate) fn note(&mut self, token: u64, stored: Option<Arc<Checkpoint>>) -> Option<Arc<Checkpoint>> {
        if token < self.token {
            return stored;
        }
        let stored = stored.map(|stored| stored.before_saves_of(token));
        // Tokens can fall after a loss of data. So another term's checkpoint may be newer, whatever its version says.
        let is_comparable = token == self.token
            || self
                .latest
                .as_ref()
                .zip(stored.as_ref())
                .is_none_or(|(own, other)| own.version.token == other.version.token);
        if !(is_comparable && self.is_newer_than(stored.as_deref())) {
            self.latest = stored;
        }
        self.token = token;
        self.latest.clone()
    }

    pub(crate) fn is_newer_than(&self, stored: Option<&Checkpoint>) -> bool {
        self.latest.as_ref().map(|it| it.version) > stored.map(|it| it.version)
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Checkpoint({})", self.summary())
    }
}

impl fmt::Debug for CheckpointValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
