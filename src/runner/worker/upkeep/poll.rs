//! The poll that renews this instance's record, and wakes the chores whose notification was lost or never sent.
//!
//! The *record* tells the group that this instance is alive. A *topic* is a kind of notification, and waking it runs the
//! chores that wait for it. The *registry* is the server's list of the group's queues, with the time at which each was last
//! used.

use std::collections::HashSet;
use std::time::Duration;

use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::{
    BoundedConnection, InstanceReport, PollReply, PollRequest, Registry, Topic, poll_interval, registration,
};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// How often to check whether this instance has become the leader, which polls more often than a follower.
const CHECK_ROLE_EVERY: Duration = Duration::from_secs(1);
/// With a poll every 2 s, the leader checks the schedules every 10 s.
const SCHEDULES_PAUSE: Duration = Duration::from_secs(9);
/// Longer than a client goes without registering a queue that it uses.
const RECENTLY_USED: Duration = Duration::from_secs(30);

/// What the earlier polls have found.
#[derive(Debug, Default)]
pub(super) struct PollState {
    polled_at: Option<Instant>,
    schedules_checked_at: Option<Instant>,
    has_reported_draining: bool,
    registry: Registry,
    /// For each topic, a text that changes when the topic's data does.
    versions: [String; Topic::ALL.len()],
    /// The queues and groups that a warning has named.
    warned: HashSet<(usize, String)>,
}

impl PollState {
    /// Polls the server if a poll is due, and acts on the reply. Every call also closes the idle connections that a burst
    /// has left.
    ///
    /// Returns when to call again. That is within `CHECK_ROLE_EVERY` even if no poll is due by then, because this instance
    /// may become the leader, which polls more often.
    pub(super) fn run(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let now = Instant::now();
        let is_leader = instance.elector.is_leader();
        instance.store.close_surplus_connections();

        let due = self.polled_at.map_or(now, |at| at + poll_interval(&instance.store, is_leader));
        let is_draining = is_draining(instance);
        if due > now && is_draining == self.has_reported_draining {
            return Ok(due.min(now + CHECK_ROLE_EVERY));
        }

        // Only the leader runs periodic tasks, and only some of its polls wake the chore that checks their schedules.
        let with_schedules =
            is_leader && self.schedules_checked_at.is_none_or(|at| at + SCHEDULES_PAUSE <= now);
        let sent = instance.poll_permit.with(|| send_poll(instance, connection, is_leader, with_schedules));
        let Some(result) = sent else { return Ok(now + CHECK_ROLE_EVERY) };
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => {
                // Without a reply it is unknown which chores have work, so each has to check for itself.
                instance.wake_all();
                return Err(error);
            }
        };

        self.polled_at = Some(now);
        self.has_reported_draining = is_draining;
        if with_schedules {
            self.schedules_checked_at = Some(now);
        }
        self.act_on(instance, connection, reply)?;
        Ok(now + CHECK_ROLE_EVERY)
    }

    /// How many queues the group had at the last poll.
    pub(super) fn registered_queues(&self) -> usize {
        self.registry.names().count()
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
            // The log limits repeated errors by name. With its own name, this one is not hidden by the failures that it
            // causes.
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

    /// Compares the registry with that of the last poll, and keeps it for the next. Wakes the leader's chores if the queues
    /// differ, or if `registry` is `None` because it could not be read.
    ///
    /// A queue that has vanished although it was recently used, as after a flush, is registered again, since its clients
    /// believe that it still is.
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
            let has_vanished = registry.unused_for(name).is_none();
            has_vanished && before.unused_for(name) < Some(RECENTLY_USED)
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
                 use XGROUP DESTROY on a group that no program will read again",
                store.keys.group,
                store.keys.stream,
            );
        }
    }
}

/// Whether an instance with `autoscale` only finishes its tasks. It then reports no workers, so that the leader divides the
/// load among the others.
fn is_draining(instance: &Instance) -> bool {
    instance.settings.autoscale.is_some() && instance.stopping.is_set()
}

/// Renews this instance's record and its queues on the server, and asks which chores have work.
///
/// It also renews the queues that this instance does not serve, but sends periodic tasks to. `with_schedules` also asks
/// whether the schedules of periodic tasks have changed.
fn send_poll(
    instance: &Instance,
    connection: &mut BoundedConnection,
    is_leader: bool,
    with_schedules: bool,
) -> Result<PollReply, Error> {
    let store = &instance.store;
    let scheduled_queues = instance.schedules.iter().map(|(queue, _)| &*queue.name);
    store.session(connection).instances().poll(&PollRequest {
        instance: InstanceReport {
            id: &instance.id,
            host: &instance.host,
            workers: if is_draining(instance) { 0 } else { instance.pool.target() },
            stalled: instance.stalled_for(),
            served: &instance.stores(),
        },
        registration: &registration(&store.keys.group, &instance.settings, scheduled_queues),
        is_leader,
        with_schedules,
    })
}
