//! Moving stranded tasks to where Go instances and older releases can see them. No step needs a leader, and each can be repeated.

use std::time::Duration;

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::store::{BoundedConnection, DelayedSet};

impl InspectedQueue {
    /// Returns how many tasks it has moved.
    pub(crate) fn hand_over(&self, connection: &mut BoundedConnection) -> Result<u64, Error> {
        let store = &self.store;
        let (instances, stats) =
            (store.session(connection).instances().read()?, store.session(connection).stats().read(None)?);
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
