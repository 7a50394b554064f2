//! The state of an elector, and who leads a group as its store says.

use std::fmt;
use std::time::Duration;

use super::answer::{Answer, HeldLease};
use super::error::{Error, ErrorKind, Operation};
use super::group::{Group, InstanceId, name_in};
use crate::base::Instant;
use crate::redis::CallError;

/// How long an inspection may take.
pub(crate) const INSPECT_LIMIT: Duration = Duration::from_secs(2);

/// The state of an elector at one moment.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// What this instance is doing.
    pub role: Role,
    /// The token of the present term, while this instance leads.
    pub token: Option<u64>,
    /// How long this instance leads if no renewal succeeds. Zero if it does not lead.
    pub remaining: Duration,
    /// The last known leader. It is this instance only while this instance leads.
    pub leader: Option<Leader>,
    /// The last error, and when it occurred.
    pub last_error: Option<(Error, Instant)>,
    /// When the last successful acquire or renew was sent.
    pub renewed_at: Option<Instant>,
    /// Since when the store has answered no request, or refused all. `None` if it has answered the last one.
    pub failing_since: Option<Instant>,
    /// While leader work, a guard or a callback outlives its grace period: the token of its term, and when that term ended.
    pub overrun: Option<(u64, Instant)>,
    /// What has happened since the elector started.
    pub counters: Counters,
    /// Whether the store has ever answered a request without an error.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the command line reads it"))]
    pub(crate) has_answered: bool,
}

/// What an instance is doing. It displays in lower case, such as `leader`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// It tries to win the lease, or waits until it may.
    #[default]
    Follower,
    /// It leads.
    Leader,
    /// Its term has ended. It waits for its leader work, guards and callbacks, and releases the lease.
    Releasing,
    /// The elector has ended.
    Stopped,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Releasing => "releasing",
            Self::Stopped => "stopped",
        })
    }
}

/// What has happened since an elector started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Terms that began.
    pub promotions: u64,
    /// Terms that ended.
    pub demotions: u64,
    /// Attempts to win the lease.
    pub attempts: u64,
    /// Successful renewals.
    pub renewals: u64,
    /// Reported errors.
    pub errors: u64,
    /// Release notifications from other instances.
    pub notifications: u64,
}

/// Who holds a lease, as the store says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The instance id, with its name if it was given one.
    pub id: String,
    /// The term's token. Instances of the Go version have none, and [`Shards::holder`](crate::election::Shards::holder) knows only
    /// its own.
    pub token: Option<u64>,
    /// What the leader published with [`Builder::metadata`](crate::election::Builder::metadata).
    pub metadata: Option<String>,
}

impl Leader {
    /// The name that the instance was given: the part of its id before the last slash.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        name_in(&self.id)
    }

    pub(crate) fn new(id: &InstanceId, token: Option<u64>) -> Self {
        Self { id: id.as_str().to_owned(), token, metadata: id.metadata().map(str::to_owned) }
    }
}

impl HeldLease {
    pub(crate) fn leader(&self) -> Leader {
        Leader::new(&self.holder, self.token)
    }
}

/// The lease of a group, as the store says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The lease key.
    pub key: String,
    /// Who holds the lease.
    pub leader: Option<Leader>,
    /// How long the lease lasts if it is not renewed. `None` if there is no lease, or if it has no expiry, which no
    /// instance of ours writes. Without a leader, this is how long the lease is
    /// [parked](crate::guide::guarantees#redis-loses-the-lease).
    pub remaining: Option<Duration>,
}

/// Converts the store's answer to a [`look`](super::look), which asks who holds the lease, into the user's result.
pub(crate) fn inspection(group: &Group, result: Result<Answer, CallError>) -> Result<Inspection, Error> {
    let key = group.lease().to_owned();
    match result {
        Ok(Answer::Held(lease)) => {
            // A parked lease only keeps everybody out for a while. Nobody leads under it.
            let leader = if lease.is_parked() { None } else { Some(lease.leader()) };
            Ok(Inspection { key, leader, remaining: lease.remaining })
        }
        Ok(Answer::Vacant) => Ok(Inspection { key, leader: None, remaining: None }),
        Ok(_) => Err(Error::new(ErrorKind::Transient, "the store's answer does not fit a look-up")),
        Err(error) => Err(Error::store(Operation::Look, group.name(), error)),
    }
}
