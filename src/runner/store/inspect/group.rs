//! A group's queues and instances.
//!
//! The *registry* lists the queues that runners have served. "This queue" is the one that the inspector was created for.

use std::collections::{BTreeMap, BTreeSet};

use super::queue::{InspectedQueue, InspectionStore};
use crate::base::log;
use crate::election::Leader;
use crate::runner::error::Error;
use crate::runner::model::{InstanceInfo, QueueInfo, QueueSnapshots, TaskQuery, TaskState, predict_together};
use crate::runner::settings::Queue;
use crate::runner::store::{Registry, Session};

/// How many pages of each queue's running tasks the list of instances reads.
const RUNNING_PAGES: usize = 10;

impl InspectionStore<'_> {
    /// Whether the server has any trace of the group.
    pub(crate) fn group_exists(&mut self) -> Result<bool, Error> {
        if !self.session.registry().read()?.is_empty() {
            return Ok(true);
        }

        // Go registers nothing.
        let keys = self.session.keys;
        let traces = [
            &keys.stream,
            &keys.dead_letters,
            &keys.delayed,
            &keys.instances,
            &keys.metrics,
            &keys.paused(),
            &keys.retries(),
        ];
        for key in traces {
            if self.session.key_exists(key)? {
                return Ok(true);
            }
        }
        Ok(self.session.store.leader()?.is_some())
    }

    /// The names of the registered queues and this one, sorted.
    pub(crate) fn queue_names(&mut self) -> Result<Vec<String>, Error> {
        let registry = self.session.registry().read()?;
        Ok(self.names_in(&registry))
    }

    /// The registered queues and this one, sorted by name, with their statistics.
    pub(crate) fn queue_infos(&mut self) -> Result<Vec<QueueInfo>, Error> {
        let leader = self.session.store.leader()?;
        let registry = self.session.registry().read()?;

        let mut infos = Vec::new();
        for name in self.names_in(&registry) {
            let stats = self.with_queue_in(&registry, &Queue::named(&name), |queue| {
                queue.session.stats().read(leader.clone())
            })?;
            infos.push(QueueInfo { name, stats });
        }
        predict_together(infos.iter_mut().map(|info| &mut info.stats));
        Ok(infos)
    }

    /// Reads the registered queues and this one. Go does not register its queue, so the default queue is
    /// included too, if it can be read. Any other queue that cannot be read is there with its error.
    pub(crate) fn queue_snapshots(&mut self, leader: Option<&Leader>) -> Result<QueueSnapshots, Error> {
        let registry = self.session.registry().read()?;
        let names = self.names_in(&registry);
        let default = Queue::default().name_in(&self.session.keys.group);
        let mut read = |name: &str| {
            self.with_queue_in(&registry, &Queue::named(name), |queue| {
                let mut snapshot = queue.session.inspection().read_snapshot(&registry, leader.cloned())?;
                queue.session.dead_letters().add_outages(&mut snapshot);
                Ok(snapshot)
            })
        };

        let mut queues = BTreeMap::from_iter(names.into_iter().map(|name| (name.clone(), read(&name))));
        if !queues.contains_key(&default)
            && let Ok(snapshot) = read(&default)
        {
            queues.insert(default, Ok(snapshot));
        }
        Ok(queues)
    }

    /// The live instances, sorted by host, with the tasks that they run. If a queue's running tasks cannot be read, that
    /// is logged and they are missing.
    pub(crate) fn instance_infos(&mut self) -> Result<Vec<InstanceInfo>, Error> {
        let Session { store, keys, .. } = self.session;
        let leader = store.leader()?;
        let records = self.session.instances().read()?;
        let mut instances = Vec::from_iter(records.into_iter().map(|record| InstanceInfo {
            is_leader: leader.as_ref().is_some_and(|leader| leader.id == record.id),
            queues: record.served.iter().map(|stream| Queue::named(stream).name_in(&keys.group)).collect(),
            id: record.id,
            host: record.host,
            workers: record.workers,
            running: Vec::new(),
        }));
        instances.sort_by(|a, b| (&a.host, &a.id).cmp(&(&b.host, &b.id)));

        let registry = self.session.registry().read()?;
        for name in self.names_in(&registry) {
            let added =
                self.with_queue_in(&registry, &Queue::named(name), |queue| queue.add_running(&mut instances));
            if let Err(error) = added {
                log::warn!("the list of instances lacks some running tasks: {error}");
            }
        }
        Ok(instances)
    }

    fn names_in(&self, registry: &Registry) -> Vec<String> {
        let names = BTreeSet::from_iter(registry.names().chain([&*self.session.store.name]));
        names.into_iter().map(str::to_owned).collect()
    }
}

impl InspectedQueue<'_> {
    /// Adds each of this queue's running tasks to the instance on its host, from at most [`RUNNING_PAGES`] pages.
    fn add_running(&mut self, instances: &mut [InstanceInfo]) -> Result<(), Error> {
        let mut query = TaskQuery::new(TaskState::Running).limit(u32::MAX);
        for _ in 0..RUNNING_PAGES {
            let page = self.list(&query)?;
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
