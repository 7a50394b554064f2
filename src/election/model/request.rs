//! What an instance asks of a store.

use std::time::Duration;

use super::group::{Group, InstanceId};
use super::rank::Rank;
use super::strictness::{DataSetId, Strictness};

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
    /// For a release, a failure or a rejection: why the term ended.
    pub(crate) reason: Option<EndReason>,
    /// For a request for a volunteer: a key on the cluster node that the leader cannot reach.
    pub(crate) unreachable_key: Option<Box<str>>,
    /// For [`Action::Relay`]: the script to call.
    pub(crate) relayed: Option<Box<RelayedScript>>,
    pub(crate) strict: Option<Strictness>,
    /// Set by strict mode: a data set that the script may record as known.
    pub(crate) data_set: Option<DataSetId>,
}

/// Why a term ended, as the record has it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EndReason {
    pub(crate) name: &'static str,
    /// Empty for a release.
    pub(crate) error: String,
}

/// A script of a higher layer. Its keys are the lease key and the term key, and it must not change the lease.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RelayedScript {
    pub(crate) text: &'static str,
    pub(crate) arguments: Vec<Vec<u8>>,
}

impl LeaseOperation {
    /// An operation with only its group and action set. The caller fills in any other field that the action needs.
    pub(crate) fn new(group: &Group, action: Action) -> Self {
        Self {
            group: group.clone(),
            id: InstanceId::default(),
            ttl: Duration::ZERO,
            action,
            strict: None,
            reason: None,
            unreachable_key: None,
            relayed: None,
            data_set: None,
        }
    }

    /// Another action of the same instance on the same lease.
    pub(crate) fn followed_by(&self, action: Action) -> Self {
        Self { action, ..self.clone() }
    }

    /// Whether this is a release that publishes a notification to the followers. A shard's release does not, because the
    /// group's membership record announces many released shards at once.
    pub(crate) fn notifies(&self) -> bool {
        matches!(self.action, Action::Release { .. }) && !self.group.is_shard()
    }

    /// Why the term ended, for the group's history in the store. There is no reason if the lease was won but no term
    /// began.
    pub(crate) fn reason_name(&self) -> &'static str {
        self.reason.as_ref().map_or(UNUSED, |reason| reason.name)
    }

    /// The error that ended the term, or an empty string.
    pub(crate) fn error_text(&self) -> &str {
        self.reason.as_ref().map_or("", |reason| &reason.error)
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
        /// Whether this instance's calls were failing a moment ago, so that better instances may not be back yet.
        after_outage: bool,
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
    /// Make the group's next token larger than `floor`, and ask a leader with a smaller token to resign.
    RaiseFloor { floor: u64 },
    /// Record why the term with this token has failed, unless a later one has begun.
    RecordFailure { token: u64 },
    /// Record that a fence has rejected the term with this token, unless a later one has begun.
    RecordRejection { token: u64 },
    /// Ask whether a standby can connect, since the job of this term has been locked out for as long as `lasted`.
    SeekVolunteer { token: u64, lasted: Duration },
    /// Count the live standbys, other than this instance.
    CountStandbys,
    /// Call a script for a job whose own connection has failed.
    Relay,

    // A session sends the remaining actions itself, as follow-ups.
    /// Notify all followers of a release, once the successor has had its head start.
    Announce { token: u64 },
    /// Strict mode: release a win that too few replicas have acknowledged, and notify nobody.
    Withdraw { token: u64 },
    /// Strict mode: record the data set in which replicas have acknowledged a parked lease, and park the lease once more.
    ConfirmParked,
    /// Strict mode: count one replica fewer, if one has been missing since this time.
    ForgetReplica { missing_since: Duration },
}

/// The operation that reads who holds a lease.
pub(crate) fn look(group: &Group) -> LeaseOperation {
    LeaseOperation::new(group, Action::Look)
}
