//! What a dispatch returns.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(doc)]
use crate::runner::Client;
use crate::runner::model::DelayedDraft;

/// A task that was dispatched. Its queue and its id together identify it for life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dispatched {
    queue: Arc<str>,
    id: String,
    delayed: Option<DelayedTask>,
}

impl Dispatched {
    /// Its [id](crate::guide::dispatching#ids).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The name of its queue, for [`Client::for_queue`].
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.queue
    }

    /// Its due time and entry, if it was delayed.
    #[must_use]
    pub fn delayed(&self) -> Option<&DelayedTask> {
        self.delayed.as_ref()
    }

    pub(super) fn now(queue: &Arc<str>, id: String) -> Self {
        Self { queue: Arc::clone(queue), id, delayed: None }
    }

    /// A repeat can have the id of a task that was not delayed.
    pub(super) fn later(queue: &Arc<str>, id: String, draft: &DelayedDraft) -> Self {
        let delayed = draft.entry(&id).map(|(micros, entry)| {
            let due = UNIX_EPOCH + Duration::from_micros(micros);
            DelayedTask { queue: Arc::clone(queue), id: id.clone(), due, entry }
        });
        Self { delayed, ..Self::now(queue, id) }
    }

    pub(super) fn into_delayed(self) -> DelayedTask {
        self.delayed.expect("without an idempotency key, a delayed dispatch adds a delayed task")
    }
}

/// A delayed task that was dispatched.
#[derive(Clone, PartialEq, Eq)]
pub struct DelayedTask {
    queue: Arc<str>,
    id: String,
    due: SystemTime,
    entry: String,
}

impl DelayedTask {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// When it is due, by the server's clock, to the microsecond.
    #[must_use]
    pub fn due(&self) -> SystemTime {
        self.due
    }

    /// Its whole entry, as JSON. A program can store it and cancel the task later with [`Client::cancel_entry`].
    #[must_use]
    pub fn entry(&self) -> &str {
        &self.entry
    }

    /// The name of its queue, for [`Client::for_queue`].
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.queue
    }
}

impl fmt::Debug for DelayedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rest of the entry is the user's payload.
        f.debug_struct("DelayedTask").field("id", &self.id).field("due", &self.due).finish_non_exhaustive()
    }
}
