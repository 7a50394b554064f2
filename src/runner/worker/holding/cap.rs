//! A queue's *cap*: the most workers that may run its tasks at once on this instance.
//!
//! The pool enforces the cap by counting workers. The fetchers count the entries that wait or run, and each asks for no
//! more than fits. Together they may get more, and the excess is handed back if it waits too long.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub(crate) struct WorkerCap {
    max: usize,
    /// How many workers run the queue's tasks.
    workers: AtomicUsize,
    /// How many of its entries wait in the pool or run.
    entries: AtomicUsize,
}

impl WorkerCap {
    pub(crate) fn new(max: u32) -> Arc<Self> {
        Arc::new(Self { max: max as usize, workers: AtomicUsize::new(0), entries: AtomicUsize::new(0) })
    }

    /// How many more entries could start at once.
    pub(crate) fn room(&self) -> u32 {
        self.max.saturating_sub(self.entries.load(Ordering::SeqCst)) as u32
    }

    /// Counts entries that were added to the pool.
    pub(super) fn add_entries(&self, count: usize) {
        self.entries.fetch_add(count, Ordering::SeqCst);
    }

    /// Stops counting entries that were finished, or taken out of the pool.
    pub(super) fn remove_entries(&self, count: usize) {
        self.entries.fetch_sub(count, Ordering::SeqCst);
    }

    /// Whether the queue has as many workers as it may have.
    pub(super) fn is_reached(&self) -> bool {
        self.workers.load(Ordering::SeqCst) >= self.max
    }

    /// Counts a worker. The caller has checked [`is_reached`](Self::is_reached) under the pool's lock, which it still holds.
    pub(super) fn add_worker(&self) {
        self.workers.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn remove_worker(&self) {
        self.workers.fetch_sub(1, Ordering::SeqCst);
    }
}
