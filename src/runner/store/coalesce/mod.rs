//! Coalescing: a keyed concurrency limit of 1, under which a new task ends the one that waits with its key.
//!
//! | the key's last task | the new task |
//! |---|---|
//! | is in the key's line | replaces it there |
//! | is in the line of a later limit | takes its permits and its place in that line |
//! | is in the stream, and no instance has it | takes its permits, and is appended to the stream |
//! | waits for the time of a retry | ends it, and starts like the key's first task |
//! | is running, or its retry is due | waits in the key's line; if the running one fails, it is not retried |
//!
//! An entry cannot be changed, so each replacement in the stream goes to the back, where a busy key would stay for ever.
//! The lane therefore keeps the `place` of the first entry. Once the group has read past that, the task counts as running.
//! Until then, the queue's statistics count its wait from there, if its entry is the first that waits.
//!
//! For debouncing, the lane has no room before `quiet_until`, and the timers of rate limits wake it. Release 9215a0f
//! ignores both values, which are at the end of the lane's record, and runs such tasks one at a time.

use crate::runner::store::{Script, script};

pub(super) const DISPATCH: Script = script!("coalesce/dispatch");
pub(super) const READ_WAIT: Script = script!("coalesce/read_wait");
