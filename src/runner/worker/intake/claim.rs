//! Making this instance the owner of entries that a consumer has had before, and giving them to the workers.
//!
//! Entries are first claimed and then read, so that an entry that is too large to arrive is known by its id.
//!
//! A *refused* task waits among the retries because another instance could not read its payload. The *last batch* that
//! a claim adds to the pool is passed up to the reclaimer, which claims nothing more for busy workers while that batch
//! still waits.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use super::rules::search_interval;
use crate::base::text::counted;
use crate::redis::{CallError, Outcome};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Entry, RetryLimits};
use crate::runner::shared::fetched::{Confirmation, EntryBatch};
use crate::runner::store::{
    BatchSizer, BoundedConnection, Claim, ClaimRoom, Claimant, ClaimedEntry, MAX_IDS, Moved, Preparation,
    StoredRetry, WithCancelled, may_lack_group, on_one_server, prepare_fetched,
};
use crate::runner::worker::holding::{Delivery, hold};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::running::expiry::expiring_ids;
use crate::runner::worker::running::handler::Handler;

/// Claims the entries of one queue for one thread.
pub(super) struct Claimer<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    consumer: Arc<str>,
    /// How many claimed entries to read at once.
    sizes: BatchSizer,
}

/// What a claim has brought.
#[derive(Default)]
pub(super) struct ClaimOutcome {
    /// How many entries were claimed, including any that could not be read.
    pub(super) count: usize,
    /// The time until the next claim, if the server suggests one.
    pub(super) suggested_interval: Option<Duration>,
    /// The last batch that was added to the pool.
    pub(super) last_batch: Option<Arc<EntryBatch>>,
}

/// The reply to a claim whose entries have not been read yet.
struct UnreadClaim {
    reply: Claim,
    ids: Vec<Arc<str>>,
    confirmation: Confirmation,
}

/// What a claim asks for.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    /// Entries that were handed back, or have been idle for the reclaim delay.
    Pending(ClaimRoom),
    /// These tasks, which wait among the retries because another instance could not read them.
    Refused(&'a [StoredRetry]),
}

impl<'a> Claimer<'a> {
    pub(super) fn new(instance: &'a Instance, queue: &'a QueueState) -> Self {
        Self {
            instance,
            queue,
            consumer: instance.claiming_consumer().into(),
            // One call can name at most `MAX_IDS` entries.
            sizes: BatchSizer::new(instance.settings.largest_batch().min(MAX_IDS as u32)),
        }
    }

    /// Claims entries that were handed back or have been idle for the reclaim delay, as far as `room` allows, and gives
    /// them to the workers. If the consumer group is missing, it creates the group and claims nothing.
    pub(super) fn claim_pending(
        &mut self,
        connection: &mut BoundedConnection,
        room: ClaimRoom,
    ) -> Result<ClaimOutcome, Error> {
        let Self { instance, queue, .. } = *self;
        let error = match self.try_claim_pending(connection, room) {
            Ok(outcome) => return Ok(outcome),
            Err(error) => error,
        };

        queue.intake.claim_failed();
        if may_lack_group(&error) {
            queue.intake.create_group(connection, &instance.callbacks)?;
            return Ok(ClaimOutcome::default());
        }
        Err(Error::call(format!("reclaim entries of the stream {:?}", queue.store.keys.stream), error))
    }

    /// Claims pending entries, gives them to the workers, and tells the fetchers whether returned ones are left.
    fn try_claim_pending(
        &mut self,
        connection: &mut BoundedConnection,
        room: ClaimRoom,
    ) -> Result<ClaimOutcome, CallError> {
        let unread = self.claim(connection, Wanted::Pending(room))?;
        let has_more = unread.reply.has_more;
        let outcome = self.receive(connection, unread)?;
        self.queue.intake.claim_succeeded(has_more);
        Ok(outcome)
    }

    /// Claims tasks whose payload other instances could not read, and gives them to the workers.
    pub(super) fn claim_refused(
        &mut self,
        connection: &mut BoundedConnection,
        tasks: &[StoredRetry],
    ) -> Result<(), CallError> {
        if !tasks.is_empty() {
            let unread = self.claim(connection, Wanted::Refused(tasks))?;
            self.receive(connection, unread)?;
        }
        Ok(())
    }

