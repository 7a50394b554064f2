//! Fetching new entries: as many as the workers can start soon, from the queue whose turn it is.
//!
//! A fetcher checks the empty queues between turns, and blocks on them when all are empty. A cluster cannot read
//! several queues with one command, so there each empty queue is left to a watcher until it has entries again. The
//! same holds if a queue has a cap on its workers, since a blocked fetcher would not notice that it has room again.
//!
//! *Turns* share the fetches among the queues by weight. Under *strict* priority, the highest weight always goes first.
//! A queue is *usable* if it may be read now. A *watcher* is a thread that blocks on one empty queue. An *interruption*
//! is a replaced connection or a lost reply, after which a recovery is due.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use super::claim::Claimer;
use super::rules::{
    FetchStep, OVERTAKE_EVERY, UsableQueues, blocking_count, blocking_time, has_emptied, may_overtake,
    next_fetch, queues_above,
};
use super::throughput::Throughput;
use crate::base::{Instant, log};
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::ChoreTimer;
use crate::runner::error::Error;
use crate::runner::model::{Entry, Turns};
use crate::runner::store::{
    BoundedConnection, ClaimRoom, ReadRequest, may_lack_group, on_one_server, read_new,
};
use crate::runner::worker::holding::returns::recover;
use crate::runner::worker::holding::{Delivery, hold};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::running::expiry::uncount_expiring;

/// How soon a sleeping fetcher notices that a queue was resumed or may be tried again.
const SHORT_SLEEP: Duration = Duration::from_millis(50);

/// The thread `tr-fetch-N`: fetches new entries as this consumer, until the task runner stops.
pub(crate) fn fetch(instance: &Instance, consumer: &str, shared_connection: &mut BoundedConnection) {
    let Instance { pool, settings, stopping, .. } = instance;
    let mut fetcher = Fetcher::new(instance, &instance.queues, consumer, shared_connection);
    let mut throughput = Throughput::new(Instant::now());

    while !stopping.is_set() {
        let finished = pool.finished();
        let workers = pool.threads() as u64;
        let round_trip = fetcher.round_trip.unwrap_or_default();
        throughput.measure(finished, workers, round_trip, Instant::now());

        // A queue's debt is how far it is ahead of its share; it gets no turn until the others catch up. The limit
        // keeps many short tasks of one queue from making it wait for as many long ones of another.
        let most_held = workers.saturating_add(throughput.ahead());
        fetcher.turns.limit_debts(most_held, |index| instance.queues[index].intake.is_empty());

        let most_per_fetch = settings.batch_for(round_trip);
        let fetch_count =
            |idle, reserved| throughput.fetch_count(idle, reserved, settings.fetchers).min(most_per_fetch);
        match pool.reserve(fetch_count) {
            // The reservation must last until the entries are in the pool. Otherwise other fetchers would take the
            // workers for idle, and fetch entries for them too.
            Some(reservation) => fetcher.fetch_next(reservation.count()),
            None => {
                let timeout = fetcher.overtake_prefetched();
                pool.wait_for_room(finished + throughput.least_room(), timeout, stopping);
            }
        }
    }
}

/// The thread `tr-watch`: whenever the queue is empty, blocks until it can fetch one entry, and then wakes a fetcher
/// for the rest. Runs until the task runner stops.
pub(crate) fn watch(
    instance: &Instance,
    queue: &QueueState,
    consumer: &str,
    shared_connection: &mut BoundedConnection,
) {
    let mut watcher = Fetcher::new(instance, std::slice::from_ref(queue), consumer, shared_connection);

    while !instance.stopping.is_set() {
        // The watcher's only queue has the index 0.
        if queue.intake.is_empty() && !queue.intake.is_settler_busy() && watcher.is_usable(0) {
            watcher.read(&[0], 1, Some(instance.settings.block));
            instance.idle_fetchers.wakeup.wake();
        } else {
            queue.intake.watcher.wait(&instance.stopping, SHORT_SLEEP);
        }
    }
}

/// The state of one fetching thread. Its methods name a queue by its index in `sources`.
struct Fetcher<'a> {
    instance: &'a Instance,
    consumer: Arc<str>,
    /// A connection from the pool that the settler uses too, for checking that acknowledging works.
    shared_connection: &'a mut BoundedConnection,
    /// Its own connection, on which a read may block.
    connection: BoundedConnection,
    sources: Vec<FetchSource<'a>>,
    turns: Turns,
    /// How long the fastest fetch took.
    round_trip: Option<Duration>,
}

