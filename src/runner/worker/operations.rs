//! The calls with which the settler tells the server about runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::confirm::confirm;
use super::instance::Instance;
use super::limits::{CHARGES_PER_CALL, charge_starts, set_timer};
use super::queue::QueueState;
use super::returns::hand_back;
use super::settlement::{
    Acknowledgement, EndedTask, GivenUpTask, GrowingTask, Reassignment, ScheduledRetry, StartedTask,
};
use crate::clock::Instant;
use crate::log;
use crate::redis::CallError;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{NextInstance, UniqueLock, belongs_to_other_group};
use crate::runner::settings::FAR_BATCH;
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};
use crate::runner::store::{
    Acknowledged, BoundedConnection, EndRequest, LastRun, RetryRequest, endings_per_call, is_denied,
    on_one_server, retries_per_call,
};
use crate::runner::text::counted;

/// How many settlements one call carries, unless its kind says otherwise.
pub(super) const BATCH: usize = 1000;
/// How many settlements of one kind the settler takes. Acknowledgements are sent that many at a time, so that they keep up with
/// full fetches.
pub(super) const CAPACITY: usize = FAR_BATCH as usize;
/// How long one kind of operation can go on before the others get their turn.
pub(super) const TURN: Duration = Duration::from_millis(50);

/// Something that the server has to be told. It is safe to repeat.
pub(super) trait Operation: Sized {
    /// How many are kept while the server refuses them. With `None`, the workers wait instead.
    const MAX_WAITING: Option<usize> = Some(10_000);
    /// Whether [`send`](Self::send) charges the starts of its tasks, so that they need no call before it.
    const CHARGES_STARTS: bool = false;

    /// The entry that gets heartbeats until this is done.
    fn entry(&self) -> Option<&FetchedEntry> {
        None
    }

    /// The lock of a task that has ended. It is released even if the operation is dropped after a failover.
    fn take_lock(&mut self) -> Option<UniqueLock> {
        None
    }

    /// How many of the waiting ones fit into the next call.
    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize
    where
        Self: 'a,
    {
        BATCH
    }

    /// Removes the items that are done. The others are sent again, after a pause if it fails.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error>;

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "tasks stay pending and may run again");
    }
}

/// What operations use, and the further ones that they leave behind.
pub(super) struct OperationContext<'a> {
    pub(super) instance: &'a Instance,
    pub(super) queue: &'a QueueState,
    pub(super) connection: &'a mut BoundedConnection,
    /// A stop is waiting.
    pub(super) is_flushing: bool,
    /// The last acknowledgement could not delete its entries, and has reported that.
    pub(super) is_delete_failing: bool,
    pub(super) undeleted: Vec<Arc<str>>,
    pub(super) unreleased: Vec<UniqueLock>,
}

impl AsMut<BoundedConnection> for OperationContext<'_> {
    fn as_mut(&mut self) -> &mut BoundedConnection {
        self.connection
    }
}

