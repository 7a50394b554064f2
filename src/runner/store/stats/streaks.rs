//! Decoding what `streaks.lua` stores for a task: the time of its last change, a space, and JSON. Times are Unix seconds.
//!
//! A *streak* is a period in which most attempts have failed. A task can have one for its `runs`, one for its `starts`
//! (where a failure is an expiry), and one for each of its coalescing `keys`.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde::Deserialize;

use crate::base::from_unix_ms;
use crate::runner::model::{ErrorTally, Streak, TaskStreaks};

#[derive(Deserialize)]
struct StoredStreaks {
    runs: Option<StoredStreak>,
    starts: Option<StoredStreak>,
    keys: BTreeMap<String, StoredStreak>,
}

#[derive(Deserialize)]
struct StoredStreak {
    failed: u64,
    succeeded: u64,
    since: u64,
    last_failure: u64,
    last_success: u64,
    errors: ErrorTally,
}

/// `None` if the field cannot be read. In older formats it can be outdated, so the task's `last_success` replaces that
/// of its runs and starts if it is later.
pub(super) fn parse_streaks(field: &str, last_success: Option<SystemTime>) -> Option<TaskStreaks> {
    let (_changed_at, json) = field.split_once(' ')?;
    let StoredStreaks { runs, starts, keys } = serde_json::from_str(json).ok()?;
    let [runs, starts] = [runs, starts].map(|streak| streak?.decode(last_success));
    let keys = keys.into_iter().filter_map(|(key, streak)| Some((key, streak.decode(None)?))).collect();
    Some(TaskStreaks { runs, starts, keys })
}

/// Zero stands for no time.
pub(super) fn from_unix_seconds(seconds: u64) -> Option<SystemTime> {
    from_unix_ms(seconds.saturating_mul(1000)).filter(|_| seconds > 0)
}

impl StoredStreak {
    fn decode(self, last_success: Option<SystemTime>) -> Option<Streak> {
        Some(Streak {
            failed: self.failed,
            succeeded: self.succeeded,
            since: from_unix_seconds(self.since)?,
            last_failure: from_unix_seconds(self.last_failure)?,
            last_success: from_unix_seconds(self.last_success).max(last_success),
            error: self.errors.commonest(),
        })
    }
}
