//! Moving tasks to where Go instances and older releases can see them. No step needs a leader, and each can be repeated.

use std::time::Duration;

use redis::cmd;

use super::due::PlannedMove;
use super::plan::{entry_fields, plan_task};
use crate::runner::error::Error;
use crate::runner::model::{DelayedMessage, Tag, TasksByName};
use crate::runner::store::registry::instances::read_instances;
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{BoundedConnection, DelayedSet, InspectedQueue, QueueStore, Script, script};

const READ_DELAYED: Script = script!("delayed/read_at");
const SHARE: Script = script!("delayed/share");

/// How many bytes of delayed tasks one step reads. A single task can have more.
const STEP_BYTES: usize = 1 << 20;

impl InspectedQueue {
    /// Returns how many tasks it has moved.
    pub(crate) fn hand_over(&self, connection: &mut BoundedConnection) -> Result<u64, Error> {
        let store = &self.store;
        let (instances, stats) = (read_instances(connection, &store.keys)?, store.stats(connection, None)?);
        let mut count = stats.outbox;
        for set in [DelayedSet::Own, DelayedSet::Workflow] {
            count += store.enqueue_all_due(connection, set)?;
        }
        store.drain_outbox(connection)?;
        // The remaining steps give something up, which only helps if instances are left and all are older.
        let is_led_by_go = store.leader()?.is_some_and(|leader| leader.token.is_none());
        if instances.iter().any(|instance| instance.stream.is_some()) || instances.is_empty() && !is_led_by_go
        {
            return Ok(count);
        }
        if self.has_shared_set() && !self.has_other_main {
            for set in [DelayedSet::Own, DelayedSet::Workflow] {
                count += store.share_delayed(connection, set)?;
            }
        }
        if stats.failing > 0 {
            // Release 4f39bc6 moves retries when they are due.
            if instances.is_empty() {
                store.retry_now(connection, None)?;
            }
            while store.move_retries(connection, Duration::ZERO)?.is_some() {}
            count += stats.failing.saturating_sub(store.stats(connection, None)?.failing);
        }
        // Last, since the other steps can add to them.
        match store.has_limits(connection)? {
            true => Ok(count + store.admit_all(connection, &mut drop)?),
            false => Ok(count),
        }
    }
}

impl QueueStore {
    /// Leaves the tasks that cannot be read, which a leader would make dead letters.
    fn enqueue_all_due(&self, connection: &mut BoundedConnection, set: DelayedSet) -> Result<u64, Error> {
        let (key, mut moved, mut skipped) = (self.keys.delayed_set(set), 0, 0);
        let plan = |entry: Vec<u8>| {
            let delayed = DelayedMessage::parse(&entry).ok()?;
            let (retry, headers) = entry_fields(&delayed);
            let queue = delayed.target.as_deref().map(|name| self.sibling(&name.into())).transpose().ok()?;
            let stream = &queue.as_ref().unwrap_or(self).keys.stream;
            let target = plan_task(stream, &TasksByName::default(), &delayed, &entry, true).ok()?;
            Some(PlannedMove { entry, source: set, other_queue: None, headers, retry, target })
        };
        loop {
            let due = self.read_due(connection, (set, skipped), STEP_BYTES)?.entries;
            let (count, moves) = (due.len(), Vec::from_iter(due.into_iter().filter_map(plan)));
            if count == 0 {
                return Ok(moved);
            }
            let eval = self.eval_enqueue_due(
                |script, keys| script.eval_behind(FenceCheck::None, keys),
                &key,
                &moves,
            );
            let reply = connection.send(&key, &eval);
            reply.map_err(|error| Error::call(format!("enqueue the due tasks in {key:?}"), error))?;
            (moved, skipped) = (moved + moves.len() as u64, skipped + count - moves.len());
        }
    }

    /// Moves delayed tasks to the set that every leader reads. An older one would drop a member's batch, and move a follow-up
    /// for another queue to this one, so those stay.
    fn share_delayed(&self, connection: &mut BoundedConnection, set: DelayedSet) -> Result<u64, Error> {
        let (key, shared, mut moved, mut skipped) = (self.keys.delayed_set(set), &self.keys.delayed, 0, 0);
        let failed = |error| Error::call(format!("move the delayed tasks in {key:?} to {shared:?}"), error);
        loop {
            let eval = READ_DELAYED.eval_with(&[&key], &[skipped, STEP_BYTES]);
            let mut tasks: Vec<(String, Vec<u8>)> = connection.query(&key, &eval).map_err(failed)?;
            let count = tasks.len();
            if count == 0 {
                return Ok(moved);
            }
            tasks.retain(|(_, member)| {
                DelayedMessage::parse(member).is_ok_and(|task| {
                    let is_member =
                        task.headers.get(Tag::HEADER).is_some_and(|tag| Tag::parse(tag).batch.is_some());
                    !is_member && task.target.is_none_or(|to| to == *self.name)
                })
            });
            if !self.keys.is_cluster {
                connection.send(&key, SHARE.eval(&[&key, shared]).arg(&tasks)).map_err(failed)?;
            } else if !tasks.is_empty() {
                // The sets can be on different nodes. In this order, a task can be repeated but not lost.
                connection.send(shared, cmd("ZADD").arg(shared).arg(&tasks)).map_err(failed)?;
                let members = Vec::from_iter(tasks.iter().map(|(_, member)| member));
                connection.send(&key, cmd("ZREM").arg(&key).arg(members)).map_err(failed)?;
            }
            (moved, skipped) = (moved + tasks.len() as u64, skipped + count - tasks.len());
        }
    }
}