impl OperationContext<'_> {
    /// Sends items to the server that has delivered their entries, or has confirmed them since. Drops those that it does not know.
    pub(super) fn send<T: Operation>(&mut self, items: &mut Vec<T>) -> Result<(), Error> {
        let (instance, queue) = (self.instance, self.queue);
        if items.iter().all(|item| item.entry().is_none()) {
            return T::send(items, self);
        }
        on_one_server(self, &queue.store.keys.stream, |context, generation| {
            let is_in_doubt = |batch: &EntryBatch| batch.confirmation().generation != generation;
            let batches = items.iter().filter_map(|item| Some(&*item.entry()?.batch));
            let batches = Vec::from_iter(batches.filter(|batch| is_in_doubt(batch)));
            if !batches.is_empty() {
                confirm(instance, queue, (context.connection, generation), &batches, is_in_doubt)
                    .map_err(|error| context.not_acknowledged(items.len(), error))?;
            }
            let mut foreign = Vec::from_iter(
                items.extract_if(.., |item| item.entry().is_some_and(FetchedEntry::is_foreign)),
            );
            if !foreign.is_empty() {
                let (tasks, name) = (counted(foreign.len(), "task"), &queue.store.name);
                log::warn!(
                    "the server has lost the delivery of {tasks} that ran in queue {name:?}, as in a failover; any that it still has run again"
                );
                context.unreleased.extend(foreign.iter_mut().filter_map(T::take_lock));
                done(&mut foreign);
            }
            // Otherwise the end would free the permit of a start that was never counted.
            let needs_charge =
                |item: &T| !T::CHARGES_STARTS && item.entry().is_some_and(FetchedEntry::is_uncharged);
            let starts = items.iter().filter(|item| needs_charge(item)).filter_map(T::entry);
            let charged = charge_starts(queue, context.connection, starts);
            let uncharged = Vec::from_iter(items.extract_if(.., |item| needs_charge(item)));
            let sent = if items.is_empty() { Ok(()) } else { T::send(items, context) };
            items.extend(uncharged);
            sent.and(charged)
        })
    }

    pub(super) fn report(&self, error: Error) {
        self.instance.report_unless(&self.instance.exiting, error);
    }

    fn report_dropped(&self, count: usize, consequence: &str) {
        let what = format!("too much waits for the server, so {consequence} ({count} of them)");
        self.report(Error::new(ErrorKind::Transient, what));
    }

    /// Stops the fetchers until acknowledging works again.
    fn not_acknowledged(&self, count: usize, error: CallError) -> Error {
        self.queue.can_acknowledge.store(false, Ordering::Relaxed);
        let stream = &self.queue.store.keys.stream;
        Error::call(format!("acknowledge {} of the stream {stream:?}", counted(count, "task")), error)
    }

    fn end_runs<'a>(
        &mut self,
        tasks: impl Iterator<Item = &'a EndedTask> + Clone,
        needs_memory: bool,
    ) -> Result<(), CallError> {
        let requests = tasks.clone().map(|task| EndRequest {
            entry: task.entry.entry(),
            consumer: &task.entry.batch.consumer,
            ending: task.ending,
            letter: None,
            effects: &task.effects,
            lock: task.lock.as_ref(),
            is_uncharged: task.entry.is_uncharged(),
            run: task.entry.run().map(|run| LastRun { began: run.began, host: &self.instance.host }),
        });
        let ended = self.queue.store.end_runs(self.connection, requests.collect(), needs_memory)?;
        tasks.for_each(|task| task.entry.set_uncharged(false));
        ended.timer.into_iter().for_each(|after| set_timer(self.queue, after));
        if ended.needs_upkeep {
            self.instance.note_records(self.queue);
        }
        self.unreleased.extend(ended.unreleased);
        Ok(())
    }

    fn not_deleted(&self, count: usize, error: CallError) -> Error {
        let stream = &self.queue.store.keys.stream;
        Error::call(format!("delete {} that ended from the stream {stream:?}", counted(count, "task")), error)
    }

    /// Leaves the items to the reclaim delay after a permanent error. A permission may come back, so those wait for it.
    fn give_up_if_permanent<T: Operation>(&mut self, items: &mut Vec<T>, error: Error) -> Result<(), Error> {
        if error.kind() != ErrorKind::Permanent || is_denied(&error) && !self.is_flushing {
            return Err(error);
        }
        items.iter().filter_map(T::entry).for_each(|fetched| self.queue.leave_pending(fetched.id()));
        done(items);
        self.report(error);
        Ok(())
    }
}

fn done<T: Operation>(items: &mut Vec<T>) {
    items.drain(..).for_each(|item| item.entry().into_iter().for_each(FetchedEntry::end_heartbeats));
}

