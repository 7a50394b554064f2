//! Cancelling tasks.

#[cfg(feature = "cli")]
use std::collections::BTreeSet;

use super::dispatch::DelayedTask;
use super::handle::Client;
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{Cancellation, DelayedMessage, Locations, Sought, Task};

/// # Cancelling
impl Client {
    /// Cancels a task by its id, wherever it is: in the queue, delayed, waiting for a retry, or running. This is the usual way
    /// to cancel.
    ///
    /// It takes the id that [`dispatch`](Self::dispatch), [`DelayedTask::id`] and [`Context::id`](crate::runner::Context::id) return.
    ///
    /// It looks in [every queue of the group](crate::guide::dispatching#ids). [`Task::cancel`] and a
    /// client from [`for_queue`](Self::for_queue) look in one queue only, which is faster.
    ///
    /// A cancelled task is not tried again and does not become a dead letter, whatever it returns. If it is unique, another
    /// one can be dispatched: at once if it was removed, otherwise when it has ended.
    ///
    /// A task that runs should [end soon](crate::runner::Context::is_cancelled). It learns of this within milliseconds,
    /// or within 5 s if the message is lost. One that does not end is reported, see
    /// [`Task::timeout`](crate::runner::Task::timeout). Go instances let the task run on.
    ///
    /// A task that has ended has to be searched for, and so do some that were delayed or tried again: the more tasks wait, the
    /// longer that takes. [`cancel_delayed`](Self::cancel_delayed) is always fast.
    ///
    /// If several groups share a queue, a task that this group has not fetched is removed for all of them. On a cluster, a
    /// delayed task that is cancelled at the moment at which it is due may run nevertheless.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent); [`Unknown`](ErrorKind::Unknown) if
    /// no reply came: try again. Nothing is cancelled if several queues turn out to have a task with this id, which
    /// [other producers](crate::guide::dispatching#ids) can cause.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Cancellation, Context, Error, Task, TestClient};
    ///
    /// // A thread cannot be killed, so a long handler has to check for cancellation.
    /// fn export_pages(context: &Context, pages: u32) -> Result<(), Error> {
    ///     for page in 1..=pages {
    ///         context.sleep(Duration::ZERO)?; // Returns an error once the task should end.
    ///         println!("page {page}");
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let (export, client) = (Task::<u32>::new("export"), TestClient::new());
    /// let id = export.dispatch(&client, &500)?;
    /// assert_eq!(client.cancel(&id)?, Cancellation::Removed); // `Requested` if an instance has fetched it.
    /// assert_eq!(client.run(&export, export_pages)?, 0);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "abort", alias = "revoke", alias = "delete")]
    pub fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        let locations = self.locate(&[id], Sought::Task)?;
        Ok(self.cancel_at(id, &locations[0])?.map_or(Cancellation::NotFound, |(_, outcome)| outcome))
    }

    /// Cancels a task where a search has found it. Returns the client of its queue and the outcome, unless there is no such task.
    pub(crate) fn cancel_at(
        &self,
        id: &str,
        locations: &Locations,
    ) -> Result<Option<(Self, Cancellation)>, Error> {
        self.at_location(id, locations, |client| {
            Ok(Some(client.backend().cancel(id)?).filter(|outcome| *outcome != Cancellation::NotFound))
        })
    }

    /// Cancels those of about 50 tasks that wait in this client's queue and need no search, with a few round trips for all.
    /// Adds their ids to `removed`, even if it then fails. It finishes no batch, so the caller can cancel the rest in order.
    #[cfg(feature = "cli")]
    pub(crate) fn remove_waiting(&self, ids: &[String], removed: &mut BTreeSet<String>) -> Result<(), Error> {
        self.order(|session| session.cancellations().remove_waiting(ids, removed))
    }

    /// Cancels a task only if it is still delayed. Unlike [`cancel`](Self::cancel), it never searches, and works for any queue.
    ///
    /// Returns true if the task was still delayed, and will never run; false if it had gone to the queue or was cancelled before.
    ///
    /// On a cluster, a task that is cancelled at the moment at which it is due may run nevertheless.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent); [`Unknown`](ErrorKind::Unknown) if
    /// no reply came: try again.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let (remind, client) = (Task::<String>::new("remind"), TestClient::new());
    /// let hour = Duration::from_secs(3600);
    /// let reminder = remind.dispatch_after(&client, "ada", hour)?;
    ///
    /// // Puts the reminder off, unless it is too late for that.
    /// if client.cancel_delayed(&reminder)? {
    ///     remind.dispatch_after(&client, "ada", 2 * hour)?;
    /// }
    /// client.assert_dispatched_after(&remind, "ada", 2 * hour);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn cancel_delayed(&self, delayed: &DelayedTask) -> Result<bool, Error> {
        self.cancel_entry(delayed.entry())
    }

    /// Like [`cancel_delayed`](Self::cancel_delayed), for when you have only the task's [entry](DelayedTask::entry): a string that
    /// you have stored, or got from [`delayed`](Self::delayed).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed).
    ///
    /// # Examples
    ///
    /// See [`delayed`](Self::delayed).
    pub fn cancel_entry(&self, entry: &str) -> Result<bool, Error> {
        let queue = DelayedMessage::parse(entry.as_bytes()).map(|delayed| delayed.queue).unwrap_or_default();
        // An entry without a valid queue can only be in the shared set, or have been listed by this client.
        let client = self.for_queue(&queue).unwrap_or_else(|_| self.clone());
        client.backend().cancel_entry(entry)
    }
}

/// # Cancelling
impl<P> Task<P> {
    /// Like [`Client::cancel`], but looks only in the queue to which [`dispatch`](Self::dispatch) sends this task.
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Cancellation, Task, TestClient};
    ///
    /// let (remind, client) = (Task::<String>::new("remind").queue("mail"), TestClient::new());
    /// let reminder = remind.dispatch_after(&client, "ada", Duration::from_secs(3600))?;
    /// assert_eq!(remind.cancel(&client, reminder.id())?, Cancellation::Removed);
    /// assert!(client.dispatched(&remind).is_empty());
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn cancel(&self, client: &Client, id: &str) -> Result<Cancellation, Error> {
        client.for_queue(self.as_ref().queue().unwrap_or(client.queue_name()))?.cancel(id)
    }
}
