//! Where a client's tasks go: to Redis, or to the memory of a [`TestClient`](super::TestClient). A `Client` does not know which it has.

use std::sync::Arc;
use std::time::Duration;

use super::redis_queue::{AddedDrafts, DelayedDispatch, RedisQueue};
use super::test_queue::TestQueue;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, BatchInfo, Cancellation, Completion, DeclaredSchedule, DelayedDraft, Locations, PreparedTask,
    ScheduleInfo, Sought, UniqueLock,
};
use crate::runner::settings::Queue;
use crate::runner::store::{BatchChange, QueueStore, RecordName, Session};

/// Keeps the tasks of one queue.
pub(super) struct Backend(Storage);

/// Private, so that no caller can branch on it.
enum Storage {
    Redis(RedisQueue),
    /// One `TestQueue` has the tasks of all queues, and `name` selects this one.
    Test {
        queue: Arc<TestQueue>,
        name: String,
    },
}

impl Backend {
    pub(super) fn redis(redis: RedisQueue) -> Self {
        Self(Storage::Redis(redis))
    }

    pub(super) fn test(queue: Arc<TestQueue>, name: String) -> Self {
        Self(Storage::Test { queue, name })
    }

    /// The backend of another queue of the group. Fails if that queue's options are invalid.
    pub(super) fn sibling(&self, other: &Queue, group: &str) -> Result<Self, Error> {
        match &self.0 {
            Storage::Redis(redis) => Ok(Self::redis(redis.sibling(other)?)),
            Storage::Test { queue, .. } => {
                other.check(group)?;
                Ok(Self::test(Arc::clone(queue), other.name_in(group)))
            }
        }
    }

    /// The key of the queue's stream. A test queue has no keys, and uses its name.
    pub(super) fn stream(&self) -> &str {
        match &self.0 {
            Storage::Redis(redis) => redis.stream(),
            Storage::Test { name, .. } => name,
        }
    }

    /// Resolves the name of a task that was not declared. Only a test client accepts one, with the default options.
    pub(super) fn undeclared_task(&self, name: &str) -> Result<AnyTask, Error> {
        match &self.0 {
            Storage::Redis(_) => {
                let what = format!(
                    "task {name:?} is not declared here; declare it with task() or a runner's declare(), or correct its name"
                );
                Err(Error::new(ErrorKind::UnknownTask, what))
            }
            Storage::Test { .. } => Ok(name.into()),
        }
    }

