//! Fetching new entries: as many as the workers can start soon, from the queue whose turn it is.
//!
//! A fetcher checks the empty queues between its turns, and blocks on them when all are empty. A cluster cannot read
//! several queues with one command, so there each empty queue is left to a watcher until it has entries again. The
//! same holds if a queue has a cap on its workers, since a blocked fetcher would not notice that it has room again.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::expiry::uncount_expiring;
use super::instance::Instance;
use super::queue::QueueState;
use super::reclaim::Reclaimer;
use super::returns::recover;
use super::throughput::Throughput;
use crate::clock::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::ChoreTimer;
use crate::runner::error::Error;
use crate::runner::model::{Entry, Turns};
use crate::runner::settings::MAX_PLAIN_READ;
use crate::runner::shared::fetched::Confirmation;
use crate::runner::store::{BoundedConnection, READ_BYTES, may_lack_group, on_one_server, read_new};

/// How long a queue counts as empty while others have entries.
const EMPTY_FOR: Duration = Duration::from_millis(2);
/// How often a fetcher without room checks for entries that go before the prefetched ones.
const OVERTAKE_EVERY: Duration = Duration::from_millis(10);
/// How soon a fetcher notices that a queue was resumed or may be tried again: while it sleeps, and while it blocks.
const SHORT_SLEEP: Duration = Duration::from_millis(50);
const SHORT_BLOCK: Duration = Duration::from_millis(500);

/// Fetches new entries as this consumer, until the task runner stops.
pub(crate) fn fetch(instance: &Instance, consumer: &str, shared: &mut BoundedConnection) {
    let mut fetcher = Fetcher::new(instance, &instance.queues, consumer, shared);
    let mut throughput = Throughput::new(Instant::now());
    let fetchers = instance.settings.fetchers;
    while !instance.stopping.is_set() {
        let (finished, workers) = (instance.pool.finished(), instance.pool.threads() as u64);
        let round_trip = fetcher.round_trip.unwrap_or_default();
        throughput.measure(finished, workers, round_trip, Instant::now());
        let batch = instance.settings.batch_for(round_trip);
        let most_held = workers.saturating_add(throughput.ahead());
        fetcher.turns.limit_debts(most_held, |index| instance.queues[index].is_empty.load(Ordering::Relaxed));
        // Dropped only when the entries are accepted, and so count as waiting: in between, other fetchers would take the
        // workers for idle and fetch entries for them, too.
        match instance
            .pool
            .reserve(|idle, reserved| throughput.fetch_count(idle, reserved, fetchers).min(batch))
        {
            Some(reservation) => fetcher.take_turn(reservation.count()),
            None => {
                let timeout = fetcher.overtake_prefetched();
                instance.pool.wait_for_room(finished + throughput.least_room(), timeout, &instance.stopping);
            }
        }
    }
}

/// Waits for the first entry whenever a queue is empty, until the task runner stops.
pub(crate) fn watch(instance: &Instance, queue: &QueueState, consumer: &str, shared: &mut BoundedConnection) {
    let mut watcher = Fetcher::new(instance, std::slice::from_ref(queue), consumer, shared);
    while !instance.stopping.is_set() {
        if queue.is_empty.load(Ordering::Relaxed) && watcher.is_usable(0) {
            watcher.read(&[0], 1, Some(instance.settings.block));
            instance.wake_fetcher.wake();
        } else {
            queue.wake_watcher.wait(&instance.stopping, SHORT_SLEEP);
        }
    }
}

struct Fetcher<'a> {
    instance: &'a Instance,
    consumer: Arc<str>,
    shared: &'a mut BoundedConnection,
    connection: BoundedConnection,
    sources: Vec<FetchSource<'a>>,
    turns: Turns,
    /// The time of the fastest fetch.
    round_trip: Option<Duration>,
}

/// What a fetcher keeps for each queue.
struct FetchSource<'a> {
    queue: &'a QueueState,
    reclaimer: Reclaimer<'a>,
    /// The backoff after an error, which holds up no other queue.
    retry: ChoreTimer,
    read_at: Instant,
}

impl<'a> Fetcher<'a> {
    fn new(
        instance: &'a Instance,
        queues: &'a [QueueState],
        consumer: &str,
        shared: &'a mut BoundedConnection,
    ) -> Self {
        let (consumer, now) = (consumer.into(), Instant::now());

        let source = |queue| FetchSource {
            queue,
            reclaimer: Reclaimer::new(instance, queue),
            retry: ChoreTimer::starting_at(now),
            read_at: now,
        };
        Self {
            instance,
            consumer,
            connection: instance.store.blocking_connection(&instance.exiting, shared.call_limit()),
            shared,
            round_trip: None,
            sources: queues.iter().map(source).collect(),
            turns: Turns::new(
                queues.iter().map(|queue| queue.store.options.weight).collect(),
                instance.settings.is_strict,
            ),
        }
    }

