//! Fetching new entries: as many as the workers can start soon, from the queues in the order of their turns.
//!
//! The pool plans each fetch by its [`Turns`](crate::runner::model::Turns). What one queue leaves of the fetch passes on to the
//! next in the same round trip, so a queue with few entries keeps no worker idle.
//!
//! When all queues are empty, a fetcher blocks on them, unless they have [watchers](super::watch).

use std::iter::zip;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::reader::{ReadOutcome, Reader, SHORT_SLEEP};
use super::rules::{FetchStep, OVERTAKE_EVERY, assisted_batch, blocking_count, blocking_time, next_fetch};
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
        let Some((reservation, is_assisted)) = fetcher.reserve() else {
            let timeout = fetcher.overtake_prefetched();
            pool.wait_for_room(finished + fetcher.throughput.least_room(), timeout, stopping);
            continue;
        };

        let count = reservation.count;
        match fetcher.next_step() {
            FetchStep::Sleep => fetcher.sleep(),
            FetchStep::Block(empty) => fetcher.wait_for_entries(&empty, count),
            FetchStep::Turns(order) => {
                if is_assisted {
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
            && let Some((reservation, true)) = fetcher.reserve()
            && let FetchStep::Turns(order) = fetcher.next_step()
        {
            fetcher.take_turns(&order, reservation.count);
        }
    }
}

/// The state of one fetching thread. Its methods name a queue by its index in the instance.
struct Fetcher<'a> {
    instance: &'a Instance,
    reader: Reader<'a>,
    /// The instance's throughput when this thread last asked for room.
    throughput: Throughput,
    /// How many backlogs take a round trip of their own for less than a full fetch. The workers need enough at hand to
    /// outlast all those.
    short_reads: u32,
}

impl<'a> Fetcher<'a> {
    fn new(instance: &'a Instance, consumer: &str, shared_connection: &'a mut BoundedConnection) -> Self {
        let reader = Reader::new(instance, &instance.queues, consumer, shared_connection);
        Self { instance, reader, throughput: Throughput::default(), short_reads: 0 }
    }

    /// Reserves the room for one fetch, if the pool has any. Also returns whether a second fetch should be in flight beside it.
    fn reserve(&mut self) -> Option<(Reservation<'a>, bool)> {
        let Instance { pool, settings, fetchers, .. } = self.instance;
        let workers = pool.threads();
        fetchers.throughput().measure(pool.finished(), workers as u64, 1 + self.short_reads, Instant::now());
        self.throughput = *fetchers.throughput();

        let round_trip = self.throughput.round_trip();
        let assisted = assisted_batch(round_trip, workers).filter(|_| self.instance.has_assistant());
        let batch = assisted.unwrap_or(settings.batch_for(round_trip));
        let reservation = pool.reserve(|idle, reserved| {
            self.throughput.fetch_count(idle, reserved, settings.fetchers()).min(batch)
        })?;
        let is_assisted = assisted == Some(reservation.count);
        Some((reservation, is_assisted))
    }

    /// Plans the next fetch.
    fn next_step(&mut self) -> FetchStep {
        let Instance { pool, queues, store, .. } = self.instance;
        let (ready, empty) = self.usable_queues(0..queues.len());
        let most_held = u32::try_from(self.throughput.ahead() + pool.threads() as u64).unwrap_or(u32::MAX);
        let cap = |index: usize| queues[index].store.options.max_workers.unwrap_or(u32::MAX);
        let capped = ready.iter().copied().filter(|&index| cap(index) < most_held).collect();
        let demand = FetchDemand { ready, empty, capped, most_held };

        let plan = pool.plan_fetch(&demand);
        if !store.reads_queues_together() {
            self.short_reads = plan.iter().filter(|turn| turn.most < most_held).count() as u32;
        }
        next_fetch(plan, &demand.ready, |index| self.reader.since_read(index))
    }

