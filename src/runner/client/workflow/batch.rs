//! Dispatching, cancelling and reading batches.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::base::{log, process_id};
use crate::runner::client::dispatch::{Dispatch, Dispatcher, SendOptions};
use crate::runner::client::handle::Client;
use crate::runner::client::prepare::random_bytes;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, BatchInfo, Task, UniqueLock, batch_id, queue_of_batch};
use crate::runner::store::{BatchChange, DueTime, RecordName};

/// Runs any number of tasks, its *members*, and then one *final task* when they have all ended.
///
/// Open it with [`Client::batch`], [`add`](Self::add) the members, and [`seal`](Self::seal) it. Members start as soon as they
/// are added. **The final task runs even if some of them have failed or were cancelled**, so let it check the counts.
///
/// # Examples
///
/// ```
/// use std::sync::mpsc;
/// use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};
///
/// let (resize, zip) = (Task::<u32>::new("resize"), Task::<String>::new("zip"));
/// let (report, reports) = mpsc::channel();
/// let client = TaskRunner::builder("redis://127.0.0.1/", "photos")
///     .task(&resize, |context: &Context, photo| {
///         println!("resizing photo {photo} for batch {:?}", context.batch_id());
///         TaskResult::Ok(())
///     })
///     .task(&zip, move |context: &Context, album| -> TaskResult {
///         let members = context.finished_batch().ok_or("not the final task of a batch")?;
///         let missing = members.dead + members.cancelled;
///         Ok(report.send(format!("{album}: {} photos, {missing} missing", members.succeeded))?)
///     })
///     .for_test()?; // In production, call `start`, and open the batch with any `Client`.
///
/// let mut batch = client.batch(&zip, "summer")?;
/// batch.add(&resize, &1)?;
/// batch.add_many(&resize, 2..=20)?;
/// batch.seal()?;
///
/// client.run_all()?;
/// assert_eq!(reports.try_recv()?, "summer: 20 photos, 0 missing");
/// assert!(client.batch_info(batch.id())?.is_some_and(|info| info.is_finished));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// The guide's [Batches](crate::guide::workflows#batches) also returns a result, and recovers from a failed member.
///
/// # Cancelling
///
/// To cancel the members of a sealed batch, call [`Client::cancel_batch`]. Its final task still runs.
///
/// Dropping an unsealed batch, as when `?` returns early, also cancels its members, and its final task never runs. That
/// releases the unique locks that [`add`](Self::add) took, so that the batch can be built again.
///
/// If you rebuild it at once, a running member may still be stopping, and new follow-ups wait up to 10 s for the
/// old batch's other locks.
///
/// # Failures
///
/// - A member that fails permanently counts as dead, even if `on_failed_task` takes it. If requeued, it runs
///   outside the batch. To repeat the final task too, open a new batch.
/// - A member that is purged, or dropped as a duplicate, counts as cancelled. A purge may also delete the final
///   task that it triggers.
/// - If the producer dies before `seal`, the members run and the final task does not. The batch expires after an
///   idle day.
/// - If a member is deleted with `XDEL` or `XTRIM`, the batch waits, and expires after 30 idle days. Cancel it to
///   run the final task. The member's unique lock stays until it expires.
///
/// An expired batch is reported to `on_error` and the log.
#[must_use = "a batch is cancelled unless you seal() it"]
pub struct Batch {
    client: Client,
    id: String,
    options: SendOptions,
    members: u64,
    /// Those of its unique members, which have no index.
    locks: Vec<UniqueLock>,
    /// The ids of its coalescing members, by queue.
    coalescing: BTreeMap<String, Vec<String>>,
    stage: BatchStage,
    /// The process that opened it or last added to it. Dropping a copy in any other cancels nothing.
    process: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchStage {
    Open,
    /// It may have more members than were counted, and so could finish early.
    Uncounted,
    /// The server may have sealed it.
    Sealing,
    Sealed,
}

/// # Adding members
impl Batch {
    /// Dispatches a member, like [`Task::dispatch`], and returns its id. For many members of one task,
    /// [`add_many`](Self::add_many) needs fewer round trips.
    ///
    /// A bare name stands for the task that this client has declared, and otherwise has the default options.
    ///
    /// # Errors
    ///
    /// Those of [`Task::dispatch`]; [`Permanent`](ErrorKind::Permanent) if the batch is sealed. After
    /// [`Unknown`](ErrorKind::Unknown) the number of members is uncertain, so drop the batch and open
    /// another. After any other error you can go on without this task.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn add<P, B>(&mut self, task: impl Into<Task<P>>, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Ok(self.add_all::<B>(task.into().as_ref(), None, [payload])?.swap_remove(0))
    }

