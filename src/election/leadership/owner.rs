//! Fails a term whose job panics on a thread of the user's.
//!
//! We cannot catch that panic, but it drops the thread's `Leadership`. That counts only for the value that `on_promote` or
//! the channel of promotions has handed out, and for a clone that the callback makes of it. Any other may belong to the
//! handler of a request, whose panic says nothing about the job.

use std::thread;

use super::{IfEnded, Leadership, Ownership};
use crate::base::is_caught;
use crate::election::model::Error;

impl Clone for Ownership {
    fn clone(&self) -> Self {
        Self { given_by: self.given_by.filter(|giver| *giver == thread::current().id()) }
    }
}

impl Leadership {
    /// The value for `on_promote` or the channel of promotions.
    pub(crate) fn for_job(&self) -> Self {
        let mut leadership = self.clone();
        leadership.ownership.given_by = Some(thread::current().id());
        leadership
    }

    /// A clone that we keep ourselves.
    pub(super) fn unowned(&self) -> Self {
        let mut leadership = self.clone();
        leadership.ownership.given_by = None;
        leadership
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        // A panic that we catch is reported there, with its message.
        if self.ownership.given_by.is_some() && thread::panicking() && !is_caught() && self.is_valid() {
            self.fail_with(Error::thread_panicked(), IfEnded::Ignore);
        }
    }
}
