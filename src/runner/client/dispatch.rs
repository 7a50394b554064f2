//! Dispatching tasks: now, later or in bulk. These are the public methods; all of them lead to the module [`send`].
//!
//! Once a task is in its stream, the folder `worker` takes over.

mod builder;
mod receipt;
mod send;
mod text;

use std::borrow::Borrow;
use std::time::{Duration, SystemTime};

use serde::Serialize;

pub use self::builder::Dispatch;
pub use self::receipt::{DelayedTask, Dispatched};
pub(super) use self::send::{Dispatcher, SendOptions};
use self::send::{due_at, fail_all};
pub(super) use self::text::StoredDispatch;
use super::handle::Client;
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{AnyTask, Task};
use crate::runner::store::DueTime;

/// # Dispatching by name
impl Client {
    /// Adds a task to [its queue](Task::queue) by name, and returns its id. If you have the [`Task`], prefer [`Task::dispatch`],
    /// which checks the payload's type at compile time.
    ///
    /// The task must be [declared](super::ClientBuilder::task). For more options, see [`prepare`](Self::prepare).
    ///
    /// # Errors
    ///
    /// - [`UnknownTask`](ErrorKind::UnknownTask) if the task was not declared.
    /// - [`Payload`](ErrorKind::Payload) if the payload cannot be written as JSON, or is too long or too deep.
    /// - [`Duplicate`](ErrorKind::Duplicate) for a unique task, if another one with its key has not ended.
    /// - [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent): the task was not dispatched.
    /// - [`Unknown`](ErrorKind::Unknown): it may have been dispatched, or may still be.
    ///
    /// On a cluster, the lock of a unique task can outlive an error if its node does not answer. The task is then a
    /// `Duplicate` until the lock expires.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").task("mail").connect()?;
    /// let id = client.dispatch("mail", "ada@example.com")?;
    /// println!("dispatched as {id}");
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "enqueue", alias = "push", alias = "submit")]
    pub fn dispatch(&self, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        self.dispatch_one(&self.task(task)?, payload)
    }

    /// Adds a task that goes to the queue after this delay, by the server's clock. At most 200 years.
    ///
    /// The group's leader moves it, never early, and usually less than a millisecond late. A unique task takes its lock at
    /// that time. If another one holds the lock, the task is dropped, which the leader reports to
    /// [`on_error`](crate::runner::Builder::on_error). The leader has to know that the task is unique, so run or
    /// [declare](crate::runner::Builder::declare) it on every instance.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch`](Self::dispatch) except `Duplicate`; [`Permanent`](ErrorKind::Permanent) for a longer
    /// delay.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::TestClient;
    ///
    /// let (client, hour) = (TestClient::new(), Duration::from_secs(3600));
    /// client.dispatch_after("remind", "ada", hour)?;
    /// client.assert_dispatched_after("remind", "ada", hour);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "enqueue_in", alias = "delay")]
    pub fn dispatch_after(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        self.dispatch_later(&self.task(task)?, payload, DueTime::After(delay))
    }

    /// Adds a task that goes to the queue at this time, by the server's clock. A time in the past means at once. At
    /// most 200 years after 1970.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch_after`](Self::dispatch_after).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    /// use taskrunner::runner::TestClient;
    ///
    /// let new_year_2100 = UNIX_EPOCH + Duration::from_secs(4_102_444_800);
    /// let greeting = TestClient::new().dispatch_at("greet", "ada", new_year_2100)?;
    /// assert_eq!(greeting.due(), new_year_2100);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "enqueue_at")]
    pub fn dispatch_at(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        self.dispatch_later(&self.task(task)?, payload, due_at(time))
    }

    /// Adds a task to the queue for each payload, much faster than one by one. Returns for each of them, in their order, its id or
    /// why it was not dispatched.
    ///
    /// Up to 1000 tasks are sent together, and each such part takes at most the [call limit](super::ClientBuilder::call_limit). If the
    /// connection fails or the server refuses a task, the tasks of the parts after that are not dispatched. So this is the
    /// result after a failure: some tasks have an id, some may have an [`Unknown`](ErrorKind::Unknown) outcome, and with any other
    /// error a task was not dispatched.
    ///
    /// # Errors
    ///
    /// For each task, those of [`dispatch`](Self::dispatch).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::{Client, ErrorKind};
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").task("mail").connect()?;
    /// let addresses = ["ada@example.com", "grace@example.com"];
    /// for (address, result) in addresses.iter().zip(client.dispatch_many("mail", addresses)) {
    ///     match result {
    ///         Ok(id) => println!("{address}: {id}"),
    ///         Err(error) if error.kind() == ErrorKind::Unknown => println!("{address} may get a mail: {error}"),
    ///         Err(error) => println!("{address} gets no mail: {error}"),
    ///     }
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "bulk")]
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        task: &str,
        payloads: impl IntoIterator<Item = impl Serialize>,
    ) -> Vec<Result<String, Error>> {
        match self.task(task) {
            Ok(task) => self.dispatch_all(&task, payloads),
            Err(error) => fail_all(payloads, &error),
        }
    }

    /// Begins a dispatch with options, of a task that was [declared](crate::runner::ClientBuilder::task). If you have the
    /// [`Task`], prefer [`Task::prepare`].
    ///
    /// # Examples
    ///
    /// See [`Dispatch`](Dispatch#examples).
    pub fn prepare(&self, task: &str) -> Dispatch<'_, AnyTask> {
        Dispatch::new(self, self.task(task))
    }

    fn dispatch_one<B: Serialize + ?Sized>(&self, task: &AnyTask, payload: &B) -> Result<String, Error> {
        // There is exactly one result for each payload.
        self.dispatch_all::<B, _>(task, [payload]).swap_remove(0)
    }

    fn dispatch_all<B: Serialize + ?Sized, P: Borrow<B>>(
        &self,
        task: &AnyTask,
        payloads: impl IntoIterator<Item = P>,
    ) -> Vec<Result<String, Error>> {
        match Dispatcher::new(self, task, &SendOptions::default()) {
            Ok(dispatcher) => dispatcher.send_now(payloads),
            Err(error) => fail_all(payloads, &error),
        }
    }

    fn dispatch_later<B: Serialize + ?Sized>(
        &self,
        task: &AnyTask,
        payload: &B,
        due: DueTime,
    ) -> Result<DelayedTask, Error> {
        let dispatcher = Dispatcher::new(self, task, &SendOptions::default())?;
        let dispatched = dispatcher.send_later::<B>(due, [payload]).swap_remove(0)?;
        Ok(dispatched.into_delayed())
    }
}

