//! Looking for tasks that other instances have refused, because they could not read the payload.
//!
//! Such a task waits among the retries, and is offered to whichever instance fetches next. That can be the wrong one every
//! time, so an idle instance that can read the task takes it from there.

use std::collections::VecDeque;
use std::time::Duration;

use crate::redis::CallError;
use crate::runner::error::ErrorKind;
use crate::runner::model::{Entry, TaskMessage};
use crate::runner::store::{BoundedConnection, MAX_IDS, RefusedCursor, StoredRetry};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The interval after a search that has found something. It is shorter than the first interval between two offers.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(20);

/// One queue's search.
pub(super) struct RefusedSearch {
    cursor: RefusedCursor,
    /// The tasks that this instance can read, and has not taken yet.
    found: VecDeque<StoredRetry>,
    interval: Duration,
}

impl RefusedSearch {
    pub(super) fn new() -> Self {
        Self { cursor: RefusedCursor::default(), found: VecDeque::new(), interval: Duration::MAX }
    }

    /// Returns up to `room` refused tasks that this instance can read, and adjusts the interval until the next search.
    ///
    /// It asks the server only once the tasks from the last reply are used up.
    pub(super) fn find(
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
        // A worker may have seen a task that is likely to be refused again soon.
        let is_expected = queue.intake.take_expected_refusals();
        self.interval =
            if count > 0 || is_expected { SHORTEST_INTERVAL } else { self.interval.saturating_mul(2) };
        Ok(self.found.drain(..count).collect())
    }

    /// The time until the next search. It doubles while there is nothing to take, and stops mattering once it exceeds
    /// the reclaimer's regular interval.
    pub(super) fn interval(&self) -> Duration {
        self.interval
    }
}

/// Whether a worker of this instance would accept the task's payload.
fn can_read(instance: &Instance, entry: &Entry) -> bool {
    let Some(Ok(message)) = entry.message().map(TaskMessage::parse) else { return false };
    let Some(handler) = instance.handlers.get(&*message.task_name) else { return false };

    // The keys of the task's limits are computed from the payload, so that step can refuse the payload too.
    let lanes = handler.task.limits().lanes(handler.task.name(), message.payload);
    !lanes.is_err_and(|error| error.kind() == ErrorKind::Payload) && handler.can_deserialize(message.payload)
}
