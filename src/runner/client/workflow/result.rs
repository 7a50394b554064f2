//! Tasks that return a value.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::runner::client::context::Context;
use crate::runner::client::dispatch::Dispatched;
use crate::runner::client::handle::Client;
use crate::runner::client::middleware::TaskResult;
use crate::runner::client::payload::to_limited_json;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Completion, Retry, Task, read_json};
use crate::runner::store::RecordName;

const MAX_RESULT_BYTES: usize = 1 << 20;

/// A [`Task`] that returns an `R`, from [`Task::returning`]. Register it with
/// [`Builder::task_with_result`](crate::runner::Builder::task_with_result), and dispatch it like any other.
///
/// [`Task::returning`] has an example, and the guide has [more on results](crate::guide::workflows#results).
///
/// Some cases need care:
///
/// - Requeuing a dead letter deletes its `Failed` result, so `wait` waits for the new run.
/// - A delayed task that is dropped as a duplicate is `Cancelled`.
/// - If middleware returns `Ok` without a value from the handler, the value is JSON `null`.
/// - A task from a producer without `returning`, such as one in another language, still gets a result. If it
///   expires or is cancelled before it runs, it gets one only if all the queue's runners register or `declare` it with its
///   result, and one of them has announced that. A runner does so in the background, just after its start.
pub struct TaskWithResult<P, R> {
    task: Task<P>,
    result: PhantomData<fn() -> R>,
}

/// # Results
impl<P> Task<P> {
    /// Makes this a task that returns an `R`. Its result is kept for this long after it has ended: from 1 s to a year.
    /// Set the other options first.
    ///
    /// A task whose value cannot be written as 1 MiB of JSON is given up without a retry.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Completion, Context, Task, TaskRunner};
    ///
    /// let minute = Duration::from_secs(60);
    /// let double = Task::<u32>::new("double").returning::<u32>(minute);
    /// let client = TaskRunner::builder("redis://unused", "sums")
    ///     .task_with_result(&double, |_: &Context, number| Ok::<_, String>(2 * number))
    ///     .for_test()?;
    ///
    /// let id = double.dispatch(&client, &21)?;
    /// client.run_all()?;
    /// assert_eq!(double.wait(&client, &id, minute)?, Some(Completion::Succeeded(42)));
    /// assert_eq!(client.result_json(&id)?, Some(Completion::Succeeded("42".to_owned())));
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "result")]
    #[must_use]
    pub fn returning<R>(self, kept_for: Duration) -> TaskWithResult<P, R> {
        TaskWithResult { task: self.keeping_result(kept_for), result: PhantomData }
    }
}

impl<P, R: DeserializeOwned> TaskWithResult<P, R> {
    /// Waits until the task with this id has ended, in [its queue](Task::queue) or else the client's. Returns `None` if
    /// there is no result by the timeout: the task has not ended, never existed or was lost in a failover, or its result
    /// has expired.
    ///
    /// For a task that was sent to another queue, use [`wait_for`](Self::wait_for).
    ///
    /// A timeout of zero only checks. The last check can take a [call limit](crate::runner::ClientBuilder::call_limit)
    /// beyond the timeout.
    ///
    /// The waiters of one client and queue share a thread and an extra connection. Redis notifies them, and they also
    /// poll every 5 s.
    ///
    /// # Errors
    ///
    /// - [`Payload`](ErrorKind::Payload) if the value is not an `R`.
    /// - [`Transient`](ErrorKind::Transient) and [`Unknown`](ErrorKind::Unknown) if the server does not answer at the
    ///   timeout. Shorter outages are waited out.
    /// - [`Permanent`](ErrorKind::Permanent) for a missing permission.
    pub fn wait(&self, client: &Client, id: &str, timeout: Duration) -> Result<Option<Completion<R>>, Error> {
        self.wait_in(
            &client.for_queue(self.task.as_ref().queue().unwrap_or(client.queue_name()))?,
            id,
            timeout,
        )
    }

