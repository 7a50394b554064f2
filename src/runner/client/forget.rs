//! Forgetting a group that is gone for good.

use super::monitor::Monitor;
use crate::election::{self, GroupKind};
use crate::records;
use crate::runner::diagnosis::{GroupSnapshot, QueueAction};
use crate::runner::error::Error;
use crate::runner::text::counted;

impl Monitor {
    /// For the command line: deletes the records of a group or of a crontab's job, and lists them in words.
    ///
    /// # Errors
    ///
    /// The group has a live instance or a task, or Redis has failed. It is safe to repeat.
    #[doc(hidden)]
    pub fn forget(&self, name: &str) -> Result<Vec<String>, Error> {
        let in_use = |uses: &str| Error::options(format!("group {name:?} is still in use: it has {uses}"));
        let mut snapshot = self.snapshot_of(name).map_err(Error::looked_up)?;
        let group = &mut snapshot.groups[0];
        let has_queues = group.status.kind == Some(GroupKind::Queue) || !group.queues.is_empty();
        if has_queues {
            // This adds the default queue, which Go and older producers do not register.
            group.queues =
                self.client(name)?.with_store(|store, connection| store.queue_snapshots(connection, None))?;
        }
        let (group, uses) = (&snapshot.groups[0], snapshot.uses_of(name));
        if !uses.is_empty() {
            return Err(in_use(&(uses.join(", ") + &purge_advice(group))));
        }
        // A job has no holder during a handover, such as after each failure.
        let lease = &group.status.lease.key;
        if let Some((crontab, _)) = name.rsplit_once('/').filter(|_| lease.contains(":shard:")) {
            let live = election::inspect_shards(self.store(), crontab).map_err(Error::looked_up)?;
            if live.shards.iter().any(|shard| shard.key == *lease) {
                return Err(in_use("a line in the crontab of a live instance"));
            }
        }
        let shards = records::forget_records(self.store(), name, lease);
        let shards =
            shards.map_err(Error::looked_up)?.ok_or_else(|| in_use("a lease that has yet to expire"))?;
        if has_queues {
            self.client(name)?.with_store(|store, connection| store.forget_group(connection))?;
        }
        let schedules = group.queues.values().flatten().map(|queue| queue.details.schedules.len()).sum();
        let counts =
            [(shards, group.shard_noun()), (group.queues.len(), "empty queue"), (schedules, "schedule")];
        let parts =
            counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun));
        Ok(group.status.exists.then(|| "its history".to_owned()).into_iter().chain(parts).collect())
    }
}

/// Says how to delete the tasks of a group that has no instance.
fn purge_advice(group: &GroupSnapshot) -> String {
    let queues = group.queues.values().flatten();
    if group.status.lease.leader.is_some() || queues.clone().any(|queue| queue.stats.instances > 0) {
        return String::new();
    }
    let mut commands = Vec::new();
    for queue in queues {
        let purge =
            |action: QueueAction<'_>| format!("`{}`", action.command(group.name(), &queue.stats.queue));
        commands.extend((queue.unfinished() > 0).then(|| purge(QueueAction::PurgeQueued)));
        commands.extend((queue.stats.dead_letters > 0).then(|| purge(QueueAction::PurgeDeadLetters)));
    }
    if commands.is_empty() {
        String::new()
    } else {
        format!("; to delete its tasks, run {}", commands.join(" and "))
    }
}
