//! Moving tasks that were *given up*, having failed for good, to the dead letters.

use super::operation::{Operation, OperationContext};
use super::settlement::GivenUpTask;
use crate::runner::error::Error;
use crate::runner::model::UniqueLock;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{LetterProgress, LetterRequest, is_denied, letters_per_call};

impl Operation for GivenUpTask {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.letter.lock.take()
    }

    fn per_call<'a>(context: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        let sharing = waiting.take_while(|task| !task.needs_own_call);
        letters_per_call(&context.queue.store.keys, sharing.map(|task| (task.entry.entry(), &task.letter)))
    }

    /// Moves tasks to the dead letters, and reports that. After an error they are tried again or left to be reclaimed.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let is_shared = items.len() > 1;
        let mut requests = Vec::new();
        for Self { entry: fetched, letter, .. } in items.iter_mut() {
            // If its heartbeats have ever lapsed, another instance may hold the entry by now.
            letter.may_be_taken_over = fetched.batch.may_be_taken_over();
            requests.push(LetterRequest {
                entry: fetched.entry(),
                consumer: &fetched.batch.consumer,
                letter,
            });
        }
        let result = context.queue.store.session(context.connection).dead_letters().add(&mut requests);

        for task in items.extract_if(.., |task| matches!(task.letter.progress, LetterProgress::Done(_))) {
            finish(task, context);
        }

        match result {
            Ok(()) => Ok(()),
            // A single task may be the cause, and the others must not run again for that. Its own call reports the error.
            Err(error) if is_shared && !error.may_pass() => {
                for task in items {
                    task.needs_own_call = true;
                }
                // A permission may be back soon. The backoff keeps the rest of the backlog from being split meanwhile.
                if is_denied(&error) && !context.is_flushing { Err(error) } else { Ok(()) }
            }
            Err(error) => context.leave_pending_if_permanent(items, error),
        }
    }
}

/// Reports a task's dead letter, if it has got one, and ends its heartbeats.
fn finish(task: GivenUpTask, context: &mut OperationContext<'_>) {
    let OperationContext { instance, queue, .. } = *context;
    let GivenUpTask { entry: fetched, letter, .. } = task;
    if let LetterProgress::Done(Some(id)) = &letter.progress {
        let task_name = fetched.run().map(|run| &*run.task);
        instance.report_dead_letter(queue, task_name, id, &letter.error);
    }

    // The script has counted the task in the record of its workflow batch, which upkeep has to look after.
    if fetched.entry().tag().batch.is_some() {
        instance.note_records(queue);
    }
    // `add` leaves a unique task's lock in `letter` only if this instance still has to release it.
    context.unreleased.extend(letter.lock);
    fetched.end_heartbeats();
}
