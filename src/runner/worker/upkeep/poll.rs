//! The poll that renews this instance's record, and wakes the chores whose notification was lost or never sent.

use std::collections::HashSet;
use std::time::Duration;

use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::{
    BoundedConnection, InstanceReport, PollReply, PollRequest, Registry, Topic, poll_interval, registration,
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
        let now = Instant::now();
        let is_leader = instance.elector.is_leader();
        instance.store.close_surplus_connections();

        let due = self.polled_at.map_or(now, |at| at + poll_interval(&instance.store, is_leader));
        if due > now {
            return Ok(due.min(now + ROLE_CHECK));
        }

        let with_schedules = is_leader && self.schedules_at.is_none_or(|at| at + SCHEDULES_PAUSE <= now);
        let reply = match send_poll(instance, connection, is_leader, with_schedules) {
            Ok(reply) => reply,
            Err(error) => {
                // Each chore has to check for itself.
                instance.wake_all();
                return Err(error);
            }
        };

        self.polled_at = Some(now);
        if with_schedules {
            self.schedules_at = Some(now);
        }
        self.act_on(instance, connection, reply)?;
        Ok(now + ROLE_CHECK)
    }

    /// Wakes the chores for which a poll has found work, and reports the problems that it has found.
    fn act_on(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
        reply: PollReply,
    ) -> Result<(), Error> {
        if reply.is_full {
            let what = "Redis is out of memory (OOM): dispatches fail, and schedules and the tasks whose end would add data wait; raise maxmemory, or free memory with `taskrunner queue purge`";
            // Under its own name, so that the errors that it causes do not keep it from the log.
            instance.callbacks.report_of(Some(&"maxmemory".into()), Error::new(ErrorKind::Transient, what));
        }

        for topic in reply.due {
            instance.wake(topic);
        }
        // These topics have work only if their data has changed since the last poll.
        for (topic, version) in reply.versions {
            if self.versions[topic as usize] != version {
                self.versions[topic as usize] = version;
                instance.wake(topic);
            }
        }

        for (queue, groups) in instance.queues.iter().zip(reply.other_groups) {
            self.warn_of_shared_stream(queue, &groups);
        }
        self.compare_queues(instance, connection, reply.registry)
    }

    /// Compares the server's registry of queues with that of the last poll, and wakes the leader if it may have changed.
    ///
    /// It registers a queue again that has vanished while in use, as after a flush, since its clients believe it to be registered.
    fn compare_queues(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
        registry: Option<Registry>,
    ) -> Result<(), Error> {
        let store = &instance.store;
        let before = &self.registry;
        if registry.as_ref().is_none_or(|registry| registry.names().ne(before.names())) {
            instance.wake(Topic::QueuesChanged);
        }
        let Some(mut registry) = registry else { return Ok(()) };

        let is_lost = |name: &&str| {
            registry.unused_for(name).is_none() && before.unused_for(name) < Some(RECENTLY_USED)
        };
        let lost = Vec::from_iter(before.names().filter(is_lost));
        if !lost.is_empty() {
            let registration = registration(&store.keys.group, &instance.settings, lost.into_iter());
            registry = store.session(connection).registry().register_runner(&registration)?;
        }
        self.registry = registry;
        Ok(())
    }

    /// Warns if these other groups read a stream whose entries this group deletes. Only a new group repeats the warning.
    fn warn_of_shared_stream(&mut self, queue: &QueueState, groups: &[String]) {
        let mut has_new_group = false;
        for group in groups {
            has_new_group |= self.warned.insert((queue.index, group.clone()));
        }

        let store = &queue.store;
        if store.options.delete_on_ack && has_new_group {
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

/// Renews this instance's record and its queues on the server, and asks which chores have work.
fn send_poll(
    instance: &Instance,
    connection: &mut BoundedConnection,
    is_leader: bool,
    with_schedules: bool,
) -> Result<PollReply, Error> {
    let store = &instance.store;
    let scheduled = instance.schedules.iter().map(|(queue, _)| &*queue.name);
    store.session(connection).instances().poll(&PollRequest {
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
    })
}
