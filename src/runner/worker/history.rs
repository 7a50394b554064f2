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
    let mut totals = vec![[0; 4]; instance.queues.len()];
    for (queue, metrics) in instance.handlers.values().flat_map(|handler| handler.metrics.iter()) {
        totals[queue].iter_mut().zip(metrics.totals()).for_each(|(sum, amount)| *sum += amount);
    }
    all_of(&instance.queues, |queue| {
        let mut unsent = totals[queue.index];
        for (amount, sent) in unsent.iter_mut().zip(&instance.counters.queues[queue.index].in_history) {
            // A stop can call this while the keeper does.
            *amount = amount.saturating_sub(sent.fetch_max(*amount, Ordering::Relaxed));
        }
        if unsent == [0; 4] { Ok(()) } else { queue.store.record_runs(connection, unsent) }
    })
}
