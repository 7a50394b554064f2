//! Charging started tasks to their rate limits.
//!
//! This happens right after the start, since a long task would otherwise keep its part of the burst until it ends.

use std::sync::atomic::Ordering;

use super::operation::{Operation, OperationContext};
use super::settlement::StartedTask;
use crate::runner::error::Error;
use crate::runner::worker::upkeep::limits::charge_starts;

impl Operation for StartedTask {
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let started = items.iter().map(|Self(fetched)| fetched);
        let charged = charge_starts(context.queue, context.connection, started);
        // While this fails, the workers ask the server themselves before they start a task with a rate limit.
        context.queue.is_charge_failing.store(charged.is_err(), Ordering::Relaxed);

        charged?;
        items.clear();
        Ok(())
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "tasks count against their rate only when they end");
    }
}
