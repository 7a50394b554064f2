//! Forgetting a group that is gone for good.

use super::handle::Monitor;
use super::snapshot::GroupSnapshot;
use crate::base::text::counted;
use crate::election::store::group_in;
use crate::election::{self, GroupKind, keys};
use crate::records::{self, SavedCheckpoint};
use crate::redis::{CallError, ErrorCode};
use crate::runner::diagnosis::action::QueueAction;
use crate::runner::{Error, GroupOrphans};

impl Monitor {
    /// Deletes the records of a group or of a crontab's job, and lists them in words. That includes
    /// the tasks which a purge has left with dead instances.
    ///
    /// # Errors
    ///
    /// The group has a live instance, another task or a stored schedule, or Redis has failed. It is safe to repeat.
    // Public only for the integration tests.
    #[doc(hidden)]
    pub fn forget(&self, name: &str) -> Result<Vec<String>, Error> {
        self.forget_announcing(name, |_| {})
    }

    /// Like [`forget`](Self::forget). Before it deletes anything, `announce` gets the checkpoints that will go.
    pub(crate) fn forget_announcing(
        &self,
        name: &str,
        announce: impl FnOnce(&[SavedCheckpoint]),
    ) -> Result<Vec<String>, Error> {
        let in_use = |uses: &str| Error::options(format!("group {name:?} is still in use: it has {uses}"));
        let mut snapshot = match self.snapshot_of(name) {
            Ok(snapshot) => snapshot,
            Err(error) => return self.forget_beside_data(name, error, announce).map_err(Error::looked_up),
        };
        let group = &mut snapshot.groups[0];
        let has_queues = group.status.kind == Some(GroupKind::Queue) || !group.queues.is_empty();
        let mut orphans = GroupOrphans::default();
        if has_queues {
            let client = self.client(name)?;
            // This adds the default queue, which Go producers do not register.
            group.queues = client.inspector().queue_snapshots(None)?;
            if !is_live(group) {
                orphans = GroupOrphans::take_from(&client, &mut group.queues)?;
            }
        }
        let (group, uses) = (&snapshot.groups[0], snapshot.uses_of(name));
        if !uses.is_empty() {
            return Err(in_use(&(uses.join(", ") + &purge_advice(group))));
        }
        // A job has no holder during a handover, such as after each failure.
        let lease = &group.status.lease.key;
        if let Some((crontab, _)) = name.rsplit_once('/').filter(|_| keys::is_shard(lease)) {
            let live = election::inspect_shards(self.store(), crontab).map_err(Error::looked_up)?;
            if live.shards.iter().any(|shard| shard.key == *lease) {
                return Err(in_use("a line in the crontab of a live instance"));
            }
        }
        let mut checkpoints = 0;
        let shards = records::forget_records(self.store(), name, lease, |found| {
            checkpoints = found.len();
            announce(found);
        });
        let shards =
            shards.map_err(Error::looked_up)?.ok_or_else(|| in_use("a lease that has yet to expire"))?;
        let mut tasks = 0;
        if has_queues {
            // Nothing refuses from here on.
            let client = self.client(name)?;
            tasks = orphans.delete(&client)?;
            client.inspector().forget_group()?;
        }
        let schedules = group.queues.values().flatten().map(|queue| queue.details.schedules.len()).sum();
        let counts = [
            (shards, group.shard_noun()),
            (checkpoints, "checkpoint"),
            (group.queues.len(), "empty queue"),
            (schedules, "schedule"),
        ];
        let parts =
            counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun));
        let is_only_a_lock = group.status.has_foreign_holder() && group.status.kind.is_none();
        let history = (group.status.exists && !is_only_a_lock).then(|| "its history".to_owned());
        let tasks = (tasks > 0).then(|| format!("{} that dead instances held", counted(tasks, "task")));
        Ok(history.into_iter().chain(parts).chain(tasks).collect())
    }

    /// Forgets a group that cannot be read because the user has given its lease key another type. Otherwise returns the error.
    fn forget_beside_data(
        &self,
        name: &str,
        error: election::Error,
        announce: impl FnOnce(&[SavedCheckpoint]),
    ) -> Result<Vec<String>, election::Error> {
        if self.store().lease_prefix().is_none() || CallError::code_in(&error) != Some(ErrorCode::WrongType) {
            return Err(error);
        }
        let group = group_in(self.store(), name)?;
        if self.groups()?.iter().all(|listed| listed.lease.key != group.lease()) {
            return Ok(Vec::new());
        }
        records::forget_records(self.store(), name, group.lease(), announce)?.ok_or(error)?;
        Ok(vec!["its history".to_owned()])
    }
}

fn is_live(group: &GroupSnapshot) -> bool {
    group.status.lease.leader.is_some()
        || group.queues.values().flatten().any(|queue| queue.stats.instances > 0)
}

/// Says how to delete the tasks and stored schedules of a group that has no instance.
fn purge_advice(group: &GroupSnapshot) -> String {
    if is_live(group) {
        return String::new();
    }
    let mut purges = Vec::new();
    let mut removals = Vec::new();
    for queue in group.queues.values().flatten() {
        let command =
            |action: QueueAction<'_>| format!("`{}`", action.command(group.name(), &queue.stats.queue));
        purges.extend((queue.unfinished() > 0).then(|| command(QueueAction::PurgeQueued)));
        purges.extend((queue.stats.dead_letters > 0).then(|| command(QueueAction::PurgeDeadLetters)));
        if queue.details.stored_schedules.total > 0 {
            removals.push(command(QueueAction::RemoveStoredSchedules));
        }
    }

    let mut advice = String::new();
    for (what, commands) in [("stored schedules", removals), ("tasks", purges)] {
        if !commands.is_empty() {
            advice += &format!("; to delete its {what}, run {}", commands.join(" and "));
        }
    }
    if advice.is_empty() { advice } else { advice + ", and then forget it again" }
}
