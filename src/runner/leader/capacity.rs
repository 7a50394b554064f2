//! Measuring the queues, and deciding the capacity: how many workers each instance runs.
//!
//! The timings are collected, used and then deleted, so that each report is in one measurement. If a leader ends
//! between the last two steps, the next one uses the same timings again.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use super::backlog::{BacklogReader, CountedQueues};
use super::closures::{CHECK_EVERY, PendingResults};
use super::term::LeaderTerm;
use crate::base::{Instant, caught};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Load, Measurement, TaskTiming};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::store::{BoundedConnection, ChoreError, TimingCollection, TimingField};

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
    /// The average time of a task in the last measurement.
    pub(super) average: Duration,
    backlog: BacklogReader,
}

/// Collects the timings, passes the measurement to the callbacks, and deletes the timings.
pub(super) fn measure(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    collected: &mut CollectedTimings,
) -> Result<(), ChoreError> {
    let chores = term.chores;
    let number = collected.next;
    collected.next += 1;
    let collections = term.store().session(connection).timings().collect(&term.fence, number)?;
    let timings = sum_unused(term, &collections, collected);
    let sum = timings.values().fold(TaskTiming::default(), TaskTiming::add);
    if sum.count > 0 {
        collected.average = sum.average();
    }
    if chores.has_measurement_callback {
        let backlog = collected.backlog.read(chores, connection, collected.average, CountedQueues::All)?;
        let found = Measurement {
            predicted_wait: backlog.predicted_wait,
            timings,
            length: backlog.length,
            length_is_estimate: backlog.is_estimate,
            instances: backlog.instances,
            workers: backlog.workers,
        };
        if chores.settings.long_queue.is_some_and(|threshold| found.predicted_wait > threshold) {
            chores.callbacks.send(CallbackEvent::LongQueue(found.clone()));
        }
        chores.callbacks.send(CallbackEvent::Measured(found));
    }
    // From here on the timings are used, even if they cannot be deleted.
    for TimingCollection { token, number, .. } in &collections {
        if *token == term.fence.token {
            collected.last_used = Some(*number);
        } else {
            collected.used_tokens.insert(token.clone());
        }
    }
    term.store().session(connection).timings().delete(&term.fence, &collections, sum)?;
    collected.used_tokens.clear();
    Ok(())
}

/// Adds up the timings that were not used before, by task.
fn sum_unused(
    term: &LeaderTerm<'_>,
    collections: &[TimingCollection],
    collected: &mut CollectedTimings,
) -> BTreeMap<String, TaskTiming> {
    let keys = &term.chores.store.keys;
    let mut timings = BTreeMap::<String, TaskTiming>::new();
    for TimingCollection { token, number, fields } in collections {
        let is_used = match *token == term.fence.token {
            true => collected.last_used == Some(*number),
            false => collected.used_tokens.contains(token),
        };
        if is_used {
            continue;
        }
        for TimingField { name: field, task, is_sum, value } in fields {
            let Some(number) = *value else {
                let reported = &mut collected.reported_fields;
                if reported.len() < MAX_REPORTED_FIELDS && reported.insert(field.clone()) {
                    let what =
                        format!("the field {field:?} of {:?} is not a number, and is ignored", keys.metrics);
                    term.chores.callbacks.report(Error::new(ErrorKind::Permanent, what));
                }
                continue;
            };
            let timing = timings.entry(task.to_owned()).or_default();
            let sum = if *is_sum { &mut timing.sum_ms } else { &mut timing.count };
            *sum = sum.saturating_add(number);
        }
    }
    timings
}

/// What this leader has published.
#[derive(Default)]
pub(super) struct PublishedCapacity {
    /// The call of the policy that has not returned yet.
    pending: Option<PendingResults<Result<u32, String>>>,
    backlog: BacklogReader,
    sequence: u64,
    /// The workers of the last decision, which can be none. `None` before the first one.
    last: Option<Option<u32>>,
}

/// Asks the policy for the capacity, and publishes it if it has changed. A leader without a policy withdraws an earlier
/// leader's decision, once. Returns when to run again.
pub(super) fn decide(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    average: Duration,
    published: &mut PublishedCapacity,
) -> Result<Instant, ChoreError> {
    let chores = term.chores;
    let Some(policy) = &chores.policy else {
        publish(term, connection, None, published)?;
        return Ok(Instant::now() + chores.settings.decide_every);
    };
    let mut call = if let Some(call) = published.pending.take() {
        call
    } else {
        let (policy, load) =
            (Arc::clone(policy), read_load(term, connection, average, &mut published.backlog)?);
        chores.policy_thread.start(iter::once_with(move || caught(|| policy(&load))))
    };
    let Some(decided) = call.take().pop() else {
        if let Some(error) = call.overrun("the capacity policy", "the number of workers does not change") {
            chores.callbacks.report(error);
        }
        published.pending = Some(call);
        return Ok(Instant::now() + CHECK_EVERY);
    };
    let workers = decided
        .map_err(|panic| Error::new(ErrorKind::Panicked, format!("the capacity policy panicked: {panic}")))?;
    publish(term, connection, Some(workers), published)?;
    Ok(Instant::now() + chores.settings.decide_every)
}

fn read_load(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    average: Duration,
    reader: &mut BacklogReader,
) -> Result<Load, Error> {
    let backlog = reader.read(term.chores, connection, average, CountedQueues::Runnable)?;
    Ok(Load {
        length: backlog.length,
        length_is_estimate: backlog.is_estimate,
        average,
        instances: backlog.instances,
        workers: backlog.workers,
        configured: term.chores.settings.workers,
    })
}

fn publish(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    workers: Option<u32>,
    published: &mut PublishedCapacity,
) -> Result<(), ChoreError> {
    if published.last == Some(workers) {
        return Ok(());
    }
    // Each attempt has its own number, since one without a reply may still be carried out.
    published.sequence += 1;
    let is_published =
        term.store().session(connection).capacity().publish(&term.fence, published.sequence, workers)?;
    // If the number was too low, the next attempt has a higher one.
    published.last = is_published.then_some(workers);
    Ok(())
}