    /// Makes one call for up to `count` entries, or waits for a queue to have some.
    fn take_turn(&mut self, count: u32) {
        let (instance, mut ready, mut empty) = (self.instance, Vec::new(), Vec::new());
        for index in 0..self.sources.len() {
            let QueueState { is_empty, has_returned, .. } = self.sources[index].queue;
            let is_ready = !is_empty.load(Ordering::Relaxed) || has_returned.load(Ordering::Relaxed);
            if (is_ready || !instance.has_watchers()) && self.is_usable(index) {
                if is_ready { &mut ready } else { &mut empty }.push(index);
            }
        }
        let Some(next) = self.turns.next(ready.iter().copied()) else {
            return self.wait_for_entries(&empty, count);
        };
        empty.retain(|&index| self.turns.may_precede(index, next));
        if empty.iter().any(|&index| self.sources[index].read_at.elapsed() >= EMPTY_FOR)
            && self.read(&empty, 1, None) > 0
        {
            return;
        }
        let FetchSource { queue, reclaimer, .. } = &mut self.sources[next];
        if !queue.has_returned.load(Ordering::Relaxed) {
            self.read(&[next], count, None);
            return;
        }
        if queue.is_returning.load(Ordering::SeqCst) {
            instance.wake_fetcher.wait(&instance.stopping, SHORT_SLEEP);
            return;
        }
        queue.is_empty.store(false, Ordering::Relaxed);
        match reclaimer.claim(&mut self.connection, queue.room_for(count).max(1), false) {
            Ok((claimed, _)) => self.turns.fetched(next, claimed),
            Err(error) => self.failed(next, error),
        }
    }

    /// In strict priority, fetches entries that go before those that wait for a worker, which may be slower than expected.
    /// Returns the time until the next call.
    fn overtake_prefetched(&mut self) -> Duration {
        let Instance { pool, settings, .. } = self.instance;
        let Some(priority) = settings.is_strict.then(|| pool.lowest_next_priority()).flatten() else {
            return Duration::MAX;
        };
        let weight = |index: &usize| self.sources[*index].queue.store.options.weight;
        let mut higher = Vec::from_iter((0..self.sources.len()).filter(|index| weight(index) > priority));
        higher.sort_by_key(weight);
        for index in higher.into_iter().rev() {
            let FetchSource { queue, read_at, .. } = self.sources[index];
            let is_watched = self.instance.has_watchers() && queue.is_empty.load(Ordering::Relaxed);
            if is_watched || !self.is_usable(index) {
                continue;
            }
            // A lower queue is read only once this one has proved empty.
            if read_at.elapsed() < OVERTAKE_EVERY
                || queue.has_returned.load(Ordering::Relaxed)
                || self.read(&[index], pool.target().div_ceil(settings.fetchers), None) > 0
            {
                break;
            }
        }
        OVERTAKE_EVERY
    }

    fn wait_for_entries(&mut self, empty: &[usize], count: u32) {
        let Instance { settings, wake_fetcher, stopping, .. } = self.instance;
        let block =
            if empty.len() < self.sources.len() { settings.block.min(SHORT_BLOCK) } else { settings.block };
        match empty.len() {
            0 => _ = wake_fetcher.wait(stopping, SHORT_SLEEP),
            1 => _ = self.read(empty, count.min(MAX_PLAIN_READ), Some(block)),
            // The count applies to each queue.
            _ => _ = self.read(empty, 1, Some(block)),
        }
    }

    /// Whether a queue may be read now.
    fn is_usable(&mut self, index: usize) -> bool {
        let FetchSource { queue, ref retry, .. } = self.sources[index];
        if retry.next() > Instant::now() || queue.room_for(1) == 0 {
            return false;
        }
        queue.prepare(self.shared).map_err(|error| self.failed(index, error)).is_ok() && queue.takes_entries()
    }

