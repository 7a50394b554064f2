//! What an instance keeps for each queue that it works on.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::{Instant, locked};
use crate::redis::{CallError, Generation};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::fetched::{Confirmation, EntryBatch, FetchedBatches};
use crate::runner::shared::wakeups::{Wakeup, Wakeups};
use crate::runner::store::{BatchSizer, BoundedConnection, Forwarder, QueueStore, Topic};
use crate::runner::worker::holding::cap::WorkerCap;
use crate::runner::worker::holding::custody::Custody;
use crate::runner::worker::settling::settlement::Settlement;

/// The longest time between two heartbeats of an entry. With them an instance learns of cancelled tasks, if the message
/// about them was lost.
const LONGEST_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// The value of `pause` until the server was asked. After that it is 0 or 1.
const PAUSE_UNKNOWN: u8 = 2;

/// One queue's store, and the entries that are on their way through this instance.
pub(crate) struct QueueState {
    /// Its position among the instance's queues.
    pub(crate) index: usize,
    pub(crate) store: Arc<QueueStore>,
    /// Fetchers share what they learn about the entries' sizes.
    pub(crate) fetch_sizes: Mutex<BatchSizer>,
    pub(crate) custody: Custody,
    pub(crate) cap: Option<Arc<WorkerCap>>,
    /// The entries that this instance holds.
    pub(crate) fetched: FetchedBatches,
    /// The channel to the queue's settler.
    pub(crate) settlements: Sender<Settlement>,
    /// How many settlements were taken from the channel and are not done.
    pub(crate) unsettled: AtomicUsize,
    /// The last fetch left nothing behind.
    pub(crate) is_empty: AtomicBool,
    /// There are entries that were handed back. They are older than new ones, and so run first.
    pub(crate) has_returned: AtomicBool,
    /// A limit has held back a task that another instance could not read.
    pub(crate) expects_refusals: AtomicBool,
    /// Entries are on their way back to the server. A fetch now would overtake them.
    pub(crate) is_returning: AtomicBool,
    /// For this queue's own threads.
    pub(crate) wakeups: Wakeups,
    pub(crate) wake_watcher: Wakeup,
    /// Tells the heartbeat thread when to admit rate-limited tasks.
    pub(crate) limit_timer: (Sender<Instant>, Receiver<Instant>),
    /// The queue may have results, batches or checkpoints. It is assumed to until the first check.
    pub(crate) has_records: AtomicBool,
    /// Locked while forwarding, so that a stop waits for the keeper instead of racing it.
    pub(crate) forwarder: Mutex<Forwarder>,
    pause: AtomicU8,
    /// When the last possible outage that was logged began, in Unix ms.
    logged_outage: AtomicU64,
    /// Whether this instance has seen the consumer group.
    pub(crate) has_group: AtomicBool,
    /// False at the start and after an error, until a fetcher has checked. Nothing is fetched meanwhile.
    pub(crate) can_acknowledge: AtomicBool,
    /// Too many tasks cannot end because the server is full. Nothing is fetched or reclaimed meanwhile.
    pub(crate) waits_for_memory: AtomicBool,
    /// The last call to charge started tasks has failed. Meanwhile, each task with a rate asks before it starts.
    pub(crate) is_charge_failing: AtomicBool,
}

impl QueueState {
    /// `batch` is the most entries that one fetch asks for.
    pub(crate) fn new(
        index: usize,
        store: Arc<QueueStore>,
        batch: u32,
        settlements: Sender<Settlement>,
    ) -> Self {
        Self {
            cap: store.options.max_workers.map(WorkerCap::new),
            index,
            store,
            fetch_sizes: Mutex::new(BatchSizer::new(batch)),
            custody: Custody::default(),
            fetched: FetchedBatches::default(),
            settlements,
            unsettled: AtomicUsize::new(0),
            is_empty: AtomicBool::new(false),
            is_returning: AtomicBool::new(false),
            has_returned: AtomicBool::new(false),
            expects_refusals: AtomicBool::new(false),
            wakeups: Wakeups::default(),
            wake_watcher: Wakeup::default(),
            limit_timer: bounded(16),
            has_records: AtomicBool::new(true),
            forwarder: Mutex::default(),
            pause: AtomicU8::new(PAUSE_UNKNOWN),
            logged_outage: AtomicU64::new(0),
            has_group: AtomicBool::new(false),
            can_acknowledge: AtomicBool::new(false),
            waits_for_memory: AtomicBool::new(false),
            is_charge_failing: AtomicBool::new(false),
        }
    }

    /// What a fetch or heartbeat confirms if it is sent now. It lasts for 90% of the reclaim delay, since clocks may
    /// differ by a few percent.
    pub(crate) fn confirmation(&self, generation: Generation) -> Confirmation {
        Confirmation { generation, deadline: Instant::now() + self.store.options.reclaim_delay / 10 * 9 }
    }

