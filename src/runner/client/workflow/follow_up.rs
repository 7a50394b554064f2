//! The tasks that follow a running one, and its place in a batch.

use std::borrow::Borrow;

use serde::Serialize;

use crate::runner::client::context::Context;
use crate::runner::client::dispatch::{Dispatcher, SendOptions};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, BatchInfo, Task};

/// One script enqueues all of a task's follow-ups, and the server does nothing else meanwhile.
const MAX_FOLLOW_UPS: usize = 10_000;
const MAX_FOLLOW_UP_BYTES: usize = 16 << 20;

impl Context {
    /// Adds a [follow-up](crate::guide::workflows#follow-ups): a task that is enqueued once this one has succeeded, and
    /// only once, however often this one runs. It does no I/O.
    ///
    /// The follow-up inherits this task's headers and joins its batch. It goes to [its own queue](Task::queue), or else
    /// to the runner's main queue. A unique one is dropped if another task holds its lock by then.
    ///
    /// # Errors
    ///
    /// [`Payload`](ErrorKind::Payload) if the payload cannot be written as JSON, or if the run would have more than
    /// 10,000 follow-ups or 16 MiB of them. [`Permanent`](ErrorKind::Permanent) for invalid task options.
    pub fn then<P, B>(&self, task: impl Into<Task<P>>, payload: &B) -> Result<(), Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        let (task, batch) = (AnyTask::from(task.into()), self.batch_id().map(str::to_owned));
        let options = SendOptions { headers: self.headers().clone(), batch, ..SendOptions::default() };
        let prepared = Dispatcher::new(self.client(), &task, &options)?.preparer().prepare(payload)?;
        let effects = &mut self.workflow().effects;
        let bytes = effects.follow_up_bytes
            + prepared.message.len()
            + prepared.headers.as_deref().map_or(0, str::len);
        if effects.follow_ups.len() >= MAX_FOLLOW_UPS || bytes > MAX_FOLLOW_UP_BYTES {
            let what = format!(
                "task {:?} has more than {MAX_FOLLOW_UPS} follow-ups or {MAX_FOLLOW_UP_BYTES} bytes of them; let a \
                 follow-up add the rest, or dispatch a batch",
                self.task(),
            );
            return Err(Error::new(ErrorKind::Payload, what));
        }
        effects.follow_up_bytes = bytes;
        effects.follow_ups.push(prepared);
        Ok(())
    }

    /// The id of the [batch](crate::runner::Batch) of which this task is a member.
    #[must_use]
    pub fn batch_id(&self) -> Option<&str> {
        self.entry.entry().tag().of_group(self.client().group_name()).batch
    }

    /// For the final task of a [batch](crate::runner::Batch), how its members have ended. `None` for other tasks.
    #[must_use]
    pub fn finished_batch(&self) -> Option<BatchInfo> {
        self.entry.entry().finished_batch().or_else(|| self.workflow().test.as_ref()?.finished_batch.clone())
    }
}
