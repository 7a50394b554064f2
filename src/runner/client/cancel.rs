//! Cancelling tasks.

#[cfg(feature = "cli")]
use std::collections::BTreeSet;
use std::time::Duration;

use super::dispatch::DelayedTask;
use super::handle::Client;
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{Cancellation, DelayedMessage, Task, TaskLookup, TaskState};
use crate::runner::store::is_denied;

impl Client {
    /// Cancels a task, wherever it is: in the queue, delayed, waiting for a retry, or running. Takes the id that
    /// [`dispatch`](Self::dispatch), [`DelayedTask::id`] and [`Context::id`](crate::runner::Context::id) return.
    ///
    /// It looks in this client's queue, and in those that its runner or its declared tasks name. [`Task::cancel`] and a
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
    pub fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        let others = self.other_known_queues();
        if others.is_empty() {
            return self.backend().cancel(id);
        }
        let (holders, rest): (Vec<_>, Vec<_>) =
            [self].into_iter().chain(&others).partition(|it| it.is_seen_to_hold(id));
        if holders.len() > 1 {
            let queues = Vec::from_iter(holders.iter().map(|client| client.queue_name()));
            return Err(Error::options(format!(
                "task {id} was not cancelled: each of the queues {queues:?} has a task with this id; choose one with for_queue()"
            )));
        }
        let mut outcome = Ok(Cancellation::NotFound);
        for client in holders.into_iter().chain(rest) {
            match client.backend().cancel(id) {
                Ok(Cancellation::NotFound) => {}
                // A producer's ACL may cover only its own queue.
                Err(error) if is_denied(&error) && client.queue_name() != self.queue_name() => {}
                Err(error) => outcome = outcome.and(Err(error)),
                found => return found,
            }
        }
        outcome
    }

    /// Cancels those of about 50 tasks that wait in this client's queue and need no search, with a few round trips for all.
    /// Adds their ids to `removed`, even if it then fails. It finishes no batch, so the caller can cancel the rest in order.
    #[cfg(feature = "cli")]
    pub(crate) fn remove_waiting(&self, ids: &[String], removed: &mut BTreeSet<String>) -> Result<(), Error> {
        self.with_session(|session| session.cancellations().remove_waiting(ids, removed))
    }

    /// Looks without a scan. A lookup needs more permissions than a cancellation, so its failure is no error.
    fn is_seen_to_hold(&self, id: &str) -> bool {
        let lookup = self.inspector().task_within(self.queue_name(), id, Duration::ZERO);
        matches!(lookup, Ok(TaskLookup::Found(task)) if task.state != TaskState::Dead)
    }

    /// Cancels a delayed task of any queue. Returns true if it was still delayed, and will never run; false if it had gone to the
    /// queue or was cancelled before.
    ///
    /// On a cluster, a task that is cancelled at the moment at which it is due may run nevertheless.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) and [`Permanent`](ErrorKind::Permanent); [`Unknown`](ErrorKind::Unknown) if
    /// no reply came: try again.
    pub fn cancel_delayed(&self, delayed: &DelayedTask) -> Result<bool, Error> {
        self.cancel_entry(delayed.entry())
    }

    /// Cancels a delayed task by its [entry](DelayedTask::entry), like [`cancel_delayed`](Self::cancel_delayed).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed).
    pub fn cancel_entry(&self, entry: &str) -> Result<bool, Error> {
        let queue = DelayedMessage::parse(entry.as_bytes()).map(|delayed| delayed.queue).unwrap_or_default();
        // An entry without a valid queue can only be in the shared set, or have been listed by this client.
        let client = self.for_queue(&queue).unwrap_or_else(|_| self.clone());
        client.backend().cancel_entry(entry)
    }
}

impl<P> Task<P> {
    /// Like [`Client::cancel`], in the queue to which [`dispatch`](Self::dispatch) sends this task.
    ///
    /// # Errors
    ///
    /// Those of [`Client::cancel`].
    pub fn cancel(&self, client: &Client, id: &str) -> Result<Cancellation, Error> {
        client.for_queue(self.as_ref().queue().unwrap_or(client.queue_name()))?.cancel(id)
    }
}