/// Charges starts at once, since a long task would otherwise keep its part of the burst.
impl Operation for StartedTask {
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let charged = charge_starts(context.queue, context.connection, items.iter().map(|task| &task.0));
        context.queue.is_charge_failing.store(charged.is_err(), Ordering::Relaxed);
        charged.map(|()| items.clear())
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "tasks count against their rate only when they end");
    }
}

/// The fast path of plain tasks. The same round trip deletes the entries and releases the locks.
impl Operation for Acknowledgement {
    const MAX_WAITING: Option<usize> = None;

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.lock.take()
    }

    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        CAPACITY
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let store = &context.queue.store;
        let ids = items.iter().map(|item| &**item.entry.id());
        let locks = items.iter().filter_map(|item| item.lock.as_ref());
        let (entries, deletes) = (items.iter().map(|item| item.entry.entry()), store.options.delete_on_ack);
        let ended = entries.filter(|entry| !belongs_to_other_group(entry, &store.keys.group, deletes));
        let acknowledged = store.acknowledge(context.connection, ids, locks, ended);
        let Acknowledged { deleted, mut unlocked } =
            acknowledged.map_err(|error| context.not_acknowledged(items.len(), error))?;
        let failed_before =
            std::mem::replace(&mut context.is_delete_failing, matches!(deleted, Some(Err(_))));
        if let Some(Err(error)) = deleted {
            if !failed_before {
                context.report(context.not_deleted(items.len(), error));
            }
            context.undeleted.extend(items.iter().map(|item| Arc::clone(item.entry.id())));
        }
        let locks = items.iter_mut().filter_map(|item| item.lock.take());
        context.unreleased.extend(locks.filter(|_| !matches!(unlocked.next(), Some(Ok(())))));
        done(items);
        Ok(())
    }
}

/// Ends tracked tasks, together with what follows from them.
impl Operation for EndedTask {
    const CHARGES_STARTS: bool = true;

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.lock.take()
    }

    fn per_call<'a>(context: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        let mut charges = 0;
        let waiting = waiting.take_while(|task| {
            charges += usize::from(task.entry.is_uncharged());
            charges <= CHARGES_PER_CALL
        });
        endings_per_call(
            &context.queue.store,
            waiting.map(|task| (task.entry.entry(), task.ending, &task.effects)),
        )
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let ended = context.end_runs(items.iter(), false);
        ended.map_err(|error| context.not_acknowledged(items.len(), error)).map(|()| done(items))
    }
}

/// Ends the tracked tasks that a full server refuses. They have their own queue, so that they delay no other.
impl Operation for GrowingTask {
    /// The settler stops the fetchers instead, since dropping one would cost it an attempt.
    const MAX_WAITING: Option<usize> = Some(usize::MAX);

    fn entry(&self) -> Option<&FetchedEntry> {
        self.0.entry()
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.0.take_lock()
    }

    fn per_call<'a>(context: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        EndedTask::per_call(context, waiting.map(|task| &task.0))
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        match context.end_runs(items.iter().map(|task| &task.0), true) {
            Ok(()) => done(items),
            // A stop must not cost them an attempt.
            Err(error) if error.is_out_of_memory() && context.instance.stopping.is_set() => {
                let mut returned =
                    Vec::from_iter(items.iter().map(|task| Reassignment {
                        entry: task.0.entry.clone(),
                        to: NextInstance::AnyAtOnce,
                    }));
                while !returned.is_empty() {
                    Reassignment::send(&mut returned, context)?;
                }
                context.report(context.not_acknowledged(items.len(), error).and(", so they will run again"));
                items.clear();
            }
            Err(error) => return Err(context.not_acknowledged(items.len(), error)),
        }
        Ok(())
    }
}

/// Deletes acknowledged entries that could not be deleted before.
impl Operation for Arc<str> {
    fn send(ids: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let deleted = context.queue.store.delete_entries(context.connection, ids);
        deleted.map_err(|error| context.not_deleted(ids.len(), error)).map(|()| ids.clear())
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        report_left_in_stream(context, count);
    }
}

