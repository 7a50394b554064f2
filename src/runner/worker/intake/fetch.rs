//! Fetching new entries: as many as the workers can start soon, from the queues in the order of their turns.
//!
//! *Turns* share the entries among the queues by weight. Under *strict* priority, the highest weight always goes first. The first
//! queue may fill the whole fetch, and what it leaves passes on to the next in the same round trip. So the order decides who gets
//! scarce workers, and a queue with few entries keeps none idle.
//!
//! When all queues are empty, a fetcher blocks on them, unless they have [watchers](super::watch).

use std::time::Duration;

use super::reader::{ReadOutcome, Reader, SHORT_SLEEP};
use super::rules::{
    FetchStep, OVERTAKE_EVERY, UsableQueues, blocking_count, blocking_time, may_overtake, next_fetch,
    queues_above,
};
use super::throughput::Throughput;
use crate::base::Instant;
use crate::runner::model::Turns;
use crate::runner::settings::FAR_ROUND_TRIP;
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;

/// The thread `tr-fetch-N`: fetches new entries as this consumer, until the task runner stops.
pub(crate) fn fetch(instance: &Instance, consumer: &str, shared_connection: &mut BoundedConnection) {
    let Instance { pool, queues, settings, stopping, .. } = instance;
    let weights = queues.iter().map(|queue| queue.store.options.weight).collect();
    let mut fetcher = Fetcher {
        instance,
        reader: Reader::new(instance, queues, consumer, shared_connection),
        turns: Turns::new(weights, settings.is_strict),
    };
    let mut throughput = Throughput::new(Instant::now());

    while !stopping.is_set() {
        let finished = pool.finished();
        let workers = pool.threads() as u64;
        let round_trip = fetcher.reader.round_trip();
        throughput.measure(finished, workers, round_trip, Instant::now());

        // A queue's debt is how far it is ahead of its share; it gets no turn until the others catch up. The limit
        // keeps many short tasks of one queue from making it wait for as many long ones of another.
        let most_held = workers.saturating_add(throughput.ahead());
        fetcher.turns.limit_debts(most_held);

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

/// The state of one fetching thread. Its methods name a queue by its index in the instance.
struct Fetcher<'a> {
    instance: &'a Instance,
    reader: Reader<'a>,
    turns: Turns,
}

impl Fetcher<'_> {
    /// Fetches up to `count` entries, or waits for any queue to have some.
    fn fetch_next(&mut self, count: u32) {
        let usable = self.usable_queues();
        match next_fetch(&self.turns, usable, |index| self.reader.since_read(index)) {
            FetchStep::Sleep => self.sleep(),
            FetchStep::Block(empty) => self.wait_for_entries(&empty, count),
            FetchStep::Turns(order) => self.take_turns(&order, count),
        }
    }

    /// Takes up to `count` entries from these queues, in their order. Entries that were handed back are older than a queue's new
    /// ones, and so go first.
    fn take_turns(&mut self, mut order: &[usize], mut count: u32) {
        while let Some(&first) = order.first() {
            let intake = &self.instance.queues[first].intake;
            if intake.is_settler_busy() {
                // Tasks of lower queues would still occupy the workers when the settler has caught up.
                return self.sleep();
            }
            if intake.has_returned() && intake.is_returning() {
                // The reclaimer is still handing entries back, and a read of new ones would overtake them.
                return self.sleep();
            }
            if intake.has_returned() {
                let claimed = self.reader.claim_returned(first, count);
                return self.turns.fetched(first, claimed);
            }

            let (together, rest) = order.split_at(self.readable_together(order));
            let outcomes = self.read(together, count, None);
            let received: usize = outcomes.iter().map(|outcome| outcome.count).sum();
            count = count.saturating_sub(received as u32);
            let emptied = outcomes.iter().filter(|outcome| outcome.is_emptied).count();
            if count == 0 || emptied < together.len() {
                return;
            }
            order = rest;
        }
    }

    /// How many of these queues, from the first on, one read covers: at least one.
    fn readable_together(&self, order: &[usize]) -> usize {
        let Instance { queues, store, .. } = self.instance;
        // Several queues need a script. On a nearby server, that costs a backlog more than a round trip does.
        let is_near_backlog =
            self.reader.round_trip() < FAR_ROUND_TRIP && !queues[order[0]].intake.is_empty();
        if is_near_backlog || !store.reads_queues_together() {
            return 1;
        }

        let can_share_read = |&&index: &&usize| {
            let intake = &queues[index].intake;
            let has_large_backlog = !intake.is_empty() && intake.fetch_sizes().has_large_entries();
            let is_read_alone = self.reader.has_failed(index) || has_large_backlog;
            !intake.is_settler_busy() && !intake.has_returned() && !is_read_alone
        };
        order.iter().take_while(can_share_read).count().max(1)
    }

    /// Sleeps briefly, or until a queue may have become usable.
    fn sleep(&self) {
        self.instance.idle_fetchers.wakeup.wait(&self.instance.stopping, SHORT_SLEEP);
    }

    /// Sorts the queues that may be read now by whether they probably have entries. Leaves out those that a watcher reads.
    fn usable_queues(&mut self) -> UsableQueues {
        let mut usable = UsableQueues::default();
        let has_watchers = self.instance.has_watchers();
        for (index, queue) in self.instance.queues.iter().enumerate() {
            let intake = &queue.intake;
            // A queue is not read while its settler is busy, so it may have entries by now.
            let is_ready = !intake.is_empty() || intake.has_returned() || intake.is_settler_busy();
            let is_watched = !is_ready && has_watchers;
            if is_watched || !self.reader.is_usable(index) {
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

    /// Blocks on these empty queues for a limited time, and gives what arrives to the workers.
    fn wait_for_entries(&mut self, empty: &[usize], room: u32) {
        let leaves_queue_out = empty.len() < self.instance.queues.len();
        let block = blocking_time(self.instance.settings.block, leaves_queue_out);
        self.read(empty, blocking_count(empty.len(), room), Some(block));
    }

    /// Under strict priority, fetches into a full pool from the queues that outrank those waiting there. The workers may be
    /// slower than expected, and urgent tasks must not wait behind prefetched ones.
    ///
    /// Returns how long the caller may wait for room before it calls again: `Duration::MAX` if nothing can be
    /// overtaken.
    fn overtake_prefetched(&mut self) -> Duration {
        let Instance { pool, queues, settings, .. } = self.instance;
        if !settings.is_strict {
            return Duration::MAX;
        }
        let Some(priority) = pool.lowest_next_priority() else { return Duration::MAX };

        let weights = Vec::from_iter(queues.iter().map(|queue| queue.store.options.weight));
        let mut order = Vec::new();
        for index in queues_above(priority, &weights) {
            let intake = &queues[index].intake;
            let is_watched = self.instance.has_watchers() && intake.is_empty();
            if is_watched || !self.reader.is_usable(index) {
                continue;
            }

            // Lower queues wait too, since they are read only once this one has proved empty.
            if intake.is_settler_busy() || !may_overtake(self.reader.since_read(index), intake.has_returned())
            {
                break;
            }
            order.push(index);
        }
        // Together, the fetchers ask for one entry for each worker.
        self.take_turns(&order, pool.target().div_ceil(settings.fetchers));
        OVERTAKE_EVERY
    }

    /// Reads new entries, and notes which queues have had their turn and which are empty now.
    fn read(&mut self, indices: &[usize], count: u32, block: Option<Duration>) -> Vec<ReadOutcome> {
        let outcomes = self.reader.read(indices, count, block);
        for &ReadOutcome { index, count, is_emptied } in &outcomes {
            self.turns.fetched(index, count);
            let intake = &self.instance.queues[index].intake;
            // The end of a backlog clears its debt. A queue that each fetch finds entries in keeps paying for them, or it could
            // always go first.
            if is_emptied && (count == 0 || !intake.is_empty()) {
                self.turns.forgive(index);
            }
            if is_emptied {
                intake.set_empty();
                intake.watcher.wake();
            } else {
                intake.request_fetch();
            }
        }
        outcomes
    }
}
