//! Whether a service has come far enough with its start to be stopped.
//!
//! A service's *start* is the first function that the user gives to `service(start, stop)`.
//!
//! A slow start would not notice the end of its term, so its shard is not rebalanced. But a start can also be the whole job,
//! and return only when the term ends. It shows that by *following* the term: it waits on it, asks about it repeatedly, or
//! takes one guard after another. The threads that it gives the term to count as part of it, since it may be joining them.
//! Spawned jobs do not.
//!
//! That is a guess, so a rebalanced shard keeps its lease until the start has returned.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::Leadership;

/// One check may precede a slow step, but a second suggests a loop.
const CHECKS_OF_A_LOOP: u32 = 2;

thread_local! {
    /// The term whose service this thread is starting. The start may check that term through a handle without a counter,
    /// such as one from `Shards::held`. [`Leadership::checks_of_this_thread`] then finds the counter here.
    static STARTING: RefCell<Option<Leadership>> = const { RefCell::new(None) };
}

impl Leadership {
    /// Calls the user's function that starts this term's service, and counts how often it checks the term meanwhile.
    /// The count decides whether the service [can be stopped](Self::can_be_stopped) before that function returns.
    pub(crate) fn start_service<T>(&self, start: impl FnOnce(Self) -> T) -> T {
        let mut leadership = self.clone();
        leadership.start_checks = Some(Arc::default());
        // `start` may also check the term through another `Leadership`, which finds the counter in this thread-local.
        STARTING.set(Some(leadership.clone()));
        let started = start(leadership);
        // A service can always be stopped once its start has returned. Fill the counter to mark it as such, while
        // `add_checks` can still find the counter in `STARTING`.
        self.add_checks(CHECKS_OF_A_LOOP);
        STARTING.set(None);

        self.note_service_started();
        started
    }

    /// Notes that the service's start has returned. A shard that is being rebalanced postpones its grace period until
    /// then, so this wakes the driver if the term has already ended.
    fn note_service_started(&self) {
        let mut state = self.shared().lock();
        state.started_service = Some(self.token());
        let has_ended = state.term_with(self.token()).is_none();
        drop(state);
        if has_ended {
            self.shared().wake_driver_after_term(self.token());
        }
    }

    /// Whether the service would notice the end of this term: its start has returned, or follows the term.
    pub(crate) fn can_be_stopped(&self) -> bool {
        self.shared().lock().term_with(self.token()).is_some_and(|term| term.can_be_stopped)
    }

    /// A clone for a spawned job, whose checks of the term do not count as those of a service's start.
    pub(super) fn outside_start(&self) -> Self {
        let mut leadership = self.unowned();
        leadership.start_checks = None;
        leadership
    }

    /// Notes that the caller waits on this term. If the caller is a service's start, it will notice the term's end, like
    /// one that checks in a loop. Does nothing for other callers.
    pub(super) fn note_wait_by_service_start(&self) {
        self.add_checks(CHECKS_OF_A_LOOP);
    }

    /// Counts one check of this term, if the caller is a service's start. Does nothing for other callers.
    pub(super) fn note_check_by_service_start(&self) {
        self.add_checks(1);
    }

    /// Counts how often a service's start function has checked its term. After `CHECKS_OF_A_LOOP` checks, we assume
    /// that it checks in a loop and would notice the term's end, so the service can be stopped.
    ///
    /// The counter is in the handle that the function was given, and in a thread-local of the thread that runs it.
    /// Other callers have no counter, so this does nothing for them.
    fn add_checks(&self, count: u32) {
        let Some(checks) = self.start_checks.clone().or_else(|| self.checks_of_this_thread()) else { return };
        // `can_be_stopped` is set already, so further checks need not take the lock.
        if checks.load(Ordering::Relaxed) >= CHECKS_OF_A_LOOP {
            return;
        }

        let total = checks.fetch_add(count, Ordering::Relaxed) + count;
        if total >= CHECKS_OF_A_LOOP
            && let Some(term) = self.shared().lock().term_with(self.token())
        {
            term.can_be_stopped = true;
        }
    }

    /// The counter of checks, if the calling thread is starting this term's service. This lets a check count even if the
    /// start makes it through another handle than the one that it was given.
    fn checks_of_this_thread(&self) -> Option<Arc<AtomicU32>> {
        // `with` could panic if the destructor of another thread-local value is the caller.
        let Ok(Some(starting)) = STARTING.try_with(|term| term.borrow().clone()) else { return None };
        let is_this_term = Arc::ptr_eq(&starting.shared, &self.shared) && starting.token == self.token;
        if is_this_term { starting.start_checks.clone() } else { None }
    }
}
