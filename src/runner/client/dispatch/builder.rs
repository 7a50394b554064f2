//! The options of one dispatch: its queue, its time, its headers and its idempotency key.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::receipt::Dispatched;
use super::send::{Dispatcher, SendOptions, due_at, fail_all};
use crate::base::unix_ms;
use crate::runner::client::handle::Client;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, IdempotencyKey, Task};
use crate::runner::store::DueTime;

/// A dispatch with options, from [`Task::prepare`] or [`Client::prepare`]. It can send any number of tasks.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Task, TestClient};
///
/// let (mail, client) = (Task::<String>::new("mail"), TestClient::new());
/// let sent = mail.prepare(&client).queue("urgent").delay(Duration::from_secs(60)).header("tenant", "7").send("ada")?;
/// assert_eq!(client.dispatched_to("urgent", &mail), ["ada"]);
/// client.for_queue(sent.queue())?.cancel(sent.id())?;
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[must_use = "nothing is dispatched before send()"]
pub struct Dispatch<'a, T> {
    pub(in crate::runner::client) client: &'a Client,
    pub(in crate::runner::client) task: Result<AnyTask, Error>,
    pub(in crate::runner::client) options: SendOptions,
    pub(in crate::runner::client) due: Option<DueTime>,
    kind: PhantomData<fn() -> T>,
}

impl<'a, T> Dispatch<'a, T> {
    /// The [name](crate::runner::Queue::named) of the queue.
    ///
    /// Defaults to [the task's queue](Task::queue), or else the client's.
    pub fn queue(mut self, name: impl Into<String>) -> Self {
        self.options.queue = Some(name.into());
        self
    }

    /// Delays each task, like [`Client::dispatch_after`]. Replaces an earlier delay or time.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.due = Some(DueTime::After(delay));
        self
    }

    /// Delays each task until this time, like [`Client::dispatch_at`]. Replaces an earlier delay or time.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.due = Some(due_at(time));
        self
    }

    /// Drops each task that has not started by this time. It ends as cancelled when a worker reaches it, and the worker
    /// reports that. A task that has started keeps its retries, and runs again after a crash.
    ///
    /// Both the worker's clock and the server's must be past the time. Recording the start costs two round trips. If a
    /// failover loses both writes, a task that has started can still expire.
    ///
    /// If an instance dies while fetching or starting the task, Redis cannot tell whether it has started. A task that
    /// is past its time then fails permanently: it goes to `on_failed_task` or the dead letters, and a requeue runs it
    /// late.
    ///
    /// Defaults to never.
    pub fn expires_at(mut self, time: SystemTime) -> Self {
        self.options.message.expires_at = Some(unix_ms(time));
        self
    }

    /// Sets a header, which the task keeps through delays, retries and requeues. Names are case-sensitive and must not
    /// be empty. A task can have 32 headers, with 8 KiB of names and values together.
    ///
    /// Headers are not part of a unique task's key.
    pub fn header(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers([(name, value)])
    }

    /// Sets several headers, like [`header`](Self::header).
    pub fn headers(
        mut self,
        headers: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        self.options.headers.extend(headers.into_iter().map(|(name, value)| (name.into(), value.into())));
        self
    }

    /// Makes the dispatch safe to repeat. For `window` after the first one, a dispatch of the same task to the same queue
    /// with this key adds nothing and returns the first task's id, even if that has ended. The key has 1 to 255 bytes,
    /// and the window is from 1 s to a year.
    ///
    /// The client itself then repeats a call whose outcome is [unknown](crate::runner::ErrorKind::Unknown), and so can
    /// take a little over two call limits.
    ///
    /// `send` goes by the key alone. `send_many` goes by the key and each payload, so it adds one task for each different
    /// payload, in whatever order or number of calls they arrive.
    ///
    /// Payloads are compared as JSON, whatever the order of a map. One with a timestamp or a `HashSet` may not equal
    /// its repeat, and one whose fields are not in alphabetical order takes two keys in Redis.
    ///
    /// A repeat returns `Ok` only once the replicas have the first task.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let (charge, client) = (Task::<u64>::new("charge"), TestClient::new());
    /// let send = || charge.prepare(&client).idempotency_key("order-17", Duration::from_secs(86_400)).send(&17);
    /// assert_eq!(send()?.id(), send()?.id());
    /// assert_eq!(client.dispatched(&charge), [17]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn idempotency_key(mut self, key: impl Into<String>, window: Duration) -> Self {
        self.options.message.key = Some(IdempotencyKey { text: key.into(), window });
        self
    }

    pub(in crate::runner::client) fn new(client: &'a Client, task: Result<AnyTask, Error>) -> Self {
        Self { client, task, options: SendOptions::default(), due: None, kind: PhantomData }
    }

    fn send_all<B: Serialize + ?Sized>(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
        is_bulk: bool,
    ) -> Vec<Result<Dispatched, Error>> {
        let task = match &self.task {
            Ok(task) => task,
            Err(error) => return fail_all(payloads, error),
        };

        match Dispatcher::new(self.client, task, &self.options) {
            Ok(dispatcher) => dispatcher.in_bulk(is_bulk).send(self.due, payloads),
            Err(error) => fail_all(payloads, &error),
        }
    }
}

impl<P> Dispatch<'_, Task<P>> {
    /// Dispatches one task.
    ///
    /// # Errors
    ///
    /// Those of [`Task::dispatch`] or [`Task::dispatch_after`]; [`Payload`](crate::runner::ErrorKind::Payload) for
    /// invalid headers, and [`Permanent`](crate::runner::ErrorKind::Permanent) for an invalid queue name or
    /// idempotency key.
    pub fn send<B>(&self, payload: &B) -> Result<Dispatched, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        self.send_all::<B>([payload], false).swap_remove(0)
    }

    /// Dispatches a task for each payload in bulk, like [`Task::dispatch_many`].
    #[must_use = "it says which tasks were not dispatched"]
    pub fn send_many(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<Dispatched, Error>>
    where
        P: Serialize,
    {
        self.send_all::<P>(payloads, true)
    }
}

impl Dispatch<'_, AnyTask> {
    /// Dispatches one task.
    ///
    /// # Errors
    ///
    /// The same as for a typed task, and [`UnknownTask`](crate::runner::ErrorKind::UnknownTask) if it was not declared.
    pub fn send<B: Serialize + ?Sized>(&self, payload: &B) -> Result<Dispatched, Error> {
        self.send_all::<B>([payload], false).swap_remove(0)
    }

    /// Dispatches a task for each payload in bulk, like [`Client::dispatch_many`].
    #[must_use = "it says which tasks were not dispatched"]
    pub fn send_many<B: Serialize>(
        &self,
        payloads: impl IntoIterator<Item = B>,
    ) -> Vec<Result<Dispatched, Error>> {
        self.send_all::<B>(payloads, true)
    }
}

impl<T> fmt::Debug for Dispatch<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatch")
            .field("task", &self.task.as_ref().map(AnyTask::name))
            .field("queue", &self.options.queue)
            .field("due", &self.due)
            // A value can be a credential.
            .field("headers", &self.options.headers.keys())
            .finish_non_exhaustive()
    }
}