/// Reports acknowledged entries that this instance no longer tries to delete.
pub(super) fn report_left_in_stream(context: &OperationContext<'_>, count: usize) {
    if count > 0 {
        let (tasks, stream) = (counted(count, "task"), &context.queue.store.keys.stream);
        let what =
            format!("{tasks} that ended could not be deleted, and stay in the stream {stream:?}; trim it");
        context.report(Error::new(ErrorKind::Lost, what));
    }
}

/// Releases the locks that could not be released together with their tasks.
impl Operation for UniqueLock {
    fn per_call<'a>(context: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        context.queue.store.locks_per_call()
    }

    fn send(locks: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let mut replies = context.queue.store.release_locks(context.connection, locks);
        let mut first_error = None;
        locks.retain(|lock| {
            let Some(Err(error)) = replies.next() else { return false };
            let error = Error::call(format!("release the lock {:?} of a unique task", lock.name), error);
            // Otherwise the key is not a lock of ours.
            let may_pass = error.kind() != ErrorKind::Permanent || is_denied(&error);
            first_error.get_or_insert(error);
            may_pass
        });
        // One is enough, since the others have the same cause.
        first_error.map_or(Ok(()), Err)
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "locks stay until they expire");
    }
}

/// Acknowledges entries whose tasks have failed, and keeps the tasks on the server until they are due.
impl Operation for ScheduledRetry {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn per_call<'a>(_: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        retries_per_call(waiting.map(|retry| retry.entry.entry()))
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let (instance, queue) = (context.instance, context.queue);
        let requests = items.iter().map(|retry| RetryRequest {
            entry: retry.entry.entry(),
            consumer: &retry.entry.batch.consumer,
            delay: retry.delay,
            counts: &retry.counts,
            lock: retry.lock.as_ref(),
            error: &retry.error,
        });
        let report = |error| instance.report_unless(&instance.exiting, error);
        match queue.store.schedule_retries(context.connection, requests, report) {
            Ok(deleted) => deleted.iter().for_each(|id| instance.report_deleted(queue, id)),
            Err(error) => return context.give_up_if_permanent(items, error),
        }
        done(items);
        Ok(())
    }
}

/// Moves one entry to the dead letters.
impl Operation for GivenUpTask {
    const MAX_WAITING: Option<usize> = Some(CAPACITY);

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        1
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let (instance, queue, Self { entry, letter }) = (context.instance, context.queue, &mut items[0]);
        match queue.store.move_dead_letter(context.connection, entry.entry(), &entry.batch.consumer, letter) {
            Ok(moved_to) => {
                let task = entry.run().map(|run| &*run.task);
                moved_to.iter().for_each(|id| instance.report_dead_letter(queue, task, id, &letter.error));
            }
            Err(error) => return context.give_up_if_permanent(items, error),
        }
        if entry.entry().tag().batch.is_some() {
            instance.note_records(queue);
        }
        context.unreleased.extend(letter.lock.take());
        done(items);
        Ok(())
    }
}

/// Hands entries back to the group, in one call for each consumer and recipient.
impl Operation for Reassignment {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let end = Instant::now() + TURN;
        while let Some(first) = items.first().filter(|_| Instant::now() < end) {
            let (consumer, to) = (Arc::clone(&first.entry.batch.consumer), first.to.clone());
            let is_alike = |item: &Self| item.entry.batch.consumer == consumer && item.to == to;
            let entries = Vec::from_iter(
                items.iter().filter(|item| is_alike(item)).map(|item| item.entry.entry().returned()),
            );
            hand_back(context.instance, context.queue, context.connection, &consumer, &to, &entries)
                .map_err(|error| {
                    Error::call(format!("hand {} back to the group", counted(entries.len(), "task")), error)
                })?;
            done(&mut items.extract_if(.., |item| is_alike(item)).collect());
        }
        Ok(())
    }
}
