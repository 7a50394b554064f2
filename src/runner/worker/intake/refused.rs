//! Looking for tasks that other instances have refused, because they could not read the payload.
//!
//! Such a task waits among the retries, and is offered to whichever instance fetches next. That can be the wrong one every
//! time, so an idle instance that can read the task takes it from there.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::redis::CallError;
use crate::runner::error::ErrorKind;
use crate::runner::model::{Entry, TaskMessage};
use crate::runner::store::{BoundedConnection, MAX_IDS, RefusedCursor, StoredRetry, Topic};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The pause after a search that has found something. It is shorter than the first pause between two offers.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);

/// One queue's search.
pub(crate) struct RefusedSearch {
    cursor: RefusedCursor,
    /// The tasks that this instance can read, and has not taken yet.
    found: VecDeque<StoredRetry>,
    pause: Duration,
}

impl RefusedSearch {
    pub(crate) fn new() -> Self {
        Self { cursor: RefusedCursor::default(), found: VecDeque::new(), pause: Duration::MAX }
    }

    /// Returns up to `room` tasks that this instance can read.
    pub(crate) fn find(
        &mut self,
        instance: &Instance,
        queue: &QueueState,
        connection: &mut BoundedConnection,
        room: u32,
    ) -> Result<Vec<StoredRetry>, CallError> {
        if room > 0 && self.found.is_empty() {
            let mut session = queue.store.session(connection);
            self.found
                .extend(session.retries().find_refused(&mut self.cursor, |entry| can_read(instance, entry))?);
        }

        let count = self.found.len().min(room as usize).min(MAX_IDS);
        let is_expected = queue.expects_refusals.swap(false, Ordering::Relaxed);
        self.pause = if count > 0 || is_expected { SHORTEST_PAUSE } else { self.pause.saturating_mul(2) };
        Ok(self.found.drain(..count).collect())
    }

    /// When to search again. It doubles while there is nothing to take, until the regular looks come first.
    pub(crate) fn pause(&self) -> Duration {
        self.pause
    }
}

/// Makes the search quick again. A task that a limit admits can go to the other instance, and come back within 100 ms.
pub(crate) fn expect_refusals(queue: &QueueState) {
    queue.expects_refusals.store(true, Ordering::Relaxed);
    queue.wakeups.wake(Topic::EntriesReturned);
}

/// Whether a worker of this instance would accept the task's payload.
fn can_read(instance: &Instance, entry: &Entry) -> bool {
    let Some(Ok(message)) = entry.message().map(TaskMessage::parse) else { return false };
    let Some(handler) = instance.handlers.get(&*message.task_name) else { return false };

    let lanes = handler.task.limits().lanes(handler.task.name(), message.payload);
    !lanes.is_err_and(|error| error.kind() == ErrorKind::Payload) && handler.can_deserialize(message.payload)
}
