//! Scheduling retries: the entry of a failed task is acknowledged, and the task waits on the server until it is due.

use super::operation::{Operation, OperationContext, clear_and_end_heartbeats};
use super::settlement::ScheduledRetry;
use crate::runner::error::Error;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{RetryRequest, retries_per_call};

impl Operation for ScheduledRetry {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn changes_lock_first(&self) -> bool {
        self.lock.is_some()
    }

    fn per_call<'a>(_: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        retries_per_call(waiting.map(|retry| retry.entry.entry()))
    }

    /// Stores the retries, and reports the entries that somebody has deleted from the stream meanwhile. After an error, the
    /// items are tried again or left to be reclaimed.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let OperationContext { instance, queue, .. } = *context;
        let requests = items.iter().map(|retry| RetryRequest {
            entry: retry.entry.entry(),
            consumer: &retry.entry.batch.consumer,
            delay: retry.delay,
            counts: &retry.counts,
            lock: retry.lock.as_ref(),
            error: &retry.error,
            message: retry.message.as_deref(),
        });

        // A unique task's lock is extended to cover the delay. If that fails, the retry is still stored.
        let report_lock_error = |error| instance.report_unless(&instance.exiting, error);
        let scheduled =
            queue.store.session(context.connection).retries().schedule(requests, report_lock_error);
        let missing_from_stream = match scheduled {
            Ok(ids) => ids,
            Err(error) => return context.leave_pending_if_permanent(items, error),
        };

        for id in &missing_from_stream {
            instance.report_deleted(queue, id);
        }
        clear_and_end_heartbeats(items);
        Ok(())
    }
}
