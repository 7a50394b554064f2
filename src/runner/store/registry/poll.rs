//! One command that renews an instance's record and checks for everything that a notification could have announced.
//!
//! It saves an idle instance from polling for each chore. On a cluster the keys are in several slots, so there each
//! chore polls for itself.

use std::time::Duration;

use redis::Value;

use super::instances::{INSTANCE_LASTS, InstanceStore};
use super::{Registry, parse_registry_reply};
use crate::base::millis;
use crate::redis::Outcome;
use crate::runner::error::Error;
use crate::runner::model::LONGEST_OFFER_MS;
use crate::runner::store::fetch::OTHER_GROUPS;
use crate::runner::store::keys::replication;
use crate::runner::store::notifications::Topic;
use crate::runner::store::reply::{array, int, list, malformed, text, texts};
use crate::runner::store::{BoundedConnection, DelayedSet, QueueStore, Script, script};

const POLL: Script = script!("registry/poll");

/// Go instances do not announce their delayed tasks, so this is how late those can be.
const LEADER_POLL: Duration = Duration::from_secs(2);
const FOLLOWER_POLL: Duration = Duration::from_secs(4);
/// On a cluster a poll only renews the record. The Go version does so at the same interval.
const CLUSTER_POLL: Duration = Duration::from_secs(10);
/// How long a chore sleeps if a poll would wake it.
const UNTIL_WOKEN: Duration = Duration::from_secs(60 * 60);

/// The instance that polls.
pub(crate) struct PollRequest<'a> {
    pub(crate) id: &'a str,
    pub(crate) host: &'a str,
    pub(crate) workers: u32,
    /// For how long all its workers have been busy without starting a task.
    pub(crate) stalled: Duration,
    pub(crate) served: &'a [&'a QueueStore],
    /// See [`QueueStore::registration`].
    pub(crate) queues: &'a str,
    pub(crate) is_leader: bool,
    /// Whether to have the leader look at its schedules, if there are any.
    pub(crate) with_schedules: bool,
}

/// What a poll has found.
#[derive(Debug, Default)]
pub(crate) struct PollReply {
    /// The topics whose chores have work.
    pub(crate) due: Vec<Topic>,
    /// Topics whose chores have work if this text differs from the last poll's.
    pub(crate) versions: Vec<(Topic, String)>,
    /// The other consumer groups of each queue that is served.
    pub(crate) other_groups: Vec<Vec<String>>,
    /// `None` if it could not be read.
    pub(crate) registry: Option<Registry>,
    /// A server of the queues is out of memory.
    pub(crate) is_full: bool,
}

impl InstanceStore<'_> {
    pub(crate) fn poll(&mut self, request: &PollRequest<'_>) -> Result<PollReply, Error> {
        let (keys, &PollRequest { id, host, workers, stalled, served, queues, is_leader, with_schedules }) =
            (self.session.keys, request);
        if keys.is_cluster {
            self.record(id, host, workers, served, stalled)?;
            // The leader reports what is wrong with the registry.
            let registry = self.session.registry().register_runner(queues).ok();
            // The fetchers report what is wrong with the stream's node.
            let groups = served.iter().map_while(|QueueStore { keys, .. }| {
                self.session.send(&keys.stream, &OTHER_GROUPS.eval_with(&[&keys.stream], &[&keys.group])).ok()
            });
            let other_groups = Vec::from_iter(groups.map(texts));
            let is_full = served[..other_groups.len()].iter().any(|queue| {
                self.session.for_queue(&queue).check_memory().is_err_and(|error| error.is_out_of_memory())
            });
            return Ok(PollReply { other_groups, registry, is_full, ..PollReply::default() });
        }
        let (go_record, retries, schedules) = (replication(host), keys.retries(), keys.schedules());
        let of_served = Vec::from_iter(served.iter().flat_map(|QueueStore { keys, .. }| {
            [keys.stream.clone(), keys.retries(), keys.paused(), keys.limits()]
        }));
        let (own_delayed, registry) = (keys.own_delayed(), keys.registry());
        let all = [
            &keys.instances,
            &go_record,
            &retries,
            &keys.delayed,
            &keys.capacity,
            &schedules,
            &own_delayed,
            &registry,
            &keys.cancelled(),
            &keys.delayed_set(DelayedSet::Workflow),
        ];
        let mut eval = POLL.eval(&Vec::from_iter(all.into_iter().chain(&of_served).map(String::as_str)));
        eval.arg(id)
            .arg(self.session.store.recorded_names(host, served, stalled))
            .arg(workers)
            .arg(millis(INSTANCE_LASTS));
        eval.arg(&keys.group).arg(if is_leader { millis(2 * LEADER_POLL) } else { 0 }).arg(with_schedules);
        eval.arg(queues).arg(keys.registry_channel()).arg(LONGEST_OFFER_MS);
        let reply =
            self.session.send(&keys.instances, &eval).and_then(|reply| parse(reply).ok_or_else(malformed));
        // A key that the user may not use fails the whole script, and must not cost the instance its records.
        if reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Refused) {
            self.record(id, host, workers, served, stalled)?;
            self.session.registry().register_runner(queues)?;
        }
        reply.map_err(|error| Error::call(format!("poll group {:?}", keys.group), error))
    }
}

impl QueueStore {
    pub(crate) fn poll_interval(&self, is_leader: bool) -> Duration {
        match (self.keys.is_cluster, is_leader) {
            (true, _) => CLUSTER_POLL,
            (false, true) => LEADER_POLL,
            (false, false) => FOLLOWER_POLL,
        }
    }

    /// How long a chore without work sleeps: for `pause`, or much longer if the poll checks for its work.
    pub(crate) fn unless_polled(&self, pause: Duration) -> Duration {
        if self.keys.is_cluster { pause } else { UNTIL_WOKEN }
    }
}

fn parse(reply: Value) -> Option<PollReply> {
    let [
        pending,
        retries,
        delayed,
        capacity,
        schedules,
        paused,
        groups,
        own_delayed,
        queues,
        limits,
        cancelled,
        is_full,
    ] = array(reply)?;
    let due = [
        (Topic::EntriesReturned, pending),
        (Topic::RetryAdded, retries),
        (Topic::LimitTimerSet, limits),
        (Topic::DelayedAdded, delayed),
        (Topic::OwnDelayedAdded, own_delayed.clone()),
        (Topic::WorkflowDelayed, own_delayed),
    ];
    let versions = [
        (Topic::CapacityChanged, capacity),
        (Topic::SchedulesChanged, schedules),
        (Topic::PauseChanged, paused),
        (Topic::TaskCancelled, cancelled),
    ];
    Some(PollReply {
        registry: parse_registry_reply(queues),
        is_full: int(&is_full) == Some(1),
        due: due.into_iter().filter(|(_, is_due)| int(is_due) == Some(1)).map(|(topic, _)| topic).collect(),
        versions: versions
            .iter()
            .filter_map(|(topic, value)| Some((*topic, text(value)?.to_owned())))
            .collect(),
        other_groups: list(groups)?.into_iter().map(texts).collect(),
    })
}
