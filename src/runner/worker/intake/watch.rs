//! Waiting for the entries of one empty queue, where a fetcher cannot wait for all queues at once.
//!
//! That is so on a cluster, which cannot read several queues with one command. It is also so if a queue has a cap on its workers,
//! since a blocked fetcher would not notice that it has room again.
//!
//! A queue belongs to its *watcher* for as long as it counts as empty, and otherwise to the fetchers.

use super::reader::{ReadOutcome, Reader, SHORT_SLEEP};
use super::rules::watcher_share;
use super::throughput::Throughput;
use crate::base::Instant;
use crate::runner::model::Turn;
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The index of a watcher's only queue in its [`Reader`].
const QUEUE: usize = 0;
const ONLY_TURN: [Turn; 1] = [Turn { queue: QUEUE, most: u32::MAX }];

/// The thread `tr-watch`: whenever the queue is empty, blocks until it can fetch one entry. If more may follow, it leaves the
/// queue to the fetchers. Runs until the task runner stops.
pub(crate) fn watch(
    instance: &Instance,
    queue: &QueueState,
    consumer: &str,
    shared_connection: &mut BoundedConnection,
) {
    let reader = Reader::new(instance, std::slice::from_ref(queue), consumer, shared_connection);
    let mut watcher = Watcher { instance, queue, reader, throughput: Throughput::new(Instant::now()) };

    while !instance.stopping.is_set() {
        if watcher.may_read() {
            watcher.wait_for_entries();
            instance.fetchers.wakeup.wake();
        } else {
            queue.intake.watcher.wait(&instance.stopping, SHORT_SLEEP);
        }
    }
}

struct Watcher<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    reader: Reader<'a>,
    throughput: Throughput,
}

impl Watcher<'_> {
    fn may_read(&mut self) -> bool {
        let intake = &self.queue.intake;
        intake.is_empty() && !intake.is_settler_busy() && self.reader.is_usable(QUEUE)
    }

    fn wait_for_entries(&mut self) {
        let outcomes = self.reader.read(&ONLY_TURN, 1, Some(self.instance.settings.block));
        if may_have_more(&outcomes) && !self.empty_light_queue() {
            self.queue.intake.request_fetch();
        }
    }

    /// On a cluster, reads on until the queue is empty or has more than its share of the pool's room. Returns whether the queue
    /// stays with the watcher.
    ///
    /// A fetcher would spend a round trip there on these few entries, while the backlogs of other queues wait.
    fn empty_light_queue(&mut self) -> bool {
        while !self.queue.store.reads_queues_together()
            && !self.queue.intake.has_returned()
            && self.may_read()
        {
            let share = self.share();
            if share == 0 {
                break;
            }
            // The reads grow in steps, since the entries may be large.
            let is_whole_share = self.queue.intake.fetch_sizes().next() >= share;
            if !may_have_more(&self.reader.read(&ONLY_TURN, share, None)) {
                return true;
            }
            if is_whole_share {
                break;
            }
        }
        false
    }

    /// How many entries the watcher may fetch now: its part of those that the workers will finish within a few round trips.
    ///
    /// The fetchers do not see this queue meanwhile. So it is 0 where the turns must decide: for long tasks, when the pool is
    /// full, and under strict priority.
    fn share(&mut self) -> u32 {
        let Instance { pool, queues, settings, .. } = self.instance;
        if settings.is_strict {
            return 0;
        }

        let round_trip = self.instance.fetchers.round_trip();
        self.throughput.measure(pool.finished(), pool.threads() as u64, round_trip, Instant::now());
        // Idle workers do not count, since a long task could take them. The room that fetchers have reserved does, since one
        // of them nearly always has all of it.
        let room = self.throughput.fetch_count(pool.idle().min(0), 0, 1).min(settings.batch_for(round_trip));
        let weight = |queue: &QueueState| queue.store.options.weight;
        watcher_share(room, weight(self.queue), queues.iter().map(weight))
    }
}

fn may_have_more(outcomes: &[ReadOutcome]) -> bool {
    outcomes.iter().any(|outcome| !outcome.is_emptied)
}
