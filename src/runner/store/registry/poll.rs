//! One command that renews an instance's record and checks for everything that a notification could have announced.
//!
//! A *chore* is a recurring background job, such as moving delayed tasks that are due, and a [`Topic`] names the event that
//! wakes it. The poll saves an idle instance from polling for each chore. On a cluster the keys are in several slots, so
//! there each chore polls for itself.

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
    /// The queues to renew in the group's registry, as JSON. See [`registration`](super::queues::registration).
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
    /// Renews the instance's record and its queues in the registry, and returns which chores have work. If the server refuses
    /// the script, it renews both in separate calls, and still fails.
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

    /// Renews the instance's record and its queues in the registry, in separate calls. It also reads the other consumer
    /// groups of each served queue, and whether its node is out of memory. It does not look for the chores' work.
    fn poll_cluster(&mut self, request: &PollRequest<'_>) -> Result<PollReply, Error> {
        self.record(&request.instance)?;
        // A failure is ignored here, since the leader reports what is wrong with the registry.
        let registry = self.session.registry().register_runner(request.registration).ok();

        // This stops at the first queue that fails. The threads that fetch its tasks report what is wrong with its node.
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
    // The script takes its keys by position: ten for the group and its main queue, and then four for each served queue.
    let mut all_keys = vec![
        keys.instances.clone(),
        // The key by which Go instances count this one.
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

    // The leader also asks for retries and delayed tasks that become due within two polls. 0 skips that check.
    let ahead_ms = if request.is_leader { millis(2 * LEADER_POLL) } else { 0 };
    let mut eval = POLL.eval(&Vec::from_iter(all_keys.iter().map(String::as_str)));
    eval.arg(instance.id).arg(instance.names(main)).arg(instance.workers).arg(millis(INSTANCE_LASTS));
    eval.arg(&keys.group).arg(ahead_ms).arg(request.with_schedules);
    // A task whose payload an instance could not read waits among the retries for at most `LONGEST_OFFER_MS`, and is then
    // offered again. So the script reports any retry that is due within that time as an entry that may need reclaiming.
    eval.arg(request.registration).arg(keys.registry_channel()).arg(LONGEST_OFFER_MS);
    eval
}

/// Reads the reply of `poll.lua`.
fn parse(reply: Value) -> Option<PollReply> {
    let [
        may_reclaim,
        retries_due,
        delayed_due,
        capacity,
        schedules,
        paused,
        other_groups,
        own_or_workflow_due,
        registry,
        has_limits,
        cancelled,
        is_full,
    ] = array(reply)?;

    // Each of these is 1 if the topic's chore has work. One flag covers two sets of delayed tasks.
    let due = [
        (Topic::EntriesReturned, may_reclaim),
        (Topic::RetryAdded, retries_due),
        (Topic::LimitTimerSet, has_limits),
        (Topic::DelayedAdded, delayed_due),
        (Topic::OwnDelayedAdded, own_or_workflow_due.clone()),
        (Topic::WorkflowDelayed, own_or_workflow_due),
    ];
    // Each of these is a text that changes with the state, such as a digest, or nil if it was not checked.
    let versions = [
        (Topic::CapacityChanged, capacity),
        (Topic::SchedulesChanged, schedules),
        (Topic::PauseChanged, paused),
        (Topic::TaskCancelled, cancelled),
    ];

    Some(PollReply {
        registry: Registry::parse(registry),
        is_full: int(&is_full) == Some(1),
        due: due.into_iter().filter(|(_, is_due)| int(is_due) == Some(1)).map(|(topic, _)| topic).collect(),
        versions: versions
            .iter()
            .filter_map(|(topic, value)| Some((*topic, text(value)?.to_owned())))
            .collect(),
        other_groups: list(other_groups)?.into_iter().map(texts).collect(),
    })
}
