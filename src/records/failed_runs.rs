//! The failed runs of one period of `every`, and the pause after them. Only a job with a `retry_backoff` records them.
//!
//! The field `failed_runs` is `DUE COUNT LAST RETRY`, with times in µs.

use std::time::SystemTime;

use super::value::{Encode, Parse, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedRuns {
    /// The start of their period.
    pub(crate) due: SystemTime,
    pub(crate) count: u32,
    /// The number of the last one, so that no run is counted twice.
    pub(crate) last: u64,
    /// `None` if the pause lasts for the rest of the period.
    pub(crate) retry_at: Option<SystemTime>,
}

impl Parse for FailedRuns {
    fn parse(text: &str) -> Option<Self> {
        let [due, count, last, retry_at] = words(text)?;
        Some(Self {
            due: SystemTime::parse(due)?,
            count: count.parse().ok()?,
            last: last.parse().ok()?,
            retry_at: if retry_at == "-" { None } else { Some(SystemTime::parse(retry_at)?) },
        })
    }
}

impl Encode for FailedRuns {
    fn encode(&self) -> String {
        format!("{} {} {} {}", self.due.encode(), self.count, self.last, self.retry_at.encode())
    }
}
