//! All that the task queue sends to Redis. Only this module builds commands, derives keys, decodes replies and knows whether
//! the server is a cluster.
//!
//! A [`QueueStore`] has one queue's names and options. A thread binds it to its connection in a [`Session`], and asks that for
//! a subject, as in `session.dead_letters().requeue(..)`. `subjects.rs` lists them all. A method that only the leader may call
//! takes its [`ChoreFence`].
//!
//! A subject's Lua is beside its Rust, and the steps that only a cluster needs are in its folder's `cluster.rs`. `includes/` has
//! the Lua that several subjects share.
//!
//! # Beside Go instances
//!
//! - They run an admitted task, but do not admit the next. A Rust instance does, after a second or two, or up to a minute
//!   after a long task.
//! - Their ids count up from the stream's last one, so another queue or primary can repeat them.
//! - Their delayed tasks go to the leader's main queue, and are purged with it. If the runners' main queues differ, each counts
//!   them, and none purges them.
//! - Their leader's queue is taken to be the main queue of the Rust runners. While none runs, it is the client's, provided
//!   that this is `Queue::default()` or comes from `Queue::new`.
//! - Their locks have no scope. If two groups use the same task name and key, such a producer blocks both and is blocked by
//!   either. It can also duplicate a task that was dispatched while the other group held the lock.
//! - A failure in Go looks like a crash, and Go counts from zero after each retry that Rust schedules. Rust instances reclaim
//!   and end the tasks that Go has given up on. Entries fetched by a killed Go instance count as waiting.
//! - They record no group name, so their group is listed under its lease key, and as idle without a leader. The history has no
//!   Go terms.

mod coalesce;
mod connection;
mod dead;
mod delayed;
mod dispatch;
mod fence;
mod fetch;
mod finished;
#[cfg(test)]
mod fixtures;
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
mod session;
mod settle;
mod stats;
mod subjects;
mod workflow;

pub use migration::survey::LegacyQueue;
pub use migration::transfer::Migrated;

pub(crate) use connection::{BoundedConnection, on_one_server};
pub(crate) use dead::add::{LetterProgress, LetterRequest, Moved, PendingDeadLetter, letters_per_call};
pub(crate) use delayed::DueTime;
pub(crate) use delayed::due::{DueEntries, DueWindow, Postponed, Postponement};
pub(crate) use delayed::moves::{MoveResult, MoveTarget, PlannedMove};
pub(crate) use delayed::plan::{EntryFields, plan_task};
pub(crate) use delayed::sets::set_for_plain_tasks;
pub(crate) use dispatch::duplicate;
pub(crate) use fence::{ChoreError, ChoreFence};
pub(crate) use fetch::pending::{
    Claim, ClaimRoom, Claimant, ClaimedEntry, HeartbeatRequest, Holding, MAX_IDS, WithCancelled,
};
pub(crate) use fetch::prepare::{Preparation, prepare_fetched};
pub(crate) use fetch::read_new::{NewEntries, QueueRead, ReadRequest, read_new};
pub(crate) use fetch::sizer::BatchSizer;
pub(crate) use inspect::index::SweepCursor;
pub(crate) use inspect::purge::Purged;
pub(crate) use inspect::queue::InspectedQueue;
pub(crate) use keys::{DelayedSet, QueueKeys};
#[cfg(feature = "cli")]
pub(crate) use keys::{beside, replication, unique_lock};
pub(crate) use limits::admit::{
    Admission, LaneSource, NextAdmission, PermitRequest, RepairCursor, StartReply, StartRequest, TimerRun,
};
pub(crate) use locks::{LockClaim, locks_need_own_calls, locks_per_call};
pub(crate) use migration::MigrationStore;
pub(crate) use notifications::{Notification, Subscriber, Topic};
pub(crate) use queue::{QueueStore, ServerConnections};
pub(crate) use registry::instances::{InstanceCount, InstanceRecord, InstanceReport};
pub(crate) use registry::poll::{PollReply, PollRequest, poll_interval, unless_polled};
pub(crate) use registry::queues::{Registry, registration};
pub(crate) use reply::{is_denied, may_lack_group};
pub(crate) use retries::refused::{RefusedCursor, StoredRetry};
pub(crate) use retries::{RetryRequest, retries_per_call};
pub(crate) use schedules::declarations::declare_schedules;
pub(crate) use schedules::probe::StoredProbe;
pub(crate) use schedules::run::{ScheduleRun, ScheduleStep};
pub(crate) use schedules::{SCHEDULES_PER_CALL, SchedulePresence};
pub(crate) use script::{Script, fits_script, script};
pub(crate) use session::{Eviction, Session};
pub(crate) use settle::acknowledge::Acknowledged;
pub(crate) use settle::cancelled::CancelledPass;
pub(crate) use settle::end_runs::{EndRequest, LastRun, endings_per_call};
pub(crate) use stats::capacity::CapacityDecision;
pub(crate) use stats::history::{EndedRuns, HistoryUpdate, update_histories};
pub(crate) use stats::loads::{LoadPart, QUEUES_PER_TRIP, QueueReading};
pub(crate) use stats::timings::{RefusedTimes, ReportedTimes, StoredTimings, TimingCollection};
pub(crate) use workflow::batches::BatchChange;
pub(crate) use workflow::outbox::Forwarder;
pub(crate) use workflow::records::{RecordName, need_upkeep};
pub(crate) use workflow::runs::RunUpdate;

#[cfg(test)]
pub(crate) use delayed::{due::MAX_ENTRIES, moves::MoveReport};
#[cfg(test)]
pub(crate) use dispatch::ADD_MOVED;
#[cfg(test)]
pub(crate) use stats::timings::DELETE_TIMINGS;
