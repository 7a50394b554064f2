//! In-memory state and helpers that more than one of `client`, `worker` and `leader` use. It imports from none of them.

pub(crate) mod callbacks;
pub(crate) mod chores;
pub(crate) mod fetched;
pub(crate) mod progress;
pub(crate) mod schedule_watch;
pub(crate) mod timings;
pub(crate) mod wakeups;
