//! Managing failed tasks: those that wait for a retry, and the dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handle::Client;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{
    DeadLetter, DeadLetterFilter, DeadLetterSummary, FailingTask, Locations, Requeued, Sought,
};

/// # Tasks that wait for a retry
///
/// These methods cover this client's queue. For another one, use [`for_queue`](Self::for_queue). An id finds its task in any queue.
impl Client {
    /// Lists at most `limit` failed tasks that wait for their next attempt, the one that is due first at the beginning. If some
    /// become due while many are read, a task can be missing.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// for task in client.failing(100)? {
    ///     if task.error.contains("HTTP 503") {
    ///         client.retry_task(&task.id)?;
    ///     }
    /// }
    /// // Or all tasks of one name, whatever their error:
    /// println!("{} mails are retried now", client.retry_now(Some("mail"))?);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn failing(&self, limit: u32) -> Result<Vec<FailingTask>, Error> {
        self.with_session(|session| session.inspection().list_failing(limit))
    }

    /// Ends the backoff of all failing tasks, or of those with this **name**, and returns how many. For one task, use
    /// [`retry_task`](Self::retry_task), and for dead letters, [`requeue`](Self::requeue).
    ///
    /// A coalescing task that has replaced a postponed one has not failed, and still waits until the postponement ends.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may be tried already. Call it again for the rest.
    ///
    /// # Examples
    ///
    /// See [`failing`](Self::failing).
    pub fn retry_now(&self, task: Option<&str>) -> Result<u64, Error> {
        self.order(|session| session.retries().make_due(task))
    }

    /// Ends the backoff of the one failing task with this **id**. For many tasks, use [`retry_now`](Self::retry_now), and for a
    /// dead letter, [`requeue`](Self::requeue).
    ///
    /// Returns false if no such task is waiting for a retry.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that the task may have been made due.
    ///
    /// # Examples
    ///
    /// See [`failing`](Self::failing).
    pub fn retry_task(&self, id: &str) -> Result<bool, Error> {
        Ok(self.retry_at(id, &self.locate(&[id], Sought::Task)?[0])?.is_some())
    }

    /// Retries a task where a search has found it. Returns the client of its queue, if it was waiting for a retry.
    pub(crate) fn retry_at(&self, id: &str, locations: &Locations) -> Result<Option<Self>, Error> {
        let retry =
            |client: &Self| Ok(client.order(|session| session.retries().make_one_due(id))?.then_some(()));
        Ok(self.at_location(id, locations, retry)?.map(|(client, ())| client))
    }
}

/// # Dead letters
///
/// A task that has failed for good is kept as a *dead letter*, with its payload and error.
/// These methods cover this client's queue. For another one, use [`for_queue`](Self::for_queue). A task's id finds
/// its letter in any queue.
impl Client {
    /// Lists at most `limit` of the dead letters that the filter selects, the newest at the beginning. These are the tasks
    /// that were given up and that no [callback](crate::runner::Builder::on_failed_task) took care of.
    ///
    /// They stay until you requeue or delete them, unless you [set a retention](crate::runner::Builder::dead_letter_retention).
    ///
    /// Many or large ones take several calls, each within the [call limit](super::ClientBuilder::call_limit).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use taskrunner::runner::{Client, DeadLetterFilter};
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// println!("by task: {:?}", client.count_dead_letters(&DeadLetterFilter::all())?);
    /// let mails = DeadLetterFilter::all().own_group().task("mail");
    /// for letter in client.dead_letters(&mails, 10)? {
    ///     println!("{:?} failed with {:?}", letter.payload, letter.error);
    /// }
    ///
    /// // Once the cause is fixed, drop the mails that are out of date, and send the rest.
    /// client.delete_dead_letters(&mails.clone().older_than(Duration::from_secs(86_400)))?;
    /// println!("{} mails are in the queue again", client.requeue(&mails)?.tasks);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "dlq", alias = "archived")]
    pub fn dead_letters(&self, filter: &DeadLetterFilter, limit: u32) -> Result<Vec<DeadLetter>, Error> {
        let mut letters = Vec::new();
        for (client, filter) in self.split_filter(filter, Sought::ListedLetter)? {
            let left = limit - letters.len() as u32;
            letters.extend(client.with_session(|session| session.dead_letters().list(&filter, left))?);
        }
        Ok(letters)
    }

