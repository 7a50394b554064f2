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

// This folder may use the Redis client, and nothing of `runner`. `machine` has the rules and does no I/O, `driver` has the
// threads that carry them out, and `store` keeps the leases.

mod builder;
mod deprecated;
mod driver;
mod elector;
mod ended;
mod error;
mod event;
mod fence;
mod guard;
mod identity;
mod key;
mod kind;
mod leadership;
mod machine;
mod measurements;
mod metrics_page;
mod model;
pub(crate) mod names;
mod observer;
mod options;
mod runtime;
mod shards;
mod status;
pub(crate) mod store;
mod succession;
mod term;

// Runs the machine among simulated faults.
#[cfg(test)]
#[path = "../../tests/simulation/mod.rs"]
mod simulation;

pub use crate::clock::Instant;
pub use builder::Builder;
#[doc(hidden)]
pub use deprecated::*;
pub use driver::WorkResult;
pub use elector::Elector;
pub use error::{Error, ErrorKind, Operation};
pub use event::{Demotion, Event, Reason};
pub use fence::Fence;
pub use guard::ReleaseGuard;
#[cfg(feature = "runner")]
pub(crate) use key::InstanceId;
pub use kind::GroupKind;
pub use leadership::Leadership;
pub use metrics_page::join_metrics;
pub use observer::Observer;
pub use options::{RenewErrorPolicy, Strict};
pub use shards::{
    ShardInspection, ShardMember, Shards, ShardsBuilder, ShardsInspection, ShardsStatus, inspect_shards,
};
pub use status::{Counters, Inspection, Leader, Role, Status, inspect, resign, resign_to};
#[cfg(feature = "tls")]
pub use store::Tls;
pub use store::{Credentials, Finding, IntoLeaseStore, LeaseStore, MemoryStore, RedisStore, Switch};

// For `records` and `jobs`.
pub(crate) use key::Group;
pub(crate) use measurements::{render_gauges, render_standbys};
pub(crate) use model::UNUSED;
pub(crate) use term::parse_token;

// Those two build on this folder, and only this file may name them.
pub use crate::jobs::{JobControl, PastRun, PeriodicRun, RunLog, control_job, once_per};
#[cfg(feature = "runner")]
pub(crate) use crate::records::{
    FailedTerms, GroupKeyList, Roster, failed_shards, forget_records, has_shards, read_roster,
};
pub use crate::records::{
    GroupStatus, History, RunOutcome, RunRecord, Standby, TermEnd, TermFailure, TermRecord, group_status,
    groups, history,
};
