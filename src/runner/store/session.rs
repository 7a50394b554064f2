//! A queue that is bound to a connection. `subjects.rs` lists what can be asked of it.

use std::iter;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, cmd};

use super::connection::BoundedConnection;
use super::keys::QueueKeys;
use super::queue::QueueStore;
use super::reply::int;
use crate::redis::{
    CallError, Info, Outcome, Repeat, Reply, Request, Round, ServerId, evicts_only_expiring_keys,
};
use crate::runner::error::{Error, ErrorKind};

/// What a server that keeps tasks may evict.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Eviction {
    /// Nothing, or the user accepts it.
    Harmless,
    /// Also if it does not say.
    OfExpiringKeys,
}

/// One queue, and the connection on which a thread works with it.
pub(crate) struct Session<'a> {
    pub(crate) store: &'a QueueStore,
    pub(crate) keys: &'a QueueKeys,
    pub(crate) connection: &'a mut BoundedConnection,
}

impl QueueStore {
    pub(crate) fn session<'a>(&'a self, connection: &'a mut BoundedConnection) -> Session<'a> {
        Session { store: self, keys: &self.keys, connection }
    }
}

impl Session<'_> {
    /// Runs `body` so that each of its calls succeeds only once the replicas have its writes.
    pub(crate) fn confirming<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.connection.set_confirming(true);
        let result = body(self);
        self.connection.set_confirming(before);
        result
    }

    /// Runs `body`, whose calls only read, or write what a failover may lose. They wait for no replica, even within an order.
    pub(super) fn unconfirmed<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.connection.set_confirming(false);
        let result = body(self);
        self.connection.set_confirming(before);
        result
    }

    /// Runs `body`, which adds a copy of something that is deleted next. On a cluster, the two can be on nodes that fail over
    /// separately, so the copy has to reach its replicas first.
    pub(super) fn moving<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        if self.keys.is_cluster { self.confirming(body) } else { body(self) }
    }

    /// Another queue on the same connection.
    pub(crate) fn for_queue<'b>(&'b mut self, store: &'b QueueStore) -> Session<'b> {
        store.session(self.connection)
    }

    /// This session, for a shorter time.
    pub(crate) fn reborrow(&mut self) -> Session<'_> {
        self.store.session(self.connection)
    }

    pub(crate) fn call_limit(&self) -> Duration {
        self.connection.call_limit()
    }

    /// The time of the stream's server, in Unix ms.
    pub(crate) fn server_millis(&mut self) -> Result<u64, CallError> {
        let (seconds, micros): (u64, u64) = self.query(&self.keys.stream, &cmd("TIME"))?;
        Ok(seconds * 1000 + micros / 1000)
    }

    /// Fails if the stream's server is out of memory. It writes nothing.
    ///
    /// It also fails if the server does not answer. Other refusals, such as the ACL's, are ignored.
    pub(crate) fn check_memory(&mut self) -> Result<(), CallError> {
        let key = self.keys.cancelled();
        // A full server refuses every ZADD. With XX, and a member that does not exist, this one changes nothing.
        match self.send(&key, cmd("ZADD").arg(&key).arg("XX").arg(0).arg("")) {
            Err(error) if error.is_out_of_memory() || error.outcome() != Outcome::Refused => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails if the stream's server may evict tasks, or does not answer. A server that does not tell its policy passes.
    pub(crate) fn check_eviction(&mut self) -> Result<Eviction, Error> {
        if self.store.redis.endpoint().is_ephemeral() {
            return Ok(Eviction::Harmless);
        }
        let info: String = match self.query(&self.keys.stream, cmd("INFO").arg("memory")) {
            Ok(info) => info,
            Err(error) if error.outcome() == Outcome::Refused => return Ok(Eviction::OfExpiringKeys),
            Err(error) => {
                let action = format!("reach queue {:?}", self.store.name);
                return Err(Error::call(action, error.with_outcome(Outcome::NotSent)));
            }
        };
        let info = Info::parse(&info);
        match info.eviction_policy() {
            Some(policy) if !evicts_only_expiring_keys(policy) => Err(Error::new(
                ErrorKind::Permanent,
                format!(
                    "nothing was stored, because Redis may evict it: its maxmemory-policy is {policy}; set that to noeviction, \
                     after moving any cache to another server"
                ),
            )),
            None if info.text("maxmemory_policy").is_some() => Ok(Eviction::Harmless),
            _ => Ok(Eviction::OfExpiringKeys),
        }
    }

    /// The id of the stream's server, unless it hides that.
    pub(crate) fn server_id(&mut self) -> Result<Option<ServerId>, CallError> {
        self.connection.server_id(&self.keys.stream)
    }

    /// Sends a command about this key, and returns its reply.
    pub(super) fn send(&mut self, key: &str, command: &Cmd) -> Reply {
        self.connection.send(key, command)
    }

    /// Like [`send`](Self::send), and decodes the reply.
    pub(super) fn query<T: FromRedisValue>(&mut self, key: &str, command: &Cmd) -> Result<T, CallError> {
        self.connection.query(key, command)
    }

    /// Sends a script that may be repeated, and waits until the replicas have its writes: at least this many.
    pub(super) fn send_to_replicas(&mut self, key: &str, eval: &Cmd, repeat: Repeat, replicas: u32) -> Reply {
        let request = |_: &Round<'_>| Request::one(key, eval);
        self.connection
            .write_repeatable(iter::once(repeat), replicas, request, |_, replies| replies, None)
            .remove(0)
    }

    /// Whether the key exists. An error names the key.
    pub(super) fn key_exists(&mut self, key: &str) -> Result<bool, Error> {
        let reply = self.send(key, cmd("EXISTS").arg(key));
        let count = reply.map_err(|error| Error::call(format!("read {key:?}"), error))?;
        Ok(int(&count) == Some(1))
    }

    /// Whether any of these keys exists. They must be in one slot. An error names the queue.
    pub(super) fn any_exists(&mut self, keys: &[String]) -> Result<bool, Error> {
        self.is_nonzero(&keys[0], cmd("EXISTS").arg(keys))
    }

    /// Whether a stream has any entry. An error names the queue.
    pub(super) fn has_entries(&mut self, stream: &str) -> Result<bool, Error> {
        self.is_nonzero(stream, cmd("XLEN").arg(stream))
    }

    fn is_nonzero(&mut self, key: &str, count: &Cmd) -> Result<bool, Error> {
        let reply = self.send(key, count);
        let count = reply.map_err(|error| Error::call(format!("read queue {:?}", self.store.name), error))?;
        Ok(int(&count) != Some(0))
    }
}
