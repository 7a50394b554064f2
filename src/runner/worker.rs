//! The threads of every instance, in the order in which a task meets them. They reach Redis only through the store.
//!
//! 1. [`intake`]: `tr-fetch-N` reads new entries, and `tr-reclaim` takes over idle ones.
//! 2. [`holding`]: an entry waits in the pool, and `tr-heartbeat` keeps other instances from reclaiming it until it is
//!    settled. An entry that cannot start soon is handed back.
//! 3. [`running`]: `tr-work-N` takes the entry from the pool, checks it, executes its task, and says how that has ended.
//! 4. [`settling`]: `tr-settle` writes those endings to the server in batches, which acknowledges the entries.
//!
//! Beside them, [`upkeep`] does the periodic chores. All five share an [`instance`]. Each queue has its own `tr-reclaim`,
//! `tr-heartbeat` and `tr-settle`, and a `tr-records` once it has records.
//!
//! Each part keeps its state private, and the others call methods on it that name an event, such as
//! `queue.intake.acknowledgement_failed()`. The exception is holding, whose pool and list of entries all parts use directly.
//! Apart from the events, imports point one way: intake and upkeep use running, which uses settling.
//!
//! | word | meaning |
//! |---|---|
//! | entry | one item of a queue's stream, which carries one task |
//! | batch | entries that were delivered together; a task's own batch is instead a set of tasks that a user has grouped |
//! | pending | delivered to a consumer of the stream's group, and not yet acknowledged |
//! | reclaim delay | how long a pending entry may be *idle*, without a heartbeat, before any instance may take it over |
//! | withdraw | to keep the workers from starting an entry, so that it can be handed back |
//! | hand back, return | to give up a pending entry, so that an instance can claim it |
//! | generation | a period in which calls reach the same server; a possible failover ends it |
//! | confirmation | proof from a delivery or heartbeat that entries are ours, for one generation and until a deadline |
//! | recovery | handing back entries that are pending under our name but unknown here, as after a lost reply |
//! | custody | the lock and bookkeeping that keep a recovery from handing back the wrong entries |
//! | cap | the most workers that one queue may use on this instance |
//! | charge | to count a task's start against its rate limit on the server |
//! | suspect | a task that was running at several crashes, and may be their cause |
//! | records | expiring data beside a queue's stream, such as results, checkpoints and users' batches |
//! | tracked | said of a task whose end takes more than an acknowledgement, such as storing a result |
//! | call limit | the timeout of one Redis call, connecting included |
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
