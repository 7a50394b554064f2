//! What a stored schedule inherits when it gets another timing or queue. Times are in Unix ms.
//!
//! It does not catch up. But an occurrence of the last minute that both timings have has only raced with the leader, and stays due.

use std::iter;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use crate::base::log::WarningLimit;
use crate::base::{Instant, locked, log};
use crate::runner::model::ScheduleRecord;
use crate::runner::store::QueueStore;
use crate::schedule::{Missed, ScheduleTiming};

/// How far the clock of the old queue's node may be ahead. Beyond that, a clock was set back, and the schedule restarts.
const MAX_SKEW: u64 = 60_000;

/// The state of a stored schedule before a change.
pub(super) struct ReplacedSchedule {
    pub(super) timing: ScheduleTiming,
    pub(super) done_until: u64,
    pub(super) is_paused: bool,
    /// It was taken out of its queue.
    pub(super) was_moved: bool,
}

impl ReplacedSchedule {
    /// For one that stays in its queue. `None` if it is unreadable.
    pub(super) fn in_place(record: &ScheduleRecord) -> Option<Self> {
        let ScheduleRecord { done_until, is_paused, .. } = *record;
        Some(Self { timing: record.timing().ok()?, done_until, is_paused, was_moved: false })
    }

    /// The time after which the new timing's occurrences count. One time marks a schedule's progress, so this comes after
    /// each past occurrence that the old timing lacks.
    pub(super) fn continues_from(&self, new: &ScheduleTiming, now: u64) -> u64 {
        if self.was_moved && (now..=now + MAX_SKEW).contains(&self.done_until) {
            return self.done_until;
        }
        if self.is_paused {
            return now;
        }
        // Within a queue, the script knows the progress better than our earlier read.
        let earliest = Missed::until(if self.was_moved { self.done_until } else { 0 }, now).min(now);
        // From the end, since each check of a rare cron expression is slow.
        let recent = Vec::from_iter(occurrences(new, earliest, now));
        recent.into_iter().rfind(|at| !is_due_at(&self.timing, *at)).unwrap_or(earliest)
    }

    /// Logs a pause or an occurrence that the change has dropped.
    pub(super) fn log_losses(&self, queue: &QueueStore, name: &str, new: &ScheduleTiming, now: u64) {
        let group = &queue.keys.group;
        if self.is_paused {
            if self.was_moved {
                let message = format!(
                    "the schedule {name:?} is no longer paused, since it has moved to queue {:?}",
                    queue.name
                );
                log_loss(group, "pause", &message);
            }
            return;
        }

        let from = self.continues_from(new, now);
        let mut pending = occurrences(&self.timing, self.done_until, now);
        if let Some(dropped) = pending.find(|at| *at <= from || !is_due_at(new, *at)) {
            let message = format!(
                "the schedule {name:?} drops what has been due for {}s, unless the leader has just dispatched it; \
                 a new timing or queue does not catch up",
                (now - dropped) / 1000
            );
            log_loss(group, "occurrence", &message);
        }
    }
}

/// A deploy can change thousands of schedules, so a group gets one warning of each kind a minute.
fn log_loss(group: &str, kind: &str, message: &str) {
    static LOSSES: LazyLock<Mutex<WarningLimit<String>>> =
        LazyLock::new(|| Mutex::new(WarningLimit::new(Duration::from_secs(60))));

    let is_warning = locked(&LOSSES).count(format!("{kind} {group}"), Instant::now()).is_some();
    if is_warning {
        log::warn!("group {group:?}: {message} (for a minute, further ones are logged at the debug level)");
    } else {
        log::debug!("group {group:?}: {message}");
    }
}

fn occurrences(timing: &ScheduleTiming, after: u64, until: u64) -> impl Iterator<Item = u64> {
    iter::successors(timing.next_after(after), |at| timing.next_after(*at)).take_while(move |at| *at <= until)
}

fn is_due_at(timing: &ScheduleTiming, time: u64) -> bool {
    timing.next_after(time - 1) == Some(time)
}
