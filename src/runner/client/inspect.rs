//! Reading the state of the queue.

use super::handle::Client;
use super::inspector::Inspector;
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::{DelayedTaskInfo, HistorySpan, QueueHistory, Stats};

/// # Inspecting the queue
impl Client {
    /// Reads the state of the group and its queue. It takes at most the [call limit](super::ClientBuilder::call_limit), and 2
    /// s to look up the leader.
    ///
    /// A queue or a group that does not exist yet is empty.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and [`Permanent`](ErrorKind::Permanent):
    /// the server does not answer, or a key has an unexpected type. Nothing was changed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// let stats = client.stats()?;
    /// println!("{} waiting, {} failing, {} dead", stats.waiting, stats.failing, stats.dead_letters);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "len", alias = "size")]
    pub fn stats(&self) -> Result<Stats, Error> {
        let leader = self.store()?.leader()?;
        self.with_session(|session| session.stats().read_among_others(leader))
    }

    /// An inspector for this client's group, which finds and lists tasks, and pauses and purges queues. The two share their
    /// connections.
    ///
    /// # Examples
    ///
    /// See [`Inspector`](Inspector#examples).
    #[must_use]
    pub fn inspector(&self) -> Inspector {
        Inspector { client: self.clone() }
    }

    /// How many workers the leader in these statistics has decided on for each instance. `None` if it has not, or if the
    /// decision cannot be read.
    #[cfg(feature = "cli")]
    pub(crate) fn decided_workers(&self, stats: &Stats) -> Option<u32> {
        let token = stats.leader.as_ref()?.token?;
        let decision = self.with_session(|session| session.capacity().read()).ok()??;
        decision.workers.filter(|_| decision.token == token)
    }

    /// Lists at most `limit` delayed tasks, the one that is due first at the beginning.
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
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// for delayed in client.delayed(1000)? {
    ///     if delayed.task.as_deref() == Some("remind") {
    ///         client.cancel_entry(&delayed.entry)?;
    ///     }
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn delayed(&self, limit: u32) -> Result<Vec<DelayedTaskInfo>, Error> {
        self.with_session(|session| session.inspection().list_delayed(limit))
    }

    /// Reads the queue's [throughput, failures and depth](crate::guide::monitoring#a-queues-history) over the last hour or
    /// day, in one round trip.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::{Client, HistorySpan};
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// for task in client.history(HistorySpan::Hour)?.tasks {
    ///     println!("{}: {} succeeded, {} failed", task.task, task.succeeded, task.failed);
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn history(&self, span: HistorySpan) -> Result<QueueHistory, Error> {
        self.with_session(|session| session.history().over(span))
    }
}
