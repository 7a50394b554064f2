//! The terms of a group or a shard that have failed in a row.
//!
//! The field `streak` is `COUNT FIRST LAST LASTED` in µs, and then the last ten errors, one on each line. Leader work has no
//! result, so a term counts as a success once it has lasted twice as long as the last one that failed: at least a minute, and at
//! most an hour. So does a term that is released after it has outlasted that one by a minute, and one in which the leader of
//! an election steps down.
//!
//! The field `rejected` has the same format, for the terms that a fence has rejected. Releasing the lease never deletes it.

use std::time::{Duration, SystemTime};

use super::value::Parse;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedTerms {
    pub(crate) count: u64,
    pub(crate) first: SystemTime,
    pub(crate) last: SystemTime,
    /// How long the last one lasted. Zero if that was over an hour, which is no sign of a repeating fault.
    pub(crate) lasted: Duration,
    /// The newest first.
    pub(crate) errors: Vec<String>,
    /// When the current term began.
    pub(crate) leader_since: Option<SystemTime>,
}

impl Parse for FailedTerms {
    fn parse(field: &str) -> Option<Self> {
        let mut lines = field.lines();
        let mut words = lines.next()?.split(' ');
        Some(Self {
            count: words.next()?.parse().ok()?,
            first: SystemTime::parse(words.next()?)?,
            last: SystemTime::parse(words.next()?)?,
            lasted: Duration::from_micros(words.next()?.parse().ok()?),
            errors: lines.map(str::to_owned).collect(),
            leader_since: None,
        })
    }
}
