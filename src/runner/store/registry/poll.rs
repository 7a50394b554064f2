//! One command that renews an instance's record and checks for everything that a notification could have announced.
//!
//! It saves an idle instance from polling for each chore. On a cluster the keys are in several slots, so there each
//! chore polls for itself.

use std::time::Duration;

use redis::{Cmd, Value};

use super::instances::{INSTANCE_LASTS, InstanceReport, InstanceStore};
use super::queues::Registry;
use crate::base::millis;
use crate::redis::Outcome;
use crate::runner::error::Error;
use crate::runner::model::LONGEST_OFFER_MS;
use crate::runner::store::keys::replication;
use crate::runner::store::notifications::Topic;
use crate::runner::store::reply::{array, int, list, malformed, text, texts};
use crate::runner::store::{DelayedSet, QueueStore, Script, script};

const POLL: Script = script!("registry/poll");

/// Go instances do not announce their delayed tasks, so this is how late those can be.
const LEADER_POLL: Duration = Duration::from_secs(2);
const FOLLOWER_POLL: Duration = Duration::from_secs(4);
/// On a cluster a poll only renews the record. The Go version does so at the same interval.
const CLUSTER_POLL: Duration = Duration::from_secs(10);
/// How long a chore sleeps if a poll would wake it.
const UNTIL_WOKEN: Duration = Duration::from_secs(60 * 60);

/// The instance that polls, and what it wants to know.
pub(crate) struct PollRequest<'a> {
    pub(crate) instance: InstanceReport<'a>,
    /// See [`registration`](super::queues::registration).
    pub(crate) registration: &'a str,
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
        let keys = self.session.keys;
        if keys.is_cluster {
            return self.poll_cluster(request);
        }

        let reply = self.session.send(&keys.instances, &poll_script(self.session.store, request));
        // A key that the user may not use fails the whole script, and must not cost the instance its records.
        if reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Refused) {
            self.record(&request.instance)?;
            self.session.registry().register_runner(request.registration)?;
        }
        reply
            .and_then(|reply| parse(reply).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("poll group {:?}", keys.group), error))
    }

    /// Renews the records and checks the queues, in separate calls. It does not look for the chores' work.
    fn poll_cluster(&mut self, request: &PollRequest<'_>) -> Result<PollReply, Error> {
        self.record(&request.instance)?;
        // The leader reports what is wrong with the registry.
        let registry = self.session.registry().register_runner(request.registration).ok();

        // The fetchers report what is wrong with a stream's node. This stops at the first one that fails.
        let served = request.instance.served;
        let mut other_groups = Vec::new();
        for queue in served {
            let Ok(groups) = self.session.for_queue(queue).consumer_group().others() else { break };
            other_groups.push(groups);
        }

        let reachable = &served[..other_groups.len()];
        let is_full = reachable.iter().any(|queue| {
            let checked = self.session.for_queue(queue).check_memory();
            checked.is_err_and(|error| error.is_out_of_memory())
        });
        Ok(PollReply { other_groups, registry, is_full, ..PollReply::default() })
    }
}

pub(crate) fn poll_interval(store: &QueueStore, is_leader: bool) -> Duration {
    match (store.keys.is_cluster, is_leader) {
        (true, _) => CLUSTER_POLL,
        (false, true) => LEADER_POLL,
        (false, false) => FOLLOWER_POLL,
    }
}

/// How long a chore without work sleeps: for `pause`, or much longer if the poll checks for its work.
pub(crate) fn unless_polled(store: &QueueStore, pause: Duration) -> Duration {
    if store.keys.is_cluster { pause } else { UNTIL_WOKEN }
}

/// The call of `poll.lua`, for an instance with this main queue.
fn poll_script(main: &QueueStore, request: &PollRequest<'_>) -> Cmd {
    let keys = &main.keys;
    let instance = &request.instance;
    let mut all_keys = vec![
        keys.instances.clone(),
        replication(instance.host),
        keys.retries(),
        keys.delayed.clone(),
        keys.capacity.clone(),
        keys.schedules(),
        keys.own_delayed(),
        keys.registry(),
        keys.cancelled(),
        keys.delayed_set(DelayedSet::Workflow),
    ];
    for QueueStore { keys, .. } in instance.served {
        all_keys.extend([keys.stream.clone(), keys.retries(), keys.paused(), keys.limits()]);
    }

    let ahead_ms = if request.is_leader { millis(2 * LEADER_POLL) } else { 0 };
    let mut eval = POLL.eval(&Vec::from_iter(all_keys.iter().map(String::as_str)));
    eval.arg(instance.id).arg(instance.names(main)).arg(instance.workers).arg(millis(INSTANCE_LASTS));
    eval.arg(&keys.group).arg(ahead_ms).arg(request.with_schedules);
    eval.arg(request.registration).arg(keys.registry_channel()).arg(LONGEST_OFFER_MS);
    eval
}

/// Reads the reply of `poll.lua`.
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
        registry: Registry::parse(queues),
        is_full: int(&is_full) == Some(1),
        due: due.into_iter().filter(|(_, is_due)| int(is_due) == Some(1)).map(|(topic, _)| topic).collect(),
        versions: versions
            .iter()
            .filter_map(|(topic, value)| Some((*topic, text(value)?.to_owned())))
            .collect(),
        other_groups: list(groups)?.into_iter().map(texts).collect(),
    })
}
