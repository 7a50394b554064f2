//! What a worker asks the settling thread to do with an entry.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::runner::model::{Counts, Effects, Ending, NextInstance, UniqueLock};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::PendingDeadLetter;

/// What the server has to know about an entry of this instance. One that has ended is held until then.
pub(crate) enum Settlement {
    /// The task has started, which counts against its rate.
    Charge(StartedTask),
    /// The task has ended: acknowledges the entry and releases the lock.
    Acknowledge(Acknowledgement),
    /// The same for a tracked task, from whose end something follows.
    End(Box<EndedTask>),
    /// The task has failed and is tried again later. Boxed, so that it makes no other settlement larger.
    Retry(Box<ScheduledRetry>),
    /// The task was given up: moves the entry to the dead letters and releases the lock.
    DeadLetter(Box<GivenUpTask>),
    /// The entry stays pending for another instance, and this delivery does not count.
    Reassign(Reassignment),
    /// Replies once all earlier settlements are done.
    Flush(Sender<()>),
}

/// A task with a fast rate limit, which has started without asking the server.
pub(crate) struct StartedTask(pub(crate) FetchedEntry);

/// A plain task that has succeeded.
pub(crate) struct Acknowledgement {
    pub(crate) entry: FetchedEntry,
    pub(crate) lock: Option<UniqueLock>,
}

pub(crate) struct GivenUpTask {
    pub(crate) entry: FetchedEntry,
    pub(crate) letter: PendingDeadLetter,
}

/// A tracked task that has ended.
pub(crate) struct EndedTask {
    pub(crate) entry: FetchedEntry,
    pub(crate) ending: Ending,
    pub(crate) effects: Effects,
    pub(crate) lock: Option<UniqueLock>,
}

/// An [`EndedTask`] whose result and follow-ups take more memory than its entry frees. A full server has to refuse it, or it
/// could grow without bound.
pub(crate) struct GrowingTask(pub(crate) EndedTask);

impl EndedTask {
    pub(super) fn is_growing(&self, deletes_entry: bool) -> bool {
        /// So that a chain goes on although its steps differ a little.
        const SLACK: usize = 256;
        let (effects, entry) = (&self.effects, self.entry.entry());
        match deletes_entry {
            true => {
                effects.follow_up_count() + usize::from(effects.result_ms > 0) > 1
                    || effects.size() > entry.size() + SLACK
            }
            false => effects.follow_up_count() > 0 || effects.size() > SLACK,
        }
    }
}

/// A failed task that waits for its next attempt.
pub(crate) struct ScheduledRetry {
    pub(crate) entry: FetchedEntry,
    pub(crate) delay: Duration,
    pub(crate) counts: Counts,
    /// Its lock, and how long that has to last from now on.
    pub(crate) lock: Option<(UniqueLock, Duration)>,
    /// Why it has failed, for people.
    pub(crate) error: String,
}

/// Who takes over a pending entry.
pub(crate) struct Reassignment {
    pub(crate) entry: FetchedEntry,
    pub(crate) to: NextInstance,
}
