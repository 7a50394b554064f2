//! Follows the calls that wait in `interruptible`, so that a message about their job can say what holds it
//! up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use super::interrupt::{CallOwner, interruptible};
use super::panics::locked;

/// The calls of one term, or of one run of a task.
#[derive(Debug, Default)]
pub(crate) struct BlockingCalls(Mutex<Vec<Weak<CallProgress>>>);

/// How far a call has come. Of several calls, a message describes the one with the last of these stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallStage {
    /// It blocks, and has not been interrupted.
    Waiting,
    /// The first interrupt is running, or the call has returned and waits for a later one.
    InInterrupt,
    /// It still blocks after an interrupt.
    Interrupted,
}

#[derive(Debug, Default)]
struct CallProgress {
    is_in_call: AtomicBool,
    is_in_interrupt: AtomicBool,
    was_interrupted: AtomicBool,
}

impl BlockingCalls {
    /// Like [`interruptible`], and lists the call until that returns.
    pub(crate) fn run<Owner: CallOwner, T, E>(
        &self,
        owner: &Owner,
        call: impl FnOnce() -> Result<T, E>,
        mut interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Owner::Error> {
        let progress = self.add();
        let call = || {
            progress.is_in_call.store(true, Ordering::Relaxed);
            let _returns = OnDrop(|| progress.is_in_call.store(false, Ordering::Relaxed));
            call()
        };
        let interrupt = || {
            progress.is_in_interrupt.store(true, Ordering::Relaxed);
            let _returns = OnDrop(|| {
                progress.was_interrupted.store(true, Ordering::Relaxed);
                progress.is_in_interrupt.store(false, Ordering::Relaxed);
            });
            interrupt();
        };
        interruptible(owner, call, interrupt)
    }

    /// `None` if no thread waits in `interruptible`.
    pub(crate) fn stage(&self) -> Option<CallStage> {
        locked(&self.0).iter().filter_map(|call| call.upgrade()?.stage()).max()
    }

    fn add(&self) -> Arc<CallProgress> {
        let progress = Arc::default();
        let mut calls = locked(&self.0);
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(&progress));
        progress
    }
}

impl CallProgress {
    fn stage(&self) -> Option<CallStage> {
        let is_in_call = self.is_in_call.load(Ordering::Relaxed);
        if is_in_call && self.was_interrupted.load(Ordering::Relaxed) {
            Some(CallStage::Interrupted)
        } else if self.is_in_interrupt.load(Ordering::Relaxed) {
            Some(CallStage::InInterrupt)
        } else {
            is_in_call.then_some(CallStage::Waiting)
        }
    }
}

impl CallStage {
    /// What has happened and what to do, for the end of a message about a job that is late.
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Self::Waiting => "a call blocks, and the interrupt of interruptible() has not been called yet",
            Self::InInterrupt => {
                "the interrupt of interruptible() has not returned, so give its I/O a short timeout"
            }
            Self::Interrupted => {
                "the interrupt of interruptible() has run, and the call still blocks, \
                 so use an interrupt that wakes this kind of call, or give the call a timeout"
            }
        }
    }
}

/// Calls its closure when it is dropped, and so also after a panic.
struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
