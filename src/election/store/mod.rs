//! The stores that keep leases: the operations on a lease, and their results.
//!
//! "Another instance holds the lease" is an answer, not an error. An error says whether the operation may have taken
//! effect.

mod kept;

pub(crate) mod membership;
mod memory;
pub(crate) mod record;
mod redis;
mod source;
pub(crate) mod standbys;
pub(crate) mod strict;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use kept::{IdleSessions, LentSession};
#[cfg(test)]
pub(crate) use memory::{GroupKeys, Lease, ServerState, StoredTerm};
pub use memory::{MemoryStore, Switch};
#[cfg(feature = "tls")]
pub use redis::Tls;
pub use redis::{Finding, RedisStore};
pub use source::IntoLeaseStore;
use strict::Strictness;

use super::key::{Group, InstanceId};
use super::succession::Rank;
pub use crate::redis::Credentials;
pub(crate) use crate::redis::{CallError, Deadline, ErrorClass, Lookups, Outcome, Waker};

/// A store that keeps leases: [`RedisStore`] or [`MemoryStore`].
///
/// Each elector opens connections of its own to it. Other crates cannot implement this trait, because its methods may
/// still change.
pub trait LeaseStore: sealed::Open {}

pub(crate) mod sealed {
    use std::io;

    /// Opens sessions and listeners, each for one thread. It does no network I/O, but fails if the system has no file
    /// descriptor left.
    pub trait Open: Send + 'static {
        fn open(&self) -> io::Result<Box<dyn super::Session>>;

        /// A session and a listener for one elector. They share their name look-ups.
        fn open_with_listener(&self) -> io::Result<(Box<dyn super::Session>, Box<dyn super::Listener>)>;

        /// A session for the records of terms and runs.
        fn open_records(&self) -> io::Result<Box<dyn super::record::RecordSession>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// A session for the membership records of sharded groups.
        fn open_membership(&self) -> io::Result<Box<dyn super::membership::MembershipSession>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// The sessions that stay open between one-off calls, if this store keeps any.
        fn kept(&self) -> Option<&super::KeptSessions> {
            None
        }

        /// Whether the groups are spread over several servers. Then each group needs its own session, so that a server
        /// that hangs delays only its own groups.
        fn spreads_groups(&self) -> bool {
            false
        }

        /// Whether the leases are in this process, where no Redis script can check them.
        fn is_in_memory(&self) -> bool {
            false
        }
    }
}

/// A store's idle sessions.
#[derive(Debug, Default)]
pub struct KeptSessions {
    leases: IdleSessions<dyn Session>,
    records: IdleSessions<dyn record::RecordSession>,
    membership: IdleSessions<dyn membership::MembershipSession>,
}

pub(crate) fn lend_session(store: &impl LeaseStore) -> io::Result<LentSession<'_, dyn Session>> {
    LentSession::new(store.kept().map(|kept| &kept.leases), || store.open())
}

pub(crate) fn lend_records(
    store: &impl LeaseStore,
) -> io::Result<LentSession<'_, dyn record::RecordSession>> {
    LentSession::new(store.kept().map(|kept| &kept.records), || store.open_records())
}

pub(crate) fn lend_membership(
    store: &impl LeaseStore,
) -> io::Result<LentSession<'_, dyn membership::MembershipSession>> {
    LentSession::new(store.kept().map(|kept| &kept.membership), || store.open_membership())
}

/// Executes operations for one thread. It may keep its connection from one batch to the next.
pub trait Session: Send {
    /// Executes the operations, and returns their results in the same order.
    ///
    /// Returns by the deadline, even if another thread shortens it meanwhile. An operation that may have taken effect
    /// is never sent again.
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>>;

    /// Executes a single operation.
    fn execute_one(&mut self, operation: LeaseOperation, deadline: &Deadline) -> Result<Answer, CallError> {
        self.execute(&[operation], deadline).pop().expect("one result for each operation")
    }

    /// Wakes this session's thread when a deadline is shortened.
    fn waker(&self) -> Waker;

    /// The name look-ups that run for this session and its listener.
    fn lookups(&self) -> Lookups {
        Lookups::default()
    }
}

/// Receives release notifications for one thread.
pub trait Listener: Send {
    /// Waits for the next notification about one of these groups. Connects first if necessary.
    ///
    /// An error ends the connection.
    fn next(&mut self, groups: &[Group], deadline: &Deadline) -> Result<ListenerEvent, CallError>;

    /// Drops the connection, so that the next call makes a new one.
    fn reset(&mut self);

    /// Wakes this listener's thread when a deadline is shortened.
    fn waker(&self) -> Waker;
}

/// What a [`Listener`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerEvent {
    /// It has begun to listen. It has missed all earlier notifications.
    Listening,
    /// A leader has released its lease.
    Released {
        /// The lease key.
        lease: String,
        /// The token of the term that has ended.
        token: u64,
    },
    /// The lease is free, and the group's candidate should have it.
    Named {
        /// The lease key.
        lease: String,
        /// The token of the last term.
        token: u64,
    },
    /// No notification arrived before the deadline.
    Nothing,
}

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
    fn end_reason(&self) -> (&str, &str) {
        self.reason.as_ref().map_or((record::UNUSED, ""), |reason| (reason.name, &reason.error))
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

/// The answer of a store to a [`LeaseOperation`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To an acquire: this instance has won the lease and begins a new term.
    Won {
        /// The token of the new term.
        token: u64,
        /// The token minus the server's time in microseconds. Zero if the token is not larger.
        ahead: Duration,
    },
    /// To a renew: the lease has its full ttl again.
    Renewed {
        /// How long the lease would have lasted without the renewal.
        left: Duration,
        /// Whether somebody has asked this term's leader to step down.
        resign: bool,
    },
    /// To a release: the lease was deleted.
    Released,
    /// The same, but only the successor has been notified. A session notifies the others, and answers `Released`.
    HandedOver,
    /// To every action: it had no effect, because of this lease. The lease may have this instance's id, with another
    /// token.
    Held(HeldLease),
    /// To every action but an acquire: it had no effect, because nobody holds the lease.
    Vacant,
    /// To an acquire: it had no effect, because the store has already answered a later attempt of this instance. To a
    /// failure: a later term has begun.
    Outdated,
    /// To a failure: it was recorded.
    Recorded,
}

/// A lease that an instance holds, or that strict mode has [parked](Self::is_parked).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// The lease's value: the holder's id, or the mark of a parked lease.
    pub(crate) holder: InstanceId,
    /// The holder's token. A Go instance has none.
    pub(crate) token: Option<u64>,
    /// How long the lease lasts if it is not renewed. `None` if it has no expiry, which no instance of ours writes.
    pub(crate) remaining: Option<Duration>,
    /// The holder's settings, if it is strict.
    pub(crate) strict: Option<StrictHolder>,
}

/// The settings of a lease holder in strict mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StrictHolder {
    pub(crate) settings: Strictness,
    pub(crate) ttl: Duration,
}

impl HeldLease {
    /// Whether strict mode has parked the lease, so that nobody leads until it expires. See [`strict`]. A free lease
    /// that is reserved for a better standby looks the same.
    pub(crate) fn is_parked(&self) -> bool {
        self.holder.as_str().starts_with(strict::PARKED_PREFIX)
    }
}
