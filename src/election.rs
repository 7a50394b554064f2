//! Leader election: one instance of a group holds a lease and is the leader.
//!
//! The guide starts at [Leader election](crate::guide::election). Most programs need only the first row.
//!
//! | To | Types |
//! |---|---|
//! | elect, and work while leading | [`Elector`], [`Builder`], [`Leadership`], [`Demotion`], [`Error`] |
//! | connect, or test without a server | [`RedisStore`], [`Credentials`], [`Strict`], [`MemoryStore`] |
//! | keep a former leader from doing harm | [`Fence`], [`ReleaseGuard`] |
//! | spread many leases, or run once per period | [`Shards`], [`once_per`] |
//! | watch an election | [`Status`], [`Event`], [`Observer`], [`inspect`], [`resign`] |

// From the bottom up, the layers are `model`, `rules`, `store`, `leadership`, `runtime`, and then `elector` and `shards`.
// Each imports only from those before it, and from the Redis client.

mod deprecated;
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
#[doc(hidden)]
pub use deprecated::*;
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
pub(crate) use leadership::{RunScope, Setback};
pub(crate) use model::{Group, UNUSED, instance_name, parse_token};

// For `monitor`.
#[cfg(feature = "runner")]
pub(crate) use rules::succession::UNSTABLE_TERMS;

// These build on this folder, and only this file may name them.
pub use crate::checks::Finding;
pub use crate::jobs::{JobControl, PastRun, PeriodicRun, RunLog, control_job, once_per};
pub use crate::records::{
    GroupStatus, History, RunOutcome, RunRecord, Standby, TermEnd, TermFailure, TermRecord, group_status,
    groups, history,
};
