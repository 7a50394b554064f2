//! All that the task queue sends to Redis: one typed method for each operation, with its Lua in `scripts/`.
//!
//! Only this module builds commands, derives keys, decodes replies and knows whether the server is a cluster.
//! [`QueueStore`] has the operations that anyone may run, and [`FencedStore`] those of the leader. Neither owns a
//! connection: each thread passes its own.

mod acknowledge;
mod batch;
mod cancel;
mod capacity;
mod connection;
mod connection_pool;
mod consumers;
mod dead_letters;
mod declarations;
mod delayed;
mod delayed_sets;
mod digests;
mod dispatch;
mod ended;
mod fence;
mod finish;
mod give_up;
mod history;
mod index;
mod inspect;
mod keys;
mod limits;
mod listing;
mod migration;
mod notifications;
mod pack;
mod pause;
mod pending;
mod poll;
mod queue;
mod registry;
mod reply;
mod retention;
mod retries;
mod schedules;
mod scripts;
mod stats;
mod summary;
mod timings;
mod workflow;

pub use migration::survey::LegacyQueue;
pub use migration::transfer::Migrated;

pub(crate) use acknowledge::Acknowledged;
pub(crate) use batch::BatchSizer;
pub(crate) use capacity::CapacityDecision;
pub(crate) use connection::BoundedConnection;
pub(crate) use consumers::read_new;
pub(crate) use delayed::{MoveResult, MoveTarget, PlannedMove, Postponed};
pub(crate) use delayed_sets::{DelayedDraft, DueTime};
pub(crate) use dispatch::duplicate;
pub(crate) use fence::{ChoreError, FencedStore};
pub(crate) use finish::{FinishRequest, Finished, finished_per_call};
pub(crate) use give_up::{Moved, PendingDeadLetter};
pub(crate) use index::SweepCursor;
pub(crate) use inspect::InspectedQueue;
pub(crate) use keys::DelayedSet;
pub(crate) use limits::{Admission, RepairCursor};
pub(crate) use migration::keys::Migration;
pub(crate) use migration::survey::is_denied;
pub(crate) use notifications::{Notification, Topic, TopicSubscriber};
pub(crate) use pending::{Claim, ClaimedEntry, HeartbeatReply, MAX_IDS};
pub(crate) use poll::PollRequest;
pub(crate) use queue::{QueueStore, ServerConnections};
pub(crate) use registry::Registry;
pub(crate) use reply::{lacks_group, may_lack_group};
pub(crate) use retention::PruneCursor;
pub(crate) use retries::{RetryRequest, retries_per_call};
pub(crate) use schedules::{ScheduleRun, ScheduleStep};
pub(crate) use scripts::fits_script;
pub(crate) use timings::{ReportedTimes, TimingCollection, TimingField};
pub(crate) use workflow::{BatchChange, EndNotice, EndSubscriber, Forwarder, RecordName, RunUpdate};

#[cfg(test)]
pub(crate) use delayed::{ADD_TASKS, MAX_ENTRIES, MoveReport};
#[cfg(test)]
pub(crate) use scripts::DELETE_TIMINGS;
