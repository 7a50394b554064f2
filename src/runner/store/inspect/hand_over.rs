//! Moving stranded tasks to where Go instances and older releases can see them. No step needs a leader, and each can be repeated.
//!
//! A task is *stranded* after a rollback if it is in a key that the remaining instances do not read: a newer set of delayed
//! tasks, the outbox (messages that wait to be forwarded to their queues), the retries, or the tasks that limits hold back.

use std::time::Duration;

use super::queue::InspectedQueue;
use crate::runner::error::Error;
use crate::runner::store::DelayedSet;

/// The sets of delayed tasks that Go and some older releases do not know.
const NEWER_SETS: [DelayedSet; 2] = [DelayedSet::Own, DelayedSet::Workflow];

impl InspectedQueue<'_> {
    /// Enqueues the stranded delayed tasks that are due, and forwards the outbox. If only Go instances or older releases
    /// are running, it moves the other stranded tasks too. Returns how many tasks it has moved.
    pub(crate) fn hand_over(&mut self) -> Result<u64, Error> {
        let instances = self.session.instances().read()?;
        let stats = self.session.stats().read(None)?;

        // The outbox is counted beforehand, and drained below.
        let mut moved = stats.outbox;
        for set in NEWER_SETS {
            moved += self.session.delayed().enqueue_all_due(set)?;
        }
        self.session.outbox().drain()?;

        // The remaining steps give up guarantees, such as backoffs and limits. That only helps if instances are left and all
        // are older. A Go leader has no token, and an older release does not record its stream.
        let is_led_by_go = self.session.store.leader()?.is_some_and(|leader| leader.token.is_none());
        let has_instances = is_led_by_go || !instances.is_empty();
        let are_all_older = instances.iter().all(|instance| instance.stream.is_none());
        if !has_instances || !are_all_older {
            return Ok(moved);
        }

        // Move the delayed tasks that are not due yet to the group's shared set, the only one that older leaders read. They
        // enqueue all its tasks in the queue that they were set up with, so that must be this queue and no other.
        if self.has_shared_set() && !self.has_other_main {
            for set in NEWER_SETS {
                moved += self.session.delayed().share(set)?;
            }
        }
        if stats.failing > 0 {
            // An older Rust release moves retries when they are due, but Go never does. Go instances have no record, so
            // without any record, all retries are made due now.
            if instances.is_empty() {
                let any_task_name = None;
                self.session.retries().make_due(any_task_name)?;
            }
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