    /// Runs dead letters again. For tasks that still have retries left, use [`retry_now`](Self::retry_now) or
    /// [`retry_task`](Self::retry_task) instead.
    ///
    /// It puts those that the filter selects back into the queue, oldest first. Those that are added meanwhile stay.
    ///
    /// A task starts afresh, with its payload, its id, and its first attempt. A unique one takes its lock again. If another
    /// task holds the lock, it stays a dead letter, and the result names it. A delayed task that could not be moved to the
    /// queue is due at once. A task's `Failed` result is deleted, so a wait for its id gets the result of the new run.
    ///
    /// A coalescing task also stays if a newer one with its key has succeeded since, unless the filter selects it by an id.
    ///
    /// Each task is moved in one step. On a cluster it is added first and then deleted, so that it can run twice if this
    /// process dies in between. Other clients skip that dead letter meanwhile, for at most six call limits.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been requeued already. Call it again for the rest.
    ///
    /// # Examples
    ///
    /// See [`dead_letters`](Self::dead_letters).
    #[doc(alias = "redrive", alias = "replay")]
    pub fn requeue(&self, filter: &DeadLetterFilter) -> Result<Requeued, Error> {
        let mut all = Requeued::default();
        for (client, filter) in self.split_filter(filter, Sought::ListedLetter)? {
            let Requeued { tasks, duplicates, superseded } =
                client.order(|session| session.dead_letters().requeue(&filter))?;
            all.tasks += tasks;
            all.duplicates.extend(duplicates);
            all.superseded.extend(superseded);
        }
        Ok(all)
    }

    /// Deletes the dead letters that the filter selects, and returns how many. Those of another group that shares the queue
    /// stay, unless the filter has their [ids](DeadLetterFilter::ids).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats), except that some may have been deleted already. Call it again for the rest.
    ///
    /// # Examples
    ///
    /// See [`dead_letters`](Self::dead_letters).
    pub fn delete_dead_letters(&self, filter: &DeadLetterFilter) -> Result<u64, Error> {
        let parts = self.split_filter(filter, Sought::ListedLetter)?;
        let delete = |(client, filter): &(Self, DeadLetterFilter)| {
            client.order(|session| session.dead_letters().delete(&filter.for_deletion()))
        };
        parts.iter().map(delete).sum()
    }

    /// Counts the dead letters that the filter selects, by the names of their tasks. Those whose message cannot be read
    /// are under the empty name.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// See [`dead_letters`](Self::dead_letters).
    pub fn count_dead_letters(&self, filter: &DeadLetterFilter) -> Result<BTreeMap<String, u64>, Error> {
        let mut all = BTreeMap::new();
        for (client, filter) in self.split_filter(filter, Sought::ListedLetter)? {
            for (task, count) in client.with_session(|session| session.dead_letters().count(&filter))? {
                *all.entry(task).or_default() += count;
            }
        }
        Ok(all)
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

    /// Brings a summary of the dead letters up to date. It counts them by [cause](crate::runner::DeadLetterCause).
    ///
    /// The first call reads every letter, in short steps. Later calls read the new ones, and after a deletion also those
    /// up to the last deleted one. After `limit` it leaves the summary [incomplete](DeadLetterSummary::is_complete),
    /// and the next call resumes. A summary of another queue is reset first.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats). The summary keeps its progress.
    ///
    /// # Examples
    ///
    /// After an incident, this requeues only the tasks that failed for one reason:
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use taskrunner::runner::{Client, DeadLetterFilter, DeadLetterSummary};
    ///
    /// fn main() -> Result<(), taskrunner::runner::Error> {
    ///     let client = Client::builder("redis://127.0.0.1:6379", "shop").connect()?;
    ///     let mut summary = DeadLetterSummary::default();
    ///     client.summarize_dead_letters(&mut summary, Duration::from_secs(30))?;
    ///     for cause in summary.causes() {
    ///         println!("{} x {}: {}", cause.count, cause.task, cause.pattern);
    ///         if cause.pattern.contains("HTTP 503") {
    ///             client.requeue(&DeadLetterFilter::all().cause(cause.task, cause.pattern).up_to(cause.newest_id))?;
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn summarize_dead_letters(
        &self,
        summary: &mut DeadLetterSummary,
        limit: Duration,
    ) -> Result<(), Error> {
        self.with_session(|session| session.dead_letters().summarize(summary, Instant::now() + limit))
    }
}
