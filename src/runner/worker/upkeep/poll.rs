//! The poll that renews this instance's record, and wakes the chores whose notification was lost or never sent.

use std::collections::HashSet;
use std::time::Duration;

use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::{
    BoundedConnection, InstanceReport, PollRequest, Registry, Topic, poll_interval, registration,
};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// How soon a promotion shortens the interval.
const ROLE_CHECK: Duration = Duration::from_secs(1);
/// With a poll every 2 s, the leader checks the schedules every 10 s.
const SCHEDULES_PAUSE: Duration = Duration::from_secs(9);
/// Longer than a client goes without registering a queue that it uses.
const RECENTLY_USED: Duration = Duration::from_secs(30);

/// What the earlier polls have found.
#[derive(Debug, Default)]
pub(super) struct PollState {
    polled_at: Option<Instant>,
    schedules_at: Option<Instant>,
    registry: Registry,
    /// By topic.
    versions: [String; Topic::ALL.len()],
    /// The queues and groups that a warning has named.
    warned: HashSet<(usize, String)>,
}

impl PollState {
    /// Polls if it is time. Returns when to call again.
    pub(super) fn run(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let (store, now, is_leader) = (&instance.store, Instant::now(), instance.elector.is_leader());
        store.close_surplus_connections();
        let due = self.polled_at.map_or(now, |at| at + poll_interval(store, is_leader));
        if due > now {
            return Ok(due.min(now + ROLE_CHECK));
        }
        let with_schedules = is_leader && self.schedules_at.is_none_or(|at| at + SCHEDULES_PAUSE <= now);
        let scheduled = instance.schedules.iter().map(|(queue, _)| &*queue.name);
        let reply = store.session(connection).instances().poll(&PollRequest {
            instance: InstanceReport {
                id: &instance.id,
                host: &instance.host,
                workers: instance.pool.target(),
                stalled: instance.stalled_for(),
                served: &instance.stores(),
            },
            registration: &registration(&store.keys.group, &instance.settings, scheduled),
            is_leader,
            with_schedules,
        });
        // If the poll fails, each chore has to check for itself.
        let reply = reply.inspect_err(|_| Topic::ALL.into_iter().for_each(|topic| instance.wake(topic)))?;
        self.polled_at = Some(now);
        if with_schedules {
            self.schedules_at = Some(now);
        }
        if reply.is_full {
            let what = "Redis is out of memory (OOM): dispatches fail, and schedules and the tasks whose end would add data wait; raise maxmemory, or free memory with `taskrunner queue purge`";
            // Under its own name, so that the errors that it causes do not keep it from the log.
            instance.callbacks.report_of(Some(&"maxmemory".into()), Error::new(ErrorKind::Transient, what));
        }
        reply.due.into_iter().for_each(|topic| instance.wake(topic));
        for (topic, version) in reply.versions {
            if self.versions[topic as usize] != version {
                self.versions[topic as usize] = version;
                instance.wake(topic);
            }
        }
        instance
            .queues
            .iter()
            .zip(reply.other_groups)
            .for_each(|(queue, groups)| self.warn_of_shared_stream(queue, &groups));
        self.compare_queues(instance, connection, reply.registry)?;
        Ok(now + ROLE_CHECK)
    }

    /// Wakes the leader if the queues have changed. After a flush, restores those that clients believe to be registered.
    fn compare_queues(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
        registry: Option<Registry>,
    ) -> Result<(), Error> {
        let (store, before) = (&instance.store, &self.registry);
        if registry.as_ref().is_none_or(|registry| registry.names().ne(before.names())) {
            instance.wake(Topic::QueuesChanged);
        }
        let Some(registry) = registry else { return Ok(()) };
        let is_lost = |name: &&str| {
            registry.unused_for(name).is_none() && before.unused_for(name) < Some(RECENTLY_USED)
        };
        let lost = Vec::from_iter(before.names().filter(is_lost));
        self.registry = match lost.is_empty() {
            true => registry,
            false => store.session(connection).registry().register_runner(&registration(
                &store.keys.group,
                &instance.settings,
                lost.into_iter(),
            ))?,
        };
        Ok(())
    }

    /// Warns once for each group from which this one deletes tasks.
    fn warn_of_shared_stream(&mut self, queue: &QueueState, groups: &[String]) {
        let (store, warned) = (&queue.store, self.warned.len());
        self.warned.extend(groups.iter().map(|group| (queue.index, group.clone())));
        if store.options.delete_on_ack && self.warned.len() > warned {
            log::warn!(
                "group {:?} shares the stream {:?} with {groups:?}, so delete_on_ack loses tasks: it deletes them before \
                 the other groups have read them; set delete_on_ack(false) in all groups, give each its own queue, or \
                 remove an unused group with XGROUP DESTROY",
                store.keys.group,
                store.keys.stream,
            );
        }
    }
}
