//! The task that a worker is processing, which each step of [`running`](super) receives.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::handler::Handler;
use crate::runner::error::Error;
use crate::runner::model::{Entry, FailureKind, RetryLimits, TaskMessage, Transition, UniqueLock};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::fits_script;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// An entry that a worker has taken, with its parsed message and its handler.
pub(super) struct HeldTask<'a> {
    pub(super) instance: &'a Arc<Instance>,
    pub(super) queue: &'a QueueState,
    pub(super) fetched: FetchedEntry,
    /// The error says why the message is invalid.
    pub(super) message: Result<&'a TaskMessage<'a>, &'a String>,
    /// `None` if the message is invalid, or the task is not registered on this instance.
    pub(super) handler: Option<&'a Handler>,
    pub(super) retry_limits: RetryLimits,
    /// What a thread runs that replaces this worker.
    pub(super) work: fn(&Arc<Instance>),
}

/// Why a task could not start, or did not succeed.
pub(super) struct TaskFailure<'a> {
    /// Decides what happens to the task next.
    pub(super) kind: FailureKind<'a>,
    pub(super) error: Error,
}

impl HeldTask<'_> {
    pub(super) fn entry(&self) -> &Entry {
        self.fetched.entry()
    }

    /// The task's id and queue, for errors and the log.
    pub(super) fn full_id(&self) -> String {
        full_id(self.queue, self.entry())
    }

    /// The name in its message, or an empty string if the message is invalid.
    pub(super) fn name(&self) -> &str {
        self.message.map_or("", |message| &message.task_name)
    }

    /// Whether this instance knows that the task was cancelled. This can become true at any moment, and then stays true.
    pub(super) fn is_cancelled(&self) -> bool {
        self.fetched.cancelled_at().is_some()
    }

    /// Whether the task may run this time. False once crashes of its instances have used up its attempts, unless it is
    /// *spared* because they may have been another task's fault.
    pub(super) fn has_attempt_left(&self) -> bool {
        self.retry_limits.extra_attempts(&self.entry().counts()) == 0 || self.retry_limits.is_spared
    }

    /// When the task must start at the latest, in Unix ms. `None` if it has no expiry, or has run before and so
    /// no longer expires.
    pub(super) fn start_deadline(&self) -> Option<u64> {
        let deadline = self.message.ok()?.expires_at?;
        (!self.entry().has_run()).then_some(deadline)
    }

    /// The lock of a unique task.
    pub(super) fn unique_lock(&self) -> Option<UniqueLock> {
        self.message.ok()?.lock()
    }

    /// For how many ms the server should keep the task's result. 0 leaves that to the time that its producer
    /// put in the entry's tag.
    ///
    /// If the task has a handler here, our time overrides the producer's. If it is only declared here, our time applies only
    /// where the producer gave none. The scripts follow the same rule.
    pub(super) fn result_ms(&self) -> u64 {
        if self.handler.is_none() && self.entry().tag().result_ms > 0 {
            return 0;
        }
        self.queue.store.options.results.get(self.name()).copied().unwrap_or(0)
    }

    /// Whether a retry would wait in the set of retries. Otherwise the failed entry stays pending until it is reclaimed.
    ///
    /// Storing a retry takes a script that copies the entry's fields. It also takes a leader that moves retries back to the
    /// stream. A leader that runs the Go TaskRunner does not, and Go instances can take over only pending entries.
    pub(super) fn stores_retry(&self) -> bool {
        fits_script(self.entry()) && self.instance.go_leader().is_none()
    }

    /// Whether the task will not run again after this failure.
    pub(super) fn is_given_up_by(&self, kind: FailureKind<'_>, error: &Error) -> bool {
        let counts = self.entry().counts();
        match self.retry_limits.transition(kind, error, counts, self.stores_retry(), || None) {
            Transition::DeadLetter | Transition::Handled => true,
            // A retry cannot be stored if its entry has more fields than a script can copy.
            Transition::Retry(..) => !fits_script(self.entry()),
            Transition::HandBack(_) | Transition::Abandon => false,
        }
    }

    /// Passes an error of this task to the log and to `on_error`.
    pub(super) fn report(&self, error: Error) {
        let name = self.handler.map(|handler| handler.task.name());
        self.instance.callbacks.report_of(name, error);
    }

    /// Adds to the metric of entries that this instance cannot read, or has no handler for.
    pub(super) fn count_rejected(&self) {
        self.instance.counters.queues[self.queue.index].rejected.fetch_add(1, Ordering::Relaxed);
    }
}

impl TaskFailure<'_> {
    /// A failure that no further attempt can fix.
    pub(super) fn permanent(error: Error) -> Self {
        Self { kind: FailureKind::Permanent, error }
    }
}

/// A task's id together with its queue, which the id alone does not name.
pub(super) fn full_id(queue: &QueueState, entry: &Entry) -> String {
    format!("{} in queue {:?}", entry.task_id(), queue.store.name)
}
