//! What only the command line needs from the library. None of it is a stable interface.

use std::time::Duration;

use crate::election::{Builder, Elector, Error, Shards, ShardsBuilder};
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

/// Says that keepers stop this elector's commands before its lease ends, so that no clean-up is logged as late.
pub fn supervised_elector(builder: Builder) -> Builder {
    builder.ignore_late_work()
}

/// Like [`supervised_elector`].
pub fn supervised_shards(builder: ShardsBuilder) -> ShardsBuilder {
    builder.ignore_late_work()
}
