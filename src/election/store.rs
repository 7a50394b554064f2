//! The stores that keep leases, and the sessions that reach them.
//!
//! This folder executes the operations of `model`. It starts no thread, and never decides when to acquire or renew.

pub(crate) mod evaluation;
#[cfg(feature = "runner")]
pub(crate) mod handover;
mod kept;
pub(crate) mod loss;
pub(crate) mod membership;
mod memory;
mod pool;
pub(crate) mod primary;
pub(crate) mod record;
mod redis;
mod source;
pub(crate) mod standbys;
pub(crate) mod strict;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kept::KeptSessions;
pub(crate) use kept::LentSession;
pub(crate) use memory::MemoryState;
#[cfg(test)]
pub(crate) use memory::{GroupKeys, Lease, ServerState, StoredTerm};
pub use memory::{MemoryStore, Switch};
pub(crate) use pool::SessionPool;
pub(crate) use redis::Probe;
pub use redis::RedisStore;
#[cfg(feature = "tls")]
pub use redis::Tls;
#[cfg(test)]
pub(crate) use redis::codec::PLANTED_BUG;
pub(crate) use redis::codec::explain_wrong_key;
pub use source::IntoLeaseStore;

use super::model::{Answer, Error, Group, LeaseOperation};
use crate::base::Instant;
pub use crate::redis::Credentials;
pub(crate) use crate::redis::{CallError, Deadline, Lookups, Waker};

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

        fn backend(&self) -> super::Backend<'_>;

        /// A session for the membership records of sharded groups.
        fn open_membership(&self) -> io::Result<Box<dyn super::membership::MembershipSession>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        /// The sessions that stay open between one-off calls, if this store keeps any.
        fn kept(&self) -> Option<&super::KeptSessions> {
            None
        }
    }
}

/// Which of the two stores a [`LeaseStore`] is.
#[derive(Debug)]
pub enum Backend<'a> {
    Redis(&'a RedisStore),
    /// The leases are in this process, where no Redis script can check them.
    Memory(&'a MemoryStore),
}

/// The store's [lease prefix](RedisStore::with_lease_prefix), if it has one.
pub(crate) fn lease_prefix_of(store: &dyn LeaseStore) -> Option<&str> {
    match store.backend() {
        Backend::Redis(store) => store.lease_prefix(),
        Backend::Memory(_) => None,
    }
}

/// The group of this name, with the keys that it has in this store.
pub(crate) fn group_in(store: &dyn LeaseStore, name: &str) -> Result<Group, Error> {
    Group::under(lease_prefix_of(store), name)
}

/// A session for a one-off call. It reuses an idle session if the store keeps any, which saves connecting.
pub(crate) fn lend_session(store: &impl LeaseStore) -> Result<LentSession<'_, dyn Session>, Error> {
    LentSession::new(store.kept(), || store.open())
}

/// Like [`lend_session`], for the membership records of sharded groups.
pub(crate) fn lend_membership(
    store: &impl LeaseStore,
) -> Result<LentSession<'_, dyn membership::MembershipSession>, Error> {
    LentSession::new(store.kept(), || store.open_membership())
}

/// Executes operations for one thread. It may keep its connection from one batch to the next.
pub trait Session: Send {
    /// Executes the operations in any order, and returns their results in the order of the batch.
    ///
    /// Returns by the deadline, even if another thread shortens it meanwhile. An operation that may have taken effect
    /// is never sent again.
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>>;

    /// Executes a single operation.
    fn execute_one(&mut self, operation: LeaseOperation, deadline: &Deadline) -> Result<Answer, CallError> {
        self.execute(&[operation], deadline).pop().expect("one result for each operation")
    }

    /// Executes operations that may be repeated, and waits until the replicas have their writes. That wait comes on top
    /// of `limit`.
    fn execute_confirmed(
        &mut self,
        batch: &[LeaseOperation],
        limit: Duration,
    ) -> Vec<Result<Answer, CallError>> {
        self.execute(batch, &Deadline::new(Instant::now() + limit, &self.waker()))
    }

    /// Wakes this session's thread when a deadline is shortened.
    fn waker(&self) -> Waker;

    /// The DNS look-ups that run for this session and its listener. They have their own threads, which a stop waits
    /// for.
    fn lookups(&self) -> Lookups {
        Lookups::default()
    }
}

/// Receives release notifications for one thread.
pub trait Listener: Send {
    /// Waits for the next notification about this group, which is the same in every call. Connects first if necessary.
    ///
    /// An error ends the connection.
    fn next(&mut self, group: &Group, deadline: &Deadline) -> Result<ListenerEvent, CallError>;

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
    /// The term with this token has released the lease.
    Released(u64),
    /// The lease is free after the term with this token, and the group's candidate should have it.
    Named(u64),
    /// No notification arrived before the deadline.
    Nothing,
}
