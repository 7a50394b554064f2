//! Elections and shards, through the library.

mod callbacks;
mod checkpoint_commands;
mod checkpoints;
mod combinations;
mod deadlines;
mod every;
mod failing_jobs;
pub(crate) mod fencing;
mod following;
mod history;
mod known_server;
mod lease_prefix;
mod lost_lease;
mod lost_progress;
mod one_leader;
mod outages;
mod shards;
pub(crate) mod standbys;
mod stopping;
mod succession;
mod takeover;
mod timeouts;
mod unheard_errors;
