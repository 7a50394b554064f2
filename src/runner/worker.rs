//! The threads of every instance, in the order in which a task meets them. They reach Redis only through the store.
//!
//! 1. [`intake`]: `tr-fetch-N` reads new entries, and `tr-reclaim` takes over idle ones.
//! 2. [`holding`]: an entry waits in the pool, and `tr-heartbeat` keeps other instances from reclaiming it until it is
//!    settled. An entry that cannot start soon is handed back.
//! 3. [`running`]: `tr-work-N` takes the entry from the pool, checks it, executes its task, and says how that has ended.
//! 4. [`settling`]: `tr-settle` writes those endings to the server in batches, which acknowledges the entries.
//!
//! Beside them, [`upkeep`] does the periodic chores. All five share an [`instance`]. Each queue has its own `tr-reclaim`,
//! `tr-heartbeat` and `tr-settle`.
//!
//! Each part keeps its state private, and the others call methods on it that name an event, such as
//! `queue.intake.acknowledgement_failed()`. Apart from that, imports point one way: intake and upkeep use running, which uses
//! settling, and all use holding.
//!
//! A *lane* is one key under one rate or concurrency limit. A limited task needs a *permit* from each of its lanes to start,
//! and a lane without a free permit holds the task back, outside the stream. `store/limits.rs` has the rules.

pub(crate) mod holding;
pub(crate) mod instance;
pub(crate) mod intake;
pub(crate) mod running;
pub(crate) mod settling;
#[cfg(test)]
mod tests;
pub(crate) mod upkeep;