    /// Makes this instance the owner of the wanted entries. The result must be passed to [`receive`](Self::receive).
    ///
    /// A recovery hands back every entry that this instance owns without knowing it. The lock keeps recoveries out until
    /// the claimed ids are noted, and `receive` removes that note.
    fn claim(
        &self,
        connection: &mut BoundedConnection,
        wanted: Wanted<'_>,
    ) -> Result<UnreadClaim, CallError> {
        let queue = self.queue;
        self.instance.identify_server(queue, connection)?;
        on_one_server(connection, &queue.store.keys.stream, |connection, generation| {
            let _lock = queue.custody.lock(connection)?;
            // Taken before the claim is sent, so that it expires before another instance can reclaim the entries.
            let confirmation = queue.confirmation(generation);
            let reply = self.send_claim(connection, wanted)?;

            let ids = Vec::from_iter(reply.claimed.iter().map(|entry| Arc::clone(&entry.id)));
            queue.custody.entries_claimed(&ids);
            Ok(UnreadClaim { reply, ids, confirmation })
        })
    }

    /// Calls the script that claims this kind of entry.
    fn send_claim(&self, connection: &mut BoundedConnection, wanted: Wanted<'_>) -> Result<Claim, CallError> {
        let Self { instance, queue, ref consumer, .. } = *self;
        let mut session = queue.store.session(connection);
        match wanted {
            Wanted::Pending(room) => {
                let claimant = Claimant {
                    consumer,
                    running_for: queue.custody.since().elapsed(),
                    longest_pause: search_interval(queue.store.options.reclaim_delay),
                    last_attempt: highest_retry_limits(instance, queue).last_attempt(),
                };
                let known_tasks = instance.handlers.keys().map(|name| &**name);
                session.pending().claim(claimant, room, known_tasks)
            }
            Wanted::Refused(tasks) => {
                let claimed = session.retries().take_refused(consumer, tasks)?;
                Ok(Claim { claimed, deleted: Vec::new(), has_more: false, pause: None, grace: None })
            }
        }
    }

    /// Reports any outage and deleted entries that a claim has found. Then reads its entries, and gives them to the workers.
    fn receive(
        &mut self,
        connection: &mut BoundedConnection,
        unread: UnreadClaim,
    ) -> Result<ClaimOutcome, CallError> {
        let Self { instance, queue, .. } = *self;
        let UnreadClaim { reply, ids, confirmation } = unread;
        if let Some(grace) = reply.grace {
            queue.intake.log_outage_grace(grace.outage_began, grace.length);
        }
        for id in &reply.deleted {
            instance.report_deleted(queue, id);
        }

        let last_batch = self.read_claimed(connection, reply.claimed, confirmation);
        // Even after an error, so that a recovery can hand back the entries that never arrived.
        queue.custody.reading_ended(&ids);
        Ok(ClaimOutcome { count: ids.len(), suggested_interval: reply.pause, last_batch: last_batch? })
    }

