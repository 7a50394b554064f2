//! Adds this instance's runs to the history of each queue.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::instance::Instance;
use super::queue::all_of;
use crate::runner::error::Error;
use crate::runner::store::BoundedConnection;

pub(super) const RECORD_RUNS_EVERY: Duration = Duration::from_secs(3);

/// Sends one command for each queue that has had runs since the last call. A failed command is not repeated, because
/// its runs could be counted twice, or in the wrong minute.
pub(crate) fn record_runs(instance: &Instance, connection: &mut BoundedConnection) -> Result<(), Error> {
    let mut totals = vec![(0, 0); instance.queues.len()];
    for (queue, metrics) in instance.handlers.values().flat_map(|handler| handler.metrics.iter()) {
        totals[queue].0 += metrics.succeeded();
        totals[queue].1 += metrics.failed();
    }
    all_of(&instance.queues, |queue| {
        let ((succeeded, failed), counters) = (totals[queue.index], &instance.counters.queues[queue.index]);
        // A stop can call this while the keeper does.
        let succeeded =
            succeeded.saturating_sub(counters.successes_in_history.fetch_max(succeeded, Ordering::Relaxed));
        let failed = failed.saturating_sub(counters.failures_in_history.fetch_max(failed, Ordering::Relaxed));
        if succeeded + failed == 0 { Ok(()) } else { queue.store.record_runs(connection, succeeded, failed) }
    })
}
