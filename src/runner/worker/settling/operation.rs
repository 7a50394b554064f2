//! What all of the settler's operations have in common, and the checks that precede each call.
//!
//! An *operation*, or *item*, is one write, such as an acknowledgement. An entry whose operation is dropped stays pending
//! without heartbeats, so an instance reclaims it.
//!
//! A *generation* is a period in which the connections reach the same server. A delivery or a heartbeat *confirms* that this
//! instance holds an entry on that server. An entry is *foreign* if the present server does not know its delivery, as after a
//! failover. To *charge* a task's start is to count it against its rate limit.

use std::sync::Arc;
use std::time::Duration;

use crate::base::log;
use crate::base::text::counted;
use crate::election::is_connect_error;
use crate::redis::{CallError, Generation};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::UniqueLock;
use crate::runner::settings::FAR_BATCH;
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};
use crate::runner::store::{BoundedConnection, is_denied, on_one_server};
use crate::runner::worker::holding::confirm::confirm;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// How many operations one call carries, unless their kind has its own limit.
pub(super) const BATCH: usize = 1000;
/// Fetching pauses while this many operations of one kind wait. One call carries this many acknowledgements, so that they
/// keep up with full fetches.
pub(super) const CAPACITY: usize = FAR_BATCH as usize;
/// How many starts one script charges. It admits at most as many.
pub(super) const CHARGES_PER_CALL: usize = 500;
/// How long one kind of operation may send before the next kind does.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(50);

/// The id of an entry that is acknowledged, but could not be deleted.
pub(super) type UndeletedId = Arc<str>;

/// A write that the settler sends in batches. It must be safe to repeat.
pub(super) trait Operation: Sized {
    /// How many are kept while the server refuses them; beyond that, the oldest are dropped. With `None`,
    /// fetching pauses instead.
    const MAX_WAITING: Option<usize> = Some(10_000);
    /// Whether [`send`](Self::send) charges its tasks' starts to their rate limits, so that they need no call before it.
    const CHARGES_STARTS: bool = false;

    /// The entry that gets heartbeats until this operation is done.
    fn entry(&self) -> Option<&FetchedEntry> {
        None
    }

    /// Takes the lock of a task that has ended. It is released even if the operation is dropped after a failover.
    fn take_lock(&mut self) -> Option<UniqueLock> {
        None
    }

    /// Whether [`send`](Self::send) first releases or extends a lock. On a cluster, that takes a round trip of its own.
    fn changes_lock_first(&self) -> bool {
        false
    }

    /// The most operations that fit into the next call. The iterator has those that wait, the oldest first.
    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize
    where
        Self: 'a,
    {
        BATCH
    }

    /// Sends the items, and removes those that are done. The others are sent again, after a pause if this fails.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error>;

    /// Reports that this many were dropped, because more than [`MAX_WAITING`](Self::MAX_WAITING) were waiting.
    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "tasks stay pending and may run again");
    }
}

/// What an operation needs to be sent, and the further operations that it leaves to the settler.
pub(super) struct OperationContext<'a> {
    pub(super) instance: &'a Instance,
    pub(super) queue: &'a QueueState,
    pub(super) connection: &'a mut BoundedConnection,
    /// A stop is waiting for the settler.
    pub(super) is_flushing: bool,
    /// The last acknowledgement could not delete its entries, and has reported that.
    pub(super) is_delete_failing: bool,
    /// Entries that still have to be deleted.
    pub(super) undeleted: Vec<UndeletedId>,
    /// Locks that still have to be released.
    pub(super) unreleased: Vec<UniqueLock>,
}

impl AsMut<BoundedConnection> for OperationContext<'_> {
    fn as_mut(&mut self) -> &mut BoundedConnection {
        self.connection
    }
}

impl<'a> OperationContext<'a> {
    pub(super) fn new(
        instance: &'a Instance,
        queue: &'a QueueState,
        connection: &'a mut BoundedConnection,
    ) -> Self {
        Self {
            instance,
            queue,
            connection,
            is_flushing: false,
            is_delete_failing: false,
            undeleted: Vec::new(),
            unreleased: Vec::new(),
        }
    }

    /// Calls [`Operation::send`] on a server that has delivered or confirmed the items' entries. It first drops the foreign
    /// ones, and charges uncharged starts. What remains in `items` has to be sent again.
    ///
    /// After a failover, the same id may name another task on the new primary, which must not be acknowledged.
    pub(super) fn send_checked<T: Operation>(&mut self, items: &mut Vec<T>) -> Result<(), Error> {
        if items.iter().all(|item| item.entry().is_none()) {
            return T::send(items, self);
        }

        let stream = &self.queue.store.keys.stream;
        // If the server changes midway, the remaining calls fail unsent, and the closure runs again.
        on_one_server(self, stream, |context, generation| {
            context.confirm_deliveries(items, generation)?;
            context.drop_foreign(items);
            context.charge_and_send(items)
        })
    }