    /// Like [`add`](Self::add), with a delay as for [`Task::dispatch_after`]. A unique member takes its lock when it is due,
    /// and counts as cancelled if another task holds it then.
    ///
    /// # Errors
    ///
    /// Those of [`add`](Self::add) except `Duplicate`; [`Permanent`](ErrorKind::Permanent) for a delay of more than 28 days.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let (upgrade, announce) = (Task::<String>::new("upgrade"), Task::<String>::new("announce"));
    /// let (client, hour) = (TestClient::new(), Duration::from_secs(3600));
    /// let mut rollout = client.batch(&announce, "version 2")?;
    /// rollout.add(&upgrade, "canary")?;
    /// rollout.add_after(&upgrade, "europe", hour)?;
    /// rollout.seal()?;
    /// client.assert_dispatched_after(&upgrade, "europe", hour);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn add_after<P, B>(
        &mut self,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Ok(self.add_all::<B>(task.into().as_ref(), Some(delay), [payload])?.swap_remove(0))
    }

    /// Dispatches a member for each payload in bulk, like [`Task::dispatch_many`], and returns their ids.
    ///
    /// # Errors
    ///
    /// The first error, as for [`add`](Self::add). The tasks that were dispatched remain members. If you
    /// expect duplicates and need the other ids, use `add`.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn add_many<P: Serialize>(
        &mut self,
        task: impl Into<Task<P>>,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Result<Vec<String>, Error> {
        self.add_all::<P>(task.into().as_ref(), None, payloads)
    }
}

/// # Sealing and watching
impl Batch {
    /// Declares that all members have been added. If they have ended, or there are none, this enqueues the final task.
    ///
    /// # Errors
    ///
    /// - [`Transient`](ErrorKind::Transient) and [`Unknown`](ErrorKind::Unknown): it is safe to call it again.
    /// - [`Permanent`](ErrorKind::Permanent) after an [`add`](Self::add) with an unknown outcome.
    /// - [`Lost`](ErrorKind::Lost) if the server no longer has the batch.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn seal(&mut self) -> Result<(), Error> {
        match self.stage {
            BatchStage::Sealed => return Ok(()),
            BatchStage::Uncounted => return Err(self.closed()),
            BatchStage::Open | BatchStage::Sealing => self.stage = BatchStage::Sealing,
        }

        if self.client.change_batch(&self.id, BatchChange::Seal(self.members))?.is_none() {
            let what = format!(
                "could not seal batch {}: no member has ended for a day, or Redis has lost it; dispatch it again",
                self.id
            );
            return Err(Error::new(ErrorKind::Lost, what));
        }
        self.stage = BatchStage::Sealed;

