//! A message in an outbox.

use std::collections::HashMap;
use std::time::Duration;

use redis::Value;

use crate::runner::model::{UniqueLock, queue_of_batch};
use crate::runner::store::reply::decode;

/// How many tasks are delivered together if they need locks or have several targets.
const MAX_MIXED_TASKS: usize = 200;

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

/// How many of the first messages can be delivered with one call for each target: at least one.
///
/// Only tasks may overtake the messages for other targets, and only other tasks. A batch could otherwise finish early.
pub(super) fn deliverable_together(messages: &[OutboxMessage], locking: Locking) -> usize {
    let same_target = messages.iter().take_while(|it| it.queue == messages[0].queue && it.lock.is_none());
    let tasks =
        messages.iter().take_while(|it| it.is_task() && (it.lock.is_none() || locking == Locking::InScript));
    same_target.count().max(tasks.take(MAX_MIXED_TASKS).count()).max(1)
}

/// Puts each target's messages together, in their order. The target with the oldest message comes first, since there may be
/// time for only one.
pub(super) fn group_by_target(messages: &mut [OutboxMessage]) {
    let mut oldest: HashMap<String, u64> = HashMap::new();
    for message in messages.iter() {
        oldest.entry(message.queue.clone()).or_insert(message.number);
    }
    messages.sort_by_key(|message| oldest[&message.queue]);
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
