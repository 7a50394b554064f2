//! Reading the queues of any group on a server, over shared connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::handle::Client;
use crate::base::Instant;
use crate::election::{Leader, RedisStore};
use crate::runner::error::Error;
use crate::runner::model::{QueueSnapshots, Stats};
use crate::runner::settings::{Queue, Settings};
use crate::runner::store::{Registry, ServerConnections, Session};

/// For all the queues of one group.
const QUEUES_LIMIT: Duration = Duration::from_secs(4);

/// The queues of all groups on one server. Clones share their connections.
#[derive(Clone, Debug)]
pub(crate) struct ServerQueues(ServerConnections);

impl ServerQueues {
    pub(crate) fn new(redis: RedisStore) -> Self {
        Self(ServerConnections::new(redis))
    }

    pub(crate) fn redis(&self) -> &RedisStore {
        &self.0.redis
    }

    /// A client for a group's default queue, with default options.
    pub(crate) fn client(&self, group: &str) -> Result<Client, Error> {
        let store = Arc::new(self.0.queue(group, &Queue::default())?);
        Ok(Client::new(store, &Settings::default(), Arc::default(), Arc::default()))
    }

    pub(crate) fn stats(
        &self,
        group: &str,
        leader: Option<&Leader>,
    ) -> Result<BTreeMap<String, Result<Stats, Error>>, Error> {
        self.read_each(group, |queue, registry| queue.stats().read_with(registry, leader.cloned()))
    }

    pub(crate) fn snapshots(&self, group: &str, leader: Option<&Leader>) -> Result<QueueSnapshots, Error> {
        self.read_each(group, |queue, registry| queue.inspection().read_snapshot(registry, leader.cloned()))
    }

    /// Reads each queue that the group has registered.
    fn read_each<T>(
        &self,
        group: &str,
        read: impl Fn(&mut Session<'_>, &Registry) -> Result<T, Error>,
    ) -> Result<BTreeMap<String, Result<T, Error>>, Error> {
        self.client(group)?.with_session(|session| {
            session.connection.set_deadline(Instant::now() + QUEUES_LIMIT);
            let registry = session.registry().read()?;
            let read = |queue| {
                let store = session.store.sibling(&queue)?;
                read(&mut session.for_queue(&store), &registry)
            };
            Ok(registry.names().map(str::to_owned).zip(registry.queues().map(read)).collect())
        })
    }
}