        self.coalesce_members();
        Ok(())
    }

    /// Its id, which has only letters, digits and hyphens. With it, any process can call [`Client::batch_info`],
    /// [`Client::wait_for_batch`] or [`Client::cancel_batch`].
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Lets the coalescing members replace the older tasks of their keys. A failure is only logged, since the batch is
    /// already sealed.
    fn coalesce_members(&mut self) {
        for (queue, ids) in std::mem::take(&mut self.coalescing) {
            let client = self.client.for_queue(&queue);
            if let Err(error) = client.and_then(|client| client.backend().coalesce_members(&self.id, &ids)) {
                log::warn!("{error}; the older tasks of their keys may run before them");
            }
        }
    }

    fn add_all<B: Serialize + ?Sized>(
        &mut self,
        task: &AnyTask,
        delay: Option<Duration>,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Result<Vec<String>, Error> {
        if self.stage != BatchStage::Open {
            return Err(self.closed());
        }
        let task = self.client.definition_of(task);
        let dispatcher = Dispatcher::new(&self.client, task, &self.options)?;

        self.process = process_id();
        // Set first, since the caller's iterator can panic.
        self.stage = BatchStage::Uncounted;
        let added = match delay {
            Some(delay) => dispatcher
                .send_later(DueTime::After(delay), payloads)
                .into_iter()
                .map(|task| Ok(task?.id().to_owned()))
                .collect(),
            None => dispatcher.send_now_with(payloads, |task| {
                if let Some((lock, _)) = &task.lock {
                    self.locks.push(lock.clone());
                }
            }),
        };

        let ids = added.iter().flatten();
        self.members += ids.clone().count() as u64;
        if task.limits().coalesces() {
            self.coalescing.entry(dispatcher.queue().to_string()).or_default().extend(ids.cloned());
        }

        // After an unknown outcome the count may be too low, so the batch stays uncounted.
        let mut errors = added.iter().filter_map(|id| id.as_ref().err());
        if let Some(error) = errors.find(|error| error.kind() == ErrorKind::Unknown) {
            return Err(error.clone());
        }
        self.stage = BatchStage::Open;
        added.into_iter().collect()
    }

    /// Releases the members' locks if the batch is abandoned. Its seal may have arrived after all.
    fn release_locks(&self) -> Result<(), Error> {
        if self.locks.is_empty() {
            return Ok(());
        }

        let is_abandoned = self.client.batch_info(&self.id)?.is_some_and(|batch| batch.is_abandoned);
        if is_abandoned {
            self.client.backend().release_locks(&self.locks)?;
        }
        Ok(())
    }

    fn closed(&self) -> Error {
        let why = match self.stage {
            BatchStage::Uncounted => {
                "has an unknown number of members after a failed dispatch; drop it and open another"
            }
            _ => "is sealed; only its members can add tasks now, as follow-ups",
        };
        Error::options(format!("batch {} {why}", self.id))
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let id = &self.id;
        if self.stage == BatchStage::Sealed || self.process != process_id() {
            return;
        }
        let members = (self.stage != BatchStage::Uncounted).then_some(self.members);
        match self.client.change_batch(id, BatchChange::Abandon(members)) {
            Ok(_) if self.stage == BatchStage::Sealing => {
                log::warn!("batch {id} is cancelled, unless its seal arrived");
            }
            Ok(_) => log::warn!("batch {id} was dropped without seal(), so it is cancelled"),
            Err(error) => return log::warn!("{error}; its members may run without their final task"),
        }
        if let Err(error) = self.release_locks() {
            log::warn!("{error}; those of batch {id} stay until its members have ended");
        }
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("id", &self.id).field("members", &self.members).finish_non_exhaustive()
    }
}

impl<P> Dispatch<'_, Task<P>> {
    /// Opens a batch with this as its final task, like [`Client::batch`]. The members get the same headers.
    ///
    /// # Errors
    ///
    /// Those of [`Client::batch`]; [`Permanent`](ErrorKind::Permanent) if a delay, an idempotency key or an
    /// expiry is set.
    pub fn batch<B>(&self, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        let task = self.task.as_ref().map_err(Error::clone)?;
        if task.is_unique()
            || task.limits().coalesces()
            || self.due.is_some()
            || !self.options.message.is_empty()
        {
            let what = format!(
                "task {:?} is the final task of a batch, so it cannot be unique, coalescing or delayed, or have an idempotency key or an expiry",
                task.name()
            );
            return Err(Error::options(what));
        }
        let final_task = Dispatcher::new(self.client, task, &self.options)?.preparer().prepare(payload)?;
        let id = batch_id(random_bytes()?, self.client.group(), &final_task.queue);
        self.client.change_batch(&id, BatchChange::Open(final_task))?;
        let options = SendOptions {
            headers: self.options.headers.clone(),
            batch: Some(id.clone()),
            ..SendOptions::default()
        };
        Ok(Batch {
            client: self.client.clone(),
            id,
            options,
            members: 0,
            locks: Vec::new(),
            coalescing: BTreeMap::new(),
            stage: BatchStage::Open,
            process: process_id(),
        })
    }
}

