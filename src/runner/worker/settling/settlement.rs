//! The messages from the workers to the [settler](super), which writes them to the server.
//!
//! A task is *tracked* if its end takes more than an acknowledgement, and *given up* once it has failed for good. A *lock* is
//! that of a unique task.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::runner::model::{Counts, Effects, Ending, NextInstance, UniqueLock};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::PendingDeadLetter;

/// What the settler has to write about an entry. The instance holds the entry until that is done.
pub(crate) enum Settlement {
    /// The task has started, which counts against its rate.
    Charge(StartedTask),
    /// An untracked task has succeeded, or is another group's: acknowledges the entry and releases the lock.
    Acknowledge(Acknowledgement),
    /// A tracked task has ended: does the same in a script, which also writes what follows from it.
    End(Box<EndedTask>),
    /// The task has failed and is tried again later. Boxed, so that it makes no other settlement larger.
    Retry(Box<ScheduledRetry>),
    /// The task was given up: moves the entry to the dead letters and releases the lock.
    DeadLetter(Box<GivenUpTask>),
    /// The entry stays pending for another instance, and this delivery does not count.
    Reassign(Reassignment),
    /// The task has failed for good after the server had lost it: only releases the lock.
    Unlock(UniqueLock),
    /// Replies once all earlier settlements are done.
    Flush(Sender<()>),
}

/// A task with a fast rate limit, which has started without asking the server.
pub(crate) struct StartedTask(pub(crate) FetchedEntry);

/// An entry that needs only an acknowledgement: its task is not [tracked](EndedTask), or it is meant for another group.
pub(crate) struct Acknowledgement {
    pub(crate) entry: FetchedEntry,
    pub(crate) lock: Option<UniqueLock>,
}

/// A task that becomes a dead letter.
pub(crate) struct GivenUpTask {
    pub(crate) entry: FetchedEntry,
    pub(crate) letter: PendingDeadLetter,
    /// The server has refused a call that it shared with others.
    pub(crate) needs_own_call: bool,
}

/// A tracked task that has ended. A task is tracked if its end takes more than an acknowledgement: it has a result,
/// follow-ups, a batch, permits or a record, its queue keeps finished tasks, or it did not succeed.
pub(crate) struct EndedTask {
    pub(crate) entry: FetchedEntry,
    pub(crate) ending: Ending,
    pub(crate) effects: Effects,
    pub(crate) lock: Option<UniqueLock>,
}

/// A failed task that waits for its next attempt.
pub(crate) struct ScheduledRetry {
    pub(crate) entry: FetchedEntry,
    pub(crate) delay: Duration,
    pub(crate) counts: Counts,
    /// Its lock, and how long that has to last from now on.
    pub(crate) lock: Option<(UniqueLock, Duration)>,
    /// Its error, as listings show it.
    pub(crate) error: String,
    /// Replaces its message.
    pub(crate) message: Option<String>,
}

/// An entry that is handed back, and who may take it over.
pub(crate) struct Reassignment {
    pub(crate) entry: FetchedEntry,
    pub(crate) to: NextInstance,
}
