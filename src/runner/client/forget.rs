//! Forgetting a group that is gone for good.

use std::collections::BTreeMap;

use super::handle::Client;
use super::monitor::Monitor;
use crate::base::text::counted;
use crate::election::{self, GroupKind};
use crate::records;
use crate::runner::diagnosis::{GroupSnapshot, QueueAction};
use crate::runner::error::Error;
use crate::runner::store::{BatchChange, InspectedQueue};

impl Monitor {
    /// For the command line: deletes the records of a group or of a crontab's job, and lists them in words. That includes
    /// the tasks which a purge has left with dead instances.
    ///
    /// # Errors
    ///
    /// The group has a live instance or another task, or Redis has failed. It is safe to repeat.
    #[doc(hidden)]
    pub fn forget(&self, name: &str) -> Result<Vec<String>, Error> {
        let in_use = |uses: &str| Error::options(format!("group {name:?} is still in use: it has {uses}"));
        let mut snapshot = self.snapshot_of(name).map_err(Error::looked_up)?;
        let group = &mut snapshot.groups[0];
        let has_queues = group.status.kind == Some(GroupKind::Queue) || !group.queues.is_empty();
        let mut orphans = GroupOrphans::default();
        if has_queues {
            let client = self.client(name)?;
            // This adds the default queue, which Go and older producers do not register.
            group.queues = client.with_store(|store, connection| store.queue_snapshots(connection, None))?;
            orphans = GroupOrphans::take_from(&client, group)?;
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
        let mut tasks = 0;
        if has_queues {
            // Nothing refuses from here on.
            let client = self.client(name)?;
            tasks = orphans.delete(&client)?;
            client.with_store(|store, connection| store.forget_group(connection))?;
        }
        let schedules = group.queues.values().flatten().map(|queue| queue.details.schedules.len()).sum();
        let counts =
            [(shards, group.shard_noun()), (group.queues.len(), "empty queue"), (schedules, "schedule")];
        let parts =
            counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun));
        let history = group.status.exists.then(|| "its history".to_owned());
        let tasks = (tasks > 0).then(|| format!("{} that dead instances held", counted(tasks, "task")));
        Ok(history.into_iter().chain(parts).chain(tasks).collect())
    }
}

/// Where a group has tasks that a purge has left with dead instances.
#[derive(Default)]
struct GroupOrphans {
    queues: Vec<String>,
    /// How many of them each batch has, by its id.
    batches: BTreeMap<String, u64>,
}

impl GroupOrphans {
    /// Finds them, and removes them from the snapshot, with the batches that wait for nothing else. It only reads Redis.
    fn take_from(client: &Client, group: &mut GroupSnapshot) -> Result<Self, Error> {
        let mut found = Self::default();
        if is_live(group) {
            return Ok(found);
        }

        for queue in group.queues.values_mut().flatten().filter(|queue| queue.stats.running > 0) {
            let orphans = client.inspector().with_queue(&queue.stats.queue, InspectedQueue::count_orphans)?;
            queue.stats.length = queue.stats.length.saturating_sub(orphans.count);
            found.queues.push(queue.stats.queue.clone());
            for (batch, members) in orphans.batches {
                *found.batches.entry(batch).or_default() += members;
            }
        }

        for queue in group.queues.values_mut().flatten() {
            queue.details.batches.retain(|batch| {
                let info = &batch.info;
                let ended = info.succeeded + info.dead + info.cancelled;
                found.batches.get(&info.id).is_none_or(|orphans| info.total != Some(ended + orphans))
            });
        }
        Ok(found)
    }

    /// Returns how many tasks it has deleted.
    fn delete(&self, client: &Client) -> Result<u64, Error> {
        // Otherwise the end of a batch's last member would enqueue its final task.
        for batch in self.batches.keys() {
            client.change_batch(batch, BatchChange::Retire)?;
        }

        let inspector = client.inspector();
        let mut deleted = 0;
        for queue in &self.queues {
            deleted += inspector.with_queue(queue, InspectedQueue::delete_orphans)?;
        }

        // A batch that has finished notifies the other queues through the outbox of its own.
        for client in self.batches.keys().filter_map(|batch| client.for_batch(batch)) {
            client.with_store(|store, connection| store.clean_up_for_client(connection))?;
        }
        Ok(deleted)
    }
}

fn is_live(group: &GroupSnapshot) -> bool {
    group.status.lease.leader.is_some()
        || group.queues.values().flatten().any(|queue| queue.stats.instances > 0)
}

/// Says how to delete the tasks of a group that has no instance.
fn purge_advice(group: &GroupSnapshot) -> String {
    if is_live(group) {
        return String::new();
    }
    let mut commands = Vec::new();
    for queue in group.queues.values().flatten() {
        let purge =
            |action: QueueAction<'_>| format!("`{}`", action.command(group.name(), &queue.stats.queue));
        commands.extend((queue.unfinished() > 0).then(|| purge(QueueAction::PurgeQueued)));
        commands.extend((queue.stats.dead_letters > 0).then(|| purge(QueueAction::PurgeDeadLetters)));
    }
    if commands.is_empty() {
        String::new()
    } else {
        format!("; to delete its tasks, run {}, and then forget it again", commands.join(" and "))
    }
}
