//! The inspector's operations. Each works in steps of bounded size, so none keeps the server busy for long.
//!
//! In the indexes of the stream and its dead letters, a member without a task id marks how far lookups have scanned.

pub(super) mod find;
mod forget;
pub(super) mod group;
mod hand_over;
pub(super) mod index;
pub(super) mod list;
mod locate;
mod oldest;
mod orphans;
pub(super) mod purge;
pub(super) mod queue;
pub(super) mod row;
pub(super) mod snapshot;
