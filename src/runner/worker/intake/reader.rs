//! One thread's reads of new entries: from the request until they are in the pool, and what follows an error.
//!
//! A queue is *usable* if it may be read now. An *interruption* is a replaced connection or a lost reply, after which a recovery
//! is due.

use std::iter::zip;
use std::sync::Arc;
use std::time::Duration;

use super::claim::Claimer;
use crate::base::{Instant, log};
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::ChoreTimer;
use crate::runner::error::Error;
use crate::runner::model::Turn;
use crate::runner::shared::fetched::Confirmation;
use crate::runner::store::{
    BoundedConnection, ClaimRoom, NewEntries, Preparation, QueueRead, ReadRequest, may_lack_group,
    on_one_server, prepare_fetched, read_new,
};
use crate::runner::worker::holding::returns::{is_recovery_due, recover};
use crate::runner::worker::holding::{Delivery, hold};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::running::expiry::expiring_ids;

/// How soon a sleeping thread notices that a queue was resumed or may be tried again.
pub(super) const SHORT_SLEEP: Duration = Duration::from_millis(50);

/// The connection of a fetcher, its assistant or a watcher, and what it knows of its queues. Its methods name a queue by its index among those.
pub(super) struct Reader<'a> {
    instance: &'a Instance,
    consumer: Arc<str>,
    /// A connection from the pool that the settler uses too, for checking that acknowledging works.
    shared_connection: &'a mut BoundedConnection,
    /// Its own connection, on which a read may block.
    connection: BoundedConnection,
    sources: Vec<ReadSource<'a>>,
}

/// What a reader keeps for each queue.
struct ReadSource<'a> {
    queue: &'a QueueState,
    claimer: Claimer<'a>,
    /// The backoff after an error, which holds up no other queue.
    retry: ChoreTimer,
    /// When the queue was last read successfully.
    read_at: Instant,
    /// Its last read has failed, perhaps because of another queue.
    has_failed: bool,
}

