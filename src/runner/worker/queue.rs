//! What an instance keeps for each queue that it works on.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use super::cursors::Cursors;
use super::settlement::Settlement;
use crate::clock::Instant;
use crate::runner::model::DeclaredSchedule;
use crate::runner::shared::held::HeldBatches;
use crate::runner::store::{BatchSizer, QueueStore};

/// The longest time between two heartbeats of an entry. With them an instance learns of cancelled tasks, if the message
/// about them was lost.
const LONGEST_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// One queue's store, and the entries that are on their way through this instance.
pub(crate) struct QueueState {
    pub(crate) store: Arc<QueueStore>,
    /// Fetchers share what they learn about the entries' sizes.
    pub(crate) fetch_sizes: Mutex<BatchSizer>,
    pub(crate) cursors: Cursors,
    pub(crate) held: HeldBatches,
    pub(crate) settlements: Sender<Settlement>,
    /// How many settlements were taken from the channel and are not done.
    pub(crate) unsettled: AtomicUsize,
    /// The schedules of the periodic tasks that are declared here.
    pub(crate) schedules: Vec<DeclaredSchedule>,
    /// Whether this instance has seen the consumer group.
    pub(crate) has_group: AtomicBool,
    /// False at the start and after an error, until a fetcher has checked. Nothing is fetched meanwhile.
    pub(crate) can_acknowledge: AtomicBool,
}

impl QueueState {
    /// `batch` is the most entries that one fetch asks for.
    pub(crate) fn new(
        store: Arc<QueueStore>,
        batch: u32,
        schedules: Vec<DeclaredSchedule>,
        settlements: Sender<Settlement>,
    ) -> Self {
        Self {
            store,
            fetch_sizes: Mutex::new(BatchSizer::new(batch)),
            cursors: Cursors::default(),
            held: HeldBatches::default(),
            settlements,
            unsettled: AtomicUsize::new(0),
            schedules,
            has_group: AtomicBool::new(false),
            can_acknowledge: AtomicBool::new(false),
        }
    }

    /// How often entries need a heartbeat. One heartbeat can be late or lost before another instance takes an entry
    /// over.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.store.options.reclaim_delay / 3).min(LONGEST_HEARTBEAT_INTERVAL)
    }

    pub(crate) fn fetch_sizes(&self) -> MutexGuard<'_, BatchSizer> {
        self.fetch_sizes.lock().unwrap_or_else(PoisonError::into_inner)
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
