//! Moving stranded tasks to where Go instances can see them. No step needs a leader, and each can be repeated.
//!
//! A task is *stranded* after a rollback to Go if it is in a key that Go does not read: a queue's own sets of delayed
//! tasks, the outbox (messages that wait to be forwarded to their queues), the retries, or the tasks that limits hold back.

use std::time::Duration;

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::store::DelayedSet;

/// The sets of delayed tasks that Go does not know.
const HIDDEN_SETS: [DelayedSet; 2] = [DelayedSet::Own, DelayedSet::Workflow];

impl InspectedQueue<'_> {
    /// Enqueues the stranded delayed tasks that are due, and forwards the outbox. If only Go instances are running,
    /// it moves the other stranded tasks too. Returns how many tasks it has moved.
    pub(crate) fn hand_over(&mut self) -> Result<u64, Error> {
        let instances = self.session.instances().read()?;
        let stats = self.session.stats().read(None)?;

        // The outbox is counted beforehand, and drained below.
        let mut moved = stats.outbox;
        for set in HIDDEN_SETS {
            moved += self.session.delayed().enqueue_all_due(set)?;
        }
        self.session.outbox().drain()?;

        // The remaining steps give up guarantees, such as backoffs and limits. That only helps if instances are left and all
        // are Go's, which have neither a token nor a record.
        let is_led_by_go = self.session.store.leader()?.is_some_and(|leader| leader.token.is_none());
        if !is_led_by_go || !instances.is_empty() {
            return Ok(moved);
        }

        // Move the delayed tasks that are not due yet to the group's shared set, the only one that a Go leader reads. It
        // enqueues all those tasks in the queue that it was set up with, so that must be this queue and no other.
        if self.has_shared_set() && !self.has_other_main {
            for set in HIDDEN_SETS {
                moved += self.session.delayed().share(set)?;
            }
        }
        if stats.failing > 0 {
            // Go never moves retries, so all are made due now.
            let any_task_name = None;
            self.session.retries().make_due(any_task_name)?;
            // Each call moves one batch, and returns `Some` if more are due.
            while self.session.retries().move_due(Duration::ZERO)?.is_some() {}
            moved += stats.failing.saturating_sub(self.session.stats().read(None)?.failing);
        }
        // Admit the tasks that limits hold back, and ignore the progress.
        // This comes last, since the other steps can add to them.
        if self.session.limits().exist()? {
            moved += self.session.limits().admit_all(&mut |_| {})?;
        }
        Ok(moved)
    }
}
