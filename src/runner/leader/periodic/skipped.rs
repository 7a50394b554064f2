//! Counts the missed occurrences that get no task, so that one line in the log reports those of all schedules.

use std::iter;

use super::PlannedStep;
use crate::base::log;
use crate::base::text::counted;
use crate::runner::store::QueueStore;
use crate::schedule::Missed;

/// Counting goes through the occurrences one by one. Beyond this many, each further schedule counts only its first.
const MAX_COUNTED: usize = 10_000;

/// The occurrences that one look has skipped.
#[derive(Debug, Default)]
pub(super) struct SkippedOccurrences {
    count: usize,
    has_more: bool,
    schedules: usize,
    first_schedule: Option<String>,
}

impl SkippedOccurrences {
    /// Counts those of a step that has advanced its schedule.
    pub(super) fn add(&mut self, planned: &PlannedStep<'_>) {
        let PlannedStep { step, timing, missed_until } = planned;
        let dispatched = match step.schedule.missed {
            Missed::Skip => 0,
            Missed::Once => 1,
            Missed::All => return,
        };
        let occurrences =
            iter::successors(timing.next_after(step.schedule.done_until), |at| timing.next_after(*at));
        let mut skipped =
            occurrences.take_while(|at| *at <= step.done_until.min(*missed_until)).skip(dispatched);

        let count = skipped.by_ref().take(MAX_COUNTED.saturating_sub(self.count).max(1)).count();
        if count > 0 {
            self.count += count;
            self.has_more |= skipped.next().is_some();
            self.schedules += 1;
            self.first_schedule.get_or_insert_with(|| step.schedule.name.clone());
        }
    }

    pub(super) fn log(self, store: &QueueStore) {
        let Some(first) = self.first_schedule else { return };
        let schedules = match self.schedules {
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