    /// Which of these queues may be read now: those that probably have entries, and the empty ones, unless they have watchers.
    fn usable_queues(&mut self, all: impl Iterator<Item = usize>) -> (Vec<usize>, Vec<usize>) {
        let (queues, has_watchers) = (&self.instance.queues, self.instance.has_watchers());
        // A queue is not read while its settler is busy, so it may have entries by now.
        let is_empty = |&index: &usize| queues[index].intake.is_empty() && queues[index].intake.offers_new();
        let (mut empty, mut ready): (Vec<_>, Vec<_>) = all.partition(is_empty);
        ready.retain(|&index| self.reader.is_usable(index));
        empty.retain(|&index| !has_watchers && self.reader.is_usable(index));
        (ready, empty)
    }

    /// Takes up to `count` entries from these queues, in their order. Entries that were handed back are older than a queue's new
    /// ones, and so go first.
    fn take_turns(&mut self, mut order: &[Turn], mut count: u32) {
        while let Some(&first) = order.first() {
            let intake = &self.instance.queues[first.queue].intake;
            // Tasks of lower queues would still occupy the workers when the settler has caught up. And a read of new entries
            // would overtake those that the reclaimer is still handing back.
            if intake.is_settler_busy() || (intake.has_returned() && intake.is_returning()) {
                return self.sleep();
            }
            if intake.has_returned() {
                return self.reader.claim_returned(first.queue, count.min(first.most));
            }

            let (together, rest) = order.split_at(self.readable_together(order));
            let outcomes = self.read(together, count, None);
            count = count.saturating_sub(outcomes.iter().map(|outcome| outcome.count).sum());
            if count == 0 || outcomes.iter().filter(|outcome| outcome.is_emptied).count() < together.len() {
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
            self.throughput.round_trip() < FAR_ROUND_TRIP && !queues[order[0].queue].intake.is_empty();
        if is_near_backlog || !store.reads_queues_together() {
            return 1;
        }

        let can_share_read = |&&Turn { queue: index, .. }: &&Turn| {
            let intake = &queues[index].intake;
            let has_large_backlog = !intake.is_empty() && intake.fetch_sizes().has_large_entries();
            intake.offers_new() && !self.reader.has_failed(index) && !has_large_backlog
        };
        order.iter().take_while(can_share_read).count().max(1)
    }

    /// Sleeps briefly, or until a queue may have become usable.
    fn sleep(&self) {
        self.instance.fetchers.wakeup.wait(&self.instance.stopping, SHORT_SLEEP);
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

    /// Fetches into a full pool from the queues that outrank those waiting there, since the workers may be slower than expected.
    /// Returns how long the caller may wait for room before it calls again.
    fn overtake_prefetched(&mut self) -> Duration {
        let Instance { pool, queues, settings, .. } = self.instance;
        let Some(overtaking) = pool.overtaking_queues() else { return Duration::MAX };

        let (ready, empty) = self.usable_queues(overtaking.iter().copied());
        let usable = overtaking.into_iter().filter(|index| ready.contains(index) || empty.contains(index));
        // Later queues wait too, since they are read only once an earlier one has proved empty.
        let due = usable.take_while(|&index| {
            self.reader.since_read(index) >= OVERTAKE_EVERY && queues[index].intake.offers_new()
        });
        let order = Vec::from_iter(due.map(|queue| Turn { queue, most: u32::MAX }));
        // Together, the fetchers ask for one entry for each worker.
        self.take_turns(&order, pool.target().div_ceil(settings.fetchers()));
        OVERTAKE_EVERY
    }

    /// Reads new entries, and notes which queues are empty now.
    fn read(&mut self, turns: &[Turn], count: u32, block: Option<Duration>) -> Vec<ReadOutcome> {
        let outcomes = self.reader.read(turns, count, block);
        for (turn, outcome) in zip(turns, &outcomes) {
            self.instance.queues[turn.queue].intake.set_empty(outcome.is_emptied);
        }
        outcomes
    }
}
