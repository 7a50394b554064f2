//! Acknowledging *untracked* tasks, whose end needs no script since nothing else follows from it. This is the fast path.
//!
//! The same round trip deletes their entries and releases the locks of unique tasks. A deletion or a release that it does not
//! achieve goes to `context.undeleted` or `context.unreleased`, and the settler sends it as an operation of its own.

use std::sync::Arc;
use std::time::Duration;

use super::operation::{CAPACITY, Operation, OperationContext, UndeletedId, clear_and_end_heartbeats};
use super::settlement::Acknowledgement;
use crate::base::text::counted;
use crate::redis::CallError;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{UniqueLock, belongs_to_other_group};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{Acknowledged, is_denied, locks_per_call};

/// How long the settler waits for more acknowledgements in a flood.
pub(super) const GATHER_FOR: Duration = Duration::from_millis(1);
/// This many acknowledgements at once are a flood.
const FLOOD: usize = 50;
/// A trim drops whole blocks of up to 100 entries, and so most of this many.
const WELL_TRIMMED: usize = 400;

/// How many settlements the settler has taken in at once.
#[derive(Clone, Copy, Default)]
pub(super) struct Received {
    pub(super) acknowledgements: usize,
    pub(super) others: usize,
}

impl Received {
    /// Whether to wait for more acknowledgements, given what came `before` these. A nearby server would otherwise get too few at a
    /// time for a trim, and spend a quarter of its time on XDEL. Other settlements are more urgent, since tasks may wait for them.
    pub(super) fn should_gather(self, before: Self) -> bool {
        before.acknowledgements >= FLOOD
            && self.acknowledgements < WELL_TRIMMED
            && before.others + self.others == 0
    }
}

impl Operation for Acknowledgement {
    /// A dropped acknowledgement would make its task run again, so fetching pauses instead.
    const MAX_WAITING: Option<usize> = None;

    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    fn take_lock(&mut self) -> Option<UniqueLock> {
        self.lock.take()
    }

    fn per_call<'a>(_: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        CAPACITY
    }

    /// Acknowledges all items and removes them. Only a failed acknowledgement is an error, which keeps them for another try.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let store = &context.queue.store;
        let ids = items.iter().map(|item| &**item.entry.id());
        let locks = items.iter().filter_map(|item| item.lock.as_ref());

        // An entry that is meant for another group of the stream is acknowledged too. But its task has not ended, so only
        // `own_entries` leave the index of task ids and the set of cancelled tasks.
        let own_entries = items
            .iter()
            .map(|item| item.entry.entry())
            .filter(|entry| !belongs_to_other_group(entry, &store.keys.group, store.options.delete_on_ack));

        let Acknowledged { deleted, mut unlocked } = store
            .session(context.connection)
            .endings()
            .acknowledge(ids, locks, own_entries)
            .map_err(|error| context.acknowledgement_failed(items.len(), error))?;

        // `None` means that the queue keeps its entries.
        match deleted {
            Some(Err(error)) => delete_later(items, context, error),
            Some(Ok(())) | None => context.is_delete_failing = false,
        }

        // `unlocked` has one reply for each lock, in order. On a cluster it has none, and all locks are released separately.
        for lock in items.iter_mut().filter_map(Self::take_lock) {
            let is_released = matches!(unlocked.next(), Some(Ok(())));
            if !is_released {
                context.unreleased.push(lock);
            }
        }

        clear_and_end_heartbeats(items);
        Ok(())
    }
}

/// Queues the deletion of entries that their acknowledgement could not delete. Reports only the first failure in a row.
fn delete_later(items: &[Acknowledgement], context: &mut OperationContext<'_>, error: CallError) {
    if !context.is_delete_failing {
        context.is_delete_failing = true;
        context.report(deletion_error(context, items.len(), error));
    }
    context.undeleted.extend(items.iter().map(|item| Arc::clone(item.entry.id())));
}

impl Operation for UndeletedId {
    /// Deletes acknowledged entries that could not be deleted before. After an error, the ids stay for another try.
    fn send(ids: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let store = &context.queue.store;
        store
            .session(context.connection)
            .endings()
            .delete_entries(ids)
            .map_err(|error| deletion_error(context, ids.len(), error))?;
        ids.clear();
        Ok(())
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        report_left_in_stream(context, count);
    }
}

fn deletion_error(context: &OperationContext<'_>, count: usize, error: CallError) -> Error {
    let stream = &context.queue.store.keys.stream;
    Error::call(format!("delete {} that ended from the stream {stream:?}", counted(count, "task")), error)
}

/// Reports acknowledged entries that this instance no longer tries to delete.
pub(super) fn report_left_in_stream(context: &OperationContext<'_>, count: usize) {
    if count == 0 {
        return;
    }

    let tasks = counted(count, "task");
    let stream = &context.queue.store.keys.stream;
    let what = format!("{tasks} that ended could not be deleted, and stay in the stream {stream:?}; trim it");
    context.report(Error::new(ErrorKind::Lost, what));
}

/// Releases the locks that could not be released together with their tasks.
impl Operation for UniqueLock {
    fn per_call<'a>(context: &OperationContext<'_>, _: impl Iterator<Item = &'a Self>) -> usize {
        locks_per_call(&context.queue.store)
    }

    /// Releases the locks, and leaves those in `locks` that should be tried again. Returns the first error.
    fn send(locks: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let mut replies = context.queue.store.session(context.connection).locks().release(locks);

        // One error is enough to report, since the others have the same cause.
        let mut first_error = None;

        // There is one reply for each lock, in order. Only the locks that are worth another try stay.
        locks.retain(|_| {
            let Some(Err(error)) = replies.next() else { return false };
            let error = Error::call("release the lock of a unique task", error);
            // A permission or a login may work later. Any other permanent error means that the key is not a lock of ours.
            let is_worth_retrying = error.may_pass() || is_denied(&error);
            first_error.get_or_insert(error);
            is_worth_retrying
        });

        first_error.map_or(Ok(()), Err)
    }

    fn report_dropped(context: &OperationContext<'_>, count: usize) {
        context.report_dropped(count, "locks stay until they expire");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flood_of_plain_tasks_waits_for_more_and_only_until_a_trim_pays() {
        let plain = |acknowledgements| Received { acknowledgements, others: 0 };
        assert!(plain(1).should_gather(plain(FLOOD)));
        assert!(!plain(1).should_gather(plain(FLOOD - 1)));
        assert!(!plain(WELL_TRIMMED).should_gather(plain(FLOOD)));

        let mixed = Received { others: 1, ..plain(FLOOD) };
        assert!(!mixed.should_gather(plain(FLOOD)) && !plain(FLOOD).should_gather(mixed));
    }
}
