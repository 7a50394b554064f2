//! A group's queues and instances.

use std::collections::BTreeMap;

use redis::{Value, cmd};

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::model::{InstanceInfo, QueueInfo, TaskQuery, TaskState};
use crate::runner::settings::Queue;
use crate::runner::store::connection::BoundedConnection;
use crate::runner::store::queue::QueueStore;
use crate::runner::store::stats::read_instances;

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
            let reply = connection.send(key, cmd("EXISTS").arg(key));
            if reply.map_err(|error| Error::call(format!("read {key:?}"), error))? == Value::Int(1) {
                return Ok(true);
            }
        }
        Ok(self.leader()?.is_some())
    }

    pub(crate) fn queue_infos(&self, connection: &mut BoundedConnection) -> Result<Vec<QueueInfo>, Error> {
        let (leader, queues) = (self.leader()?, self.inspect_all(connection)?);
        let describe = |InspectedQueue { store, .. }: &InspectedQueue| {
            let stats = store.stats(connection, leader.clone())?;
            Ok(QueueInfo { name: store.name.to_string(), is_paused: stats.is_paused, stats })
        };
        queues.iter().map(describe).collect()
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
        for queue in self.inspect_all(connection)? {
            let mut query = TaskQuery::new(TaskState::Running).limit(u32::MAX);
            for _ in 0..RUNNING_PAGES {
                let page = queue.list(connection, &query)?;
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
        }
        Ok(instances)
    }

    /// The registered queues and this one, sorted by name.
    fn inspect_all(&self, connection: &mut BoundedConnection) -> Result<Vec<InspectedQueue>, Error> {
        let registry = self.read_registry(connection)?;
        let queues = registry.queues().chain([self.options.clone()]);
        let queues = BTreeMap::from_iter(queues.map(|queue| (queue.name_in(&self.keys.group), queue)));
        queues.values().map(|queue| self.inspect_with(connection, &registry, queue)).collect()
    }
}