/// # Batches
impl Client {
    /// Opens a [`Batch`], whose final task runs once all its members have ended. Just to dispatch many tasks quickly, use
    /// [`dispatch_many`](Self::dispatch_many) instead.
    ///
    /// The final task learns how the members have ended from
    /// [`Context::finished_batch`](crate::runner::Context::finished_batch). For headers, see [`Dispatch::batch`].
    ///
    /// # Errors
    ///
    /// Those of [`Task::dispatch`]; [`Permanent`](ErrorKind::Permanent) if the final task is unique or
    /// coalescing. It is safe to try again. If Redis may have opened the batch despite the error, this method
    /// tries once to cancel it before it returns, which can take another timeout.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, Task, TaskResult, TestClient};
    ///
    /// let (resize, zip) = (Task::<u32>::new("resize"), Task::<String>::new("zip"));
    /// let client = TestClient::new();
    /// let mut batch = client.batch(&zip, "summer")?;
    /// batch.add_many(&resize, 1..=3)?;
    /// batch.seal()?;
    /// assert!(client.batch_info(batch.id())?.is_some_and(|info| !info.is_finished));
    ///
    /// client.run(&resize, |_: &Context, _photo| TaskResult::Ok(()))?;
    /// let finished = client.wait_for_batch(batch.id(), Duration::from_secs(10))?;
    /// assert_eq!(finished.map(|info| info.succeeded), Some(3));
    /// client.assert_dispatched(&zip, "summer");
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "chord", alias = "fan_out")]
    pub fn batch<P, B>(&self, final_task: impl Into<Task<P>>, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        let final_task = self.definition_of(final_task.into().as_ref()).clone();
        Dispatch::<Task<P>>::new(self, Ok(final_task)).batch(payload)
    }

    /// Cancels a batch's members, in all queues. Running ones are asked to stop, and the group's leader ends the others
    /// in the background. Members that were deleted, or have ended on a Go worker, count as cancelled.
    ///
    /// The final task still runs if the batch is sealed. Returns false if the batch has finished or does not exist.
    ///
    /// # Errors
    ///
    /// Those of [`batch_info`](Self::batch_info). It is safe to repeat.
    ///
    /// # Examples
    ///
    /// See [`unfinished_batches`](Self::unfinished_batches).
    pub fn cancel_batch(&self, id: &str) -> Result<bool, Error> {
        Ok(self.change_batch(id, BatchChange::Cancel)? == Some(true))
    }

    /// Reads the state of a batch. Returns `None` if there is no such batch, or if it finished over a day ago.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and [`Permanent`](ErrorKind::Permanent).
    ///
    /// # Examples
    ///
    /// See [`batch`](Self::batch).
    pub fn batch_info(&self, id: &str) -> Result<Option<BatchInfo>, Error> {
        let Some(client) = self.for_batch(id) else { return Ok(None) };
        client.backend().batch_info(id)
    }

    /// Lists up to `limit` unfinished batches whose final tasks are in this client's queue, in no particular order.
    ///
    /// # Errors
    ///
    /// Those of [`batch_info`](Self::batch_info). It needs a server, and the command `ZSCAN`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// for batch in client.unfinished_batches(100)? {
    ///     if batch.dead > 0 {
    ///         client.cancel_batch(&batch.id)?; // One member has failed, so spare the others their work.
    ///     }
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn unfinished_batches(&self, limit: u32) -> Result<Vec<BatchInfo>, Error> {
        self.with_session(|session| session.batches().list_unfinished(limit as usize))
    }

    /// Waits until a batch has [finished](BatchInfo::is_finished). Returns `None` if it has not by the timeout.
    ///
    /// It does not wait for the final task. An [abandoned](BatchInfo::is_abandoned) batch also finishes.
    ///
    /// # Errors
    ///
    /// [`Lost`](ErrorKind::Lost) if there is no such batch, and those of [`batch_info`](Self::batch_info). An outage that
    /// ends before the timeout is waited out.
    ///
    /// # Examples
    ///
    /// See [`batch`](Self::batch).
    pub fn wait_for_batch(&self, id: &str, timeout: Duration) -> Result<Option<BatchInfo>, Error> {
        let missing = || Error::new(ErrorKind::Lost, format!("batch {id:?} has expired or never existed"));
        let client = self.for_batch(id).ok_or_else(missing)?;
        let read = || Ok(Some(client.batch_info(id)?.ok_or_else(missing)?).filter(|batch| batch.is_finished));
        client.backend().wait_until(RecordName::Batch(id), timeout, read)
    }

    /// Returns whether the batch was unfinished, or `None` if there is no such batch.
    pub(in crate::runner::client) fn change_batch(
        &self,
        id: &str,
        change: BatchChange,
    ) -> Result<Option<bool>, Error> {
        let Some(client) = self.for_batch(id) else { return Ok(None) };
        client.backend().change_batch(id, change)
    }

    /// The client of the queue that counts a batch. `None` for an invalid id.
    pub(in crate::runner::client) fn for_batch(&self, id: &str) -> Option<Self> {
        self.for_queue(&queue_of_batch(id)?).ok()
    }
}