/// What a fetcher keeps for each queue.
struct FetchSource<'a> {
    queue: &'a QueueState,
    claimer: Claimer<'a>,
    /// The backoff after an error, which holds up no other queue.
    retry: ChoreTimer,
    /// When the queue was last read successfully.
    read_at: Instant,
}

impl<'a> Fetcher<'a> {
    fn new(
        instance: &'a Instance,
        queues: &'a [QueueState],
        consumer: &str,
        shared_connection: &'a mut BoundedConnection,
    ) -> Self {
        let now = Instant::now();
        let source = |queue| FetchSource {
            queue,
            claimer: Claimer::new(instance, queue),
            retry: ChoreTimer::starting_at(now),
            read_at: now,
        };
        let weights = queues.iter().map(|queue| queue.store.options.weight).collect();

        Self {
            instance,
            consumer: consumer.into(),
            connection: instance.store.blocking_connection(&instance.exiting, shared_connection.call_limit()),
            shared_connection,
            round_trip: None,
            sources: queues.iter().map(source).collect(),
            turns: Turns::new(weights, instance.settings.is_strict),
        }
    }

    /// Fetches up to `count` entries from the queue whose turn it is, or waits for any queue to have some.
    fn fetch_next(&mut self, count: u32) {
        let usable = self.usable_queues();
        let since_read = |index: usize| self.sources[index].read_at.elapsed();

        match next_fetch(&self.turns, usable, since_read) {
            FetchStep::Sleep => self.sleep(),
            FetchStep::Block(empty) => self.wait_for_entries(&empty, count),
            FetchStep::Turn { queue, check_first } => {
                // An entry in a queue that would go first replaces this turn.
                let is_overtaken = !check_first.is_empty() && self.read(&check_first, 1, None) > 0;
                if !is_overtaken {
                    self.take_turn(queue, count);
                }
            }
        }
    }

    /// Takes up to `count` entries from one queue. Those that were handed back are older than the new ones, and so go first.
    fn take_turn(&mut self, index: usize, count: u32) {
        let intake = &self.sources[index].queue.intake;
        if intake.is_settler_busy() {
            // Tasks of lower queues would still occupy the workers when the settler has caught up.
            self.sleep();
        } else if !intake.has_returned() {
            self.read(&[index], count, None);
        } else if intake.is_returning() {
            // The reclaimer is still handing entries back, and a read of new ones would overtake them.
            self.sleep();
        } else {
            self.claim_returned(index, count);
        }
    }

    /// Sleeps briefly, or until a queue may have become usable.
    fn sleep(&self) {
        self.instance.idle_fetchers.wakeup.wait(&self.instance.stopping, SHORT_SLEEP);
    }

    /// Sorts the queues that may be read now by whether they probably have entries. Leaves out those that a watcher reads.
    fn usable_queues(&mut self) -> UsableQueues {
        let mut usable = UsableQueues::default();
        for index in 0..self.sources.len() {
            let intake = &self.sources[index].queue.intake;
            // A queue is not read while its settler is busy, so it may have entries by now.
            let is_ready = !intake.is_empty() || intake.has_returned() || intake.is_settler_busy();
            let is_watched = !is_ready && self.instance.has_watchers();
            if is_watched || !self.is_usable(index) {
                continue;
            }

            if is_ready {
                usable.ready.push(index);
            } else {
                usable.empty.push(index);
            }
        }
        usable
    }

    /// Whether a queue may be read now: no backoff, full cap, pause or busy settler prevents it. At the start and after
    /// an error, this asks the server whether acknowledging works, and backs off if not.
    ///
    /// Under strict priority, a queue stays usable while its settler catches up, and the caller has to wait for that.
    fn is_usable(&mut self, index: usize) -> bool {
        let FetchSource { queue, ref retry, .. } = self.sources[index];
        if retry.next() > Instant::now() || queue.room_for(1) == 0 {
            return false;
        }

        if let Err(error) = queue.intake.prepare(self.shared_connection) {
            self.back_off(index, error);
            return false;
        }
        if self.instance.settings.is_strict {
            queue.intake.keeps_priority()
        } else {
            queue.intake.takes_entries()
        }
    }

    /// Blocks on these empty queues for a limited time, and gives what arrives to the workers.
    fn wait_for_entries(&mut self, empty: &[usize], room: u32) {
        let leaves_queue_out = empty.len() < self.sources.len();
        let block = blocking_time(self.instance.settings.block, leaves_queue_out);
        self.read(empty, blocking_count(empty.len(), room), Some(block));
    }