    /// Adds tasks, and returns for each its id or why it was not added.
    ///
    /// Fails as a whole only if the client has been stopped, and then takes nothing from `tasks`.
    pub(super) fn add(
        &self,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Result<Vec<Result<String, Error>>, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.add(task, tasks),
            Storage::Test { queue, .. } => Ok(queue.add_all(task, tasks)),
        }
    }

    /// Like [`add`](Self::add), for delayed tasks.
    ///
    /// `draft` prepares one payload. Its second argument says whether to store the name of the task's unique lock.
    pub(super) fn add_delayed<P>(
        &self,
        dispatch: &DelayedDispatch<'_>,
        payloads: impl Iterator<Item = P>,
        draft: impl Fn(P, bool) -> Result<DelayedDraft, Error>,
    ) -> Result<AddedDrafts, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.add_delayed(dispatch, payloads, draft),
            Storage::Test { queue, .. } => {
                let stores_lock = dispatch.is_member;
                let drafts = payloads.map(|payload| draft(payload, stores_lock));
                Ok(queue.add_all_delayed(dispatch.due, drafts))
            }
        }
    }

    /// For each id, the queues that have it: this one, and with `others` also those and all that the group knows of.
    pub(super) fn locate(
        &self,
        others: Option<&[Queue]>,
        ids: &[&str],
        sought: Sought,
    ) -> Result<Vec<Locations>, Error> {
        match &self.0 {
            Storage::Redis(redis) => {
                redis.with_session(|session| session.inspection().locate(others, ids, sought))
            }
            Storage::Test { queue, .. } => Ok(ids.iter().map(|id| queue.locate(id)).collect()),
        }
    }

    pub(super) fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.cancel(id),
            Storage::Test { queue, name } => Ok(queue.cancel(name, id)),
        }
    }

    /// Cancels the task of this entry if it is still delayed, and returns whether it was.
    pub(super) fn cancel_entry(&self, entry: &str) -> Result<bool, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.cancel_entry(entry),
            Storage::Test { queue, .. } => Ok(queue.cancel_entry(entry)),
        }
    }

    /// Notes that a caller is about to wait for this task's result, which is kept for `result_ms`.
    pub(super) fn expect_result(&self, id: &str, result_ms: u64) {
        match &self.0 {
            // The queue's runners have registered which tasks have results.
            Storage::Redis(_) => {}
            Storage::Test { queue, .. } => queue.expect_result(id, result_ms),
        }
    }

    /// Reads a task's result, with its value as JSON.
    pub(super) fn result(&self, id: &str) -> Result<Option<Completion<String>>, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.result(id),
            Storage::Test { queue, name } => Ok(queue.result(name, id)),
        }
    }

    pub(super) fn batch_info(&self, id: &str) -> Result<Option<BatchInfo>, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.batch_info(id),
            Storage::Test { queue, .. } => Ok(queue.batch_info(id)),
        }
    }

    /// Returns whether the batch was unfinished, or `None` if there is no such batch.
    pub(super) fn change_batch(&self, id: &str, change: BatchChange) -> Result<Option<bool>, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.change_batch(id, &change),
            Storage::Test { queue, .. } => Ok(queue.change_batch(id, change)),
        }
    }

    /// Lets these members of a sealed batch replace the older tasks of their keys.
    pub(super) fn coalesce_members(&self, batch: &str, ids: &[String]) -> Result<(), Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.coalesce_members(batch, ids),
            // Sealing the batch has already done that.
            Storage::Test { .. } => Ok(()),
        }
    }

    /// Releases the unique locks of an abandoned batch's members.
    pub(super) fn release_locks(&self, locks: &[UniqueLock]) -> Result<(), Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.release_locks(locks),
            // Abandoning the batch has already done that.
            Storage::Test { .. } => Ok(()),
        }
    }

    pub(super) fn set_schedule(&self, schedule: &DeclaredSchedule) -> Result<(), Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.set_schedule(schedule),
            Storage::Test { queue, name } => {
                queue.set_schedule(name, schedule.clone());
                Ok(())
            }
        }
    }

    pub(super) fn remove_schedule(&self, name: &str) -> Result<bool, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.remove_schedule(name),
            Storage::Test { queue, .. } => Ok(queue.remove_schedule(name)),
        }
    }

    pub(super) fn schedule(&self, name: &str) -> Result<Option<ScheduleInfo>, Error> {
        match &self.0 {
            Storage::Redis(redis) => {
                let found = redis.with_session(|session| session.schedules().find_in_group(name))?;
                Ok(found.map(|(_queue, schedule)| schedule.into()))
            }
            Storage::Test { queue, .. } => Ok(queue.schedule(name)),
        }
    }

    pub(super) fn schedules_after(&self, after: &str, limit: usize) -> Result<Vec<ScheduleInfo>, Error> {
        match &self.0 {
            Storage::Redis(redis) => {
                let found = redis.with_session(|session| session.schedules().list(after, limit))?;
                Ok(found.into_iter().map(ScheduleInfo::from).collect())
            }
            Storage::Test { queue, name } => Ok(queue.schedules_after(name, after, limit)),
        }
    }

    /// Calls `read` whenever this record may be ready, until it returns a value or the time is up.
    pub(super) fn wait_until<T>(
        &self,
        record: RecordName<'_>,
        timeout: Duration,
        read: impl Fn() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        match &self.0 {
            Storage::Redis(redis) => redis.wait_until(record, timeout, read),
            Storage::Test { .. } => TestQueue::wait_until(timeout, read),
        }
    }

    /// The store, for the operations that need a server. Fails if there is none, or if the client has been stopped.
    pub(super) fn store(&self) -> Result<&QueueStore, Error> {
        self.server()?.store()
    }

    /// Calls `body` with a session of the [store](Self::store).
    pub(super) fn with_session<T>(
        &self,
        body: impl FnOnce(&mut Session<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.server()?.with_session(body)
    }

    pub(super) fn server(&self) -> Result<&RedisQueue, Error> {
        match &self.0 {
            Storage::Redis(redis) => Ok(redis),
            Storage::Test { .. } => Err(Error::options(
                "a test client only dispatches and cancels tasks; for anything else, connect the test to a real Redis",
            )),
        }
    }
}
