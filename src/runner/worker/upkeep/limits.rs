//! The chores that keep a queue's limits moving. The instances that serve the queue do them, and not the leader, which
//! may not know the tasks or may be a Go instance.
//!
//! To *admit* a held-back task is to move it into the stream. The server keeps a *timer* for each lane that can admit a
//! task later, but an instance has to call when that time comes. An instance plans such a call when it starts a task, and
//! stops calling when another instance was faster. So the calls grow with the rate, and not with the rate times the
//! instances.
//!
//! To *declare* limits is to tell the server that they still apply. A *repair* searches, in steps, for permits whose task
//! is gone, and releases them.

use std::time::Duration;

use super::state::TIMER_RESOLUTION;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::declarations;
use crate::runner::store::{BoundedConnection, RepairCursor, TimerRun, unless_polled};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// How often an instance declares its limits and checks permits, while the queue has limited tasks.
const DECLARE_EVERY: Duration = Duration::from_secs(1);
/// How often an instance without limits looks for tasks that an earlier deploy has held back.
const CHECK_HELD_BACK_EVERY: Duration = Duration::from_secs(5);
/// The pause between the steps of a repair, which leaves the server time for others.
const REPAIR_PAUSE: Duration = Duration::from_millis(20);

/// Admits the held-back tasks whose timer is due, without declaring any limits.
///
/// Returns when to call again: at the next timer, if this call found one due or came just too early. Otherwise it returns
/// `NEVER`, and the chore sleeps until `admission_due_in` gives it a new time.
pub(super) fn run_timers(queue: &QueueState, connection: &mut BoundedConnection) -> Result<Instant, Error> {
    let TimerRun { was_due, next } = queue.store.session(connection).limits().run_timers(&[])?;
    match next {
        Some(next) if was_due || next <= TIMER_RESOLUTION => Ok(Instant::now() + next.max(TIMER_RESOLUTION)),
        // There is no timer, or another instance has run the due one and will run the next, too.
        _ => Ok(Instant::NEVER),
    }
}

/// Declares this instance's limits, and releases lost permits.
#[derive(Default)]
pub(super) struct LimitUpkeep {
    cursor: RepairCursor,
    repair_at: Option<Instant>,
}

impl LimitUpkeep {
    /// Takes one step of the repair if that is due. Then declares this instance's limits, which lapse unless they are
    /// repeated, and admits the tasks whose timer is due. It does none of this while the server has no limits for the
    /// queue.
    ///
    /// Returns when to call again.
    pub(super) fn run(
        &mut self,
        instance: &Instance,
        queue: &QueueState,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let store = &queue.store;
        let now = Instant::now();
        let tasks = instance.handlers.values().map(|handler| &handler.task);

        // `has_records` also finds the lanes and tasks of a limit that Redis has lost, which need a repair. An instance
        // without limits only asks whether any `exist`, as from an earlier deploy, and asks less often.
        let has_own_limits = tasks.clone().any(|task| !task.limits().is_empty());
        if has_own_limits && !store.session(connection).limits().has_records()? {
            return Ok(now + DECLARE_EVERY);
        }
        if !has_own_limits && !store.session(connection).limits().exist()? {
            return Ok(now + unless_polled(store, CHECK_HELD_BACK_EVERY));
        }

        let is_repair_due = self.repair_at.is_none_or(|at| at <= now);
        let repair_result =
            is_repair_due.then(|| store.session(connection).limits().repair_permits(&mut self.cursor));

        // The limits are declared even after a failed repair, or they would lapse.
        let declared = Vec::from_iter(tasks.flat_map(declarations));
        if let Some(next) = store.session(connection).limits().run_timers(&declared)?.next {
            queue.upkeep.admission_due_in(next);
        }

        if let Some(repair_result) = repair_result {
            let has_more = repair_result?;
            let pause = if has_more { REPAIR_PAUSE } else { DECLARE_EVERY };
            self.repair_at = Some(Instant::now() + pause);
        }
        Ok(self.repair_at.unwrap_or(now))
    }
}
