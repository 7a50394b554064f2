//! Dispatching tasks: now, later or in bulk.

use std::borrow::Borrow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, iter};

use serde::Serialize;

use super::handle::{Backend, Client};
use super::payload::{check_size, to_json};
use super::prepare::{Preparer, uuid};
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{AnyTask, DelayedMessage, PreparedTask, Task};

/// The longest delay. Up to this time a score, and an integer in Lua, are exact to the microsecond.
const MAX_DELAY: Duration = Duration::from_secs(200 * 365 * 24 * 60 * 60);

/// A delayed task that was dispatched.
#[derive(Clone, PartialEq, Eq)]
pub struct DelayedTask {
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
}

impl fmt::Debug for DelayedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rest of the entry is the user's payload.
        f.debug_struct("DelayedTask").field("id", &self.id).field("due", &self.due).finish_non_exhaustive()
    }
}

impl Client {
    /// Adds a task to the queue, and returns the id of its entry in the stream.
    ///
    /// The task must be [declared](super::ClientBuilder::task). [`Task::dispatch`] does not need that, and checks the payload's
    /// type when it is compiled.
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
    pub fn dispatch(&self, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        self.add(&self.task(task)?, payload)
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
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        task: &str,
        payloads: impl IntoIterator<Item = impl Serialize>,
    ) -> Vec<Result<String, Error>> {
        match self.task(task) {
            Ok(task) => self.add_many(&task, payloads, |preparer, payload| preparer.prepare(&payload)),
            Err(error) => payloads.into_iter().map(|_| Err(error.clone())).collect(),
        }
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
    pub fn dispatch_after(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        self.add_after(&self.task(task)?, payload, delay)
    }

    /// Adds a task that goes to the queue at this time, by the server's clock. A time in the past means at once. At
    /// most 200 years after 1970.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch_after`](Self::dispatch_after).
    pub fn dispatch_at(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        self.add_at(&self.task(task)?, payload, time)
    }

    /// See [`dispatch`](Self::dispatch).
    fn add(&self, task: &AnyTask, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        task.check()?;
        self.add_all(task, iter::once(Preparer::new(self.stream(), task).prepare(payload))).swap_remove(0)
    }

    /// See [`dispatch_many`](Self::dispatch_many).
    fn add_many<P>(
        &self,
        task: &AnyTask,
        payloads: impl IntoIterator<Item = P>,
        prepare: impl Fn(&Preparer<'_>, P) -> Result<PreparedTask, Error>,
    ) -> Vec<Result<String, Error>> {
        if let Err(error) = task.check() {
            return payloads.into_iter().map(|_| Err(error.clone())).collect();
        }
        let preparer = Preparer::new(self.stream(), task);
        self.add_all(task, payloads.into_iter().map(|payload| prepare(&preparer, payload)))
    }

    /// Adds tasks to the queue, and returns for each its id or why it was not added.
    pub(super) fn add_all(
        &self,
        task: &AnyTask,
        mut tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let added = match self.backend() {
            Backend::Test(queue) => return tasks.map(|prepared| queue.add(task, &prepared?)).collect(),
            Backend::Redis(_) => self.with_store(|store, connection| {
                Ok(store.dispatch(connection, self.replicas(), task, tasks.by_ref()))
            }),
        };
        added.unwrap_or_else(|error| tasks.map(|_| Err(error.clone())).collect())
    }

    /// Adds a delayed task, see [`dispatch_after`](Self::dispatch_after).
    fn add_after(
        &self,
        task: &AnyTask,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        task.check()?;
        if delay > MAX_DELAY {
            let what = format!("the delay ({delay:?}) must not be longer than {MAX_DELAY:?}");
            return Err(Error::options(what));
        }
        if let Backend::Test(queue) = self.backend() {
            let delayed = self.add_at(task, payload, SystemTime::now() + delay)?;
            queue.set_delay(&delayed.id, delay);
            return Ok(delayed);
        }
        let payload = to_json(task.name(), payload)?;
        let id = uuid()?;
        let (before, after) = DelayedMessage::around_time(&id, task.name(), &payload);
        let after = check_size(task.name(), after)?;
        let (due, entry) = self.with_store(|store, connection| {
            store.dispatch_after(connection, self.replicas(), task, delay, (&before, &after))
        })?;
        Ok(DelayedTask { id, due, entry })
    }

    /// Adds a delayed task, see [`dispatch_at`](Self::dispatch_at).
    fn add_at(
        &self,
        task: &AnyTask,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        task.check()?;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        if since > MAX_DELAY {
            let what = format!("the time is {since:?} after 1970; it must not be more than {MAX_DELAY:?}");
            return Err(Error::options(what));
        }
        let payload = to_json(task.name(), payload)?;
        let id = uuid()?;
        // Rounded up, since a task must not run early.
        let micros = u64::try_from(since.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX);
        let (before, after) = DelayedMessage::around_time(&id, task.name(), &payload);
        let entry = check_size(task.name(), format!("{before}{}{after}", micros.div_ceil(1_000_000)))?;
        let delayed = DelayedTask { id, due: UNIX_EPOCH + Duration::from_micros(micros), entry };
        if let Backend::Test(queue) = self.backend() {
            queue.add_delayed(&delayed.entry, delayed.due);
            return Ok(delayed);
        }
        self.with_store(|store, connection| {
            store.dispatch_at(connection, self.replicas(), task, micros, &delayed.entry)
        })?;
        Ok(delayed)
    }
}

impl<P> Task<P> {
    /// Adds this task to the client's queue, like [`Client::dispatch`], and returns the id of its entry in the stream. The
    /// client need not declare the task.
    ///
    /// The payload is a `&P`, or what `P` can be borrowed as, such as a `&str` for a `String`.
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch`], except `UnknownTask`.
    pub fn dispatch<B>(&self, client: &Client, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.add(self.as_ref(), payload)
    }

    /// Adds this task to the client's queue for each payload, like [`Client::dispatch_many`]. The payloads are `P`s or
    /// references to them.
    ///
    /// # Errors
    ///
    /// For each task, those of [`dispatch`](Self::dispatch).
    #[must_use = "it says which tasks were not dispatched"]
    pub fn dispatch_many(
        &self,
        client: &Client,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<String, Error>>
    where
        P: Serialize,
    {
        client.add_many(self.as_ref(), payloads, |preparer, payload| preparer.prepare(payload.borrow()))
    }

    /// Adds this task to the client's queue after a delay, like [`Client::dispatch_after`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_after`], except `UnknownTask`.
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
        client.add_after(self.as_ref(), payload, delay)
    }

    /// Adds this task to the client's queue at this time, like [`Client::dispatch_at`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_at`], except `UnknownTask`.
    pub fn dispatch_at<B>(&self, client: &Client, payload: &B, time: SystemTime) -> Result<DelayedTask, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        client.add_at(self.as_ref(), payload, time)
    }
}
