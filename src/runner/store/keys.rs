//! The names of the queue's keys, consumers and channels in Redis. The Go TaskRunner shares some of them.
//!
//! A key is *beside* another if its name is derived from that one, so that a cluster keeps both in one slot.

use std::borrow::Cow;
use std::fmt::Display;

use crate::base::text::shell_option;
use crate::redis::slot;
use crate::runner::error::Error;
use crate::runner::text::queue_options;

/// What the key of a unique lock has in front of its name.
pub(super) const LOCK_PREFIX: &str = "taskrunner:unique:";

/// The sorted sets in which a queue's delayed tasks can wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DelayedSet {
    /// The group's set, which Go uses, too.
    #[default]
    Shared,
    /// The queue's set, which Go does not know.
    Own,
    /// The queue's set for follow-ups and batch members. Go does not know it, and so cannot drop them uncounted.
    Workflow,
}

impl DelayedSet {
    pub(crate) const ALL: [Self; 3] = [Self::Shared, Self::Own, Self::Workflow];
}

/// The names that belong to one consumer group and its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueKeys {
    /// The consumer group's name.
    pub(crate) group: String,
    /// The stream of the queue.
    pub(crate) stream: String,
    /// The stream of the dead letters, which all groups of the queue share.
    pub(crate) dead_letters: String,
    /// The group's shared sorted set of delayed tasks, by Unix seconds.
    pub(super) delayed: String,
    /// The hash of the timings since the leader last collected them.
    pub(crate) metrics: String,
    /// The hash of the group's instances.
    pub(crate) instances: String,
    /// The hash of the leader's last decision about the capacity.
    pub(crate) capacity: String,
    /// Keys in different slots may be on different nodes, so no script can use them together.
    pub(super) is_cluster: bool,
}

impl QueueKeys {
    pub(crate) fn new(group: &str, prefix: &str, queue: &str, is_cluster: bool) -> Self {
        let stream = format!("{prefix}:{queue}");
        let of_group = |name: &str| format!("taskrunner:{group}:{name}");
        Self {
            group: group.to_owned(),
            dead_letters: format!("{stream}:dead"),
            stream,
            delayed: of_group("delayed_tasks"),
            metrics: of_group("metrics"),
            instances: of_group("instances"),
            capacity: of_group("capacity"),
            is_cluster,
        }
    }

    /// Refuses names for which a cluster has no [key in the same slot](beside).
    pub(super) fn check_slots(&self) -> Result<(), Error> {
        for key in [&self.stream, &self.delayed] {
            if hash_tag(key).is_none() && key.contains('}') {
                return Err(Error::options(format!(
                    "the key {key:?} has a '}}' that ends no {{hash tag}}, so a cluster can have no other key in its slot; \
                     leave it out of the names of the group and its queue",
                )));
            }
        }
        Ok(())
    }

    /// The consumer with this number on this host.
    pub(crate) fn consumer(&self, host: &str, number: usize) -> String {
        format!("{}_{host}_{number}", self.group)
    }

    /// The consumer that holds entries until an instance that knows their task takes them over. No instance fetches as
    /// this consumer.
    pub(crate) fn waiting_for(&self, task: &str) -> String {
        // Anybody can write a task's name into the stream, at any length.
        let task: String = task.chars().take(100).collect();
        format!("{}:unknown:{task}", self.group)
    }

    /// The consumer that holds the entries which an instance has handed back. No instance fetches as this consumer.
    pub(super) fn returned(&self) -> String {
        format!("{}:returned", self.group)
    }

    /// The consumer that holds suspects (tasks that were running at several crashes) while they wait for their turn. No
    /// instance fetches as this consumer.
    pub(super) fn suspects(&self) -> String {
        format!("{}:suspects", self.group)
    }

    /// The consumer whose idle time says when a purge last left tasks with instances. It never has entries.
    pub(super) fn purged(&self) -> String {
        format!("{}:purged", self.group)
    }

    /// The key that names the consumer which searches for entries to reclaim. It is in the stream's slot.
    pub(crate) fn search(&self) -> String {
        self.beside_stream("reclaim")
    }

    /// The key that says when an instance last looked for entries to reclaim. It is in the stream's slot.
    pub(crate) fn last_look(&self) -> String {
        self.beside_stream("last:reclaim")
    }

    /// The sorted set of failed tasks that wait for their next attempt, by Unix ms. It is in the stream's slot.
    pub(crate) fn retries(&self) -> String {
        self.beside_stream("retries")
    }

    /// The sorted set of tasks that were cancelled while an instance had them, by Unix ms. It is in the stream's slot.
    pub(crate) fn cancelled(&self) -> String {
        self.beside_stream("cancelled")
    }

