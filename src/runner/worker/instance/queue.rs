//! What an instance keeps for each queue that it works on.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::server::KnownServer;
use crate::base::Instant;
use crate::redis::Generation;
use crate::runner::shared::fetched::{Confirmation, EntryBatch, FetchedBatches};
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::QueueStore;
use crate::runner::worker::holding::cap::WorkerCap;
use crate::runner::worker::holding::custody::Custody;
use crate::runner::worker::intake::state::QueueIntake;
use crate::runner::worker::settling::inbox::SettlerInbox;
use crate::runner::worker::settling::settlement::Settlement;
use crate::runner::worker::upkeep::state::QueueUpkeep;

/// The longest time between two heartbeats of an entry. With them an instance learns of cancelled tasks, if the message
/// about them was lost.
const LONGEST_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// One queue's store, and what each part of the worker keeps for it.
pub(crate) struct QueueState {
    /// Its position among the instance's queues.
    pub(crate) index: usize,
    pub(crate) store: Arc<QueueStore>,
    /// For this queue's own threads.
    pub(crate) wakeups: Wakeups,
    pub(crate) intake: QueueIntake,
    /// The entries that this instance holds.
    pub(crate) fetched: FetchedBatches,
    pub(crate) custody: Custody,
    pub(crate) server: KnownServer,
    pub(crate) cap: Option<Arc<WorkerCap>>,
    pub(crate) settler: SettlerInbox,
    pub(crate) upkeep: QueueUpkeep,
}

impl QueueState {
    /// `batch` is the most entries that one fetch asks for.
    pub(crate) fn new(
        index: usize,
        store: Arc<QueueStore>,
        batch: u32,
        settlements: Sender<Settlement>,
    ) -> Self {
        let wakeups = Wakeups::default();
        Self {
            index,
            intake: QueueIntake::new(Arc::clone(&store), wakeups.clone(), batch),
            fetched: FetchedBatches::default(),
            custody: Custody::default(),
            server: KnownServer::default(),
            cap: store.options.max_workers.map(WorkerCap::new),
            settler: SettlerInbox::new(settlements),
            upkeep: QueueUpkeep::new(),
            store,
            wakeups,
        }
    }

    /// The confirmation that a fetch, claim or heartbeat gives if it is sent now and succeeds.
    pub(crate) fn confirmation(&self, generation: Generation) -> Confirmation {
        Confirmation { generation, deadline: Instant::now() + self.confirmation_lasts() }
    }

    /// 90% of the reclaim delay, since clocks may differ by a few percent.
    pub(crate) fn confirmation_lasts(&self) -> Duration {
        self.store.options.reclaim_delay / 10 * 9
    }

    /// Whether the batch's tasks may start without asking the server. A run is asked to end with its confirmation, so enough of
    /// that must be left for a heartbeat.
    pub(crate) fn is_confirmed(&self, batch: &EntryBatch) -> bool {
        let Confirmation { generation, deadline } = batch.confirmation();
        generation == self.store.generation() && Instant::now() + self.heartbeat_interval() < deadline
    }

    /// Keeps a recovery from handing this entry back, so that it stays pending for the whole reclaim delay.
    pub(crate) fn leave_pending(&self, id: &Arc<str>) {
        self.custody.leave_pending(id, self.store.options.reclaim_delay);
    }

    /// How many of `count` entries the queue's cap has room for: all of them if there is no cap.
    pub(crate) fn room_for(&self, count: u32) -> u32 {
        self.cap.as_ref().map_or(count, |cap| cap.room().min(count))
    }

    /// How often entries need a heartbeat. At a third of the reclaim delay, one can be late or lost before another
    /// instance takes an entry over.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.store.options.reclaim_delay / 3).min(LONGEST_HEARTBEAT_INTERVAL)
    }
}
