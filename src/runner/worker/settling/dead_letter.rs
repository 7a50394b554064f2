//! Moving tasks that were *given up*, having failed for good, to the dead letters, one in each call.

use super::operation::{CAPACITY, Operation, OperationContext, clear_and_end_heartbeats};
use super::settlement::GivenUpTask;
use crate::runner::error::Error;
use crate::runner::model::UniqueLock;
use crate::runner::shared::fetched::FetchedEntry;

impl Operation for GivenUpTask {
    const MAX_WAITING: Option<usize> = Some(CAPACITY);

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.letter.lock.take()
    }

    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        1
    }

    /// Moves one task to the dead letters, and reports that. After an error it is tried again or left to be reclaimed.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let OperationContext { instance, queue, .. } = *context;
        // `per_call` allows only one item.
        let Self { entry: fetched, letter } = &mut items[0];
        let entry = fetched.entry();
        // If its heartbeats have ever lapsed, another instance may hold the entry by now.
        letter.may_be_taken_over = fetched.batch.may_be_taken_over();

        match queue.store.session(context.connection).dead_letters().add(
            entry,
            &fetched.batch.consumer,
            letter,
        ) {
            Ok(Some(id)) => {
                let task_name = fetched.run().map(|run| &*run.task);
                instance.report_dead_letter(queue, task_name, &id, &letter.error);
            }
            // There is no dead letter: the entry was no longer this instance's, or the task was cancelled.
            Ok(None) => {}
            Err(error) => return context.leave_pending_if_permanent(items, error),
        }

        // The script has counted the task in the record of its workflow batch, which upkeep has to look after.
        if entry.tag().batch.is_some() {
            instance.note_records(queue);
        }
        // `add` leaves a unique task's lock in `letter` only if this instance still has to release it.
        context.unreleased.extend(letter.lock.take());
        clear_and_end_heartbeats(items);
        Ok(())
    }
}