    /// Whether a task of this batch may start without asking the server.
    pub(crate) fn is_confirmed(&self, batch: &EntryBatch) -> bool {
        let Confirmation { generation, deadline } = batch.confirmation();
        generation == self.store.generation() && Instant::now() < deadline
    }

    /// Lets an entry wait for the reclaim delay, even after an interruption.
    pub(crate) fn leave_pending(&self, id: &Arc<str>) {
        self.custody.leave_pending(id, self.store.options.reclaim_delay);
    }

    /// Says why tasks are not reclaimed yet, once for each outage.
    pub(crate) fn log_outage_grace(&self, outage_began: u64, grace: Duration) {
        if self.logged_outage.swap(outage_began, Ordering::Relaxed) != outage_began {
            crate::base::log::warn!(
                "group {:?}: no instance has served queue {:?} for a while, which may have been an outage of Redis; \
                 the tasks of silent instances wait {grace:?} before they are reclaimed, and so do tasks behind their limits",
                self.store.keys.group,
                self.store.name,
            );
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.pause.load(Ordering::Relaxed) == u8::from(true)
    }

    /// Whether entries may be fetched and reclaimed.
    pub(crate) fn takes_entries(&self) -> bool {
        !self.is_paused() && !self.waits_for_memory.load(Ordering::Relaxed)
    }

    /// How many of `count` entries its cap has room for.
    pub(crate) fn room_for(&self, count: u32) -> u32 {
        self.cap.as_ref().map_or(count, |cap| cap.room().min(count))
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        let was_paused = self.pause.swap(is_paused.into(), Ordering::Relaxed) == u8::from(true);
        if was_paused != is_paused {
            self.log_pause();
            // A pause makes the reclaimer hand back the waiting entries. After a resume they are claimed first.
            self.has_returned.store(true, Ordering::Relaxed);
            self.wakeups.wake(Topic::EntriesReturned);
        }
    }

    fn log_pause(&self) {
        let store = &self.store;
        let state = if self.is_paused() { "paused" } else { "resumed" };
        crate::base::log::info!("group {:?}: queue {:?} is {state}", store.keys.group, store.name);
    }

    /// Must succeed before entries are taken. It fails if they could not be acknowledged, as on a server at `maxclients`,
    /// since they would all run twice. The first call also reads whether the queue is paused.
    pub(crate) fn prepare(&self, shared: &mut BoundedConnection) -> Result<(), Error> {
        if !self.can_acknowledge.load(Ordering::Relaxed) {
            self.store
                .session(shared)
                .endings()
                .check_acknowledge()
                .map_err(|error| self.fetch_error(error))?;
            self.can_acknowledge.store(true, Ordering::Relaxed);
        }

        if self.pause.load(Ordering::Relaxed) == PAUSE_UNKNOWN {
            self.read_first_pause(shared)?;
        }
        Ok(())
    }

    fn read_first_pause(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let is_paused = match self.store.session(connection).consumer_group().is_paused() {
            // The user may not read the key, which the heartbeat thread reports.
            Err(error) if error.kind() == ErrorKind::Permanent => false,
            result => result?,
        };

        // If that thread has read the pause meanwhile, its value may be newer, and stays.
        let set = self.pause.compare_exchange(
            PAUSE_UNKNOWN,
            is_paused.into(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        if set.is_ok() && is_paused {
            self.log_pause();
        }
        Ok(())
    }

    pub(crate) fn fetch_error(&self, error: CallError) -> Error {
        Error::call(format!("fetch from the stream {:?}", self.store.keys.stream), error)
    }

    /// How often entries need a heartbeat. One heartbeat can be late or lost before another instance takes an entry
    /// over.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.store.options.reclaim_delay / 3).min(LONGEST_HEARTBEAT_INTERVAL)
    }

    pub(crate) fn fetch_sizes(&self) -> MutexGuard<'_, BatchSizer> {
        locked(&self.fetch_sizes)
    }

    /// How many settlements are not done.
    pub(crate) fn unsettled(&self) -> usize {
        self.unsettled.load(Ordering::Relaxed) + self.settlements.len()
    }

    /// Waits until all settlements up to now are done, or until the deadline. Returns whether they are.
    pub(crate) fn flush_settlements(&self, deadline: Instant) -> bool {
        let (done, is_done) = bounded(1);
        let left = || deadline.saturating_duration_since(Instant::now());
        self.settlements.send_timeout(Settlement::Flush(done), left()).is_ok()
            && is_done.recv_timeout(left()).is_ok()
    }
}

/// Calls `each` for every queue, even after one has failed. Returns the first error.
pub(crate) fn all_of<T>(queues: &[T], each: impl FnMut(&T) -> Result<(), Error>) -> Result<(), Error> {
    queues.iter().map(each).fold(Ok(()), Result::and)
}
