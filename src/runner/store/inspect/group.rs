//! A group's queues and instances.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::queue::{InspectedQueue, InspectionStore};
use crate::base::log;
use crate::election::Leader;
use crate::runner::error::Error;
use crate::runner::model::{InstanceInfo, QueueInfo, QueueSnapshots, TaskQuery, TaskState};
use crate::runner::settings::Queue;
use crate::runner::store::{BoundedConnection, QueueStore, Registry};

/// How many pages of each queue's running tasks the list of instances reads.
const RUNNING_PAGES: usize = 10;

impl InspectionStore<'_> {
    pub(crate) fn group_exists(&mut self) -> Result<bool, Error> {
        if !self.session.registry().read()?.is_empty() {
            return Ok(true);
        }
        // Go and older releases register nothing.
        let keys = self.session.keys;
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
            if self.session.key_exists(key)? {
                return Ok(true);
            }
        }
        Ok(self.session.store.leader()?.is_some())
    }

    pub(crate) fn queue_infos(&mut self) -> Result<Vec<QueueInfo>, Error> {
        let store = self.session.store;
        let (leader, registry) = (self.session.store.leader()?, self.session.registry().read()?);
        let describe = |name: String| {
            let queue = self.inspect_with(&registry, &Queue::named(&name))?;
            Ok(QueueInfo { name, stats: self.session.for_queue(&queue.store).stats().read(leader.clone())? })
        };
        store.names_in(&registry).into_iter().map(describe).collect()
    }

    /// Reads the registered queues and this one. Go and older releases do not register theirs, so the default queue is
    /// included too, if it can be read.
    pub(crate) fn queue_snapshots(&mut self, leader: Option<&Leader>) -> Result<QueueSnapshots, Error> {
        let store = self.session.store;
        let registry = self.session.registry().read()?;
        let mut read = |name: &str| {
            let queue = self.inspect_with(&registry, &Queue::named(name))?;
            self.session.for_queue(&queue.store).inspection().read_snapshot(&registry, leader.cloned())
        };
        let mut queues = BTreeMap::from_iter(
            store.names_in(&registry).into_iter().map(|name| (name.clone(), read(&name))),
        );
        if let Entry::Vacant(default) = queues.entry(Queue::default().name_in(&store.keys.group))
            && let Ok(queue) = read(default.key())
        {
            default.insert(Ok(queue));
        }
        Ok(queues)
    }

    pub(crate) fn instance_infos(&mut self) -> Result<Vec<InstanceInfo>, Error> {
        let store = self.session.store;
        let leader = self.session.store.leader()?;
        let mut instances = Vec::from_iter(self.session.instances().read()?.into_iter().map(|record| {
            InstanceInfo {
                is_leader: leader.as_ref().is_some_and(|leader| leader.id == record.id),
                queues: record
                    .served
                    .iter()
                    .map(|stream| Queue::named(stream).name_in(&store.keys.group))
                    .collect(),
                id: record.id,
                host: record.host,
                workers: record.workers,
                running: Vec::new(),
            }
        }));
        instances.sort_by(|a, b| (&a.host, &a.id).cmp(&(&b.host, &b.id)));
        let registry = self.session.registry().read()?;
        for name in store.names_in(&registry) {
            let queue = self.inspect_with(&registry, &Queue::named(name));
            if let Err(error) =
                queue.and_then(|queue| queue.add_running(self.session.connection, &mut instances))
            {
                log::warn!("the list of instances lacks some running tasks: {error}");
            }
        }
        Ok(instances)
    }

    pub(crate) fn queue_names(&mut self) -> Result<Vec<String>, Error> {
        let store = self.session.store;
        Ok(store.names_in(&self.session.registry().read()?))
    }
}

impl QueueStore {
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
