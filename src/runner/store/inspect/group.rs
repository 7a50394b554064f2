//! A group's queues and instances.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::queue::InspectedQueue;
use crate::base::log;
use crate::election::Leader;
use crate::runner::error::Error;
use crate::runner::model::{InstanceInfo, QueueInfo, QueueSnapshots, TaskQuery, TaskState};
use crate::runner::settings::Queue;
use crate::runner::store::queue::key_exists;
use crate::runner::store::registry::Registry;
use crate::runner::store::registry::instances::read_instances;
use crate::runner::store::{BoundedConnection, QueueStore};

/// How many pages of each queue's running tasks the list of instances reads.
const RUNNING_PAGES: usize = 10;

impl QueueStore {
    pub(crate) fn group_exists(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        if !self.read_registry(connection)?.is_empty() {
            return Ok(true);
        }
        // Go and older releases register nothing.
        let keys = &self.keys;
        let (paused, retries) = (keys.paused(), keys.retries());
        for key in [
            &keys.stream,
            &keys.dead_letters,
            &keys.delayed,
            &keys.instances,
            &keys.metrics,
            &paused,
            &retries,
        ] {
            if key_exists(connection, key)? {
                return Ok(true);
            }
        }
        Ok(self.leader()?.is_some())
    }

    pub(crate) fn queue_infos(&self, connection: &mut BoundedConnection) -> Result<Vec<QueueInfo>, Error> {
        let (leader, registry) = (self.leader()?, self.read_registry(connection)?);
        let describe = |name: String| {
            let queue = self.inspect_with(connection, &registry, &Queue::named(&name))?;
            Ok(QueueInfo { name, stats: queue.store.stats(connection, leader.clone())? })
        };
        self.names_in(&registry).into_iter().map(describe).collect()
    }

    /// Reads the registered queues and this one. Go and older releases do not register theirs, so the default queue is
    /// included too, if it can be read.
    pub(crate) fn queue_snapshots(
        &self,
        connection: &mut BoundedConnection,
        leader: Option<&Leader>,
    ) -> Result<QueueSnapshots, Error> {
        let registry = self.read_registry(connection)?;
        let mut read = |name: &str| {
            let queue = self.inspect_with(connection, &registry, &Queue::named(name))?;
            queue.store.read_snapshot(connection, &registry, leader.cloned())
        };
        let mut queues =
            BTreeMap::from_iter(self.names_in(&registry).into_iter().map(|name| (name.clone(), read(&name))));
        if let Entry::Vacant(default) = queues.entry(Queue::default().name_in(&self.keys.group))
            && let Ok(queue) = read(default.key())
        {
            default.insert(Ok(queue));
        }
        Ok(queues)
    }

    pub(crate) fn instance_infos(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<Vec<InstanceInfo>, Error> {
        let leader = self.leader()?;
        let mut instances =
            Vec::from_iter(read_instances(connection, &self.keys)?.into_iter().map(|record| {
                InstanceInfo {
                    is_leader: leader.as_ref().is_some_and(|leader| leader.id == record.id),
                    queues: record
                        .served
                        .iter()
                        .map(|stream| Queue::named(stream).name_in(&self.keys.group))
                        .collect(),
                    id: record.id,
                    host: record.host,
                    workers: record.workers,
                    running: Vec::new(),
                }
            }));
        instances.sort_by(|a, b| (&a.host, &a.id).cmp(&(&b.host, &b.id)));
        let registry = self.read_registry(connection)?;
        for name in self.names_in(&registry) {
            let queue = self.inspect_with(connection, &registry, &Queue::named(name));
            if let Err(error) = queue.and_then(|queue| queue.add_running(connection, &mut instances)) {
                log::warn!("the list of instances lacks some running tasks: {error}");
            }
        }
        Ok(instances)
    }

    pub(crate) fn queue_names(&self, connection: &mut BoundedConnection) -> Result<Vec<String>, Error> {
        Ok(self.names_in(&self.read_registry(connection)?))
    }

    /// The names of the registered queues and this one, sorted.
    fn names_in(&self, registry: &Registry) -> Vec<String> {
        BTreeSet::from_iter(registry.names().chain([&*self.name])).into_iter().map(str::to_owned).collect()
    }
}

impl InspectedQueue {
    fn add_running(
        &self,
        connection: &mut BoundedConnection,
        instances: &mut [InstanceInfo],
    ) -> Result<(), Error> {
        let mut query = TaskQuery::new(TaskState::Running).limit(u32::MAX);
        for _ in 0..RUNNING_PAGES {
            let page = self.list(connection, &query)?;
            for task in page.tasks {
                if let Some(instance) =
                    instances.iter_mut().find(|instance| Some(&instance.host) == task.host.as_ref())
                {
                    instance.running.push(task);
                }
            }
            let Some(cursor) = page.next else { break };
            query = query.after(cursor);
        }
        Ok(())
    }
}
