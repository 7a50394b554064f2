//! The threads of every instance. They reach Redis only through the store, and share an [`instance::Instance`].
//!
//! 1. `tr-fetch-N` reads new entries ([`fetch`]), and `tr-reclaim` takes over idle ones ([`reclaim`]). Both add them to
//!    the [`pool`].
//! 2. `tr-work-N` checks a task's earlier [`crashes`], its [`expiry`] and its limits ([`admission`]), runs it, and asks the
//!    model what happens to it next ([`execute`]).
//! 3. `tr-settle` tells the server, in batches ([`settle`]).
//!
//! Each queue has its own `tr-reclaim`, `tr-settle` and `tr-heartbeat`. The [`keeper`] and the others serve all queues.
//!
//! Until it is settled, each entry gets a [`heartbeat`]. The instance [`returns`] the entries
//! that it cannot start soon, and those that a stop interrupts.

mod admission;
mod cap;
mod confirm;
mod crashes;
mod custody;
pub(crate) mod execute;
mod expiry;
pub(crate) mod fetch;
pub(crate) mod handler;
pub(crate) mod health;
pub(crate) mod heartbeat;
pub(crate) mod history;
pub(crate) mod instance;
pub(crate) mod keeper;
mod leader_check;
mod limits;
pub(crate) mod listen;
pub(crate) mod metrics;
mod operations;
mod overdue;
mod poll;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod reclaim;
mod retry_queue;
pub(crate) mod returns;
pub(crate) mod settle;
mod settlement;
mod suspects;
#[cfg(test)]
mod tests;
mod throughput;
mod upkeep;
