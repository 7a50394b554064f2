//! Leader election: one instance of a group holds a lease and is the leader.
//!
//! Start at [`Elector`], which shows the usual program, or at the guide's [Leader election](crate::guide::election).
//! Most programs need only the first row.
//!
//! | To | Types |
//! |---|---|
//! | elect, and work while leading | [`Elector`], [`Builder`], [`Leadership`], [`WorkResult`], [`Demotion`], [`Error`] |
//! | connect, or test without a server | [`RedisStore`], [`Credentials`], [`Strict`], [`MemoryStore`] |
//! | keep a former leader from doing harm | [`Fence`], [`ReleaseGuard`] |
//! | spread many leases, or run once per period | [`Shards`], [`once_per`] |
//! | watch an election | [`Status`], [`Event`], [`Observer`], [`inspect`], [`resign`] |

// A map of the code. A pure state machine decides, threads carry its decisions out, and a deadline proves leadership.
//
// | To find                             | Open, in `election/`                                                    |
// |-------------------------------------|-------------------------------------------------------------------------|
// | the loop, and its one sleep         | `EventLoop::run` in `runtime/driver/event_loop.rs`                      |
// | when to acquire, renew and release  | `following.rs`, `leading.rs` and `releasing.rs` in `rules/machine/`     |
// | those three operations in Redis     | `acquire.lua`, `renew.lua` and `release.lua` in `store/redis/scripts/`  |
// | what a promotion or a demotion does | `promote` and `demote` in `runtime/driver/election/effects.rs`          |
// | the three channels                  | `runtime/callbacks/channels.rs`; `Elector` hands them out               |
// | the callbacks, and the leader work  | `runtime/callbacks.rs` and `runtime/work.rs`                            |
// | what `is_leader()` reads            | `SharedState` in `leadership/state.rs`                                  |
// | `start()` and `stop()`              | `elector/builder.rs`, which calls `runtime.rs`, and `runtime/stop.rs`   |
//
// From the bottom up, the layers are `model`, `rules`, `store`, `leadership`, `runtime`, and then `elector` and `shards`.
// Each imports only from those before it, and from the Redis client. `src/README.md` follows one acquire through them.

mod elector;
mod leadership;
pub(crate) mod model;
mod rules;
mod runtime;
mod shards;
pub(crate) mod store;

// Runs the machine among simulated faults.
#[cfg(test)]
#[path = "../tests/simulation/mod.rs"]
mod simulation;

pub use crate::base::{Instant, join_metrics};
pub use elector::{Builder, Elector, Observer, inspect, resign, resign_to};
pub use leadership::{Event, Fence, Leadership, ReleaseGuard};
#[cfg(feature = "runner")]
pub(crate) use model::InstanceId;
pub use model::{
    Counters, Demotion, Error, ErrorKind, GroupKind, Inspection, Leader, Operation, Reason, RenewErrorPolicy,
    Role, Status, Strict, WorkResult,
};
pub use shards::{
    ShardInspection, ShardMember, Shards, ShardsBuilder, ShardsInspection, ShardsStatus, inspect_shards,
};
#[cfg(feature = "tls")]
pub use store::Tls;
pub use store::{Credentials, IntoLeaseStore, LeaseStore, MemoryStore, RedisStore, Switch};

// For `records` and `jobs`.
pub(crate) use elector::{EverySetup, GroupAddress, JobSignature, RetryBackoff};
#[cfg(feature = "runner")]
pub(crate) use leadership::is_connect_error;
pub(crate) use leadership::{LockoutWatch, RunScope, Setback, is_record_inaccessible};
pub(crate) use model::{Group, UNUSED, instance_name, keys, parse_token};
pub(crate) use shards::standbys_by_lease;

// For `monitor`.
#[cfg(feature = "runner")]
pub(crate) use rules::succession::UNSTABLE_TERMS;

// For the dashboard.
#[cfg(feature = "cli")]
pub(crate) use elector::resign_term;

// These build on this folder, and only this file may name them.
pub use crate::checks::Finding;
pub use crate::jobs::{JobControl, PastRun, PeriodicRun, RunLog, control_job, once_per};
pub use crate::records::{
    GroupStatus, History, RunOutcome, RunRecord, Standby, TermEnd, TermFailure, TermRecord, group_status,
    groups, history,
};
