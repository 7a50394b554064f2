//! Moving stranded tasks to where Go instances and older releases can see them. No step needs a leader, and each can be repeated.

use std::time::Duration;

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::store::DelayedSet;

/// The sets of delayed tasks that Go and some older releases do not know.
const NEWER_SETS: [DelayedSet; 2] = [DelayedSet::Own, DelayedSet::Workflow];

impl InspectedQueue<'_> {
    /// Returns how many tasks it has moved.
    pub(crate) fn hand_over(&mut self) -> Result<u64, Error> {
        let instances = self.session.instances().read()?;
        let stats = self.session.stats().read(None)?;

        let mut moved = stats.outbox;
        for set in NEWER_SETS {
            moved += self.session.delayed().enqueue_all_due(set)?;
        }
        self.session.outbox().drain()?;

        // The remaining steps give something up, which only helps if instances are left and all are older.
        let is_led_by_go = self.session.store.leader()?.is_some_and(|leader| leader.token.is_none());
        let has_instances = is_led_by_go || !instances.is_empty();
        let are_all_older = instances.iter().all(|instance| instance.stream.is_none());
        if !has_instances || !are_all_older {
            return Ok(moved);
        }

        if self.has_shared_set() && !self.has_other_main {
            for set in NEWER_SETS {
                moved += self.session.delayed().share(set)?;
            }
        }
        if stats.failing > 0 {
            // Release 4f39bc6 moves retries when they are due. Go instances, which have no record, never do.
            if instances.is_empty() {
                self.session.retries().make_due(None)?;
            }
            while self.session.retries().move_due(Duration::ZERO)?.is_some() {}
            moved += stats.failing.saturating_sub(self.session.stats().read(None)?.failing);
        }
        // Last, since the other steps can add to them.
        if self.session.limits().exist()? {
            moved += self.session.limits().admit_all(&mut |_| {})?;
        }
        Ok(moved)
    }
}
