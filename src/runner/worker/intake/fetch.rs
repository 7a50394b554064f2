//! Fetching new entries: as many as the workers can start soon, from the queues in the order of their turns.
//!
//! The pool plans each fetch by its [`Turns`](crate::runner::model::Turns). What one queue leaves of the fetch passes on to the
//! next in the same round trip, so a queue with few entries keeps no worker idle.
//!
//! When all queues are empty, a fetcher blocks on them, unless they have [watchers](super::watch).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::reader::{ReadOutcome, Reader, SHORT_SLEEP};
use super::rules::{
    FetchStep, OVERTAKE_EVERY, assisted_batch, blocking_count, blocking_time, may_overtake, next_fetch,
};
use super::throughput::Throughput;
use crate::base::Instant;
use crate::runner::model::{FetchDemand, Turn};
use crate::runner::settings::FAR_ROUND_TRIP;
use crate::runner::store::BoundedConnection;
use crate::runner::worker::holding::pool::Reservation;
use crate::runner::worker::instance::Instance;

/// The thread `tr-fetch-N`: fetches new entries as this consumer, until the task runner stops.
pub(crate) fn fetch(instance: &Instance, consumer: &str, shared_connection: &mut BoundedConnection) {
    let Instance { pool, fetchers, stopping, .. } = instance;
    let mut fetcher = Fetcher::new(instance, consumer, shared_connection);

    while !stopping.is_set() {
        let finished = pool.finished();
        // The reservation must last until the entries are in the pool. Otherwise other fetchers would take the
        // workers for idle, and fetch entries for them too.
        let Some(reservation) = fetcher.reserve() else {
            let timeout = fetcher.overtake_prefetched();
            pool.wait_for_room(finished + fetcher.throughput.least_room(), timeout, stopping);
            continue;
        };

        let count = reservation.count();
        match fetcher.next_step(count) {
            FetchStep::Sleep => fetcher.sleep(),
            FetchStep::Block(empty) => fetcher.wait_for_entries(&empty, count),
            FetchStep::Turns(order) => {
                if Some(count) == fetcher.assisted_batch() {
                    fetchers.assistant.wake();
                }
                fetcher.take_turns(&order, count);
            }
        }
    }
}

/// The thread `tr-assist`: keeps a second fetch in flight for as long as the workers have room for both. It never waits for
/// entries, and so needs no connection until a distant backlog does.
pub(crate) fn assist(instance: &Instance, consumer: &str, shared_connection: &mut BoundedConnection) {
    let Instance { fetchers, stopping, .. } = instance;
    let mut fetcher = Fetcher::new(instance, consumer, shared_connection);

    while fetchers.assistant.wait(stopping, Duration::MAX) {
        while !stopping.is_set()
            && let Some(reservation) = fetcher.reserve()
            && Some(reservation.count()) == fetcher.assisted_batch()
            && let FetchStep::Turns(order) = fetcher.next_step(reservation.count())
        {
            fetcher.take_turns(&order, reservation.count());
        }
    }
}

/// The state of one fetching thread. Its methods name a queue by its index in the instance.
struct Fetcher<'a> {
    instance: &'a Instance,
    reader: Reader<'a>,
    throughput: Throughput,
    /// How many backlogs take a round trip of their own for less than a full fetch. The workers need enough at hand to
    /// outlast all those.
    short_reads: u32,
}

impl<'a> Fetcher<'a> {
    fn new(instance: &'a Instance, consumer: &str, shared_connection: &'a mut BoundedConnection) -> Self {
        let reader = Reader::new(instance, &instance.queues, consumer, shared_connection);
        Self { instance, reader, throughput: Throughput::new(Instant::now()), short_reads: 0 }
    }

    /// Reserves the room for one fetch, if the pool has any.
    fn reserve(&mut self) -> Option<Reservation<'a>> {
        let Instance { pool, settings, fetchers, .. } = self.instance;
        let round_trip = fetchers.round_trip();
        let round = round_trip * (1 + self.short_reads);
        self.throughput.measure(pool.finished(), pool.threads() as u64, round, Instant::now());

