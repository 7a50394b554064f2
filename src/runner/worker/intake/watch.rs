//! Waiting for the entries of one empty queue, where a fetcher cannot wait for all queues at once.
//!
//! That is so on a cluster, which cannot read several queues with one command. It is also so if a queue has a cap on its workers,
//! since a blocked fetcher would not notice that it has room again.
//!
//! A queue belongs to its *watcher* for as long as it counts as empty, and otherwise to the fetchers.

use super::reader::{ReadOutcome, Reader, SHORT_SLEEP};
use super::rules::watcher_share;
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
    let mut reader = Reader::new(instance, std::slice::from_ref(queue), consumer, shared_connection);
    let intake = &queue.intake;
    let may_read =
        |reader: &mut Reader<'_>| intake.is_empty() && !intake.is_settler_busy() && reader.is_usable(QUEUE);
    let may_have_more = |outcomes: Vec<ReadOutcome>| outcomes.iter().any(|outcome| !outcome.is_emptied);

    while !instance.stopping.is_set() {
        if !may_read(&mut reader) {
            intake.watcher.wait(&instance.stopping, SHORT_SLEEP);
            continue;
        }

        let mut has_more = may_have_more(reader.read(&ONLY_TURN, 1, Some(instance.settings.block)));
        // The reads grow in steps up to the whole share, since the entries may be large.
        let mut has_read_share = false;
        while has_more
            && !has_read_share
            && may_read(&mut reader)
            && let share @ 1.. = share(instance, queue)
        {
            has_read_share = intake.fetch_sizes().next() >= share;
            has_more = may_have_more(reader.read(&ONLY_TURN, share, None));
        }
        if has_more {
            intake.set_empty(false);
        }
        instance.fetchers.wakeup.wake();
    }
}

/// How many entries a watcher may fetch itself: its weight's part of those that the workers will finish within a few round trips.
/// On a cluster, a fetcher would spend a round trip on these few, while the backlogs of other queues wait.
///
/// The fetchers do not see this queue meanwhile. So it is 0 where the turns must decide: for long tasks, when the pool is full, and
/// under strict priority.
fn share(instance: &Instance, queue: &QueueState) -> u32 {
    let Instance { pool, queues, settings, fetchers, store, .. } = instance;
    if settings.is_strict || store.reads_queues_together() || queue.intake.has_returned() {
        return 0;
    }

    let throughput = *fetchers.throughput();
    let batch = settings.batch_for(throughput.round_trip());
    // Idle workers do not count, since a long task could take them. The room that fetchers have reserved does, since one of them
    // nearly always has all of it.
    let room = throughput.fetch_count(pool.idle().min(0), 0, 1).min(batch);
    let weight = |queue: &QueueState| queue.store.options.weight;
    watcher_share(room, weight(queue), queues.iter().map(weight))
}
