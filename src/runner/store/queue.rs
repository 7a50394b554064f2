//! One queue's names, options and connections.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::connection::BoundedConnection;
use super::connection::pool::{BorrowLimit, Borrower, ConnectionPool};
use super::dispatch::ids::IdSource;
use super::keys::QueueKeys;
use super::settle::trim::Trimmer;
use crate::election::{self, Leader, RedisStore};
use crate::redis::{Generation, ServerChanges};
use crate::runner::error::Error;
use crate::runner::settings::Queue;
use crate::runner::threads::StopSignal;

/// How many reclaim delays long a returned entry counts as idle: longer than any other entry. So other instances take
/// it over at their next look.
const RETURNED_IDLE_DELAYS: u32 = 64;
/// The longest idle time that is set, since servers count it back from now and need a time after 1970.
const MAX_IDLE: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// How many connections a runner's threads share on a single server. With two, one slow call holds up no other.
const SHARED_CONNECTIONS: u32 = 2;
/// How long a runner keeps an unused connection beyond those.
const SURPLUS_LASTS: Duration = Duration::from_secs(3);

/// One group's queue on one server or cluster.
#[derive(Debug)]
pub(crate) struct QueueStore {
    pub(super) redis: RedisStore,
    /// Other modules use these only to name consumers, and in messages.
    pub(crate) keys: QueueKeys,
    pub(crate) options: Queue,
    /// See [`Queue::name_in`].
    pub(crate) name: Arc<str>,
    pub(super) ids: Mutex<IdSource>,
    pub(super) trimmer: Trimmer,
    pool: Arc<ConnectionPool>,
}

/// Connections that the queues of many groups share.
#[derive(Clone, Debug)]
pub(crate) struct ServerConnections {
    pub(crate) redis: RedisStore,
    pool: Arc<ConnectionPool>,
}

impl Queue {
    /// Whether Go instances could have this queue: one made with [`Queue::new`], or the group's default queue. Their
    /// leader does not say which queue is theirs.
    pub(crate) fn suits_go(&self, group: &str) -> bool {
        self.has_prefix() || self.is_own(group)
    }
}

impl ServerConnections {
    pub(crate) fn new(redis: RedisStore) -> Self {
        Self { pool: Arc::new(ConnectionPool::new(redis.endpoint())), redis }
    }

    /// A group's queue on these connections. Fails if its names or options are invalid.
    pub(crate) fn queue(&self, group: &str, queue: &Queue) -> Result<QueueStore, Error> {
        queue.check(group)?;
        Ok(QueueStore { pool: Arc::clone(&self.pool), ..QueueStore::new(self.redis.clone(), group, queue)? })
    }
}

impl QueueStore {
    /// Fails under a lease prefix, or if a cluster could not keep the queue's keys in one slot. Does not connect.
    pub(crate) fn new(redis: RedisStore, group: &str, queue: &Queue) -> Result<Self, Error> {
        if redis.lease_prefix().is_some() {
            return Err(Error::options(
                "the task queue cannot use a lease prefix, because its keys are fixed; use the prefix only for elections",
            ));
        }
        let (prefix, name) = queue.names(group);
        let keys = QueueKeys::new(group, prefix, name, redis.is_cluster());
        if keys.is_cluster {
            keys.check_slots()?;
        }
        let pool = Arc::new(ConnectionPool::new(redis.endpoint()));
        Ok(Self {
            redis,
            keys,
            options: queue.clone(),
            name: queue.name_in(group).into(),
            ids: Mutex::default(),
            trimmer: Trimmer::default(),
            pool,
        })
    }

    /// Another queue of the same group. The two share their connections.
    pub(crate) fn sibling(&self, queue: &Queue) -> Result<Self, Error> {
        queue.check(&self.keys.group)?;
        Ok(Self { pool: Arc::clone(&self.pool), ..Self::new(self.redis.clone(), &self.keys.group, queue)? })
    }

    /// Whether one command can wait for the entries of several queues.
    pub(crate) fn reads_queues_together(&self) -> bool {
        !self.keys.is_cluster
    }

