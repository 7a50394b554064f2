//! The inspector's operations. Each works in steps of bounded size, so none keeps the server busy for long.

pub(super) mod find;
mod forget;
pub(super) mod group;
mod hand_over;
pub(super) mod index;
pub(super) mod list;
mod oldest;
mod orphans;
pub(super) mod purge;
pub(super) mod queue;
pub(super) mod row;
pub(super) mod snapshot;
