//! When a scheduled command runs.

use std::time::Duration;

use crate::schedule::{Missed, Schedule};

/// When a job runs, and what happens if it cannot.
#[derive(Clone)]
pub(crate) struct Timetable {
    pub(crate) schedule: Schedule,
    pub(crate) missed: Missed,
    /// A missed run that would be later than this is skipped.
    pub(crate) max_late: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_delay: Duration,
}
