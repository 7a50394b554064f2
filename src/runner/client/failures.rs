//! Managing failed tasks: those that wait for a retry, and the dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handle::Client;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{DeadLetter, DeadLetterFilter, DeadLetterSummary, FailingTask, Requeued};

impl Client {
    /// Lists at most `limit` failed tasks that wait for their next attempt, the one that is due first at the beginning. If some
    /// become due while many are read, a task can be missing.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn failing(&self, limit: u32) -> Result<Vec<FailingTask>, Error> {
        self.with_session(|session| session.inspection().list_failing(limit))
    }

    /// Tries failed tasks now that wait for their next attempt: all, or those with this name. Returns how many.
    ///
    /// A coalescing task that has replaced a postponed one has not failed, and still waits until the postponement ends.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may be tried already. Call it again for the rest.
    pub fn retry_now(&self, task: Option<&str>) -> Result<u64, Error> {
        self.with_session(|session| session.retries().make_due(task))
    }

    /// Ends the backoff of the failing task with this id. Returns false if no such task is waiting for a retry.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that the task may have been made due.
    pub fn retry_task(&self, id: &str) -> Result<bool, Error> {
        self.with_session(|session| session.retries().make_one_due(id))
    }

    /// Lists at most `limit` of the dead letters that the filter selects, the newest at the beginning. These are the tasks
    /// that were given up and that no [callback](crate::runner::Builder::on_failed_task) took care of.
    ///
    /// The leader deletes dead letters after 30 days, and the oldest ones if there are more than 100,000.
    ///
    /// Many or large ones take several calls, each within the [call limit](super::ClientBuilder::call_limit).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn dead_letters(&self, filter: &DeadLetterFilter, limit: u32) -> Result<Vec<DeadLetter>, Error> {
        self.with_session(|session| session.dead_letters().list(filter, limit))
    }

    /// Counts the dead letters that the filter selects, by the names of their tasks. Those whose message cannot be read
    /// are under the empty name.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn count_dead_letters(&self, filter: &DeadLetterFilter) -> Result<BTreeMap<String, u64>, Error> {
        self.with_session(|session| session.dead_letters().count(filter))
    }

    /// Like [`count_dead_letters`](Self::count_dead_letters), but counts those apart that a
    /// requeue would skip as superseded.
    #[cfg(feature = "cli")]
    pub(crate) fn preview_requeue(
        &self,
        filter: &DeadLetterFilter,
    ) -> Result<(BTreeMap<String, u64>, u64), Error> {
        self.with_session(|session| session.dead_letters().preview_requeue(filter))
    }

    /// Brings a [summary of the dead letters](crate::guide::lifecycle#group-by-cause) up to date.
    ///
    /// The first call reads every letter, in short steps. Later calls read the new ones, and after a deletion also those
    /// up to the last deleted one. After `limit` it leaves the summary [incomplete](DeadLetterSummary::is_complete),
    /// and the next call resumes. A summary of another queue is reset first.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats). The summary keeps its progress.
    pub fn summarize_dead_letters(
        &self,
        summary: &mut DeadLetterSummary,
        limit: Duration,
    ) -> Result<(), Error> {
        self.with_session(|session| session.dead_letters().summarize(summary, Instant::now() + limit))
    }

    /// Puts the dead letters that the filter selects back into the queue, the oldest at the beginning. Those that are added
    /// meanwhile stay.
    ///
    /// A task starts afresh, with its payload, its id, and its first attempt. A unique one takes its lock again. If another
    /// task holds the lock, it stays a dead letter, and the result names it. A delayed task that could not be moved to the
    /// queue is due at once.
    ///
    /// A coalescing task also stays if a newer one with its key has succeeded since, unless the filter selects it by an id.
    ///
    /// Each task is moved in one step. On a cluster it is added first and then deleted, so that it can run twice if this
    /// process dies in between. Other clients skip that dead letter meanwhile, for at most six call limits.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been requeued already. Call it again for the rest.
    pub fn requeue(&self, filter: &DeadLetterFilter) -> Result<Requeued, Error> {
        self.with_session(|session| session.dead_letters().requeue(filter))
    }

    /// Deletes the dead letters that the filter selects, and returns how many.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been deleted already. Call it again for the rest.
    pub fn delete_dead_letters(&self, filter: &DeadLetterFilter) -> Result<u64, Error> {
        self.with_session(|session| session.dead_letters().delete(filter))
    }
}
