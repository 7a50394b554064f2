//! Shards: many leases that the instances of a group share evenly.
//!
//! Safety comes only from each shard's own election. This folder decides who *contends*, and never touches a lease: a
//! wrong decision can delay a shard, but cannot give it two holders.
//!
//! `member`, `assignment`, `probation` and `balancer` are pure. `coordinator` is the thread that connects them to the
//! driver and the store.

mod assignment;
pub(super) mod balancer;
mod builder;
mod coordinator;
mod handle;
mod inspection;
mod member;
mod probation;
mod state;

pub use builder::ShardsBuilder;
pub use handle::Shards;
pub use inspection::{ShardInspection, ShardMember, ShardsInspection, inspect_shards};
pub use state::ShardsStatus;
