//! What only the command line needs from the library. None of it is a stable interface.

use std::time::Duration;

use crate::election::{Elector, Error, Shards};
pub use crate::jobs::cli::*;

/// Steps down, and records the term as failed.
///
/// # Errors
///
/// As [`Elector::step_down`].
pub fn step_down_failed(elector: &Elector, failure: &str, pause: Duration) -> Result<(), Error> {
    elector.step_down_after(Some(failure), pause)
}

/// Sets whether to hold a shard only while no other instance will.
pub fn set_last_resort(shards: &Shards, shard: &str, is_last_resort: bool) {
    shards.set_last_resort(shard, is_last_resort);
}