    /// This queue's sorted set of delayed tasks, by Unix seconds. It is in the stream's slot.
    pub(super) fn own_delayed(&self) -> String {
        self.beside_stream("delayed")
    }

    pub(crate) fn delayed_set(&self, set: DelayedSet) -> String {
        match set {
            DelayedSet::Shared => self.delayed.clone(),
            DelayedSet::Own => self.own_delayed(),
            DelayedSet::Workflow => self.beside_stream("workflow-delayed"),
        }
    }

    /// The sorted set that maps task ids to the ids of their entries in the stream.
    pub(crate) fn stream_index(&self) -> String {
        self.beside_stream("index")
    }

    /// The sorted set of the task ids in [`retries`](Self::retries), under the same scores.
    pub(crate) fn retries_index(&self) -> String {
        self.beside_stream("retries-index")
    }

    /// The sorted set that maps task ids to the ids of their dead letters. All groups of the stream share it.
    pub(crate) fn dead_index(&self) -> String {
        self.beside_key(&self.dead_letters, "index")
    }

    /// The sorted set of the coalescing keys that have dead letters. It is in the stream's slot.
    pub(super) fn dead_keys(&self) -> String {
        self.beside_stream("dead-keys")
    }

    /// The hash of the queue's recent throughput and depth. It is in the stream's slot.
    pub(crate) fn history(&self) -> String {
        self.beside_stream("history")
    }

    /// The hash of the queue's results, batches and checkpoints. It is in the stream's slot.
    pub(crate) fn records(&self) -> String {
        self.beside_stream("records")
    }

    /// The sorted set of when those expire, by Unix ms. It is in the stream's slot.
    pub(crate) fn expiries(&self) -> String {
        self.beside_stream("expiries")
    }

    /// The sorted set of messages for other queues, by their numbers. It is in the stream's slot.
    pub(crate) fn outbox(&self) -> String {
        self.beside_stream("outbox")
    }

    /// The sorted set of the locks of ended tasks that a script could not release. It is in the stream's slot.
    pub(crate) fn ended_locks(&self) -> String {
        self.beside_stream("ended-locks")
    }

    /// The key with the id of the first task that had this fingerprint. It is in the stream's slot, and all groups share it.
    pub(super) fn idempotency_key(&self, fingerprint: &str) -> String {
        self.beside_key(&self.stream, format!("sent:{fingerprint}"))
    }

    /// The copy of that key which a server cannot evict.
    pub(super) fn idempotency_copy(&self, fingerprint: &str) -> String {
        self.beside_key(&self.stream, format_args!("sent:copy:{fingerprint}"))
    }

    /// The sorted set of those copies' fingerprints, by the end of their windows in Unix ms.
    pub(super) fn idempotency_ends(&self) -> String {
        self.beside_key(&self.stream, "sent:ends")
    }

    /// The hash of the group's queues.
    pub(crate) fn registry(&self) -> String {
        format!("taskrunner:{}:queues", self.group)
    }

    /// The key that exists while the queue is paused. It is in the stream's slot.
    pub(super) fn paused(&self) -> String {
        self.beside_stream("paused")
    }

    /// The hash of the schedules of periodic tasks. It is in the stream's slot.
    pub(crate) fn schedules(&self) -> String {
        self.beside_stream("schedules")
    }

    /// The hash of the schedules that clients have set. It is in the stream's slot, as are its two indexes.
    pub(crate) fn stored_schedules(&self) -> String {
        self.beside_stream("stored-schedules")
    }

    /// The sorted set of their names, by when the leader looks at them next.
    pub(crate) fn stored_due(&self) -> String {
        self.beside_stream("stored-due")
    }

    /// The sorted set of their names, all with score 0.
    pub(crate) fn stored_names(&self) -> String {
        self.beside_stream("stored-names")
    }

    /// The hash that records which instance declares which schedules. It is in the stream's slot.
    pub(crate) fn declarations(&self) -> String {
        self.beside_stream("declarations")
    }

    /// The shared and the scoped key of a unique lock, which are in one slot.
    ///
    /// Go knows only the shared key, so a task takes that one if it can. It takes the scoped key if a
    /// task with another [scope](crate::runner::model::UniqueLock::scope_of) holds the shared one. Its message names the
    /// key that it has taken, so every worker releases the right one.
    pub(super) fn lock_keys(&self, name: &str, scope: &str) -> [String; 2] {
        let shared = unique_lock(name);
        // The scoped key is the shared one plus the scope. On a cluster it needs a hash tag to stay in that key's slot.
        let scoped = match self.is_cluster && hash_tag(&shared).is_none() {
            true => format!("{LOCK_PREFIX}{{{}}}{name}{scope}", tag_for_slot_of(&shared)),
            false => format!("{shared}{scope}"),
        };
        [shared, scoped]
    }