    /// Claims up to `count` entries that were handed back, and gives them to the workers.
    fn claim_returned(&mut self, index: usize, count: u32) {
        let FetchSource { queue, claimer, .. } = &mut self.sources[index];
        // New entries may wait behind the returned ones, so the queue no longer counts as empty.
        queue.intake.request_fetch();

        let room = ClaimRoom {
            // Another fetcher may have filled the cap since `is_usable` checked it. One entry is claimed anyway, and waits in the pool.
            entries: queue.room_for(count).max(1),
            // Only the reclaimer takes over a dead instance's entry while all workers are busy.
            takes_extra: false,
            // Only if no suspect runs here, so that a crash shows which one is to blame.
            takes_suspect: self.instance.suspects.is_empty(),
        };
        match claimer.claim_pending(&mut self.connection, room) {
            Ok(claimed) => self.turns.fetched(index, claimed.count),
            Err(error) => self.back_off(index, error),
        }
    }

    /// Under strict priority, fetches into a full pool from the highest queue that has entries and outranks those
    /// waiting there. The workers may be slower than expected, and urgent tasks must not wait behind prefetched ones.
    ///
    /// Returns how long the caller may wait for room before it calls again: `Duration::MAX` if nothing can be
    /// overtaken.
    fn overtake_prefetched(&mut self) -> Duration {
        let Instance { pool, settings, .. } = self.instance;
        if !settings.is_strict {
            return Duration::MAX;
        }
        let Some(priority) = pool.lowest_next_priority() else { return Duration::MAX };

        let weights = Vec::from_iter((0..self.sources.len()).map(|index| self.weight(index)));
        for index in queues_above(priority, &weights) {
            let FetchSource { queue, read_at, .. } = self.sources[index];
            let is_watched = self.instance.has_watchers() && queue.intake.is_empty();
            if is_watched || !self.is_usable(index) {
                continue;
            }

            // Lower queues wait too, since they are read only once this one has proved empty.
            if queue.intake.is_settler_busy() || !may_overtake(read_at.elapsed(), queue.intake.has_returned())
            {
                break;
            }
            // Together, the fetchers ask for one entry for each worker.
            let count = pool.target().div_ceil(settings.fetchers);
            if self.read(&[index], count, None) > 0 {
                break;
            }
        }
        OVERTAKE_EVERY
    }

    fn weight(&self, index: usize) -> u32 {
        self.sources[index].queue.store.options.weight
    }

    /// Reads up to `count` new entries from each of these queues, and gives them to the workers. `block` is how long to
    /// wait for the first. Returns how many arrived, which is 0 after an error; errors are handled here.
    fn read(&mut self, indices: &[usize], count: u32, block: Option<Duration>) -> usize {
        let queues = Vec::from_iter(indices.iter().map(|&index| self.sources[index].queue));
        // Several queues are only read with a count of 1, so only a single queue's limits matter. A count of 0 would read
        // all entries.
        let count = queues[0].room_for(count).min(queues[0].intake.fetch_sizes().next()).max(1);

        let deliveries = match self.request_entries(&queues, count, block) {
            Ok(deliveries) => deliveries,
            Err(error) => {
                match indices {
                    &[index] => self.read_failed(index, count, error),
                    _ => self.joint_read_failed(&queues, count, &error),
                }
                return 0;
            }
        };

        let mut deliveries = Vec::from_iter(indices.iter().copied().zip(deliveries));
        if self.instance.settings.is_strict {
            // The most urgent entries enter the pool first, since an idle worker starts at once.
            deliveries.sort_by_key(|&(index, _)| Reverse(self.weight(index)));
        }

        let mut total = 0;
        for (index, delivery) in deliveries {
            total += delivery.entries.len();
            self.accept_delivery(index, count, delivery);
        }
        total
    }