    /// Reads claimed entries, in replies of a bounded size, and gives them to the workers. Returns the last batch.
    ///
    /// It skips an entry that does not arrive even by itself. At a stop, it leaves the rest to be handed back.
    fn read_claimed(
        &mut self,
        connection: &mut BoundedConnection,
        mut claimed: Vec<ClaimedEntry>,
        confirmation: Confirmation,
    ) -> Result<Option<Arc<EntryBatch>>, CallError> {
        let Self { instance, queue, .. } = *self;
        let mut last_batch = None;

        while !claimed.is_empty() {
            if instance.stopping.is_set() {
                self.return_unread_later(&claimed);
                break;
            }

            let asked = claimed.len().min(self.sizes.next() as usize);
            let read =
                queue.store.session(connection).pending().read_claimed(&self.consumer, &claimed[..asked]);
            let WithCancelled { reply: entries, cancelled } = match read {
                Ok(reply) => reply,
                // The reply may have been too large to arrive in time. The read is repeated with fewer entries.
                Err(error) if error.outcome() == Outcome::Unknown => {
                    self.sizes.failed(u32::try_from(asked).unwrap_or(u32::MAX));
                    if asked <= 1 {
                        self.skip_unread(connection, &claimed.remove(0), error);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            // The reply may cover fewer entries than `asked`, and has `None` for each that is no longer ours.
            claimed.drain(..entries.len());
            self.sizes.record(entries.len(), entries.iter().flatten().map(Entry::size).sum());

            let delivery = Delivery { entries: entries.into_iter().flatten().collect(), confirmation };
            last_batch = self.deliver(connection, delivery, &cancelled).or(last_batch);
        }
        Ok(last_batch)
    }

    /// Gives claimed entries to the workers. Those without fields were deleted from the stream, and are reported
    /// instead. The tasks in `cancelled` will not run. Returns the last batch that was added, if any.
    fn deliver(
        &self,
        connection: &mut BoundedConnection,
        mut delivery: Delivery,
        cancelled: &HashSet<String>,
    ) -> Option<Arc<EntryBatch>> {
        let Self { instance, queue, ref consumer, .. } = *self;
        for deleted in delivery.entries.extract_if(.., |entry| entry.fields.is_empty()) {
            instance.report_deleted(queue, &deleted.id);
        }
        if delivery.entries.is_empty() {
            return None;
        }

        // The claim has brought the cancellations.
        let expiring = expiring_ids(&delivery.entries);
        prepare_fetched(
            connection,
            consumer,
            &[Preparation { store: &queue.store, expiring, needs_cancellations: false }],
        );
        hold(instance, queue, consumer, delivery, cancelled)
    }

    /// Leaves claimed entries for the stop to hand back, without counting this delivery.
    fn return_unread_later(&self, claimed: &[ClaimedEntry]) {
        let uncounted = |entry: &ClaimedEntry| (Arc::clone(&entry.id), entry.deliveries.saturating_sub(1));
        self.queue.fetched.return_later(&self.consumer, claimed.iter().map(uncounted).collect());
    }

    /// Handles an entry that did not arrive even when read by itself, probably because it is too large. Reports the
    /// error and leaves the entry pending for a later claim, or gives it up if this was its last allowed delivery.
    fn skip_unread(&self, connection: &mut BoundedConnection, entry: &ClaimedEntry, error: CallError) {
        let Self { instance, queue, ref consumer, .. } = *self;
        let ClaimedEntry { ref id, deliveries, .. } = *entry;
        queue.leave_pending(id);

        // The server counts any delivery after the first only when its task starts. This task never will, so without a
        // count here it would come back for ever.
        let is_counted = deliveries <= 1
            || queue.store.session(connection).pending().count_delivery(consumer, id, deliveries).is_ok();
        if is_counted && deliveries >= highest_retry_limits(instance, queue).last_delivery() {
            give_up_unread(instance, queue, connection, consumer, id, deliveries);
        } else {
            let action = format!("read the entry {id} of the stream {:?}", queue.store.keys.stream);
            instance.report_unless(&instance.stopping, Error::call(action, error));
        }
    }
}

/// The limits of the task that has the most retries on this instance. They apply to unread entries, whose task is
/// unknown.
fn highest_retry_limits(instance: &Instance, queue: &QueueState) -> RetryLimits {
    instance.retry_limits(queue, instance.handlers.values().map(Handler::retries).max().unwrap_or(0))
}

/// Moves an entry that is too large to arrive here to the dead letters, and reports that.
fn give_up_unread(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    id: &str,
    attempts: u32,
) {
    let why = format!(
        "the entry {id} was delivered {}, and never arrived within the call limit ({:?}); raise call_limit, or put less into \
         a task",
        counted(attempts, "time"),
        connection.call_limit(),
    );

    match queue.store.session(connection).dead_letters().add_unread(id, attempts, consumer, &why) {
        // A cluster cannot move an entry without reading it, so the entry stays pending.
        Ok(None) => instance.report_unless(&instance.stopping, Error::new(ErrorKind::Transient, why)),
        Ok(Some(Moved::To(id))) => instance.report_dead_letter(queue, None, &id, &why),
        // The next instance that reclaims a deleted entry reports it.
        Ok(Some(Moved::NotPending | Moved::Deleted)) => {}
        Err(error) => {
            let action = format!("move the entry {id} to the stream {:?}", queue.store.keys.dead_letters);
            instance.report_unless(&instance.stopping, Error::call(action, error));
        }
    }
}
