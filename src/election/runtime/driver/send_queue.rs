//! The operations that wait for the I/O thread, and which of them form its next batch. No I/O, and no clock.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crossbeam_channel::Sender;

use super::reconnects::Reconnects;
use crate::base::Instant;
use crate::election::model::{Action, Error, Inspection, LeaseOperation};
use crate::election::rules::machine::Moment;
use crate::election::runtime::commands::ElectionId;

/// The most operations in one pipeline. Each may carry its script, so this bounds the memory of a request.
const LARGEST_BATCH: usize = 512;

/// A pause takes at most a fifth of an operation's time. That delays no renewal, because a leader retries one after a quarter
/// of its time limit, which is a fifth of the two together.
const PAUSE_PART: u32 = 5;

/// An operation for the store, and who wants its result.
pub(super) struct QueuedOperation {
    pub(super) election: ElectionId,
    pub(super) purpose: Purpose,
    pub(super) operation: LeaseOperation,
    pub(super) until: Instant,
}

pub(super) enum Purpose {
    /// The election's rules.
    Machine { op: u64 },
    /// Nobody: it records a failed term.
    Record,
    /// A user who asked who leads.
    Look { done: Sender<Result<Inspection, Error>> },
}

#[derive(Default)]
pub(super) struct SendQueue {
    pub(super) waiting: Vec<QueuedOperation>,
    outage: Option<Outage>,
}

/// Every operation of the latest batches has failed.
///
/// Each batch may then open a connection. An election backs off by itself, but a thousand shards together would still
/// connect without a break. So batches pause, too.
struct Outage {
    reconnects: Reconnects,
    failed_at: Instant,
    pause: Duration,
}

impl SendQueue {
    /// When the next batch is due, if the I/O thread is free. Never while nothing waits.
    pub(super) fn due_at(&self, now: Instant) -> Instant {
        match &self.outage {
            _ if self.waiting.is_empty() => Instant::NEVER,
            Some(outage) if self.waiting.len() < LARGEST_BATCH => {
                self.waiting.iter().map(|queued| outage.pause_end(queued)).min().unwrap_or(now)
            }
            _ => now,
        }
    }

    /// Removes the operations whose time is over.
    pub(super) fn take_late(&mut self, now: Instant) -> Vec<QueuedOperation> {
        self.waiting.extract_if(.., |queued| queued.until <= now).collect()
    }

    /// Removes the next batch. It is empty if none is due.
    pub(super) fn take_batch(&mut self, now: Instant) -> Vec<QueuedOperation> {
        if now < self.due_at(now) {
            return Vec::new();
        }
        if self.waiting.len() > LARGEST_BATCH {
            // Taking over many shards must not cost this instance those that it holds.
            self.waiting.sort_by_key(|queued| !matches!(queued.operation.action, Action::Renew { .. }));
        }

        // A failure must be recorded before its release, or the next term could begin first. A store keeps no order within
        // a batch, so that release waits for the following one.
        let mut recording = BTreeSet::new();
        let mut held_back = BTreeMap::new();
        let is_ready = |queued: &mut QueuedOperation| match queued.operation.action {
            Action::RecordFailure { .. } => {
                recording.insert(queued.election);
                true
            }
            Action::Release { .. } if recording.contains(&queued.election) => {
                held_back.insert(queued.election, queued.until);
                false
            }
            _ => true,
        };
        let mut batch = Vec::from_iter(self.waiting.extract_if(.., is_ready).take(LARGEST_BATCH));

        // A record has little time, in case a renewal needs the connection. None follows a release.
        for queued in &mut batch {
            if let Some(until) = held_back.get(&queued.election) {
                queued.until = queued.until.max(*until);
            }
        }
        batch
    }

    /// Notes that the store has executed at least one operation of a batch.
    pub(super) fn batch_succeeded(&mut self) {
        self.outage = None;
    }

    /// Notes that every operation of a batch has failed.
    pub(super) fn batch_failed(&mut self, now: Moment) {
        self.outage = Some(match &self.outage {
            // One broken connection is no reason to wait.
            None => Outage {
                reconnects: Reconnects::after_loss(now.at),
                failed_at: now.at,
                pause: Duration::ZERO,
            },
            Some(outage) => {
                let pause = outage.reconnects.pause(now.at, now.dice);
                Outage { reconnects: outage.reconnects, failed_at: now.at, pause }
            }
        });
    }

    /// Whether every operation of the latest batch has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.outage.is_some()
    }

    /// Ends the present pause, because another connection has reached the store.
    pub(super) fn end_pause(&mut self) {
        if let Some(outage) = &mut self.outage {
            outage.pause = Duration::ZERO;
        }
    }
}

impl Outage {
    fn pause_end(&self, queued: &QueuedOperation) -> Instant {
        match queued.purpose {
            // A user waits for it.
            Purpose::Look { .. } => self.failed_at,
            Purpose::Machine { .. } | Purpose::Record => {
                let available = queued.until.saturating_duration_since(self.failed_at);
                self.failed_at + self.pause.min(available / PAUSE_PART)
            }
        }
    }
}