    /// Asks the server for new entries. If a connection was interrupted, it first [recovers](recover) the entries whose
    /// delivery may have been lost.
    ///
    /// Returns a delivery for each queue, or none at all if a stop or another interruption has come first.
    fn request_entries(
        &mut self,
        queues: &[&QueueState],
        count: u32,
        block: Option<Duration>,
    ) -> Result<Vec<Delivery>, CallError> {
        let Self { instance, consumer, connection, round_trip, .. } = self;
        let interruptions = queues[0].store.interruptions();
        for queue in queues {
            recover(instance, queue, connection)?;
            instance.identify_server(queue, connection)?;
        }
        // A stop would otherwise have to wait for this call.
        if instance.stopping.is_set() {
            return Ok(Vec::new());
        }

        let stores = Vec::from_iter(queues.iter().map(|queue| &*queue.store));
        let request = ReadRequest { queues: &stores, consumer, count, block };
        let result: Result<_, CallError> =
            on_one_server(connection, &stores[0].keys.stream, |connection, generation| {
                // After another interruption the recovery has to run again first, since a new primary may deliver
                // the same ids.
                if queues[0].store.interruptions() != interruptions {
                    return Ok(Vec::new());
                }

                let confirmations = Vec::from_iter(queues.iter().map(|queue| queue.confirmation(generation)));
                let began = Instant::now();
                let found = read_new(connection, &request, &instance.stopping)?;
                *round_trip = Some(began.elapsed().min(round_trip.unwrap_or(Duration::MAX)));

                let delivery = |(entries, confirmation)| Delivery { entries, confirmation };
                Ok(Vec::from_iter(found.into_iter().zip(confirmations).map(delivery)))
            });

        // The server may have delivered entries that never arrived. The next recovery hands them back.
        if result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown) {
            instance.store.changes().count_interruption();
        }
        result
    }

    /// Adds the entries of a successful read to the pool, and updates the queue's backoff, fetch size and turn. `asked`
    /// is how many were requested, which shows whether the queue is empty now.
    fn accept_delivery(&mut self, index: usize, asked: u32, delivery: Delivery) {
        let FetchSource { queue, retry, read_at, .. } = &mut self.sources[index];
        *read_at = Instant::now();
        retry.succeeded(*read_at);

        let count = delivery.entries.len();
        let bytes: usize = delivery.entries.iter().map(Entry::size).sum();
        let is_empty = has_emptied(asked, count, bytes);
        queue.intake.fetch_succeeded(is_empty);

        if count > 0 {
            queue.intake.fetch_sizes().record(count, bytes);
            let cancelled = read_cancelled_ids(queue, &mut self.connection, &delivery.entries);
            // A task with a deadline to start must look unstarted on the server until a worker takes it.
            uncount_expiring(queue, &mut self.connection, &self.consumer, &delivery.entries);
            hold(self.instance, queue, &self.consumer, delivery, &cancelled);
            self.turns.fetched(index, count);
        }
        if is_empty {
            queue.intake.watcher.wake();
        }
    }

    /// Handles a failed read of `count` entries from one queue: creates the consumer group if it may be missing, and
    /// otherwise reports the error and backs off.
    fn read_failed(&mut self, index: usize, count: u32, error: CallError) {
        let queue = self.sources[index].queue;
        if may_lack_group(&error) {
            if let Err(error) = queue.intake.create_group(&mut self.connection, &self.instance.callbacks) {
                self.back_off(index, error);
            }
            return;
        }

        // The reply may have been too large to arrive in time.
        if error.outcome() == Outcome::Unknown {
            queue.intake.fetch_sizes().failed(count);
        }
        queue.intake.fetch_failed();
        self.back_off(index, queue.intake.fetch_error(error));
    }

    /// Handles a failed read from several queues, and pauses briefly. Each queue is read by itself next, which shows
    /// whose error it is, so this only logs it.
    fn joint_read_failed(&self, queues: &[&QueueState], count: u32, error: &CallError) {
        log::debug!("could not fetch from several queues: {error}");
        for queue in queues {
            queue.intake.request_fetch();
            queue.intake.fetch_sizes().failed(count);
        }
        self.instance.stopping.wait(SHORT_SLEEP);
    }

    /// Reports a queue's error, and leaves that queue alone for a while.
    fn back_off(&mut self, index: usize, error: Error) {
        let FetchSource { queue, retry, .. } = &mut self.sources[index];
        retry.failed(Instant::now());
        if self.instance.has_watchers() {
            // Its node may hang, and only its watcher can afford to wait for that.
            queue.intake.leave_to_watcher();
        } else {
            // Empty queues are read together, and this one would make that read fail for all.
            queue.intake.request_fetch();
        }
        self.instance.report_unless(&self.instance.stopping, error);
    }
}

/// Reads the ids of the queue's cancelled tasks and batches, but only if one of these entries belongs to a user's
/// batch. Cancelling such a batch leaves its members in the stream, so they must be stopped here.
fn read_cancelled_ids(
    queue: &QueueState,
    connection: &mut BoundedConnection,
    entries: &[Entry],
) -> HashSet<String> {
    if !entries.iter().any(|entry| entry.tag().batch.is_some()) {
        return HashSet::new();
    }
    // If this read fails, the first heartbeat repeats it.
    queue.store.session(connection).cancellations().read_ids().unwrap_or_default()
}
