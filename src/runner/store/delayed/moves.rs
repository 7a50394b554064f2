//! The move of a due task out of its set, as it is planned and as it has turned out.

use std::sync::Arc;
use std::time::Duration;

use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::model::{Entry, FIELD, RETRY_FIELD, UniqueLock};
use crate::runner::store::{DelayedSet, QueueKeys, QueueStore};

/// An entry, and where to move it.
pub(crate) struct PlannedMove {
    pub(crate) entry: Vec<u8>,
    pub(crate) source: DelayedSet,
    /// The entry's queue, if that is not the one whose chore has read it.
    pub(crate) other_queue: Option<Arc<QueueStore>>,
    /// As JSON, or empty.
    pub(crate) headers: String,
    /// The field with which the task keeps its id. Every group of the stream runs it.
    pub(crate) retry: String,
    pub(crate) target: MoveTarget,
}

pub(crate) enum MoveTarget {
    /// The task's message, and the unique lock that it needs and for how long.
    Stream { message: String, lock: Option<(UniqueLock, Duration)> },
    /// Why the entry cannot be read.
    DeadLetters(String),
}

impl PlannedMove {
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.target, MoveTarget::DeadLetters(_))
    }

    /// The fields and values of its entry in the stream.
    pub(crate) fn fields<'a>(&'a self, message: &'a str) -> Vec<&'a str> {
        let mut fields = vec![FIELD, message];
        if !self.headers.is_empty() {
            fields.extend([Entry::HEADERS_FIELD, &self.headers]);
        }
        fields.extend([RETRY_FIELD, &self.retry]);
        fields
    }

    /// About how many bytes its move takes in a command.
    pub(crate) fn size(&self) -> usize {
        let (MoveTarget::Stream { message: text, .. } | MoveTarget::DeadLetters(text)) = &self.target;
        self.entry.len() + text.len() + self.headers.len()
    }

    /// The unique lock that it needs, and for how long.
    pub(crate) fn lock(&self) -> Option<&(UniqueLock, Duration)> {
        match &self.target {
            MoveTarget::Stream { lock, .. } => lock.as_ref(),
            MoveTarget::DeadLetters(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveResult {
    Moved,
    /// Another task holds its lock, and so it was dropped.
    Duplicate,
    /// It was cancelled, or moved before.
    Gone,
    /// It stays.
    Refused,
}

/// The result of each move, and why the first one was refused.
#[derive(Debug)]
pub(crate) struct MoveReport {
    pub(crate) results: Vec<MoveResult>,
    pub(crate) error: Option<Error>,
    /// The error may concern only the node of one lock, so other tasks can still be moved.
    pub(crate) is_error_isolated: bool,
}

impl MoveReport {
    /// How many entries stay.
    pub(crate) fn left(&self) -> usize {
        self.results.iter().filter(|result| **result == MoveResult::Refused).count()
    }
}

/// The key of the set that these entries come from.
pub(super) fn source_key(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    keys.delayed_set(moves.first().map(|planned| planned.source).unwrap_or_default())
}

/// The key of the stream that these entries go to.
pub(super) fn target_key<'a>(keys: &'a QueueKeys, moves: &[PlannedMove]) -> &'a String {
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => &keys.dead_letters,
        false => &keys.stream,
    }
}

/// The action for errors, see [`Error::call`].
pub(super) fn moving(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    let (tasks, target) = (counted(moves.len(), "delayed task"), target_key(keys, moves));
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => format!("move {tasks} that cannot be read to the stream {target:?} (this is tried again)"),
        false => format!("move {tasks} to the stream {target:?}"),
    }
}
