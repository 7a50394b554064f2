//! The tasks that follow a running one, and its place in a batch.

use std::borrow::Borrow;
use std::time::Duration;

use serde::Serialize;

use crate::runner::client::context::Context;
use crate::runner::client::dispatch::{Dispatcher, SendOptions};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, BatchInfo, FollowUp, Task};

/// One script enqueues all of a task's follow-ups, and the server does nothing else meanwhile.
const MAX_FOLLOW_UPS: usize = 10_000;
const MAX_FOLLOW_UP_BYTES: usize = 16 << 20;
/// A coalescing follow-up may have to end another task, so it counts as this many.
const COALESCING_WORK: usize = 4;

/// # Follow-ups and batches
///
/// Use [`then`](Self::then) for a task that depends on this one's success. For one that must start while this one still runs,
/// dispatch it with [`client`](Self::client).
impl Context {
    /// Adds a [follow-up](crate::guide::workflows#follow-ups): a task that is enqueued once this one has
    /// succeeded, and only once, however often this one runs. The call does no I/O.
    /// A [failover](crate::guide::failover#what-the-queue-can-lose-or-repeat) can repeat a follow-up, usually with [the same id](crate::guide::dispatching#ids).
    ///
    /// The follow-up inherits this task's headers and joins its batch. It goes to [its own queue](Task::queue), or else
    /// to the runner's main queue. A unique one is dropped if another task holds its lock by then.
    ///
    /// A bare name stands for the task that this runner has added or declared, and otherwise has the default options.
    ///
    /// A unique task can follow itself. Adding 10,000 follow-ups can block Redis for a few tenths of a second.
    ///
    /// # Errors
    ///
    /// [`Payload`](ErrorKind::Payload) if the payload cannot be written as JSON, or if the run would have more than
    /// 10,000 follow-ups or 16 MiB of them; a [coalescing](Task::coalesce_by) one counts as four.
    /// [`Permanent`](ErrorKind::Permanent) for invalid task options.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn then<P, B>(&self, task: impl Into<Task<P>>, payload: &B) -> Result<(), Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        let task = AnyTask::from(task.into());
        let prepared = self.dispatcher(&task)?.preparer().prepare(payload)?;
        let bytes = prepared.message.len() + prepared.headers.as_deref().map_or(0, str::len);
        let work = if prepared.lanes.is_coalescing() { COALESCING_WORK } else { 1 };
        self.add_follow_up(work, bytes, FollowUp::Now(prepared))
    }

    /// Like [`then`](Self::then), with a delay that counts from this task's success, by the server's clock. Until it is
    /// due, the follow-up is a delayed task of this task's queue.
    ///
    /// List, cancel or purge it there. Its result goes to its own queue.
    ///
    /// # Errors
    ///
    /// Those of [`then`](Self::then); [`Permanent`](ErrorKind::Permanent) for a delay of more than 28 days in a batch, or
    /// 200 years outside one.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, Task, TestClient};
    ///
    /// let (ship, ask_for_review) = (Task::<u64>::new("ship"), Task::<u64>::new("ask for review"));
    /// let week = Duration::from_secs(7 * 86_400);
    /// let client = TestClient::new();
    /// ship.dispatch(&client, &17)?;
    /// client.run(&ship, |context: &Context, order| context.then_after(&ask_for_review, &order, week))?;
    /// client.assert_dispatched_after(&ask_for_review, &17, week);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn then_after<P, B>(
        &self,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<(), Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        let task = AnyTask::from(task.into());
        let draft = self.dispatcher(&task)?.delayed_follow_up(payload, delay, self.queue())?;
        self.add_follow_up(1, draft.after_time.len(), FollowUp::After(delay, draft))
    }

    fn dispatcher<'a>(&'a self, task: &'a AnyTask) -> Result<Dispatcher<'a>, Error> {
        let task = self.client().definition_of(task);
        let (headers, batch) = (self.headers().clone(), self.batch_id().map(str::to_owned));
        Dispatcher::new(self.client(), task, &SendOptions { headers, batch, ..SendOptions::default() })
    }

    fn add_follow_up(&self, work: usize, bytes: usize, follow_up: FollowUp) -> Result<(), Error> {
        let effects = &mut self.workflow().effects;
        let (work, bytes) = (effects.follow_up_work + work, effects.follow_up_bytes + bytes);
        if work > MAX_FOLLOW_UPS || bytes > MAX_FOLLOW_UP_BYTES {
            let what = format!(
                "task {:?} has more than {MAX_FOLLOW_UPS} follow-ups or {MAX_FOLLOW_UP_BYTES} bytes of them, where \
                 a coalescing one counts as {COALESCING_WORK}; let a follow-up add the rest, or dispatch a batch",
                self.task(),
            );
            return Err(Error::new(ErrorKind::Payload, what));
        }
        (effects.follow_up_work, effects.follow_up_bytes) = (work, bytes);
        effects.follow_ups.push(follow_up);
        Ok(())
    }

    /// The id of the [batch](crate::runner::Batch) of which this task is a member.
    ///
    /// # Examples
    ///
    /// See [`Batch`](crate::runner::Batch#examples).
    #[must_use]
    pub fn batch_id(&self) -> Option<&str> {
        self.entry.entry().tag().of_group(self.client().group()).batch
    }

    /// For the final task of a [batch](crate::runner::Batch), how its members have ended. `None` for other tasks.
    ///
    /// # Examples
    ///
    /// See [`Batch`](crate::runner::Batch#examples).
    #[must_use]
    pub fn finished_batch(&self) -> Option<BatchInfo> {
        self.entry.entry().finished_batch().or_else(|| self.workflow().test.as_ref()?.finished_batch.clone())
    }
}
