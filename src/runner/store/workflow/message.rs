//! A message in an outbox.

use std::time::Duration;

use redis::Value;

use crate::runner::model::{UniqueLock, queue_of_batch};
use crate::runner::store::reply::decode;

pub(super) struct OutboxMessage {
    /// It counts up from the Unix µs at which the message was written.
    pub(super) number: u64,
    /// The name of its target.
    pub(super) queue: String,
    /// `task`, `count` (of a batch's ended members), or `mark` or `unmark` (of a cancellation).
    kind: String,
    /// The batch of a count or a task, or empty.
    pub(super) batch: String,
    /// The lock that a unique task needs, and for how long.
    pub(super) lock: Option<(UniqueLock, Duration)>,
    /// The whole message, as the outbox stores it.
    pub(super) packed: Vec<u8>,
}

/// What became of some messages.
pub(super) enum Delivery {
    /// They can be deleted from the outbox.
    Done,
    /// A unique follow-up waits for the task of a cancelled batch to release its lock.
    WaitsForLock,
}

/// How unique tasks get their locks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locking {
    /// The script that delivers them takes the locks.
    InScript,
    /// Each task is delivered alone, after a call that takes its lock.
    OneByOne,
}

impl OutboxMessage {
    /// Reads a row of `read_outbox.lua`. `None` if it is malformed.
    pub(super) fn parse(row: Value) -> Option<Self> {
        let (number, kind, target, lock, batch, packed): (_, String, String, Value, _, _) =
            decode(row).ok()?;
        // A count is addressed to a batch, whose id names its queue.
        let queue = if kind == "count" { queue_of_batch(&target).unwrap_or_default() } else { target };
        // Without a lock, the list is empty and fails to decode.
        let lock = decode(lock)
            .ok()
            .map(|(name, value, ms)| (UniqueLock { name, value }, Duration::from_millis(ms)));
        Some(Self { number, queue, kind, batch, lock, packed })
    }

    pub(super) fn is_task(&self) -> bool {
        self.kind == "task"
    }

    /// Whether it counts ended members in their batch.
    pub(super) fn is_count(&self) -> bool {
        self.kind == "count"
    }
}