        let batch = self.assisted_batch().unwrap_or(settings.batch_for(round_trip));
        pool.reserve(|idle, reserved| {
            self.throughput.fetch_count(idle, reserved, settings.fetchers()).min(batch)
        })
    }

    /// The size of a full fetch, if two may be in flight. They can overtake each other, which a single worker would show.
    fn assisted_batch(&self) -> Option<u32> {
        let Instance { pool, fetchers, .. } = self.instance;
        assisted_batch(fetchers.round_trip()).filter(|_| self.instance.has_assistant() && pool.threads() > 1)
    }

    /// Plans a fetch of up to `count` entries.
    fn next_step(&mut self, count: u32) -> FetchStep {
        let pool = &self.instance.pool;
        let mut demand = self.usable_queues();
        // With very short tasks, a turn covers a few milliseconds of work. Even a light queue then fills its read.
        demand.longest_turn = u32::try_from(self.throughput.least_room()).unwrap_or(u32::MAX).max(count);
        demand.most_held = self.throughput.ahead().saturating_add(pool.threads() as u64);

        let plan = pool.plan_fetch(&demand);
        if !self.instance.store.reads_queues_together() {
            let is_short =
                |turn: &&Turn| turn.most < demand.longest_turn && demand.ready.contains(&turn.queue);
            self.short_reads = plan.iter().filter(is_short).count() as u32;
        }
        next_fetch(plan, &demand.ready, |index| self.reader.since_read(index))
    }

    /// Takes up to `count` entries from these queues, in their order. Entries that were handed back are older than a queue's new
    /// ones, and so go first.
    fn take_turns(&mut self, mut order: &[Turn], mut count: u32) {
        while let Some(&first) = order.first() {
            let intake = &self.instance.queues[first.queue].intake;
            if intake.is_settler_busy() {
                // Tasks of lower queues would still occupy the workers when the settler has caught up.
                return self.sleep();
            }
            if intake.has_returned() && intake.is_returning() {
                // The reclaimer is still handing entries back, and a read of new ones would overtake them.
                return self.sleep();
            }
            if intake.has_returned() {
                return self.reader.claim_returned(first.queue, count.min(first.most));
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
    fn readable_together(&self, order: &[Turn]) -> usize {
        let Instance { queues, store, .. } = self.instance;
        // Several queues need a script. On a nearby server, that costs a backlog more than a round trip does.
        let is_near_backlog =
            self.instance.fetchers.round_trip() < FAR_ROUND_TRIP && !queues[order[0].queue].intake.is_empty();
        if is_near_backlog || !store.reads_queues_together() {
            return 1;
        }

        let can_share_read = |&&Turn { queue: index, .. }: &&Turn| {
            let intake = &queues[index].intake;
            let has_large_backlog = !intake.is_empty() && intake.fetch_sizes().has_large_entries();
            let is_read_alone = self.reader.has_failed(index) || has_large_backlog;
            !intake.is_settler_busy() && !intake.has_returned() && !is_read_alone
        };
        order.iter().take_while(can_share_read).count().max(1)
    }

    /// Sleeps briefly, or until a queue may have become usable.
    fn sleep(&self) {
        self.instance.fetchers.wakeup.wait(&self.instance.stopping, SHORT_SLEEP);
    }

    /// Sorts the queues that may be read now by whether they probably have entries. Leaves out those that a watcher reads.
    fn usable_queues(&mut self) -> FetchDemand {
        let mut usable =
            FetchDemand { expecting: self.instance.pool.expecting_queues(), ..FetchDemand::default() };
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
    fn wait_for_entries(&mut self, empty: &[Turn], room: u32) {
        let leaves_queue_out = empty.len() < self.instance.queues.len();
        let block = blocking_time(self.instance.settings.block, leaves_queue_out);
        let blocked = &self.instance.fetchers.blocked;
        blocked.fetch_add(1, Ordering::SeqCst);
        self.read(empty, blocking_count(empty.len(), room), Some(block));
        blocked.fetch_sub(1, Ordering::SeqCst);
    }

    /// Under strict priority, fetches into a full pool from the queues that outrank those waiting there. The workers may be
    /// slower than expected, and urgent tasks must not wait behind prefetched ones. With weights, it reads those for which a
    /// worker stays free.
    ///
    /// Returns how long the caller may wait for room before it calls again: `Duration::MAX` if nothing can be
    /// overtaken.
    fn overtake_prefetched(&mut self) -> Duration {
        let Instance { pool, queues, settings, .. } = self.instance;
        let overtaking = if settings.is_strict { pool.overtaking_queues() } else { pool.awaited_queues() };
        let Some(overtaking) = overtaking else { return Duration::MAX };

        let mut order = Vec::new();
        for index in overtaking {
            let intake = &queues[index].intake;
            let is_watched = self.instance.has_watchers() && intake.is_empty();
            if is_watched || !self.reader.is_usable(index) {
                continue;
            }

            // Later queues wait too, since they are read only once this one has proved empty.
            if intake.is_settler_busy() || !may_overtake(self.reader.since_read(index), intake.has_returned())
            {
                break;
            }
            order.push(Turn { queue: index, most: u32::MAX });
        }
        // Together, the fetchers ask for one entry for each worker.
        self.take_turns(&order, pool.target().div_ceil(settings.fetchers()));
        OVERTAKE_EVERY
    }

    /// Reads new entries, and notes which queues are empty now.
    fn read(&mut self, turns: &[Turn], count: u32, block: Option<Duration>) -> Vec<ReadOutcome> {
        let outcomes = self.reader.read(turns, count, block);
        for &ReadOutcome { index, is_emptied, .. } in &outcomes {
            let intake = &self.instance.queues[index].intake;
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
