//! One rule for tasks and for the runs of `every`: a run that has been told to end is unfinished, whatever it returns.

use std::sync::atomic::{AtomicBool, Ordering};

/// Why such a run's `Ok` is no success.
pub(crate) const UNFINISHED: &str = "it returned Ok after it was asked to end, so its work may be unfinished";

/// Whether a check has told a run that it should end, or it has the channel that would. A run that never asked succeeds
/// with `Ok`.
#[derive(Debug, Default)]
pub(crate) struct MayKnowEnd(AtomicBool);

impl MayKnowEnd {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, may_know: bool) {
        self.0.store(may_know, Ordering::Relaxed);
    }
}
