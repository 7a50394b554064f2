//! The subjects that a [`Session`] gives access to. Each is a type with its own methods, and borrows the session.

use super::coalesce::CoalescingStore;
use super::dead::DeadLetterStore;
use super::delayed::DelayedStore;
use super::dispatch::DispatchStore;
use super::fetch::ConsumerGroupStore;
use super::fetch::pending::PendingStore;
use super::finished::FinishedStore;
use super::inspect::index::IndexStore;
use super::inspect::queue::InspectionStore;
use super::limits::LimitStore;
use super::locks::LockStore;
use super::migration::MigrationStore;
use super::migration::keys::Migration;
use super::registry::RegistryStore;
use super::registry::instances::InstanceStore;
use super::retries::RetryStore;
use super::schedules::ScheduleStore;
use super::session::Session;
use super::settle::EndingStore;
use super::settle::cancel::CancellationStore;
use super::stats::StatsStore;
use super::stats::capacity::CapacityStore;
use super::stats::history::HistoryStore;
use super::stats::timings::TimingStore;
use super::workflow::batches::BatchStore;
use super::workflow::outbox::OutboxStore;
use super::workflow::records::RecordStore;
use super::workflow::runs::RunStore;

impl Session<'_> {
    pub(crate) fn batches(&mut self) -> BatchStore<'_> {
        BatchStore { session: self.reborrow() }
    }

    pub(crate) fn cancellations(&mut self) -> CancellationStore<'_> {
        CancellationStore { session: self.reborrow() }
    }

    pub(crate) fn capacity(&mut self) -> CapacityStore<'_> {
        CapacityStore { session: self.reborrow() }
    }

    pub(crate) fn coalescing(&mut self) -> CoalescingStore<'_> {
        CoalescingStore { session: self.reborrow() }
    }

    pub(crate) fn consumer_group(&mut self) -> ConsumerGroupStore<'_> {
        ConsumerGroupStore { session: self.reborrow() }
    }

    pub(crate) fn dead_letters(&mut self) -> DeadLetterStore<'_> {
        DeadLetterStore { session: self.reborrow() }
    }

    pub(crate) fn delayed(&mut self) -> DelayedStore<'_> {
        DelayedStore { session: self.reborrow() }
    }

    pub(crate) fn dispatch(&mut self) -> DispatchStore<'_> {
        DispatchStore { session: self.reborrow() }
    }

    pub(crate) fn endings(&mut self) -> EndingStore<'_> {
        EndingStore { session: self.reborrow() }
    }

    pub(crate) fn finished(&mut self) -> FinishedStore<'_> {
        FinishedStore { session: self.reborrow() }
    }

    pub(crate) fn history(&mut self) -> HistoryStore<'_> {
        HistoryStore { session: self.reborrow() }
    }

    pub(crate) fn indexes(&mut self) -> IndexStore<'_> {
        IndexStore { session: self.reborrow() }
    }

    pub(crate) fn inspection(&mut self) -> InspectionStore<'_> {
        InspectionStore { session: self.reborrow() }
    }

    pub(crate) fn instances(&mut self) -> InstanceStore<'_> {
        InstanceStore { session: self.reborrow() }
    }

    pub(crate) fn limits(&mut self) -> LimitStore<'_> {
        LimitStore { session: self.reborrow() }
    }

    pub(crate) fn locks(&mut self) -> LockStore<'_> {
        LockStore { session: self.reborrow() }
    }

    /// `None` if there is nothing to migrate to this queue, see [`Migration::new`].
    pub(crate) fn migration(&mut self) -> Option<MigrationStore<'_>> {
        let migration = Migration::new(self.store)?;
        Some(MigrationStore { session: self.reborrow(), migration })
    }

    pub(crate) fn outbox(&mut self) -> OutboxStore<'_> {
        OutboxStore { session: self.reborrow() }
    }

    pub(crate) fn pending(&mut self) -> PendingStore<'_> {
        PendingStore { session: self.reborrow() }
    }

    pub(crate) fn records(&mut self) -> RecordStore<'_> {
        RecordStore { session: self.reborrow() }
    }

    pub(crate) fn registry(&mut self) -> RegistryStore<'_> {
        RegistryStore { session: self.reborrow() }
    }

    pub(crate) fn retries(&mut self) -> RetryStore<'_> {
        RetryStore { session: self.reborrow() }
    }

    pub(crate) fn runs(&mut self) -> RunStore<'_> {
        RunStore { session: self.reborrow() }
    }

    pub(crate) fn schedules(&mut self) -> ScheduleStore<'_> {
        ScheduleStore { session: self.reborrow() }
    }

    pub(crate) fn stats(&mut self) -> StatsStore<'_> {
        StatsStore { session: self.reborrow() }
    }

    pub(crate) fn timings(&mut self) -> TimingStore<'_> {
        TimingStore { session: self.reborrow() }
    }
}
