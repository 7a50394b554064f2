//! Scheduling retries: the entry of a failed task is acknowledged, and the task waits on the server until it is due.

use super::operation::{Operation, OperationContext, finish};
use crate::runner::error::Error;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{RetryRequest, retries_per_call};
use crate::runner::worker::settlement::ScheduledRetry;

impl Operation for ScheduledRetry {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn per_call<'a>(_: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        retries_per_call(waiting.map(|retry| retry.entry.entry()))
    }

    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let OperationContext { instance, queue, .. } = *context;
        let requests = items.iter().map(|retry| RetryRequest {
            entry: retry.entry.entry(),
            consumer: &retry.entry.batch.consumer,
            delay: retry.delay,
            counts: &retry.counts,
            lock: retry.lock.as_ref(),
            error: &retry.error,
        });

        let report = |error| instance.report_unless(&instance.exiting, error);
        let deleted = match queue.store.schedule_retries(context.connection, requests, report) {
            Ok(deleted) => deleted,
            Err(error) => return context.give_up_if_permanent(items, error),
        };

        for id in &deleted {
            instance.report_deleted(queue, id);
        }
        finish(items);
        Ok(())
    }
}
