//! Taking entries in: new ones by a [`fetch`], and pending ones by a [`claim`].
//!
//! | word | meaning |
//! |---|---|
//! | fetch | a read of entries that no consumer has had yet |
//! | turn | a queue's place in the order in which a fetch reads the queues, by its weight |
//! | claim | a call that makes this instance the owner of entries that a consumer has had before |
//! | returned | handed back to the group by an instance, and free to claim at once |
//! | look | one round of the thread that [`reclaim`]s |
//!
//! [`rules`] and [`throughput`] decide when to take entries and how many, without I/O or a clock. Fetchers and
//! [watchers](watch) each have a [`reader`], which makes their calls.
//!
//! This part passes entries to `holding`, and calls `running` about suspects and expiring tasks. It never starts a task. The
//! other parts only report events to its [`state`].

mod claim;
pub(crate) mod fetch;
mod reader;
pub(crate) mod reclaim;
mod refused;
mod rules;
pub(crate) mod state;
mod throughput;
pub(crate) mod watch;
