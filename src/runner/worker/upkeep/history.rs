//! Adds this instance's runs to the history of each queue, and reports those that take long.

use std::cmp::Reverse;
use std::time::Duration;

use crate::base::millis;
use crate::runner::error::Error;
use crate::runner::model::RunReport;
use crate::runner::store::{BoundedConnection, EndedRuns};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::{QueueState, all_of};

pub(super) const RECORD_RUNS_EVERY: Duration = Duration::from_secs(3);
/// A shorter run is not reported while it is in progress.
const LONG_RUN: Duration = Duration::from_secs(1);
/// How many runs in progress are reported for each queue, the oldest first.
const MAX_REPORTED: usize = 200;

/// Sends one command for each queue that has had runs since the last call. A failed command is not repeated, because
/// its runs could be counted twice, or in the wrong minute.
pub(crate) fn record_runs(instance: &Instance, connection: &mut BoundedConnection) -> Result<(), Error> {
    let mut ended: Vec<Vec<(&str, EndedRuns)>> = instance.queues.iter().map(|_| Vec::new()).collect();
    for (name, handler) in &instance.handlers {
        for (queue, metrics) in handler.metrics.iter() {
            ended[queue].extend(metrics.take_unsent().map(|runs| (&**name, runs)));
        }
    }

    all_of(&instance.queues, |queue| {
        let ended = &ended[queue.index];
        let running = long_runs(instance, queue);
        // Even an empty report is needed to clear the runs in progress of the last one.
        let had_running = queue.upkeep.swap_reported_runs(!running.is_empty());
        if ended.is_empty() && running.is_empty() && !had_running {
            return Ok(());
        }
        queue.store.session(connection).history().record_runs(ended, &instance.host, &running)
    })
}

/// A queue's runs that have been in progress for [`LONG_RUN`], the oldest first.
fn long_runs(instance: &Instance, queue: &QueueState) -> Vec<RunReport> {
    let mut runs = Vec::from_iter(queue.fetched.running().into_iter().filter_map(|fetched| {
        let run = fetched.run().filter(|run| run.began.elapsed() >= LONG_RUN)?;
        let age = run.began.elapsed();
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
