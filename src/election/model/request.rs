//! What an instance asks of a store.
//!
//! The state machine asks for an [`Action`]. A store executes a [`LeaseOperation`], which can also come
//! from a job or from a session.

use std::time::Duration;

use super::checkpoint::{CheckpointValue, CheckpointVersion, Progress};
use super::group::{Group, InstanceId};
use super::rank::Rank;
use super::strictness::{DataSetId, Strictness};

/// The recorded reason for releasing a lease under which nobody was promoted.
pub(crate) const UNUSED: &str = "unused";

/// What the state machine asks of the store.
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
        /// The ttl of the last leader that this instance has seen. If its lease is lost, it may last that long.
        seen_ttl: Duration,
        /// Set if the attempt is timed for the lease's expiry. If it arrives later than that by this much, it has hung in an
        /// outage.
        late_after: Option<Duration>,
    },
    /// Set the lease's expiry to ttl again, if this id holds the lease with this token.
    Renew { token: u64 },
    /// Put back the lease of the term with this token, if the store has lost it and no later term has begun. `attempt` and
    /// `rank` are recorded as for a win.
    ///
    /// If its deadline `has_lapsed`, the lease is only taken back for a job that still runs. Otherwise it prevails over one that
    /// was taken back, and `ends_parking` can repeat the `parked_at` of the last answer.
    Restore { token: u64, attempt: u64, rank: Rank, has_lapsed: bool, ends_parking: Option<u64> },
    /// Delete the lease and notify the followers, if this id holds the lease with this token.
    Release { token: u64 },
    /// Read who holds the lease.
    Look,
    /// Make the group's next token larger than `floor`, and ask a leader with a smaller token to resign.
    RaiseFloor { floor: u64 },
}

/// An operation of one instance on the lease of its group.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseOperation {
    pub(crate) group: Group,
    pub(crate) id: InstanceId,
    /// In whole milliseconds. An instance must always send the same ttl, because other instances may shorten its lease
    /// to the ttl that it was won with.
    pub(crate) ttl: Duration,
    pub(crate) strict: Option<Strictness>,
    pub(crate) script: LeaseScript,
    /// A renewal answers `Vacant` if the store has lost this checkpoint. A restore puts all of it back. So do an attempt, a
    /// look and a release, which *offer* it, unless another term has begun.
    pub(crate) progress: Progress,
}

impl LeaseOperation {
    /// An operation that needs none of an election's settings. Its id is empty.
    pub(crate) fn new(group: &Group, script: LeaseScript) -> Self {
        Self {
            group: group.clone(),
            id: InstanceId::default(),
            ttl: Duration::ZERO,
            strict: None,
            script,
            progress: Progress::default(),
        }
    }

    /// Another operation of the same instance on the same lease.
    pub(crate) fn followed_by(&self, follow_up: FollowUpScript) -> Self {
        Self { script: LeaseScript::FollowUp(follow_up), ..self.clone() }
    }

    /// The longest ttl that this instance knows of. A lost lease is parked for at least that long.
    pub(crate) fn known_ttl(&self) -> Duration {
        let seen = if let LeaseScript::Acquire { seen_ttl, .. } = self.script { seen_ttl } else { self.ttl };
        self.ttl.max(seen).max(self.strict.map_or(self.ttl, |strict| strict.longest))
    }

    /// The progress that this operation offers before it does anything else.
    pub(crate) fn offer(&self) -> Option<&Progress> {
        let can_offer = matches!(
            self.script,
            LeaseScript::Acquire { .. } | LeaseScript::Look | LeaseScript::Release { .. }
        );
        (can_offer && !self.progress.is_empty()).then_some(&self.progress)
    }

    /// Whether this is a release that publishes a notification to the followers. A shard's release does not, because the
    /// group's membership record announces many released shards at once.
    pub(crate) fn notifies(&self) -> bool {
        matches!(self.script, LeaseScript::Release { .. }) && !self.group.is_shard()
    }
}

