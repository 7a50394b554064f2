//! The failed runs of one period of `every`, and the pause after them.
//!
//! The field `failed_runs` is `COUNT LAST_START PAUSE_END HAS_RETRY`, with times in µs.

use std::time::SystemTime;

use super::value::{Encode, Parse, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedRuns {
    pub(crate) count: u32,
    /// When the last one started. That names their period, and keeps a run from being counted twice.
    pub(crate) last_start: SystemTime,
    pub(crate) pause_end: SystemTime,
    /// Whether the pause ends before the period does.
    pub(crate) has_retry: bool,
}

impl Parse for FailedRuns {
    fn parse(text: &str) -> Option<Self> {
        let [count, last_start, pause_end, has_retry] = words(text)?;
        Some(Self {
            count: count.parse().ok()?,
            last_start: SystemTime::parse(last_start)?,
            pause_end: SystemTime::parse(pause_end)?,
            has_retry: bool::parse(has_retry)?,
        })
    }
}

impl Encode for FailedRuns {
    fn encode(&self) -> String {
        let Self { count, last_start, pause_end, has_retry } = self;
        format!("{count} {} {} {}", last_start.encode(), pause_end.encode(), u8::from(*has_retry))
    }
}