    /// Asks the server about the entries that were last confirmed in another [`Generation`], and so perhaps by another
    /// server. Those whose delivery it does not know are marked as foreign.
    fn confirm_deliveries<T: Operation>(&mut self, items: &[T], generation: Generation) -> Result<(), Error> {
        let is_in_doubt = |batch: &EntryBatch| batch.confirmation().generation != generation;
        let batches = items.iter().filter_map(T::entry).map(|fetched| &*fetched.batch);
        let in_doubt = Vec::from_iter(batches.filter(|batch| is_in_doubt(batch)));
        if in_doubt.is_empty() {
            return Ok(());
        }

        // `confirm` applies `is_in_doubt` again under its lock, since another thread may have been quicker.
        confirm(self.instance, self.queue, self.connection, generation, &in_doubt, is_in_doubt)
            .map_err(|error| self.acknowledgement_failed(items.len(), error))
    }

    /// Drops the items whose delivery this server does not know. Any lock from [`Operation::take_lock`] is still released.
    fn drop_foreign<T: Operation>(&mut self, items: &mut Vec<T>) {
        let is_foreign = |item: &mut T| item.entry().is_some_and(FetchedEntry::is_foreign);
        let mut foreign = Vec::from_iter(items.extract_if(.., is_foreign));
        if foreign.is_empty() {
            return;
        }

        let tasks = counted(foreign.len(), "task");
        let name = &self.queue.store.name;
        log::warn!(
            "the server has lost the delivery of {tasks} that ran in queue {name:?}, as in a failover; any that it still has run again"
        );
        self.unreleased.extend(foreign.iter_mut().filter_map(T::take_lock));
        clear_and_end_heartbeats(&mut foreign);
    }

    /// Charges any uncharged starts to their rate limits, and then sends the items.
    ///
    /// An item whose charge fails is kept for the next call. Sending it would free the part of the rate that is reserved
    /// for its task, although the start was never counted.
    fn charge_and_send<T: Operation>(&mut self, items: &mut Vec<T>) -> Result<(), Error> {
        let needs_charge =
            |item: &T| !T::CHARGES_STARTS && item.entry().is_some_and(FetchedEntry::is_uncharged);
        let starts = items.iter().filter(|item| needs_charge(item)).filter_map(T::entry);
        let charged = charge_starts(self, starts);

        let still_uncharged = Vec::from_iter(items.extract_if(.., |item| needs_charge(item)));
        let sent = if items.is_empty() { Ok(()) } else { T::send(items, self) };
        items.extend(still_uncharged);

        sent.and(charged)
    }

    /// Reports an error, unless the instance is exiting: then the stop has caused it.
    pub(super) fn report(&self, error: Error) {
        self.instance.report_unless(&self.instance.exiting, error);
    }

    /// Reports that `count` operations were dropped from an overfull queue. `consequence` completes the message.
    pub(super) fn report_dropped(&self, count: usize, consequence: &str) {
        let what = format!("too much waits for the server, so {consequence} ({count} of them)");
        self.report(Error::new(ErrorKind::Transient, what));
    }

    /// Stops the fetchers until acknowledging works again, and returns the error for these `count` tasks.
    pub(super) fn acknowledgement_failed(&self, count: usize, error: CallError) -> Error {
        self.queue.intake.acknowledgement_failed();

        let stream = &self.queue.store.keys.stream;
        Error::call(format!("acknowledge {} of the stream {stream:?}", counted(count, "task")), error)
    }

    /// Reports a permanent error, drops the items, and leaves their entries to be reclaimed. Returns any other error, so that
    /// the items are sent again. A refused permission or login counts as permanent only while the runner is stopping.
    pub(super) fn leave_pending_if_permanent<T: Operation>(
        &mut self,
        items: &mut Vec<T>,
        error: Error,
    ) -> Result<(), Error> {
        if error.kind() != ErrorKind::Permanent {
            return Err(error);
        }
        // Either may work again, but a stop cannot wait for that.
        if (is_denied(&error) || is_connect_error(&error)) && !self.is_flushing {
            return Err(error);
        }

        for fetched in items.iter().filter_map(T::entry) {
            self.queue.leave_pending(fetched.id());
        }
        clear_and_end_heartbeats(items);
        self.report(error);
        Ok(())
    }
}

/// Charges these tasks' starts to their rates, skipping those that are already charged. After an error, the remaining tasks
/// are still marked as uncharged.
pub(super) fn charge_starts<'a>(
    context: &mut OperationContext<'_>,
    tasks: impl Iterator<Item = &'a FetchedEntry>,
) -> Result<(), Error> {
    let uncharged = Vec::from_iter(tasks.filter(|task| task.is_uncharged()));
    for part in uncharged.chunks(CHARGES_PER_CALL) {
        let next = context
            .queue
            .store
            .session(context.connection)
            .limits()
            .charge_starts(part.iter().map(|task| task.entry()))?;

        for task in part {
            task.set_uncharged(false);
        }
        context.instance.plan_admission(context.queue, next);
    }
    Ok(())
}

/// Removes all items. Their entries get no more heartbeats, since this instance is done with them.
pub(super) fn clear_and_end_heartbeats<T: Operation>(items: &mut Vec<T>) {
    for item in items.drain(..) {
        if let Some(fetched) = item.entry() {
            fetched.end_heartbeats();
        }
    }
}
