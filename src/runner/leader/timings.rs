//! Measuring the queues from the timings that the instances report.
//!
//! The timings are collected, used and then deleted, so that each report is in one measurement. If a leader ends
//! between the last two steps, the next one uses the same timings again.
//!
//! To *collect* them, the leader renames their key to one with its fencing *token*, which identifies its term. So it can
//! also find a collection that an earlier leader has not deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backlog::{BacklogReader, Purpose};
use super::term::LeaderTerm;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Measurement, TaskTiming};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::store::{ChoreError, StoredTimings, TimingCollection};

/// How many fields that are not numbers are reported.
const MAX_REPORTED_FIELDS: usize = 100;

/// What this leader knows about the timings that leaders have collected.
#[derive(Debug, Default)]
pub(super) struct CollectedTimings {
    /// The number of the next collection.
    pub(super) next: u64,
    /// This leader's collection that was used last. It may not be deleted yet.
    last_used: Option<u64>,
    /// The tokens of earlier leaders whose timings were used and may not be deleted yet.
    used_tokens: BTreeSet<String>,
    /// The fields that were reported because they are not numbers.
    reported_fields: BTreeSet<String>,
    /// The average time of a task in the last measurement. `None` until this leader has measured or read one.
    average: Option<Duration>,
    /// The same, except that a lone run counts only as far as the measurement before it agrees.
    confirmed_average: Duration,
    /// How many runs of each task were in this leader's measurements.
    measured_runs: BTreeMap<String, u64>,
    backlog: BacklogReader,
}

/// Collects the timings, passes the measurement to the callbacks, and deletes the timings.
pub(super) fn measure(term: &mut LeaderTerm<'_>, collected: &mut CollectedTimings) -> Result<(), ChoreError> {
    // Each attempt has its own number, since one without a reply may still be carried out.
    let number = collected.next;
    collected.next += 1;
    // The reply also has older collections that were never deleted, this leader's or an earlier one's.
    let collections = term.session.timings().collect(&term.fence, number)?;

    let timings = collected.sum_unused(term, &collections);
    let sum = timings.values().fold(TaskTiming::default(), TaskTiming::add);
    if sum.count > 0 {
        let previous = collected.average.replace(sum.average()).unwrap_or_default();
        collected.confirmed_average = if sum.count > 1 { sum.average() } else { sum.average().min(previous) };
    }
    if term.chores.has_measurement_callback {
        collected.call_back(term, timings.clone())?;
    }

    // From here on the timings are used, even if they cannot be deleted.
    collected.mark_used(&collections, &term.fence.token);
    add_runs(&mut collected.measured_runs, timings);
    // The same call stores `sum`, from which clients read the average.
    term.session.timings().delete(&term.fence, &collections, sum)?;
    // Those collections are gone now.
    collected.used_tokens.clear();
    Ok(())
}

fn add_runs(runs: &mut BTreeMap<String, u64>, timings: BTreeMap<String, TaskTiming>) {
    for (task, timing) in timings {
        let total = runs.entry(task).or_default();
        *total = total.saturating_add(timing.count);
    }
}

/// Timings that stay unreadable count as empty, so that the capacity is still decided. A measurement reports the error.
fn read_stored(term: &mut LeaderTerm<'_>) -> Result<StoredTimings, Error> {
    match term.session.timings().read() {
        Err(error) if error.kind() == ErrorKind::Permanent => Ok(StoredTimings::default()),
        read => read,
    }
}

impl CollectedTimings {
    /// A running total of each task's runs, which measurements do not reset.
    pub(super) fn ended_runs(&self, term: &mut LeaderTerm<'_>) -> Result<BTreeMap<String, u64>, Error> {
        let mut runs = self.measured_runs.clone();
        add_runs(&mut runs, read_stored(term)?.reported);
        Ok(runs)
    }

    /// The average time of a task, or zero if none is known. A new leader starts from the stored timings.
    pub(super) fn average(&mut self, term: &mut LeaderTerm<'_>) -> Result<Duration, Error> {
        if let Some(average) = self.average {
            return Ok(average);
        }
        let average = read_stored(term)?.average();
        self.average = Some(average);
        Ok(average)
    }

    /// Adds up the timings that were not used before, by task.
    fn sum_unused(
        &mut self,
        term: &LeaderTerm<'_>,
        collections: &[TimingCollection],
    ) -> BTreeMap<String, TaskTiming> {
        let mut timings = BTreeMap::<String, TaskTiming>::new();
        for collection in collections {
            if self.is_used(collection, &term.fence.token) {
                continue;
            }

            for field in &collection.fields {
                let Some(value) = field.value else {
                    self.report_invalid(term, &field.name);
                    continue;
                };
                let timing = timings.entry(field.task.clone()).or_default();
                // Each task has two fields: the total time of its runs, and their number.
                let total = if field.is_sum { &mut timing.sum_ms } else { &mut timing.count };
                *total = total.saturating_add(value);
            }
        }
        timings
    }

    /// Reads the backlog, and passes it to the callbacks with these timings. A long predicted wait is also an event.
    fn call_back(
        &mut self,
        term: &mut LeaderTerm<'_>,
        timings: BTreeMap<String, TaskTiming>,
    ) -> Result<(), Error> {
        let average = self.average(term)?;
        let mut backlog = self.backlog.read(term, average, Purpose::Measurement)?;
        backlog.allow_for_slowdown(self.confirmed_average);
        let measurement = Measurement {
            predicted_wait: backlog.predicted_wait(),
            timings,
            length: backlog.length,
            length_is_estimate: backlog.is_estimate,
            instances: backlog.instances,
            workers: backlog.workers,
        };

        let chores = term.chores;
        if chores.settings.long_queue.is_some_and(|threshold| measurement.predicted_wait > threshold) {
            chores.callbacks.send(CallbackEvent::LongQueue(measurement.clone()));
        }
        chores.callbacks.send(CallbackEvent::Measured(measurement));
        Ok(())
    }

    /// Whether an earlier measurement has used this collection, and then failed to delete it.
    fn is_used(&self, collection: &TimingCollection, own_token: &str) -> bool {
        if collection.token == own_token {
            self.last_used == Some(collection.number)
        } else {
            self.used_tokens.contains(&collection.token)
        }
    }

    /// Remembers these collections, so that the next measurement leaves them out if deleting them fails.
    fn mark_used(&mut self, collections: &[TimingCollection], own_token: &str) {
        for collection in collections {
            if collection.token == own_token {
                self.last_used = Some(collection.number);
            } else {
                self.used_tokens.insert(collection.token.clone());
            }
        }
    }

    /// Reports a field that is not a number, once in a term.
    fn report_invalid(&mut self, term: &LeaderTerm<'_>, field: &str) {
        if self.reported_fields.len() < MAX_REPORTED_FIELDS && self.reported_fields.insert(field.to_owned()) {
            let what = format!(
                "the field {field:?} of {:?} is not a number, and is ignored",
                term.session.keys.metrics
            );
            term.chores.callbacks.report(Error::new(ErrorKind::Permanent, what));
        }
    }
}
