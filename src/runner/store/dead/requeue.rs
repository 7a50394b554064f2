//! Putting dead letters back into their queue.
//!
//! Two kinds of letters stay: a *duplicate*, whose unique lock another task holds, and a *superseded* one, whose
//! coalescing key has since had a newer task succeed.

#[cfg(feature = "cli")]
use std::collections::BTreeMap;

use redis::{Cmd, Value};

use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use super::read::{Selection, SortOrder, is_large};
use super::{DeadLetterStore, after};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{DeadLetterFilter, Entry, Requeued};
use crate::runner::store::connection::USAGE;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::reply::{list, malformed, text};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{QueueKeys, Script, script};

/// Only if all keys are on one server.
const REQUEUE: Script = script!("dead/requeue");

impl DeadLetterStore<'_> {
    /// Puts tasks back into the queue, the oldest first. They start afresh, and lose their `Failed` results.
    pub(crate) fn requeue(&mut self, filter: &DeadLetterFilter) -> Result<Requeued, Error> {
        let mut selection = Selection::begin(&mut self.session, filter, SortOrder::OldestFirst)?;
        let mut done = Requeued::default();
        while let Some(letters) =
            selection.next(&mut self.session).map_err(|error| after(done.tasks, error))?
        {
            if let Err(error) = self.move_back(filter, letters, &mut done) {
                let action = format!("requeue dead letters in {:?}", self.session.keys.dead_letters);
                return Err(after(done.tasks, Error::call(action, error)));
            }
        }
        Ok(done)
    }

    /// Counts the dead letters that a requeue would run by their tasks, and those that it would skip as superseded.
    #[cfg(feature = "cli")]
    pub(crate) fn preview_requeue(
        &mut self,
        filter: &DeadLetterFilter,
    ) -> Result<(BTreeMap<String, u64>, u64), Error> {
        let mut selection = Selection::begin(&mut self.session, filter, SortOrder::OldestFirst)?;
        let mut counts = BTreeMap::new();
        let mut superseded = 0;

        while let Some(mut letters) = selection.next(&mut self.session)? {
            if filter.skips_superseded() {
                let selected = letters.len();
                let skipped = self.superseded_among(&letters)?;
                letters.retain(|letter| !skipped.iter().any(|id| **id == *letter.id));
                superseded += (selected - letters.len()) as u64;
            }
            super::count_by_task(&letters, &mut counts);
        }
        Ok((counts, superseded))
    }

    /// Requeues with one script the letters that a script can move, and copies the others.
    fn move_back(
        &mut self,
        filter: &DeadLetterFilter,
        letters: Vec<Entry>,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        let is_cluster = self.session.keys.is_cluster;
        let (moved, copied): (Vec<_>, Vec<_>) =
            letters.into_iter().partition(|letter| !is_cluster && fits_script(letter));

        if !moved.is_empty() {
            self.requeue_by_script(filter, &moved, done)?;
        }
        // If letters cannot be deleted, each attempt doubles the tasks that it adds. So they go alone until one has succeeded.
        let mut copied = &copied[..];
        while done.tasks == 0
            && let Some(first) = copied.split_off(..1)
        {
            self.requeue_by_copy(filter, first, done)?;
        }
        // A letter that the first read has cut may have any size, so it goes alone too.
        for letters in copied.chunk_by(|one, other| !is_large(one) && !is_large(other)) {
            self.requeue_by_copy(filter, letters, done)?;
        }
        Ok(())
    }

    /// Moves dead letters on the server, so that their content does not have to be sent. If the server refuses some, it
    /// counts the others and returns the first error.
    fn requeue_by_script(
        &mut self,
        filter: &DeadLetterFilter,
        letters: &[Entry],
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        let keys = self.session.keys;
        let reply = self.session.send(&keys.dead_letters, &requeue_script(keys, filter, letters))?;

        let mut first_error = None;
        for (letter, outcome) in letters.iter().zip(list(reply).ok_or_else(malformed)?) {
            match (text(&outcome), &outcome) {
                (Some("requeued"), _) => done.tasks += 1,
                (Some("duplicate"), _) => done.duplicates.push(letter.id.to_string()),
                (Some("superseded"), _) => done.superseded.push(letter.id.to_string()),
                (_, Value::ServerError(error)) => {
                    first_error.get_or_insert_with(|| USAGE.refused(error));
                }
                // Another client has requeued or deleted it.
                _ => {}
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

/// The call of `requeue.lua`. It takes seven arguments for each letter: its id, its task's id, the number of its
/// task's own values, where or how the task returns, and three for its unique lock, which are empty if it has none.
fn requeue_script(keys: &QueueKeys, filter: &DeadLetterFilter, letters: &[Entry]) -> Cmd {
    let locks = Vec::from_iter(letters.iter().map(|letter| needed_lock(letter, keys)));
    let lock_keys = locks.iter().flatten().flat_map(|needed| &needed.keys);
    // The script takes nine fixed keys, and then the two possible keys of each lock.
    let others = [
        keys.dead_index(),
        keys.stream_index(),
        keys.own_delayed(),
        keys.dead_keys(),
        keys.records(),
        keys.expiries(),
    ];
    let all_keys =
        [&keys.dead_letters, &keys.stream, &keys.delayed].into_iter().chain(&others).chain(lock_keys);
    let mut eval = REQUEUE.eval(&Vec::from_iter(all_keys.map(String::as_str)));
    eval.arg(id_seed()).arg(filter.skips_superseded());

    for (letter, lock) in letters.iter().zip(&locks) {
        // The script copies this many names and values from the start of the letter.
        let own_values = 2 * own_fields(letter).len();
        eval.arg(&*letter.id).arg(task_id(letter)).arg(own_values);
        // A task that has never reached the stream returns to its delayed set. Any other gets a new field `retry`, which
        // keeps its id and resets its attempts.
        match delayed(letter) {
            Some(member) => eval.arg(delayed_set(member, keys)),
            None => eval.arg(retry_field(letter, keys)),
        };
        match lock {
            Some(NeededLock { stored, lasts, .. }) => {
                eval.arg(&stored.value).arg(millis(*lasts)).arg(unique_lock(&stored.name))
            }
            None => eval.arg(&[""; 3]),
        };
    }
    eval
}
