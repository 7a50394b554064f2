//! Shards: many leases that the instances of a group share evenly.
//!
//! Safety comes only from each shard's own election. This folder decides who *contends*, and never touches a lease: a
//! wrong decision can delay a shard, but cannot give it two holders.
//!
//! `member`, `assignment`, `probation` and `balancer` are pure. `coordinator` is the thread that connects them to the
//! driver and the store.
//!
//! Every quarter of the ttl, each instance refreshes its entry in the group's membership record and reads the others. An
//! entry lists the shards that the instance knows and holds, and expires after three quarters of the ttl. The lists
//! travel only when they change. A change is announced on one channel for the whole group, and makes all instances read
//! the record.
//!
//! From the record, every instance computes the same assignment. It releases its surplus, and contends for its assigned
//! shards once their holders have let go. The assignment stays the same while these moves happen, so no instance has to
//! coordinate them. At rest, only a shard's holder sends commands for it. An assignee can find a lease held that the
//! record shows as free, and may never hear of its release. It therefore retries after 50 ms, doubling up to a fifth of
//! the ttl.
//!
//! All keys of the group share a cluster slot, so operations that are due together go in pipelines of up to 512,
//! renewals first. An instance starts at most 256 attempts each time it reads the record. If its driver hangs, it stops
//! refreshing its entry.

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
pub(crate) use inspection::standbys_by_lease;
pub use inspection::{ShardInspection, ShardMember, ShardsInspection, inspect_shards};
pub use state::ShardsStatus;