    /// Like [`wait`](Self::wait), in the queue to which the task was sent.
    ///
    /// # Errors
    ///
    /// Those of [`wait`](Self::wait).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Completion, Context, Task, TestClient};
    ///
    /// let (client, minute) = (TestClient::new(), Duration::from_secs(60));
    /// let double = Task::<u32>::new("double").returning::<u32>(minute);
    /// let sent = double.prepare(&client).queue("urgent").send(&21)?;
    /// client.run_with_result(&double, |_: &Context, number| Ok::<_, String>(2 * number))?;
    /// assert_eq!(double.wait_for(&client, &sent, minute)?, Some(Completion::Succeeded(42)));
    /// # Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
    /// ```
    pub fn wait_for(
        &self,
        client: &Client,
        sent: &Dispatched,
        timeout: Duration,
    ) -> Result<Option<Completion<R>>, Error> {
        self.wait_in(&client.for_queue(sent.queue())?, sent.id(), timeout)
    }

    fn wait_in(&self, client: &Client, id: &str, timeout: Duration) -> Result<Option<Completion<R>>, Error> {
        let task = self.task.as_ref();
        let backend = client.backend();
        backend.expect_result(id, task.result_ms());

        let completion = backend.wait_until(RecordName::Result(id), timeout, || backend.result(id))?;
        match completion {
            Some(Completion::Succeeded(json)) => {
                let value = read_json(&json).map_err(|error| {
                    let what =
                        format!("could not read the result of task {:?} ({id}) as its type", task.name());
                    Error::with(ErrorKind::Payload, what, error)
                })?;
                Ok(Some(Completion::Succeeded(value)))
            }
            Some(Completion::Failed(error)) => Ok(Some(Completion::Failed(error))),
            Some(Completion::Cancelled) => Ok(Some(Completion::Cancelled)),
            None => Ok(None),
        }
    }
}

/// # Results
impl Client {
    /// Reads the result of a task in this client's queue, with its value as JSON. For a typed value, or to wait for
    /// it, use [`TaskWithResult::wait`].
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and [`Permanent`](ErrorKind::Permanent).
    ///
    /// # Examples
    ///
    /// See [`Task::returning`].
    pub fn result_json(&self, id: &str) -> Result<Option<Completion<String>>, Error> {
        self.backend().result(id)
    }
}

/// Turns a function that returns a value into an ordinary handler, which leaves the value in its context.
pub(crate) fn storing_result<P, R, E>(
    run: impl Fn(&Context, P) -> Result<R, E>,
) -> impl Fn(&Context, P) -> TaskResult
where
    R: Serialize,
    E: Into<Box<dyn StdError + Send + Sync>>,
{
    move |context, payload| {
        let value = run(context, payload).map_err(Into::into)?;
        // The value of an unfinished run must neither be kept, nor fail the task for good.
        context.check_finished()?;
        let json =
            to_limited_json("result", context.task(), &value, MAX_RESULT_BYTES).map_err(Retry::never)?;
        context.workflow().effects.detail = json;
        Ok(())
    }
}

impl<P, R> Deref for TaskWithResult<P, R> {
    type Target = Task<P>;

    fn deref(&self) -> &Task<P> {
        &self.task
    }
}

impl<P, R> Clone for TaskWithResult<P, R> {
    fn clone(&self) -> Self {
        Self { task: self.task.clone(), result: PhantomData }
    }
}

impl<P, R> fmt::Debug for TaskWithResult<P, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.task.fmt(f)
    }
}

impl<P, R> From<&Self> for TaskWithResult<P, R> {
    fn from(task: &Self) -> Self {
        task.clone()
    }
}

impl<P, R> From<TaskWithResult<P, R>> for Task<P> {
    fn from(task: TaskWithResult<P, R>) -> Self {
        task.task
    }
}

impl<P, R> From<&TaskWithResult<P, R>> for Task<P> {
    fn from(task: &TaskWithResult<P, R>) -> Self {
        task.task.clone()
    }
}

impl<P, R> From<TaskWithResult<P, R>> for AnyTask {
    fn from(task: TaskWithResult<P, R>) -> Self {
        task.task.into()
    }
}

impl<P, R> From<&TaskWithResult<P, R>> for AnyTask {
    fn from(task: &TaskWithResult<P, R>) -> Self {
        (&task.task).into()
    }
}
