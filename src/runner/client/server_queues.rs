//! Reading the queues of any group on a server, over shared connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::handle::Client;
use crate::base::Instant;
use crate::election::{Leader, RedisStore};
use crate::runner::error::Error;
use crate::runner::model::{QueueSnapshots, Stats, predict_together};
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
        let mut queues = self.with_registry(group, |session, registry| {
            read_each(session, registry, |queue| queue.stats().read_with(registry, leader.cloned()))
        })?;
        predict_together(queues.values_mut().flatten());
        Ok(queues)
    }

    pub(crate) fn snapshots(&self, group: &str, leader: Option<&Leader>) -> Result<QueueSnapshots, Error> {
        self.with_registry(group, |session, registry| {
            let mut snapshots = read_each(session, registry, |queue| {
                queue.inspection().read_snapshot(registry, leader.cloned())
            });
            // The outages get the time that is left once every queue has been read.
            for (name, queue) in registry.names().zip(registry.queues()) {
                if let Some(Ok(snapshot)) = snapshots.get_mut(name)
                    && let Ok(store) = session.store.sibling(&queue)
                {
                    session.for_queue(&store).dead_letters().add_outages(snapshot);
                }
            }
            snapshots
        })
    }

    /// Reads the group's registry and runs `body`, within [`QUEUES_LIMIT`] in all.
    fn with_registry<T>(
        &self,
        group: &str,
        body: impl FnOnce(&mut Session<'_>, &Registry) -> T,
    ) -> Result<T, Error> {
        self.client(group)?.with_session(|session| {
            session.connection.set_deadline(Instant::now() + QUEUES_LIMIT);
            let registry = session.registry().read()?;
            Ok(body(session, &registry))
        })
    }
}

/// Reads each queue that the group has registered.
fn read_each<T>(
    session: &mut Session<'_>,
    registry: &Registry,
    read: impl Fn(&mut Session<'_>) -> Result<T, Error>,
) -> BTreeMap<String, Result<T, Error>> {
    let read = |queue| {
        let store = session.store.sibling(&queue)?;
        read(&mut session.for_queue(&store))
    };
    registry.names().map(str::to_owned).zip(registry.queues().map(read)).collect()
}
