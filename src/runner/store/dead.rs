//! Dead letters: tasks that were given up. People list them, put them back into the queue, or delete them.
//!
//! Each of these reads the dead letters in parts of a bounded size, and acts on one part at a time, so that it never keeps
//! the server busy for long. If it ends early, the next one goes on with what is left.
//!
//! A dead letter has the entry's fields, followed by `id`, `attempts`, `group` and `error`. For a delayed task that could
//! not be moved, it has `delayed`, `format` (2) and `error`. A migrated one has its old id in `migrated`.

pub(super) mod add;
mod cluster;
mod keys;
pub(super) mod letter;
mod read;
mod recent;
mod requeue;
pub(super) mod retention;
mod summary;

use std::collections::BTreeMap;

use redis::cmd;

use self::letter::{task_id, task_name};
use self::read::{MAX_ENTRIES, Selection, SortOrder};
use super::Session;
use super::inspect::index::index_member;
use super::reply::unsigned;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{DeadLetter, DeadLetterFilter, Entry};

/// The tasks of a queue that were given up.
pub(crate) struct DeadLetterStore<'a> {
    pub(super) session: Session<'a>,
}

impl DeadLetterStore<'_> {
    /// Lists at most `limit` dead letters, the newest first.
    pub(crate) fn list(&mut self, filter: &DeadLetterFilter, limit: u32) -> Result<Vec<DeadLetter>, Error> {
        let limit = limit as usize;
        let mut selection = Selection::begin(&mut self.session, filter, SortOrder::NewestFirst)?;
        selection.next_size = limit.min(MAX_ENTRIES);

        let mut found = Vec::new();
        while found.len() < limit
            && let Some(letters) = selection.next(&mut self.session)?
        {
            found.extend(letters.iter().take(limit - found.len()).map(DeadLetter::new));
        }
        Ok(found)
    }

    /// Counts dead letters by their tasks. Those whose message cannot be read are under the empty name.
    pub(crate) fn count(&mut self, filter: &DeadLetterFilter) -> Result<BTreeMap<String, u64>, Error> {
        let mut selection = Selection::begin(&mut self.session, filter, SortOrder::OldestFirst)?;
        let mut counts = BTreeMap::new();
        while let Some(letters) = selection.next(&mut self.session)? {
            count_by_task(&letters, &mut counts);
        }
        Ok(counts)
    }

    /// Deletes the dead letters that the filter selects. Returns how many. An error says how many were deleted before it.
    pub(crate) fn delete(&mut self, filter: &DeadLetterFilter) -> Result<u64, Error> {
        let mut selection = Selection::begin(&mut self.session, filter, SortOrder::OldestFirst)?;
        let key = &self.session.keys.dead_letters;

        let mut deleted = 0;
        while let Some(letters) = selection.next(&mut self.session).map_err(|error| after(deleted, error))? {
            if letters.is_empty() {
                continue;
            }
            let failed =
                |error| after(deleted, Error::call(format!("delete dead letters in {key:?}"), error));
            deleted += self.delete_letters(&letters).map_err(failed)?;
        }
        Ok(deleted)
    }

    /// Deletes letters, and then their index entries and coalescing keys. Returns how many were still there.
    fn delete_letters(&mut self, letters: &[Entry]) -> Result<u64, CallError> {
        let keys = self.session.keys;
        let ids = Vec::from_iter(letters.iter().map(|letter| letter.id.to_string()));
        let deleted = self.session.send(&keys.dead_letters, cmd("XDEL").arg(&keys.dead_letters).arg(&ids))?;

        // Errors are ignored, since the leader also removes the index entries and coalescing keys of deleted letters.
        let members = Vec::from_iter(letters.iter().map(|letter| index_member(&task_id(letter), &letter.id)));
        self.session.send(&keys.dead_letters, cmd("ZREM").arg(keys.dead_index()).arg(members)).ok();
        self.forget_letters(&ids).ok();
        Ok(unsigned(&deleted).unwrap_or(0))
    }
}

fn count_by_task(letters: &[Entry], counts: &mut BTreeMap<String, u64>) {
    for letter in letters {
        *counts.entry(task_name(letter).unwrap_or_default()).or_insert(0) += 1;
    }
}

/// Adds to an error how many dead letters were done before it.
fn after(done: u64, error: Error) -> Error {
    if done == 0 { error } else { error.and(&format!(" after {done} of them; try again for the rest")) }
}
