//! Adds this instance's runs to the history of each queue, and reports those that take long.
//!
//! A *run* is one execution of a task. The *history* is a queue's statistics on the server. Ended runs are added to its
//! counts, whereas each list of an instance's runs in progress replaces the previous one.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::millis;
use crate::runner::error::Error;
use crate::runner::model::RunReport;
use crate::runner::store::{BoundedConnection, EndedRuns, HistoryUpdate, update_histories};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

pub(super) const RECORD_RUNS_EVERY: Duration = Duration::from_secs(3);
/// A shorter run is not reported while it is in progress.
const LONG_RUN: Duration = Duration::from_secs(1);
/// How many runs in progress are reported for each queue, the oldest first.
const MAX_REPORTED: usize = 200;

/// Sends each queue's history the runs that have ended since the last call, and the long runs in progress. A queue with
/// nothing to report costs no command. It tries every queue, and returns the first error.
///
/// The ended runs of a failed command are not sent again, because they could be counted twice, or in the wrong minute.
pub(crate) fn record_runs(instance: &Instance, connection: &mut BoundedConnection) -> Result<(), Error> {
    // For each queue, the ended runs of each task name.
    let mut ended: Vec<Vec<(&str, EndedRuns)>> = instance.queues.iter().map(|_| Vec::new()).collect();
    for (name, handler) in &instance.handlers {
        for (queue_index, metrics) in handler.metrics.iter() {
            ended[queue_index].extend(metrics.take_unsent().map(|runs| (&**name, runs)));
        }
    }

    let mut updates = Vec::new();
    for (queue, ended) in instance.queues.iter().zip(ended) {
        let running = long_runs(instance, queue);
        // If the last report listed runs in progress, even an empty report must be sent, to clear them.
        let had_running = queue.upkeep.swap_reported_runs(!running.is_empty());
        if !ended.is_empty() || !running.is_empty() || had_running {
            updates.push(HistoryUpdate { queue: &queue.store, ended, running });
        }
    }
    update_histories(connection, &instance.host, &updates)
}

/// A queue's runs that have been in progress for at least [`LONG_RUN`]: at most `MAX_REPORTED`, the oldest first.
fn long_runs(instance: &Instance, queue: &QueueState) -> Vec<RunReport> {
    let mut runs = Vec::from_iter(queue.fetched.running().into_iter().filter_map(|fetched| {
        let run = fetched.run().filter(|run| run.began.elapsed() >= LONG_RUN)?;
        let age = run.began.elapsed();
        // For how long the task has reported the same progress. `None` until it repeats a report.
        let unchanged = run.progress().unchanged_for(age);
        Some(RunReport {
            id: fetched.entry().task_id().to_owned(),
            task: run.task.to_string(),
            age_ms: millis(age),
            has_timeout: run.timeout.is_some(),
            is_cancelled: fetched.cancelled_at().is_some(),
            is_hung: run.is_hung(instance.settings.hung_after),
            unchanged_ms: unchanged.map(millis),
        })
    }));
    runs.sort_by_key(|run| Reverse(run.age_ms));
    runs.truncate(MAX_REPORTED);
    runs
}
