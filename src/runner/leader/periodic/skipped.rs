//! Counts the missed occurrences that get no task, so that one line in the log reports those of all schedules.

use std::collections::BTreeSet;
use std::iter;
use std::time::Duration;

use super::planner::PlannedStep;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::store::QueueStore;

/// Counting goes through the occurrences one by one. Beyond this many, each further schedule counts only its first.
const MAX_COUNTED: usize = 10_000;
/// The shortest time between two warnings.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// The occurrences that were skipped since the last warning.
#[derive(Debug, Default)]
pub(crate) struct SkippedOccurrences {
    pub(crate) count: usize,
    has_more: bool,
    schedules: BTreeSet<String>,
    logged_at: Option<Instant>,
}

impl SkippedOccurrences {
    /// Counts those of a step that has advanced its schedule.
    pub(super) fn add(&mut self, planned: &PlannedStep<'_>) {
        let PlannedStep { step, timing, missed_until, .. } = planned;
        let dispatched = step.due.iter().filter(|due| *due <= missed_until).count();
        let occurrences =
            iter::successors(timing.next_after(step.schedule.done_until), |at| timing.next_after(*at));
        let mut skipped =
            occurrences.take_while(|at| *at <= step.done_until.min(*missed_until)).skip(dispatched);

        let count = skipped.by_ref().take(MAX_COUNTED.saturating_sub(self.count).max(1)).count();
        if count > 0 {
            self.count += count;
            self.has_more |= skipped.next().is_some();
            self.schedules.insert(step.schedule.name.clone());
        }
    }

    /// Logs the first ones at once, and later ones at most once a minute.
    pub(super) fn log_if_due(&mut self, store: &QueueStore, now: Instant) {
        if self.count > 0 && self.logged_at.is_none_or(|at| now >= at + LOG_PAUSE) {
            self.log(store);
            *self = Self { logged_at: Some(now), ..Self::default() };
        }
    }

    pub(crate) fn log(&self, store: &QueueStore) {
        let Some(first) = self.schedules.first() else { return };
        let schedules = match self.schedules.len() {
            1 => format!("the schedule {first:?}"),
            count => format!("{count} schedules, such as {first:?},"),
        };
        log::warn!(
            "group {:?}: skipped {}{} of {schedules} in queue {:?}; only `Missed::All` runs every missed occurrence",
            store.keys.group,
            if self.has_more { "more than " } else { "" },
            counted(self.count, "missed occurrence"),
            store.name,
        );
    }
}