    /// Whether one queue's server can be silent while another's works.
    pub(crate) fn has_several_servers(&self) -> bool {
        self.keys.is_cluster
    }

    /// The connections that a runner's threads share. `stop` interrupts the calls.
    pub(crate) fn connection(&self, stop: &Arc<StopSignal>, call_limit: Duration) -> BoundedConnection {
        // On a cluster, calls to a node that hangs must not hold up those to the others.
        let limit = if self.keys.is_cluster { u32::MAX } else { SHARED_CONNECTIONS };
        let borrow_limit = BorrowLimit { borrower: Borrower::Runner, limit };
        BoundedConnection::new(Arc::clone(&self.pool), borrow_limit, stop, call_limit)
    }

    /// The same for a client, whose calls use at most `limit` connections at once.
    pub(crate) fn client_connection(
        &self,
        stop: &Arc<StopSignal>,
        call_limit: Duration,
        limit: u32,
    ) -> BoundedConnection {
        let borrow_limit = BorrowLimit { borrower: Borrower::Client, limit };
        BoundedConnection::new(Arc::clone(&self.pool), borrow_limit, stop, call_limit)
    }

    /// A connection that is not shared, for commands that block.
    pub(crate) fn blocking_connection(
        &self,
        stop: &Arc<StopSignal>,
        call_limit: Duration,
    ) -> BoundedConnection {
        let borrow_limit = BorrowLimit { borrower: Borrower::Runner, limit: 1 };
        BoundedConnection::new(Arc::new(self.pool.sibling()), borrow_limit, stop, call_limit)
    }

    /// Counts when this queue's connections may have reached another server.
    pub(crate) fn changes(&self) -> &ServerChanges {
        &self.pool.changes
    }

    /// See [`ServerChanges::generation`].
    pub(crate) fn generation(&self) -> Generation {
        self.pool.changes.generation(&self.keys.stream)
    }

    /// See [`ServerChanges::interruptions`].
    pub(crate) fn interruptions(&self) -> u64 {
        self.pool.changes.interruptions(&self.keys.stream)
    }

    /// Closes the connections that a burst of calls has left behind.
    pub(crate) fn close_surplus_connections(&self) {
        self.pool.close_idle(SURPLUS_LASTS, SHARED_CONNECTIONS * if self.keys.is_cluster { 2 } else { 1 });
    }

    /// Lets the next call try to connect, despite a recent failure. For when another connection has reached the server.
    pub(crate) fn forget_outage(&self) {
        self.pool.forget_outage();
    }

    /// Lets a stop, whose calls are not repeated, find out for itself whether the server is back.
    pub(crate) fn stop_sharing_errors(&self) {
        self.pool.stop_sharing_errors();
    }

    /// Closes all shared connections that are not in use.
    pub(crate) fn close_connections(&self) {
        self.pool.close_idle(Duration::ZERO, 0);
    }

    pub(crate) fn redis(&self) -> &RedisStore {
        &self.redis
    }

    /// Looks up the group's leader.
    pub(crate) fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(election::inspect(&self.redis, &self.keys.group).map_err(Error::looked_up)?.leader)
    }

    /// See [`Queue::suits_go`].
    pub(super) fn suits_go(&self) -> bool {
        self.options.suits_go(&self.keys.group)
    }

    /// The idle time that marks returned entries.
    pub(super) fn returned_idle(&self) -> Duration {
        self.options.reclaim_delay.saturating_mul(RETURNED_IDLE_DELAYS).min(MAX_IDLE)
    }

    /// The same queue with or without the keys and steps of a cluster, whatever the server is.
    #[cfg(test)]
    pub(crate) fn with_cluster_rules(&self, is_cluster: bool) -> Self {
        Self {
            redis: self.redis.clone(),
            keys: QueueKeys { is_cluster, ..self.keys.clone() },
            options: self.options.clone(),
            name: Arc::clone(&self.name),
            ids: Mutex::default(),
            trimmer: Trimmer::default(),
            pool: Arc::new(ConnectionPool::new(self.redis.endpoint())),
        }
    }
}