    /// Like [`lock_keys`](Self::lock_keys), for the name in a stored message, which may be that of either key.
    pub(super) fn stored_lock_keys(&self, stored: &str, scope: &str) -> [String; 2] {
        let name = stored.strip_suffix(scope).unwrap_or(stored);
        // On a cluster, a scoped key can have a `{hash tag}` before the name. But a name can have braces of its own, so
        // they count as that tag only if the rest leads back to the stored key.
        let keys_if_tagged = name.split_once('}').map(|(_, name)| self.lock_keys(name, scope));
        keys_if_tagged
            .filter(|[_, scoped]| *scoped == unique_lock(stored))
            .unwrap_or_else(|| self.lock_keys(name, scope))
    }

    /// The key that a client holds while it requeues this dead letter in several steps.
    pub(super) fn requeue_claim(&self, id: &str) -> String {
        self.beside_key(&self.dead_letters, format!("requeue:{id}"))
    }

    /// A key of this group in the stream's slot.
    pub(super) fn beside_stream(&self, name: &str) -> String {
        // Many scripts take 19 of these, so this allocates only once.
        let (open, close) =
            if self.is_cluster && hash_tag(&self.stream).is_none() { ("{", "}:") } else { ("", ":") };
        [open, &self.stream, close, name, ":", &self.group].concat()
    }

    /// A key in the same slot as another. Only a cluster needs a hash tag for that.
    pub(super) fn beside_key(&self, key: &str, suffix: impl Display) -> String {
        if self.is_cluster { beside(key, suffix) } else { format!("{key}:{suffix}") }
    }

    /// The shell command `taskrunner queue dead <command>` for this queue, to suggest in messages. It names the queue
    /// unless that is the group's default one.
    pub(crate) fn dead_letter_command(&self, command: &str) -> String {
        let line = format!("taskrunner queue dead {command} {}", shell_option("group", &self.group));
        match self.stream == format!("{}:queue", self.group) {
            true => line,
            false => format!("{line} {}", queue_options(&self.stream)),
        }
    }

    /// The name of the scheduler's own timings among those of the tasks.
    pub(crate) fn schedule_timing(&self) -> String {
        format!("taskrunner:{}:delayed_tasks_schedule", self.group)
    }

    /// The channel that announces new delayed tasks. The message is the time at which the task is due.
    pub(super) fn delayed_channel(&self, set: DelayedSet) -> String {
        match set {
            DelayedSet::Shared => format!("{}:wake", self.delayed),
            DelayedSet::Own => format!("taskrunner:{}:delayed:wake", self.group),
            DelayedSet::Workflow => format!("taskrunner:{}:workflow-delayed:wake", self.group),
        }
    }

    /// The channel that announces results and finished batches. The message is the record's name.
    pub(super) fn ended_channel(&self) -> String {
        format!("taskrunner:ended:{}", self.records())
    }

    /// The channel that announces the first record, and new messages in the outbox.
    pub(super) fn upkeep_channel(&self) -> String {
        format!("taskrunner:upkeep:{}", self.records())
    }

    /// The channel that announces new queues.
    pub(super) fn registry_channel(&self) -> String {
        format!("{}:wake", self.registry())
    }

    /// The channel that announces cancelled tasks. The message is the task's id.
    pub(super) fn cancel_channel(&self) -> String {
        format!("taskrunner:{}:cancel:{}", self.group, self.stream)
    }

    /// The channel that announces entries which an instance has handed back.
    pub(super) fn returned_channel(&self) -> String {
        format!("taskrunner:{}:returned:wake", self.group)
    }

    /// The channel that announces that one of the group's queues was paused or resumed.
    pub(super) fn pause_channel(&self) -> String {
        format!("taskrunner:{}:paused:wake", self.group)
    }

    /// The channel that announces new schedules.
    pub(super) fn schedules_channel(&self) -> String {
        format!("taskrunner:{}:schedules:wake", self.group)
    }

    /// The channel that announces failed tasks that are due soon.
    pub(super) fn retries_channel(&self) -> String {
        format!("taskrunner:{}:retries:wake", self.group)
    }

    /// The capacity as the Go version stores it.
    pub(super) fn shared_capacity(&self) -> String {
        format!("taskrunner:{}:worker_tuning_capacity", self.group)
    }

    /// The channel that announces the leader's decisions about the capacity.
    pub(super) fn capacity_channel(&self) -> String {
        format!("{}:wake", self.capacity)
    }
}

/// The key by which the Go version counts the instances of all groups.
pub(crate) fn replication(host: &str) -> String {
    format!("taskrunner:replication:{host}")
}

