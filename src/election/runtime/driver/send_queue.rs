//! The operations that wait for the I/O thread, and which of them form its next batch. No I/O, and no clock.
//!
//! While the store fails, batches are separated by a *pause*: see [`BatchBackoff`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crossbeam_channel::Sender;

use super::reconnects::Reconnects;
use crate::base::Instant;
use crate::election::model::{Answer, JobScript, LeaseOperation, LeaseScript};
use crate::election::rules::machine::Moment;
use crate::election::runtime::commands::ElectionId;
use crate::redis::CallError;

/// The most operations in one pipeline. Each may carry its script, so this bounds the memory of a request.
const LARGEST_BATCH: usize = 512;

/// A pause takes at most a fifth of the time until an operation's deadline.
///
/// That delays no renewal. A leader waits a quarter of a renewal's time limit before it retries, which is a fifth of
/// the time from the failure to the retry's deadline.
const PAUSE_DIVISOR: u32 = 5;

/// An operation for the store, and who wants its result.
pub(super) struct QueuedOperation {
    pub(super) election: ElectionId,
    pub(super) purpose: Purpose,
    pub(super) operation: LeaseOperation,
    /// When the operation times out.
    pub(super) until: Instant,
}

pub(super) enum Purpose {
    /// The election's machine, which knows the operation by the number `op`.
    Machine { op: u64 },
    /// Nobody: it records a failed term.
    Record,
    /// Another thread, which has asked the store a question.
    Question { done: Sender<Result<Answer, CallError>> },
}

#[derive(Default)]
pub(super) struct SendQueue {
    pub(super) waiting: Vec<QueuedOperation>,
    backoff: Option<BatchBackoff>,
}

/// The pause between batches, while all of their operations fail.
///
/// Each batch may then open a connection. An election backs off by itself, but a thousand shards together would still
/// connect without a break. So batches pause, too.
struct BatchBackoff {
    reconnects: Reconnects,
    failed_at: Instant,
    pause: Duration,
}

impl QueuedOperation {
    /// Whether this is the operation that the machine of this election has numbered `wanted`.
    pub(super) fn has_id(&self, election: ElectionId, wanted: u64) -> bool {
        self.election == election && matches!(self.purpose, Purpose::Machine { op } if op == wanted)
    }
}

impl SendQueue {
    /// When the next batch is due, if the I/O thread is free. That is `now` while the store works, and never while
    /// nothing waits.
    ///
    /// In an outage, each operation's pause ends at its own time. The batch is due at the earliest of those times, or
    /// as soon as it is full.
    pub(super) fn due_at(&self, now: Instant) -> Instant {
        if self.waiting.is_empty() {
            return Instant::NEVER;
        }
        let is_full = self.waiting.len() >= LARGEST_BATCH;
        match &self.backoff {
            Some(backoff) if !is_full => {
                self.waiting.iter().map(|queued| backoff.pause_end(queued)).min().unwrap_or(now)
            }
            _ => now,
        }
    }

    /// Brings an operation's deadline forward to `until`, if it still waits here.
    pub(super) fn shorten(&mut self, election: ElectionId, op: u64, until: Instant) {
        if let Some(queued) = self.waiting.iter_mut().find(|queued| queued.has_id(election, op)) {
            queued.until = queued.until.min(until);
        }
    }

    /// Removes the operations whose deadline has passed.
    pub(super) fn take_timed_out(&mut self, now: Instant) -> Vec<QueuedOperation> {
        self.waiting.extract_if(.., |queued| queued.until <= now).collect()
    }

    /// Removes the next batch. It is empty if none is due.
    pub(super) fn take_batch(&mut self, now: Instant) -> Vec<QueuedOperation> {
        if now < self.due_at(now) {
            return Vec::new();
        }
        if self.waiting.len() > LARGEST_BATCH {
            // Renewals go first, so that acquiring many shards does not cost this instance those that it holds.
            // Their key is `false`, which sorts before `true`.
            self.waiting.sort_by_key(|queued| {
                !matches!(queued.operation.script, LeaseScript::Renew { .. } | LeaseScript::Restore { .. })
            });
        }
        self.take_ready_operations()
    }

    /// Removes up to one batch of operations.
    ///
    /// A term's failure must be recorded before its release lets the next term begin, but the store keeps no order
    /// within a batch. So that release waits for a later batch.
    fn take_ready_operations(&mut self) -> Vec<QueuedOperation> {
        let mut records_in_batch = BTreeSet::new();
        let mut release_deadlines = BTreeMap::new();
        // `true` takes an operation. A failure is always queued before its release, so one pass is enough.
        let ready = self.waiting.extract_if(.., |queued| match queued.operation.script {
            LeaseScript::Job(JobScript::RecordFailure { .. } | JobScript::RecordRejection { .. }) => {
                records_in_batch.insert(queued.election);
                true
            }
            LeaseScript::Release { .. } if records_in_batch.contains(&queued.election) => {
                release_deadlines.insert(queued.election, queued.until);
                false
            }
            _ => true,
        });
        let mut batch = Vec::from_iter(ready.take(LARGEST_BATCH));

        extend_to_release_deadlines(&mut batch, &release_deadlines);
        batch
    }

    /// Notes that the store has executed at least one operation of a batch.
    pub(super) fn batch_succeeded(&mut self) {
        self.backoff = None;
    }

    /// Notes that every operation of a batch has failed, and sets the pause before the next batch. The pause grows with
    /// the outage, and `now.dice` gives it a random jitter.
    pub(super) fn batch_failed(&mut self, now: Moment) {
        if let Some(backoff) = &mut self.backoff {
            backoff.failed_at = now.at;
            backoff.pause = backoff.reconnects.pause(now.at, now.dice);
        } else {
            // The first failure may be just one broken connection, so the next batch goes out at once.
            let reconnects = Reconnects::after_loss(now.at);
            self.backoff = Some(BatchBackoff { reconnects, failed_at: now.at, pause: Duration::ZERO });
        }
    }

    /// Whether every operation of the latest batch has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.backoff.is_some()
    }

    /// Ends the present pause, because another connection has reached the store.
    pub(super) fn end_pause(&mut self) {
        if let Some(backoff) = &mut self.backoff {
            backoff.pause = Duration::ZERO;
        }
    }
}

impl BatchBackoff {
    /// When this operation may be sent. The pause is cut short so that the operation keeps most of its time.
    fn pause_end(&self, queued: &QueuedOperation) -> Instant {
        match queued.purpose {
            // A user waits for it, so it does not pause.
            Purpose::Question { .. } => self.failed_at,
            Purpose::Machine { .. } | Purpose::Record => {
                let time_to_deadline = queued.until.saturating_duration_since(self.failed_at);
                let longest_pause = time_to_deadline / PAUSE_DIVISOR;
                self.failed_at + self.pause.min(longest_pause)
            }
        }
    }
}

/// If an election's release waits behind this batch, lets that election's operations run until the release's deadline.
///
/// This matters for the record of a failed term, whose deadline is normally short so that it delays no renewal. Once
/// the release is queued, the election sends no more renewals.
fn extend_to_release_deadlines(
    batch: &mut [QueuedOperation],
    release_deadlines: &BTreeMap<ElectionId, Instant>,
) {
    for queued in batch {
        if let Some(until) = release_deadlines.get(&queued.election) {
            queued.until = queued.until.max(*until);
        }
    }
}