    /// Reads up to `count` entries from each of these queues, and gives them to the workers. Returns how many.
    fn read(&mut self, indices: &[usize], count: u32, block: Option<Duration>) -> usize {
        let queues = Vec::from_iter(indices.iter().map(|&index| self.sources[index].queue));
        // A count of 0 would read all entries.
        let count = queues[0].room_for(count).min(queues[0].fetch_sizes().next()).max(1);
        let mut found = match (self.call(&queues, count, block), indices) {
            (Ok(found), _) => Vec::from_iter(indices.iter().copied().zip(found)),
            (Err(error), &[index]) => {
                self.read_failed(index, count, error);
                return 0;
            }
            (Err(error), _) => {
                // Each is read by itself next, which shows whose error it is.
                crate::log::debug!("could not fetch from several queues: {error}");
                for queue in queues {
                    queue.is_empty.store(false, Ordering::Relaxed);
                    queue.fetch_sizes().failed(count);
                }
                self.instance.stopping.wait(SHORT_SLEEP);
                return 0;
            }
        };
        if self.instance.settings.is_strict {
            found.sort_by_key(|(index, _)| u32::MAX - self.sources[*index].queue.store.options.weight);
        }
        found.into_iter().map(|(index, delivery)| self.accept(index, count, delivery)).sum()
    }

    fn call(
        &mut self,
        queues: &[&QueueState],
        count: u32,
        block: Option<Duration>,
    ) -> Result<Vec<(Vec<Entry>, Confirmation)>, CallError> {
        let Self { instance, consumer, connection, round_trip, .. } = self;
        let interruptions = queues[0].store.interruptions();
        queues.iter().try_for_each(|queue| recover(instance, queue, connection))?;
        // So that a stop does not have to wait for this call.
        if instance.stopping.is_set() {
            return Ok(Vec::new());
        }
        let stores = Vec::from_iter(queues.iter().map(|queue| &*queue.store));
        on_one_server(connection, &stores[0].keys.stream, |connection, generation| {
            // What this instance holds is checked first, since a new primary may deliver the same ids.
            if queues[0].store.interruptions() != interruptions {
                return Ok(Vec::new());
            }
            let confirmations = Vec::from_iter(queues.iter().map(|queue| queue.confirmation(generation)));
            let began = Instant::now();
            let found = read_new(&stores, connection, consumer, count, block, &instance.stopping)?;
            *round_trip = Some(began.elapsed().min(round_trip.unwrap_or(Duration::MAX)));
            Ok(Vec::from_iter(found.into_iter().zip(confirmations)))
        })
        .inspect_err(|error: &CallError| {
            if error.outcome() == Outcome::Unknown {
                instance.store.changes().count_interruption();
            }
        })
    }

    fn accept(
        &mut self,
        index: usize,
        asked: u32,
        (entries, confirmation): (Vec<Entry>, Confirmation),
    ) -> usize {
        let (FetchSource { queue, retry, read_at, .. }, count) = (&mut self.sources[index], entries.len());
        *read_at = Instant::now();
        retry.succeeded(*read_at);
        queue.has_group.store(true, Ordering::Release);
        let bytes: usize = entries.iter().map(Entry::size).sum();
        // A short read has emptied the queue, and reading again to confirm that would delay the next task.
        let is_empty = count < asked as usize && bytes < READ_BYTES;
        queue.is_empty.store(is_empty, Ordering::Relaxed);
        if count > 0 {
            queue.fetch_sizes().record(count, bytes);
            // The members of a cancelled batch stay in the stream. If this read fails, the first heartbeat repeats it.
            let cancelled = match entries.iter().any(|entry| entry.tag().batch.is_some()) {
                true => queue.store.read_cancelled(&mut self.connection).unwrap_or_default(),
                false => HashSet::new(),
            };
            uncount_expiring(queue, &mut self.connection, &self.consumer, &entries);
            self.instance.accept(queue, &self.consumer, (entries, confirmation), &cancelled);
            self.turns.fetched(index, count);
        }
        if is_empty {
            queue.wake_watcher.wake();
        }
        count
    }

    fn read_failed(&mut self, index: usize, count: u32, error: CallError) {
        let queue = self.sources[index].queue;
        if may_lack_group(&error) {
            return self
                .instance
                .create_group(queue, &mut self.connection)
                .unwrap_or_else(|error| self.failed(index, error));
        }
        // The reply may have been too large to arrive in time.
        if error.outcome() == Outcome::Unknown {
            queue.fetch_sizes().failed(count);
        }
        queue.can_acknowledge.store(false, Ordering::Relaxed);
        self.failed(index, queue.fetch_error(error));
    }

    fn failed(&mut self, index: usize, error: Error) {
        let FetchSource { queue, retry, .. } = &mut self.sources[index];
        retry.failed(Instant::now());
        // Its node may hang, and only its watcher can afford to wait for that.
        queue.is_empty.store(self.instance.has_watchers(), Ordering::Relaxed);
        self.instance.report_unless(&self.instance.stopping, error);
    }
}
