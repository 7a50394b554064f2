//! The inspector's operations. Each works in steps of bounded size, so none keeps the server busy for long.

mod find;
mod group;
mod list;
mod purge;
mod queue;
mod row;

pub(crate) use queue::InspectedQueue;