/// The key of a unique lock, whose name is `<task>` or `<task>:<key>`.
pub(crate) fn unique_lock(name: &str) -> String {
    format!("{LOCK_PREFIX}{name}")
}

/// A key in the same cluster slot as `key`: `{key}:suffix`, or `key:suffix` if `key` has a hash tag.
///
/// This fails for a key without a hash tag but with a `}`, which would end ours.
pub(crate) fn beside(key: &str, suffix: impl Display) -> String {
    match hash_tag(key) {
        Some(_) => format!("{key}:{suffix}"),
        None => format!("{{{key}}}:{suffix}"),
    }
}

/// A hash tag for the slot of a key that has none: the key itself. If a `}` in it would end the tag, it is the lowest
/// number that hashes to the same slot.
fn tag_for_slot_of(key: &str) -> Cow<'_, str> {
    if !key.contains('}') {
        return key.into();
    }
    let wanted = slot(key.as_bytes());
    let mut tags = (0_u32..).map(|number| number.to_string());
    tags.find(|tag| slot(tag.as_bytes()) == wanted).expect("every slot has a number below 110,000").into()
}

/// The part of a key that a cluster hashes, if that is not the whole key.
fn hash_tag(key: &str) -> Option<&str> {
    let (_, rest) = key.split_once('{')?;
    let (tag, _) = rest.split_once('}')?;
    (!tag.is_empty()).then_some(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the Go version calls them.
    #[test]
    fn keys_are_those_that_other_implementations_use() {
        let keys = QueueKeys::new("example", "example_tasks", "default", false);
        assert_eq!(keys.stream, "example_tasks:default");
        assert_eq!(keys.delayed, "taskrunner:example:delayed_tasks");
        assert_eq!(keys.metrics, "taskrunner:example:metrics");
        assert_eq!(keys.schedule_timing(), "taskrunner:example:delayed_tasks_schedule");
        assert_eq!(keys.consumer("host", 3), "example_host_3");
        assert_eq!(replication("host"), "taskrunner:replication:host");
        assert_eq!(unique_lock("mail:a@b"), "taskrunner:unique:mail:a@b");
    }

    #[test]
    fn ours_are_beside_them() {
        let keys = QueueKeys::new("example", "example_tasks", "default", false);
        let on_cluster = QueueKeys::new("example", "example_tasks", "default", true);
        assert_eq!(keys.dead_letters, "example_tasks:default:dead");
        assert_eq!(keys.instances, "taskrunner:example:instances");
        assert_eq!(keys.capacity, "taskrunner:example:capacity");
        assert_eq!(keys.search(), "example_tasks:default:reclaim:example");
        assert_eq!(on_cluster.search(), "{example_tasks:default}:reclaim:example");
        assert_eq!(keys.retries(), "example_tasks:default:retries:example");
        assert_eq!(on_cluster.retries(), "{example_tasks:default}:retries:example");
        assert_eq!(keys.cancelled(), "example_tasks:default:cancelled:example");
        assert_eq!(keys.cancel_channel(), "taskrunner:example:cancel:example_tasks:default");
        assert_eq!(keys.waiting_for("hello"), "example:unknown:hello");
        assert_eq!(keys.waiting_for(&"x".repeat(999)).len(), "example:unknown:".len() + 100);
        assert_eq!(beside(&keys.metrics, 7), "{taskrunner:example:metrics}:7");
    }

    #[test]
    fn a_command_for_people_can_be_pasted_into_a_shell_whatever_the_names_are() {
        let of =
            |group, prefix, queue| QueueKeys::new(group, prefix, queue, false).dead_letter_command("list");
        assert_eq!(of("shop", "shop", "queue"), "taskrunner queue dead list --group shop");
        assert_eq!(of("my shop", "my shop", "queue"), "taskrunner queue dead list --group 'my shop'");
        let odd = r"taskrunner queue dead list --group a.b-1 --prefix 'Jörg'\''s' --queue '$x'";
        assert_eq!(of("a.b-1", "Jörg's", "$x"), odd);
    }

    #[test]
    fn what_is_beside_a_key_is_in_its_slot_whatever_braces_the_key_has() {
        for (key, expected) in
            [("a", "{a}:7"), ("a{b}c", "a{b}c:7"), ("a{}c", "{a{}c}:7"), ("a{b", "{a{b}:7")]
        {
            assert_eq!(beside(key, 7), expected);
        }
        for key in ["a", "a{b}c", "a:b:c"] {
            let of = |key: &str| hash_tag(key).unwrap_or(key).to_owned();
            assert_eq!(of(&beside(key, 7)), of(key), "{key}");
        }
    }
}
