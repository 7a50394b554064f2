//! A task runner's client, and the shortcuts to it.

use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::TaskRunner;
use crate::runner::client::{Client, DelayedTask};
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::Cancellation;

/// # Dispatching and cancelling
impl TaskRunner {
    /// A client of the same queue, for [`Task::dispatch`](crate::runner::Task::dispatch) and everything else that a [`Client`]
    /// does. It works until the task runner is stopped.
    ///
    /// It knows the runner's tasks by name. Clone it to give it to another thread.
    ///
    /// # Examples
    ///
    /// See [the program above](Self#examples).
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Adds a task to its queue by name: a shortcut for [`Client::dispatch`]. Prefer
    /// [`Task::dispatch`](crate::runner::Task::dispatch), which checks the payload's type at compile time.
    ///
    /// The runner must [run](crate::runner::Builder::task) or [declare](crate::runner::Builder::declare) the task.
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`stop`](Self::stop).
    #[doc(alias = "enqueue")]
    pub fn dispatch(&self, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        self.client.dispatch(task, payload)
    }

    /// Adds a task that goes to the queue after this delay: a shortcut for [`Client::dispatch_after`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_after`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`Client::dispatch_after`].
    pub fn dispatch_after(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        self.client.dispatch_after(task, payload, delay)
    }

    /// Adds a task that goes to the queue at this time: a shortcut for [`Client::dispatch_at`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::dispatch_at`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`Client::dispatch_at`].
    pub fn dispatch_at(
        &self,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        self.client.dispatch_at(task, payload, time)
    }

    /// Cancels a task by its id, whether it is waiting, delayed or running: a shortcut for [`Client::cancel`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`Client::cancel`].
    pub fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        self.client.cancel(id)
    }

    /// Cancels a task only if it is still delayed: a shortcut for [`Client::cancel_delayed`]. For a task in any state, use
    /// [`cancel`](Self::cancel).
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel_delayed`]; [`Stopped`](ErrorKind::Stopped).
    ///
    /// # Examples
    ///
    /// See [`Client::cancel_delayed`].
    pub fn cancel_delayed(&self, delayed: &DelayedTask) -> Result<bool, Error> {
        self.client.cancel_delayed(delayed)
    }
}