/// # Dispatching
impl<P> Task<P> {
    /// Adds this task to its queue, and returns its id. This is the usual way to dispatch: unlike [`Client::dispatch`], it checks
    /// the payload's type, and the client need not declare the task.
    ///
    /// The payload is a `&P`, or what `P` can be borrowed as, such as a `&str` for a `String`.
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch`], except `UnknownTask`.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[doc(alias = "enqueue", alias = "push", alias = "submit")]
    pub fn dispatch<B>(&self, client: &Client, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.dispatch_one(self.as_ref(), payload)
    }

    /// Adds this task to its queue after a delay, like [`Client::dispatch_after`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_after`], except `UnknownTask`.
    ///
    /// # Examples
    ///
    /// See [`cancel`](Self::cancel).
    #[doc(alias = "enqueue_in", alias = "delay")]
    pub fn dispatch_after<B>(
        &self,
        client: &Client,
        payload: &B,
        delay: Duration,
    ) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.dispatch_later(self.as_ref(), payload, DueTime::After(delay))
    }

    /// Adds this task to its queue at this time, like [`Client::dispatch_at`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_at`], except `UnknownTask`.
    ///
    /// # Examples
    ///
    /// See [`Client::dispatch_at`].
    #[doc(alias = "enqueue_at")]
    pub fn dispatch_at<B>(&self, client: &Client, payload: &B, time: SystemTime) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.dispatch_later(self.as_ref(), payload, due_at(time))
    }

    /// Adds this task to its queue for each payload, like [`Client::dispatch_many`]. The payloads are `P`s or
    /// references to them.
    ///
    /// # Errors
    ///
    /// For each task, those of [`dispatch`](Self::dispatch).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let (invoice, client) = (Task::<u32>::new("invoice"), TestClient::new());
    /// // It is not atomic, so check every result.
    /// for result in invoice.dispatch_many(&client, 1..=3) {
    ///     result?;
    /// }
    /// assert_eq!(client.dispatched(&invoice), [1, 2, 3]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "bulk")]
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        client: &Client,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<String, Error>>
    where
        P: Serialize,
    {
        client.dispatch_all::<P, _>(self.as_ref(), payloads)
    }

    /// Begins a dispatch with options: a queue, a delay, headers, an expiry or an idempotency key. The client need not declare
    /// the task.
    ///
    /// # Examples
    ///
    /// See [`Dispatch`](Dispatch#examples).
    pub fn prepare<'a>(&self, client: &'a Client) -> Dispatch<'a, Self> {
        Dispatch::new(client, Ok(self.as_ref().clone()))
    }
}