/// The operation that reads who holds a lease.
pub(crate) fn look(group: &Group) -> LeaseOperation {
    LeaseOperation::new(group, LeaseScript::Look)
}

/// The script that a [`LeaseOperation`] calls, with its own arguments.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaseScript {
    /// See [`Action::Acquire`].
    Acquire {
        attempt: u64,
        floor: u64,
        wait: Duration,
        rank: Rank,
        after_outage: bool,
        seen_ttl: Duration,
        late_after: Option<Duration>,
    },
    /// See [`Action::Renew`].
    Renew { token: u64 },
    /// See [`Action::Restore`].
    Restore { token: u64, attempt: u64, rank: Rank, has_lapsed: bool, ends_parking: Option<u64> },
    /// See [`Action::Release`]. The group's history records the `reason` why the term ended.
    Release { token: u64, reason: &'static str },
    /// See [`Action::Look`].
    Look,
    /// See [`Action::RaiseFloor`].
    RaiseFloor { floor: u64 },
    /// Ask whoever holds the lease to step down. It learns this with its next renewal. With `only_term`, ask only
    /// the term with that token.
    Resign { successor: Option<InstanceId>, only_term: Option<u64> },
    /// Sent for the leader's job.
    Job(JobScript),
    /// Sent by a session itself, because of the reply to another script.
    FollowUp(FollowUpScript),
}

impl From<Action> for LeaseScript {
    /// A release gets the reason [`UNUSED`], since only the driver knows whether a term began.
    fn from(action: Action) -> Self {
        match action {
            Action::Acquire { attempt, floor, wait, rank, after_outage, seen_ttl, late_after } => {
                Self::Acquire { attempt, floor, wait, rank, after_outage, seen_ttl, late_after }
            }
            Action::Renew { token } => Self::Renew { token },
            Action::Restore { token, attempt, rank, has_lapsed, ends_parking } => {
                Self::Restore { token, attempt, rank, has_lapsed, ends_parking }
            }
            Action::Release { token } => Self::Release { token, reason: UNUSED },
            Action::Look => Self::Look,
            Action::RaiseFloor { floor } => Self::RaiseFloor { floor },
        }
    }
}

/// What is recorded or asked for the leader's job. None of these may change the lease.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum JobScript {
    /// Record why the term with this token has failed, unless a later one has begun.
    RecordFailure { token: u64, reason: &'static str, error: String },
    /// Record that a fence has rejected the term with this token, unless a later one has begun.
    RecordRejection { token: u64, error: String },
    /// Record that the job of this term holds the lease beyond its grace period, unless a later term has begun.
    RecordOverrun { token: u64 },
    /// Ask whether a standby can connect, since the job of this term has been locked out for as long as `lasted`.
    /// `unreachable_key` is on the cluster node that the leader cannot reach.
    SeekVolunteer { token: u64, lasted: Duration, unreachable_key: Option<Box<str>> },
    /// Read the checkpoint, if the term with this token holds the lease.
    ReadCheckpoint { token: u64 },
    /// Store a checkpoint, if the term with its version's token holds the lease and the store has no newer one.
    SaveCheckpoint { version: CheckpointVersion, value: CheckpointValue },
    /// Call a script of a higher layer, for a job whose own connection has failed. Its keys are the lease key and the
    /// term key.
    Relay { text: &'static str, arguments: Vec<Vec<u8>> },
}

/// A second operation that a reply makes necessary.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FollowUpScript {
    /// Notify all followers of a release, once the successor has had its head start.
    Announce { token: u64 },
    /// Release a win on a server that may not be the primary, and notify nobody.
    Withdraw { token: u64 },
    /// Strict mode: record a new data set in which a quorum has acknowledged a write, and park the lease from
    /// now on.
    ConfirmDataSet { data_set: DataSetId },
    /// Strict mode: count one replica fewer, if one has been missing since this time.
    ForgetReplica { missing_since: Duration },
}
