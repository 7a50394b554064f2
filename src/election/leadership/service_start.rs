//! Whether a service has come far enough with its start to be stopped.
//!
//! A slow start would not notice the end of its term, so its shard is not rebalanced. But a start can also be the whole job,
//! and return only when the term ends. It shows that by *following* the term: it waits on it, or asks about it repeatedly.
//! The threads that it gives the term to count as part of it, since it may be joining them.
//!
//! That is a guess, so a rebalanced shard keeps its lease until the start has returned.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::Leadership;

/// One check may precede a slow step, but a second suggests a loop.
const CHECKS_OF_A_LOOP: u32 = 2;

thread_local! {
    /// The term whose start this thread is in. The start may also get that term elsewhere, such as from `Shards::held`.
    static STARTING: RefCell<Option<Leadership>> = const { RefCell::new(None) };
}

impl Leadership {
    /// Calls the start of this term's service.
    pub(crate) fn start_service<T>(&self, start: impl FnOnce(Self) -> T) -> T {
        let leadership = Self { start_checks: Some(Arc::default()), ..self.clone() };
        STARTING.set(Some(leadership.clone()));
        let started = start(leadership);
        self.note_waiting();
        STARTING.set(None);

        let mut state = self.shared().lock();
        state.started_service = Some(self.token());
        let has_ended = state.term_with(self.token()).is_none();
        drop(state);
        if has_ended {
            // Wakes the driver, since the grace period may begin only now.
            (self.shared().step_down)(self.token());
        }
        started
    }

    /// Whether the service would notice the end of this term: its start has returned, or follows the term.
    pub(crate) fn can_be_stopped(&self) -> bool {
        self.shared().lock().term_with(self.token()).is_some_and(|term| term.can_be_stopped)
    }

    /// The same term for a spawned job. A start cannot join such a job, so the job says nothing about the start.
    pub(super) fn outside_start(&self) -> Self {
        Self { start_checks: None, ..self.clone() }
    }

    /// Notes that the calling thread waits on this term.
    pub(super) fn note_waiting(&self) {
        self.add_checks(CHECKS_OF_A_LOOP);
    }

    pub(super) fn note_check(&self) {
        self.add_checks(1);
    }

    fn add_checks(&self, count: u32) {
        if let Some(checks) = self.start_checks.clone().or_else(|| self.start_on_this_thread())
            && checks.load(Ordering::Relaxed) < CHECKS_OF_A_LOOP
            && checks.fetch_add(count, Ordering::Relaxed) + count >= CHECKS_OF_A_LOOP
            && let Some(term) = self.shared().lock().term_with(self.token())
        {
            term.can_be_stopped = true;
        }
    }

    fn start_on_this_thread(&self) -> Option<Arc<AtomicU32>> {
        let is_this_term = |term: &&Self| Arc::ptr_eq(&term.shared, &self.shared) && term.token == self.token;
        // The destructor of another thread-local value may be the caller.
        STARTING.try_with(|term| term.borrow().as_ref().filter(is_this_term)?.start_checks.clone()).ok()?
    }
}
