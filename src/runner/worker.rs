//! The threads of every instance. They reach Redis only through the store, and share an [`instance::Instance`].
//!
//! 1. `tr-fetch-N` reads new entries ([`fetch`]), and `tr-reclaim` takes over idle ones ([`reclaim`]). Both add them to
//!    the [`pool`].
//! 2. `tr-work-N` takes an entry from the pool and [`process`]es it. It checks the task's earlier [`crashes`], its
//!    [`expiry`] and its limits ([`admission`]), executes it, and sends a [`settlement`] that says how it has ended.
//! 3. `tr-settle`, the [`settler`], writes the settlements to the server in batches. It acknowledges the entry.
//!
//! Each queue has its own `tr-reclaim`, `tr-settle` and `tr-heartbeat`. The [`keeper`] and the others serve all queues.
//!
//! Until it is settled, each entry gets a [`heartbeat`]. The instance [`returns`] the entries
//! that it cannot start soon, and those that a stop interrupts.
//!
//! A *lane* is one key under one rate or concurrency limit. A limited task needs a *permit* from each of its lanes to start,
//! and a lane without a free permit holds the task back, outside the stream. `store/limits.rs` has the rules.

mod admission;
mod cap;
mod confirm;
mod crashes;
mod custody;
mod expiry;
pub(crate) mod fetch;
pub(crate) mod handler;
pub(crate) mod health;
pub(crate) mod heartbeat;
mod held_task;
pub(crate) mod history;
pub(crate) mod instance;
pub(crate) mod keeper;
mod leader_check;
mod limits;
pub(crate) mod listen;
pub(crate) mod metrics;
mod overdue;
mod poll;
pub(crate) mod pool;
pub(crate) mod process;
pub(crate) mod queue;
pub(crate) mod reclaim;
mod refused;
pub(crate) mod returns;
mod settlement;
pub(crate) mod settler;
mod suspects;
#[cfg(test)]
mod tests;
mod throughput;
mod upkeep;
