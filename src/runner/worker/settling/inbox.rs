//! How the other threads reach a queue's *settler*, the thread `tr-settle`.
//!
//! A *settlement* is a write that they ask of it, such as an acknowledgement. To *charge* a task's start is to count it
//! against its rate limit. A stop sets `stopping` first, later *flushes* (waits for the settler), and then sets `exiting`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded, select};

use super::settlement::{Settlement, StartedTask};
use crate::base::{Instant, locked};
use crate::runner::error::Error;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::threads::StopSignal;

/// How long a worker waits before it offers a settlement again.
const SHORTEST_SETTLE_PAUSE: Duration = Duration::from_millis(4);
const LONGEST_SETTLE_PAUSE: Duration = Duration::from_millis(64);
/// How often a flush checks whether its deadline has moved.
const DEADLINE_CHECK: Duration = Duration::from_millis(100);

/// The channel to a queue's settler, and what the settler publishes about its progress.
pub(crate) struct SettlerInbox {
    sender: Sender<Settlement>,
    /// How many settlements were taken from the channel and are not done.
    received: AtomicUsize,
    /// The last call to charge started tasks has failed.
    is_charge_failing: AtomicBool,
    last_success: Mutex<Instant>,
    /// The last call has failed for a reason that does not pass by itself.
    is_refused: AtomicBool,
}

impl SettlerInbox {
    pub(crate) fn new(sender: Sender<Settlement>) -> Self {
        Self {
            sender,
            received: AtomicUsize::new(0),
            is_charge_failing: AtomicBool::new(false),
            last_success: Mutex::new(Instant::now()),
            is_refused: AtomicBool::new(false),
        }
    }

    /// Passes a settlement to the settler, and waits while the channel is full. That wait ends at `exiting`,
    /// and drops the settlement.
    ///
    /// If the settler has panicked, the entry stays pending, and another instance runs it again.
    pub(crate) fn send(&self, mut settlement: Settlement, stopping: &StopSignal, exiting: &StopSignal) {
        // Workers poll a full channel. A blocked send would wake a worker for each settlement that is taken, which takes
        // longer than a short task.
        let mut pause = SHORTEST_SETTLE_PAUSE;
        loop {
            let Err(error) = self.sender.try_send(settlement) else { return };
            let is_full = error.is_full();
            settlement = error.into_inner();
            if !is_full || stopping.wait(pause) {
                break;
            }
            pause = (2 * pause).min(LONGEST_SETTLE_PAUSE);
        }

        // Either a stop has begun or the settler is gone. During a stop the send blocks, so that the flush cannot overtake
        // it. Without a settler it fails, and `received` keeps the settlement in the count of unsettled ones.
        select! {
            send(self.sender, settlement) -> sent => if sent.is_err() {
                self.received.fetch_add(1, Ordering::Relaxed);
            },
            recv(exiting.receiver()) -> _ => {}
        }
    }

    /// Asks the settler to count a task's start against its rate limit, so that the worker need not wait for that call.
    ///
    /// Returns false if the settler could not do so soon, because its last such call has failed or its channel is full. The
    /// worker must then ask the server itself.
    pub(crate) fn try_charge_start(&self, task: &FetchedEntry) -> bool {
        if self.is_charge_failing.load(Ordering::Relaxed) {
            return false;
        }

        // The settler charges only tasks that are marked as uncharged, and may receive this one at once.
        task.set_uncharged(true);
        let is_sent = self.sender.try_send(Settlement::Charge(StartedTask(task.clone()))).is_ok();
        if !is_sent {
            task.set_uncharged(false);
        }
        is_sent
    }

    /// How many settlements are not done.
    pub(crate) fn unsettled(&self) -> usize {
        self.received.load(Ordering::Relaxed) + self.sender.len()
    }

    /// Waits until all settlements up to now are done, or until the deadline, which may move meanwhile. Returns whether
    /// they are.
    pub(crate) fn flush(&self, deadline: impl Fn() -> Instant) -> bool {
        let (done, is_done) = bounded(1);
        let left = || deadline().saturating_duration_since(Instant::now());

        let mut flush = Settlement::Flush(done);
        while let Err(error) = self.sender.send_timeout(flush, left().min(DEADLINE_CHECK)) {
            if error.is_disconnected() || left().is_zero() {
                return false;
            }
            flush = error.into_inner();
        }
        while let Err(error) = is_done.recv_timeout(left().min(DEADLINE_CHECK)) {
            if error.is_disconnected() || left().is_zero() {
                return false;
            }
        }
        true
    }

    /// When a call of the settler last succeeded, or else when the runner started.
    pub(crate) fn last_success(&self) -> Instant {
        *locked(&self.last_success)
    }

    /// Whether the last call has failed for a reason that does not pass by itself.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    pub(super) fn call_ended(&self, result: &Result<(), Error>) {
        self.is_refused.store(result.as_ref().is_err_and(|error| !error.may_pass()), Ordering::Relaxed);
        if result.is_ok() {
            *locked(&self.last_success) = Instant::now();
        }
    }

    /// Publishes how many settlements the settler has received and not done.
    pub(super) fn backlog_counted(&self, count: usize) {
        self.received.store(count, Ordering::Relaxed);
    }

    /// Notes how the settler's last call to charge starts went. After a failure, [`try_charge_start`](Self::try_charge_start)
    /// declines until a call succeeds.
    pub(super) fn charge_ended(&self, has_failed: bool) {
        self.is_charge_failing.store(has_failed, Ordering::Relaxed);
    }
}
