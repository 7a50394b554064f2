//! What a store answers.
//!
//! "Another instance holds the lease" is an answer, not an error. An error says whether the operation may have taken
//! effect.

use std::sync::Arc;
use std::time::Duration;

use super::checkpoint::Checkpoint;
use super::group::InstanceId;
use super::strictness::{CountedReplicas, DataSetId, Strictness};
use crate::base::Instant;

/// A holder that begins with this is no leader: the lease is parked, or its win is unconfirmed or withdrawn.
pub(crate) const PARKED_PREFIX: &str = "hold/";

/// Stands in for the holder while the store may have lost a lease that is still valid. No key has this value.
const LOST: &str = "hold/lost";

/// What to do about another program's value without an expiry in a custom lease key. It may be data, so nothing advises
/// deleting it.
pub(crate) const NO_EXPIRY_ADVICE: &str =
    "if it is your lock, give it an expiry; otherwise choose another lease prefix or group name";

/// The answer of a store to an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To an acquire: this instance has won the lease and begins a new term.
    Won {
        /// The token of the new term.
        token: u64,
        /// The token minus the server's time in microseconds. Zero if the token is not larger.
        ahead: Duration,
    },
    /// To a renew or a restore: the lease has its full ttl again.
    Renewed {
        /// How long the lease would have lasted without the renewal.
        left: Duration,
        /// Whether somebody has asked this term's leader to step down.
        resign: bool,
        /// When the server was last known to be the primary, if that needs a proof. The deadline counts from
        /// no later time.
        proved_at: Option<Instant>,
        /// Set while the lease would be parked after a release: when the store noticed its loss, in its own Unix ms. That names
        /// the loss, and so the server. Strict mode never sets it.
        parked_at: Option<u64>,
    },
    /// To a release: the lease was deleted.
    Released,
    /// The same, but only the successor has been notified. A session notifies the others, and answers `Released`.
    HandedOver,
    /// To every operation: it had no effect, because of this lease. The lease may have this instance's id, with another
    /// token.
    Held(HeldLease),
    /// To every operation but an acquire: it had no effect, because nobody holds the lease.
    Vacant,
    /// To an acquire: it had no effect, because the store has already answered a later attempt of this instance. To a
    /// failure, a rejection or an overrun: a later term has begun. To a read or a save of the checkpoint: the term does
    /// not hold the lease.
    Outdated,
    /// To a failure, a rejection, an overrun, a floor, or a request for a volunteer: it was recorded.
    Recorded,
    /// To a question of the leader's job.
    Job(JobAnswer),
}

impl Answer {
    /// Whether this answer to a renewal says that the store lacks the term with this id and token, or its record. It may have
    /// the lease of an earlier term instead.
    pub(crate) fn lacks_term_of(&self, id: &InstanceId, token: u64) -> bool {
        match self {
            Self::Held(lease) => lease.holder == *id || lease.token.is_some_and(|other| other < token),
            other => *other == Self::Vacant,
        }
    }
}

/// An answer that only a `JobScript` gets. Some of those get `Recorded` or `Outdated` instead.
#[derive(Clone, Debug, PartialEq)]
pub enum JobAnswer {
    /// To a request for a volunteer: a standby has connected, and the leader should make way for it.
    Volunteered,
    /// To a read of the checkpoint.
    Checkpoint(Option<Arc<Checkpoint>>),
    /// To a save: the store has that checkpoint or a newer one. `at` is its time, in Unix µs.
    Saved { at: u64 },
    /// To a relayed script: its reply.
    Relayed(Box<redis::Value>),
}

/// A lease that an instance holds, or that is [parked](Self::is_parked).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// The lease's value: the holder's id, or the mark of a parked lease.
    pub(crate) holder: InstanceId,
    /// The holder's token. A Go instance has none.
    pub(crate) token: Option<u64>,
    /// How long the lease lasts if it is not renewed. `None` if it has no expiry, which no instance of ours writes.
    pub(crate) remaining: Option<Duration>,
    /// The holder's ttl. A Go instance records none.
    pub(crate) ttl: Option<Duration>,
    /// The holder's settings, if it is strict.
    pub(crate) strict: Option<Strictness>,
}

impl HeldLease {
    /// A free lease that the caller may not win yet. It looks briefly parked, so that the caller soon tries again.
    pub(crate) fn reserved(remaining: Duration) -> Self {
        Self {
            holder: PARKED_PREFIX.into(),
            token: None,
            remaining: Some(remaining),
            ttl: None,
            strict: None,
        }
    }

    /// A lease that the store may have lost, and that is parked for this long.
    pub(crate) fn lost(parked_for: Duration) -> Self {
        Self { holder: LOST.into(), token: None, remaining: Some(parked_for), ttl: None, strict: None }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.holder.as_str() == LOST
    }

    /// Whether nobody can win the lease until it expires, although no holder is known: it may have been lost, or it is
    /// reserved for a better standby.
    pub(crate) fn is_parked(&self) -> bool {
        self.holder.as_str().starts_with(PARKED_PREFIX)
    }
}

/// The reply of a script.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ScriptReply {
    pub(crate) answer: Answer,
    /// In strict mode, the data set in which the lease was won. With another answer, a new data set to confirm.
    pub(crate) data_set: Option<DataSetId>,
    /// In strict mode, the replicas that the group counts, if it has recorded any.
    pub(crate) counted: Option<CountedReplicas>,
    /// Whether a win has taken a missing record for a new group, because of the losses that its caller has claimed.
    pub(crate) is_new_group: bool,
}

impl From<Answer> for ScriptReply {
    fn from(answer: Answer) -> Self {
        Self { answer, data_set: None, counted: None, is_new_group: false }
    }
}
