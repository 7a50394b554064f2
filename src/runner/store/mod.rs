//! All that the task queue sends to Redis: one typed method for each operation.
//!
//! Each subject has a folder, with its Lua beside its Rust, and in `cluster.rs` the steps that only a cluster needs.
//! `includes/` has the Lua that several subjects share.
//!
//! Only this module builds commands, derives keys, decodes replies and knows whether the server is a cluster.
//! [`QueueStore`] has the operations that anyone may run, and [`FencedStore`] those of the leader. Neither owns a
//! connection: each thread passes its own.

mod coalesce;
mod connection;
mod dead;
mod delayed;
mod dispatch;
mod fence;
mod fetch;
mod finished;
mod inspect;
mod keys;
mod limits;
mod locks;
mod migration;
mod notifications;
mod pack;
mod queue;
mod registry;
mod reply;
mod retries;
mod schedules;
mod script;
mod settle;
mod stats;
mod workflow;

pub use migration::survey::LegacyQueue;
pub use migration::transfer::Migrated;

pub(crate) use connection::{BoundedConnection, on_one_server};
pub(crate) use dead::add::{Moved, PendingDeadLetter};
pub(crate) use dead::retention::PruneCursor;
pub(crate) use delayed::DueTime;
pub(crate) use delayed::due::{DueEntries, MoveResult, MoveTarget, PlannedMove, Postponed};
pub(crate) use delayed::plan::{entry_fields, plan_task};
pub(crate) use dispatch::duplicate;
pub(crate) use fence::{ChoreError, FencedStore};
pub(crate) use fetch::pending::{Claim, ClaimRoom, ClaimedEntry, HeartbeatRequest, Holding, MAX_IDS};
pub(crate) use fetch::sizer::BatchSizer;
pub(crate) use fetch::{READ_BYTES, read_new};
pub(crate) use inspect::index::SweepCursor;
pub(crate) use inspect::queue::InspectedQueue;
pub(crate) use inspect::snapshot::note_if_idle;
pub(crate) use keys::{DelayedSet, QueueKeys};
pub(crate) use limits::admit::{Admission, RepairCursor, StartRequest};
pub(crate) use migration::keys::Migration;
pub(crate) use notifications::{Notification, Subscriber, Topic};
pub(crate) use queue::{QueueStore, ServerConnections};
pub(crate) use registry::Registry;
pub(crate) use registry::poll::PollRequest;
pub(crate) use reply::{is_denied, may_lack_group};
pub(crate) use retries::{RetryRequest, retries_per_call};
pub(crate) use schedules::{ScheduleRun, ScheduleStep};
pub(crate) use script::{Script, fits_script, script};
pub(crate) use settle::acknowledge::Acknowledged;
pub(crate) use settle::cancelled::CancelledPass;
pub(crate) use settle::end_runs::{EndRequest, LastRun, endings_per_call};
pub(crate) use stats::capacity::CapacityDecision;
pub(crate) use stats::history::EndedRuns;
pub(crate) use stats::timings::{ReportedTimes, TimingCollection, TimingField};
pub(crate) use workflow::batches::BatchChange;
pub(crate) use workflow::outbox::Forwarder;
pub(crate) use workflow::records::RecordName;
pub(crate) use workflow::runs::RunUpdate;

#[cfg(test)]
pub(crate) use delayed::due::{MAX_ENTRIES, MoveReport};
#[cfg(test)]
pub(crate) use dispatch::ADD_MOVED;
#[cfg(test)]
pub(crate) use stats::timings::DELETE_TIMINGS;
