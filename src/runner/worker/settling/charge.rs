//! Charging started tasks to their rate limits.
//!
//! This happens right after the start, since a long task would otherwise keep its part of the burst until it ends.

use super::operation::{Operation, OperationContext, charge_starts};
use super::settlement::StartedTask;
use crate::runner::error::Error;

impl Operation for StartedTask {
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let started = items.iter().map(|Self(fetched)| fetched);
        let charged = charge_starts(context.queue, context.connection, started);
        // While this fails, the workers ask the server themselves before they start a task with a rate limit.
        context.queue.settler.charge_ended(charged.is_err());

        charged?;
        items.clear();
        Ok(())
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "tasks count against their rate only when they end");
    }
}
