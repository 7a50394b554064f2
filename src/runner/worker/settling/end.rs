//! Ending *tracked* tasks, which need more than an acknowledgement. One script acknowledges them and writes what follows,
//! such as their *effects*: results, and follow-up tasks.
//!
//! A task is *growing* if its effects take more memory than its entry frees. A *full* server, which is out of memory, refuses
//! only those. A task is *uncharged* while its start has yet to be counted against its rate limit.

use super::operation::{CHARGES_PER_CALL, Operation, OperationContext, clear_and_end_heartbeats};
use super::settlement::{EndedTask, Reassignment};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{NextInstance, UniqueLock};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{EndRequest, LastRun, endings_per_call};

/// By how many bytes a task's effects may exceed its entry without counting as growth. This lets a chain go on although
/// its steps differ a little.
const GROWTH_SLACK: usize = 256;

impl Operation for EndedTask {
    const CHARGES_STARTS: bool = true;

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.lock.take()
    }

    fn changes_lock_first(&self) -> bool {
        self.lock.is_some() && !self.effects.is_empty()
    }

    /// How many of the oldest waiting tasks one script can end.
    fn per_call<'a>(context: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        // The script also charges the tasks' starts to their rate limits, so a call takes at most `CHARGES_PER_CALL`
        // uncharged tasks.
        let mut charges = 0;
        let chargeable = waiting.take_while(|task| {
            charges += usize::from(task.entry.is_uncharged());
            charges <= CHARGES_PER_CALL
        });

        let endings = chargeable.map(|task| (task.entry.entry(), task.ending, &task.effects));
        endings_per_call(&context.queue.store, endings)
    }

    /// Ends the tasks, even on a full server. After an error they stay in `items`, and fetching pauses.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let needs_memory = false;
        end_runs(context, items.iter(), needs_memory)
            .map_err(|error| context.acknowledgement_failed(items.len(), error))?;
        clear_and_end_heartbeats(items);
        Ok(())
    }
}

/// An [`EndedTask`] whose result and follow-ups take more memory than its entry frees.
///
/// A full server has to refuse it, or it could grow without bound. Such tasks have their own queue, so that they delay no
/// other.
pub(super) struct GrowingTask(pub(super) EndedTask);

/// Whether a task has to end as a [`GrowingTask`]. `deletes_entry` is whether its queue deletes acknowledged entries.
pub(super) fn is_growing(task: &EndedTask, deletes_entry: bool) -> bool {
    let effects = &task.effects;
    // An entry that stays in the stream frees no memory.
    if !deletes_entry {
        return effects.follow_up_count() > 0 || effects.size() > GROWTH_SLACK;
    }

    // One follow-up or one result can take the place of the deleted entry.
    let writes = effects.follow_up_count() + usize::from(effects.result_ms > 0);
    writes > 1 || effects.size() > task.entry.entry().size() + GROWTH_SLACK
}

impl Operation for GrowingTask {
    /// No task is dropped, since that would cost it an attempt. The settler stops the fetchers instead, by limits of its own.
    const MAX_WAITING: Option<usize> = Some(usize::MAX);

    fn entry(&self) -> Option<&FetchedEntry> {
        self.0.entry()
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.0.take_lock()
    }

    fn changes_lock_first(&self) -> bool {
        self.0.changes_lock_first()
    }

    fn per_call<'a>(context: &OperationContext<'_>, waiting: impl Iterator<Item = &'a Self>) -> usize {
        EndedTask::per_call(context, waiting.map(|Self(task)| task))
    }

    /// Ends the tasks. After an error they stay in `items` for another try, unless the server is full during a stop: then
    /// they are handed back to the group.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let needs_memory = true;
        match end_runs(context, items.iter().map(|Self(task)| task), needs_memory) {
            Ok(()) => clear_and_end_heartbeats(items),
            // A stop cannot wait for memory, and must not cost the tasks an attempt.
            Err(error) if error.is_out_of_memory() && context.instance.stopping.is_set() => {
                hand_back_all(items, context)?;
                let error = context.acknowledgement_failed(items.len(), error);
                context.report(error.and(", so they will run again"));
                items.clear();
            }
            Err(error) => return Err(context.acknowledgement_failed(items.len(), error)),
        }
        Ok(())
    }
}

/// Hands back tasks whose effects a full server refuses during a stop. They have already run, but will run again.
fn hand_back_all(tasks: &[GrowingTask], context: &mut OperationContext<'_>) -> Result<(), Error> {
    let reassignment = |GrowingTask(task): &GrowingTask| Reassignment {
        entry: task.entry.clone(),
        to: NextInstance::AnyAtOnce,
    };
    let mut remaining = Vec::from_iter(tasks.iter().map(reassignment));

    // `send` returns after one `TIME_SLICE`, and leaves the entries that it has not yet handed back in `remaining`.
    while !remaining.is_empty() {
        Reassignment::send(&mut remaining, context)?;
    }
    Ok(())
}

/// Ends tasks with one call. With `needs_memory`, a full server refuses it.
///
/// It tells upkeep when to admit tasks that a limit holds back, and whether there are new records, such as results, to look
/// after. Locks that the script could not release go to the settler.
fn end_runs<'a>(
    context: &mut OperationContext<'_>,
    tasks: impl Iterator<Item = &'a EndedTask> + Clone,
    needs_memory: bool,
) -> Result<(), CallError> {
    let OperationContext { instance, queue, .. } = *context;
    let requests = tasks.clone().map(|task| EndRequest {
        entry: task.entry.entry(),
        consumer: &task.entry.batch.consumer,
        ending: task.ending,
        letter: None,
        effects: &task.effects,
        lock: task.lock.as_ref(),
        is_uncharged: task.entry.is_uncharged(),
        run: task.entry.run().map(|run| LastRun { began: run.began, host: &instance.host }),
    });
    let ended =
        queue.store.session(context.connection).endings().end_runs(requests.collect(), needs_memory)?;

    // The script has charged their starts to their rate limits.
    for task in tasks.clone() {
        task.entry.set_uncharged(false);
    }
    if let Some(after) = ended.timer {
        queue.upkeep.admission_due_in(after);
    }
    if ended.needs_upkeep {
        instance.note_records(queue);
    }
    // On a cluster, the script's notification comes through another node, which may hang.
    let leaves_queue = |task: &EndedTask| task.effects.has_follow_up_outside(&queue.store.name);
    if queue.store.has_several_servers() && tasks.into_iter().any(leaves_queue) {
        instance.request_upkeep(queue);
    }
    context.unreleased.extend(ended.unreleased);
    Ok(())
}