/// What a read has found in one queue.
pub(super) struct ReadOutcome {
    pub(super) count: u32,
    pub(super) is_emptied: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        instance: &'a Instance,
        queues: &'a [QueueState],
        consumer: &str,
        shared_connection: &'a mut BoundedConnection,
    ) -> Self {
        let now = Instant::now();
        let source = |queue| ReadSource {
            queue,
            claimer: Claimer::new(instance, queue),
            retry: ChoreTimer::starting_at(now),
            read_at: now,
            has_failed: false,
        };

        Self {
            instance,
            consumer: consumer.into(),
            connection: instance.store.blocking_connection(&instance.exiting, shared_connection.call_limit()),
            shared_connection,
            sources: queues.iter().map(source).collect(),
        }
    }

    /// How long ago a queue was last read successfully.
    pub(super) fn since_read(&self, index: usize) -> Duration {
        self.sources[index].read_at.elapsed()
    }

    /// Whether a queue's last read has failed. It is then read by itself, which shows whose error that was.
    pub(super) fn has_failed(&self, index: usize) -> bool {
        self.sources[index].has_failed
    }

    /// Whether a queue may be read now: no backoff, full cap, pause or busy settler prevents it. At the start and after
    /// an error, this asks the server whether acknowledging works, and backs off if not.
    ///
    /// Under strict priority, a queue stays usable while its settler catches up, and the caller has to wait for that.
    pub(super) fn is_usable(&mut self, index: usize) -> bool {
        let ReadSource { queue, ref retry, .. } = self.sources[index];
        if retry.next() > Instant::now() || queue.room_for(1) == 0 {
            return false;
        }

        if let Err(error) = queue.intake.prepare(self.shared_connection, &self.instance.callbacks) {
            self.back_off(index, error);
            return false;
        }
        if self.instance.settings.is_strict {
            queue.intake.keeps_priority()
        } else {
            queue.intake.takes_entries()
        }
    }

    /// Claims up to `count` entries that were handed back, and gives them to the workers.
    pub(super) fn claim_returned(&mut self, index: usize, count: u32) {
        let ReadSource { queue, claimer, .. } = &mut self.sources[index];
        // New entries may wait behind the returned ones, so the queue no longer counts as empty.
        queue.intake.set_empty(false);

        let room = ClaimRoom {
            // Another fetcher may have filled the cap since `is_usable` checked it. One entry is claimed anyway, and waits in the pool.
            entries: queue.room_for(count).max(1),
            // Only the reclaimer takes over a dead instance's entry while all workers are busy.
            takes_extra: false,
            // Only if no suspect runs here, so that a crash shows which one is to blame.
            takes_suspect: self.instance.suspects.is_empty(),
        };
        if let Err(error) = claimer.claim_pending(&mut self.connection, room) {
            self.back_off(index, error);
        }
    }

    /// Reads new entries from these queues, and gives them to the workers. [`ReadRequest`] explains `count` and `block`.
    ///
    /// Returns an outcome for each queue that the read has reached, in their order. Errors are handled here, and give none.
    pub(super) fn read(&mut self, turns: &[Turn], count: u32, block: Option<Duration>) -> Vec<ReadOutcome> {
        let queues = Vec::from_iter(turns.iter().map(|turn| self.sources[turn.queue].queue));
        let mut reads = Vec::with_capacity(turns.len());
        let mut all_fitting = 0;
        for (turn, queue) in zip(turns, &queues) {
            // A count of 0 would read all entries.
            let most = queue.room_for(count.min(turn.most)).max(1);
            reads.push(QueueRead { store: &queue.store, most });
            all_fitting += most.min(queue.intake.fetch_sizes().next());
        }

        let request =
            ReadRequest { queues: &reads, consumer: &self.consumer, count: count.min(all_fitting), block };
        match request_entries(self.instance, &mut self.connection, &queues, &request) {
            Ok(arrivals) => return self.accept(turns, arrivals),
            Err(error) if may_lack_group(&error) => {
                queues.iter().for_each(|queue| queue.intake.group_missed());
            }
            Err(error) => self.read_failed(turns, request.count, error),
        }
        Vec::new()
    }

    /// Adds the entries of a successful read to the pool, and updates each queue's backoff and fetch size.
    fn accept(&mut self, turns: &[Turn], arrivals: Vec<(NewEntries, Confirmation)>) -> Vec<ReadOutcome> {
        let preparations = Vec::from_iter(zip(turns, &arrivals).map(|(turn, (found, _))| Preparation {
            store: &self.sources[turn.queue].queue.store,
            expiring: expiring_ids(&found.entries),
            needs_cancellations: found.entries.iter().any(|entry| entry.tag().batch.is_some()),
        }));
        let cancelled = prepare_fetched(&mut self.connection, &self.consumer, &preparations);

        let now = Instant::now();
        let mut outcomes = Vec::new();
        for ((turn, (found, confirmation)), cancelled) in zip(turns, arrivals).zip(cancelled) {
            let NewEntries { entries, is_emptied, has_failed } = found;
            let source = &mut self.sources[turn.queue];
            source.has_failed = has_failed;
            if !has_failed {
                source.read_at = now;
                source.retry.succeeded(now);
                source.queue.intake.fetch_succeeded(&entries);
            }
            outcomes.push(ReadOutcome { count: entries.len() as u32, is_emptied });
            hold(self.instance, source.queue, &self.consumer, Delivery { entries, confirmation }, &cancelled);
        }
        outcomes
    }

    /// Handles a failed read of `count` entries. If it had several queues, each is read alone next, which shows whose error it is.
    fn read_failed(&mut self, turns: &[Turn], count: u32, error: CallError) {
        for turn in turns {
            let ReadSource { queue, has_failed, .. } = &mut self.sources[turn.queue];
            *has_failed = true;
            queue.intake.set_empty(false);
            // The reply may have been too large to arrive in time.
            if error.outcome() == Outcome::Unknown {
                queue.intake.fetch_sizes().failed(count);
            }
        }
        if let [turn] = turns {
            return self.back_off(turn.queue, self.sources[turn.queue].queue.intake.fetch_failed(error));
        }
        log::debug!("could not fetch from several queues: {error}");
        self.instance.stopping.wait(SHORT_SLEEP);
    }

    /// Reports a queue's error, and leaves that queue alone for a while.
    fn back_off(&mut self, index: usize, error: Error) {
        let ReadSource { queue, retry, has_failed, .. } = &mut self.sources[index];
        retry.failed(Instant::now());
        *has_failed = true;
        // Its node may hang, and only a watcher can afford to wait for that. Without watchers, fetchers block on all empty queues
        // together, and this one would make that read fail for all.
        queue.intake.set_empty(self.instance.has_watchers());
        self.instance.report_unless(&self.instance.stopping, error);
    }
}

/// Asks the server for new entries. If a connection was interrupted, it first [recovers](recover) the entries whose delivery may
/// have been lost.
///
/// Returns nothing if a stop or another interruption has come first.
fn request_entries(
    instance: &Instance,
    connection: &mut BoundedConnection,
    queues: &[&QueueState],
    request: &ReadRequest<'_>,
) -> Result<Vec<(NewEntries, Confirmation)>, CallError> {
    let first = &queues[0].store;
    let interruptions = first.interruptions();

    let is_unready = |queue: &&&QueueState| is_recovery_due(queue) || instance.must_identify_server(queue);
    let unready = Vec::from_iter(queues.iter().filter(is_unready));
    // While this thread sees to the first, the reclaimers do the same for the others.
    unready.iter().skip(1).for_each(|queue| queue.intake.wake_reclaimer());
    for queue in unready {
        recover(instance, queue, connection)?;
        instance.identify_server(queue, connection)?;
    }

    on_one_server(connection, &first.keys.stream, |connection, generation| {
        // A stop would have to wait for this call. After another interruption the recovery has to run again first, since a new
        // primary may deliver the same ids.
        if instance.stopping.is_set() || first.interruptions() != interruptions {
            return Ok(Vec::new());
        }

        let confirmations = Vec::from_iter(queues.iter().map(|queue| queue.confirmation(generation)));
        let began = Instant::now();
        let found = read_new(connection, request, &instance.stopping)?;
        instance.fetchers.throughput().read_took(began.elapsed(), request.block.is_some());
        Ok(zip(found, confirmations).collect())
    })
    .inspect_err(|error: &CallError| {
        // The server may have delivered entries that never arrived. The next recovery hands them back.
        if error.outcome() == Outcome::Unknown {
            instance.store.changes().count_interruption();
        }
    })
}
