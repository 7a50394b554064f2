//! *Charging* started tasks, which means counting their starts against their rate limits.
//!
//! Under a fast rate, a worker starts a task without asking the server. The task's permit reserves one start of the limit's
//! allowance, which refills only once that start is charged. The task's end would charge it too, but a long task would then
//! hold back others for as long as it runs.

use super::operation::{Operation, OperationContext, charge_starts};
use super::settlement::StartedTask;
use crate::runner::error::Error;

impl Operation for StartedTask {
    /// Charges the starts that are still uncharged. After an error, all items stay for another try.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let started = items.iter().map(|Self(fetched)| fetched);
        let charged = charge_starts(context, started);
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
