//! What an instance asks of a store.

use std::time::Duration;

use super::strictness::Strictness;
use crate::election::key::{Group, InstanceId};
use crate::election::succession::Rank;

/// The recorded reason for releasing a lease under which nobody was promoted.
pub(crate) const UNUSED: &str = "unused";

/// An operation of one instance on the lease of its group.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseOperation {
    pub(crate) group: Group,
    pub(crate) id: InstanceId,
    /// In whole milliseconds. An instance must always send the same ttl, because other instances may shorten its lease
    /// to the ttl that it was won with.
    pub(crate) ttl: Duration,
    pub(crate) action: Action,
    /// For a release or a failure: why the term ended.
    pub(crate) reason: Option<EndReason>,
    pub(crate) strict: Option<Strictness>,
}

/// Why a term ended, as the record has it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EndReason {
    pub(crate) name: &'static str,
    /// Empty for a release.
    pub(crate) error: String,
}

impl LeaseOperation {
    /// The name of the reason, and the error.
    pub(crate) fn end_reason(&self) -> (&str, &str) {
        self.reason.as_ref().map_or((UNUSED, ""), |reason| (reason.name, &reason.error))
    }
}

/// What a [`LeaseOperation`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Win the lease if nobody holds it, or if this instance's id holds it. Otherwise, or while the lease is reserved for
    /// a better standby, record it as a standby.
    Acquire {
        /// The number of this attempt. Each attempt of an instance has a larger one.
        attempt: u64,
        /// The highest token that this instance has seen. The new token is larger.
        floor: u64,
        /// The longest time until this instance's next attempt, without the jitter.
        wait: Duration,
        rank: Rank,
    },
    /// Set the lease's expiry to ttl again, if this id holds the lease with this token.
    Renew { token: u64 },
    /// Delete the lease and notify the followers, if this id holds the lease with this token.
    Release { token: u64 },
    /// Read who holds the lease.
    Look,
    /// Ask whoever holds the lease to step down. It learns this with its next renewal. The operation's id names the
    /// successor, or is empty.
    Resign,
    /// Record why the term with this token has failed, unless a later one has begun.
    RecordFailure { token: u64 },
}
