//! What only the command line needs from the library. None of it is a stable interface.

use std::time::Duration;

use crate::base::clock::Instant;
use crate::base::log::WarningLimit;
use crate::election::{Builder, Elector, Error, Shards, ShardsBuilder};
pub(crate) use crate::jobs::cli::*;

/// Decides which repeated errors are printed, by the rule of the library's log.
#[derive(Debug)]
pub(crate) struct RepeatedErrors(WarningLimit<String>);

impl RepeatedErrors {
    /// Counts an error. If it should be printed, returns how many of its kind were only counted before it.
    pub(crate) fn count(&mut self, kind: &str) -> Option<u64> {
        self.0.count(kind.to_owned(), Instant::now())
    }
}

impl Default for RepeatedErrors {
    fn default() -> Self {
        Self(WarningLimit::new(Duration::from_secs(60)))
    }
}

/// Steps down, and records the term as failed.
///
/// # Errors
///
/// As [`Elector::step_down`].
pub(crate) fn step_down_failed(elector: &Elector, failure: &str, pause: Duration) -> Result<(), Error> {
    elector.step_down_after(Some(failure), pause)
}

/// Sets whether to hold a shard only while no other instance will.
pub(crate) fn set_last_resort(shards: &Shards, shard: &str, is_last_resort: bool) {
    shards.set_last_resort(shard, is_last_resort);
}

/// Says that keepers stop this elector's commands before its lease ends, so that no clean-up is logged as late.
pub(crate) fn supervised_elector(builder: Builder) -> Builder {
    builder.ignore_late_work()
}

/// Like [`supervised_elector`].
pub(crate) fn supervised_shards(builder: ShardsBuilder) -> ShardsBuilder {
    builder.ignore_late_work()
}
