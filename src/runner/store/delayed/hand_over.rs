//! Moving tasks to where Go instances and older releases can see them. No step needs a leader, and each can be repeated.

use std::time::Duration;

use redis::cmd;

use super::DelayedStore;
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
        let (instances, stats) =
            (read_instances(connection, &store.keys)?, store.session(connection).stats().read(None)?);
        let mut count = stats.outbox;
        for set in [DelayedSet::Own, DelayedSet::Workflow] {
            count += store.session(connection).delayed().enqueue_all_due(set)?;
        }
        store.session(connection).outbox().drain()?;
        // The remaining steps give something up, which only helps if instances are left and all are older.
        let is_led_by_go = store.leader()?.is_some_and(|leader| leader.token.is_none());
        if instances.iter().any(|instance| instance.stream.is_some()) || instances.is_empty() && !is_led_by_go
        {
            return Ok(count);
        }
        if self.has_shared_set() && !self.has_other_main {
            for set in [DelayedSet::Own, DelayedSet::Workflow] {
                count += store.session(connection).delayed().share(set)?;
            }
        }
        if stats.failing > 0 {
            // Release 4f39bc6 moves retries when they are due.
            if instances.is_empty() {
                store.session(connection).retries().make_due(None)?;
            }
            while store.session(connection).retries().move_due(Duration::ZERO)?.is_some() {}
            count += stats.failing.saturating_sub(store.session(connection).stats().read(None)?.failing);
        }
        // Last, since the other steps can add to them.
        match store.session(connection).limits().exist()? {
            true => Ok(count + store.session(connection).limits().admit_all(&mut drop)?),
            false => Ok(count),
        }
    }
}

impl DelayedStore<'_> {
    /// Leaves the tasks that cannot be read, which a leader would make dead letters.
    fn enqueue_all_due(&mut self, set: DelayedSet) -> Result<u64, Error> {
        let (mut moved, mut skipped) = (0, 0);
        let store = self.session.store;
        let plan = |entry: Vec<u8>| {
            let delayed = DelayedMessage::parse(&entry).ok()?;
            let (retry, headers) = entry_fields(&delayed);
            let queue = delayed.target.as_deref().map(|name| store.sibling(&name.into())).transpose().ok()?;
            let stream = &queue.as_ref().unwrap_or(store).keys.stream;
            let target = plan_task(stream, &TasksByName::default(), &delayed, &entry, true).ok()?;
            Some(PlannedMove { entry, source: set, other_queue: None, headers, retry, target })
        };
        loop {
            let due = self.read_due((set, skipped), STEP_BYTES)?.entries;
            let (count, moves) = (due.len(), Vec::from_iter(due.into_iter().filter_map(plan)));
            if count == 0 {
                return Ok(moved);
            }
            self.enqueue_unfenced(set, &moves)?;
            (moved, skipped) = (moved + moves.len() as u64, skipped + count - moves.len());
        }
    }

    /// Moves delayed tasks to the set that every leader reads. An older one would drop a member's batch, and move a follow-up
    /// for another queue to this one, so those stay.
    fn share(&mut self, set: DelayedSet) -> Result<u64, Error> {
        let (key, shared, mut moved, mut skipped) =
            (self.session.keys.delayed_set(set), &self.session.keys.delayed, 0, 0);
        let failed = |error| Error::call(format!("move the delayed tasks in {key:?} to {shared:?}"), error);
        loop {
            let eval = READ_DELAYED.eval_with(&[&key], &[skipped, STEP_BYTES]);
            let mut tasks: Vec<(String, Vec<u8>)> = self.session.query(&key, &eval).map_err(failed)?;
            let count = tasks.len();
            if count == 0 {
                return Ok(moved);
            }
            tasks.retain(|(_, member)| {
                DelayedMessage::parse(member).is_ok_and(|task| {
                    let is_member =
                        task.headers.get(Tag::HEADER).is_some_and(|tag| Tag::parse(tag).batch.is_some());
                    !is_member && task.target.is_none_or(|to| to == *self.session.store.name)
                })
            });
            if !self.session.keys.is_cluster {
                self.session.send(&key, SHARE.eval(&[&key, shared]).arg(&tasks)).map_err(failed)?;
            } else if !tasks.is_empty() {
                // The sets can be on different nodes. In this order, a task can be repeated but not lost.
                self.session.send(shared, cmd("ZADD").arg(shared).arg(&tasks)).map_err(failed)?;
                let members = Vec::from_iter(tasks.iter().map(|(_, member)| member));
                self.session.send(&key, cmd("ZREM").arg(&key).arg(members)).map_err(failed)?;
            }
            (moved, skipped) = (moved + tasks.len() as u64, skipped + count - tasks.len());
        }
    }
}
