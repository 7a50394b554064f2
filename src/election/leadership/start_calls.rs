//! Counts what the threads of a service's start do with its term.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

use crate::base::locked;

/// Shared by all clones of the `Leadership` that a start is given.
#[derive(Default)]
pub(super) struct StartCalls {
    /// Nothing is counted once this is set.
    follows_term: AtomicBool,
    by_thread: Mutex<HashMap<ThreadId, ThreadCalls>>,
}

#[derive(Default)]
pub(super) struct ThreadCalls {
    pub(super) checks: u32,
    pub(super) dropped_guards: u32,
}

impl StartCalls {
    /// `count` adds a call of this thread, and says whether the thread follows the term. Returns whether it is the first to.
    pub(super) fn add(&self, count: impl FnOnce(&mut ThreadCalls) -> bool) -> bool {
        if self.follows_term.load(Ordering::Relaxed) {
            return false;
        }
        let follows_term = count(locked(&self.by_thread).entry(thread::current().id()).or_default());
        follows_term && !self.follows_term.swap(true, Ordering::Relaxed)
    }
}
