//! The user's code for which a release waits.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// What holds a term's lease. If several do, the first of this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hold {
    /// A call of `on_promote` that has not returned.
    OnPromote,
    LeaderWork,
    /// A spawned job, or the user's own guard.
    Guard,
    /// Callbacks that have yet to return.
    Callbacks,
    /// An `on_demote` that has panicked, and so may not have stopped the job.
    PanickedCallback,
    /// A reader of the three channels that has taken the demotion, and has not dropped it.
    Reader,
    /// Such a reader, before it takes the demotion.
    UnreadDemotion,
}

impl Hold {
    /// Whether a job is known to run. A callback or a reader may only be passing the news on.
    pub(crate) fn is_job(self) -> bool {
        self <= Self::Guard
    }

    /// Whether this is only a reader. It may have kept its demotion for another purpose, so it never overruns.
    pub(crate) fn is_reader(self) -> bool {
        self >= Self::Reader
    }
}

/// Holds the lease for the reader that has taken a demotion from its channel. It is no part of the demotion's value, so a
/// clone holds nothing, and all are equal.
#[derive(Default)]
pub(crate) struct ReaderHold {
    pub(crate) _guard: Option<Arc<dyn Send + Sync + RefUnwindSafe>>,
}

impl Clone for ReaderHold {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for ReaderHold {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReaderHold {}
