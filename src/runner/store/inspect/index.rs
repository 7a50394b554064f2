//! The indexes with which a task is found by its id.
//!
//! A plain task needs none, since its id is that of its entry, and a delayed task's id contains its score, unless it is a
//! follow-up. For the other tasks there are three sorted sets. A search checks what they say, so a stale member does no harm.
//!
//! - The **stream** and the **dead letters** each have one with the members `<task id> <entry id>`, in lexical order. A
//!   short stream is not indexed, and Go indexes nothing. So a search that finds no member scans the stream,
//!   adds what is missing, and leaves the *mark* ` <entry id>`, from which the next search continues.
//! - The **retries** have one with the tasks' ids, under the same scores. Short delays are not indexed. A search scans
//!   the retries where the two sets differ in number.
//!
//! Whoever ends a task removes its member. Go does not, so the leader *sweeps*: in one *pass*, it checks
//! every member of every index, a batch at a time. Its *fence* lets a script write only during its term.

use redis::{Value, cmd};

use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::store::reply::bytes;
use crate::runner::store::{ChoreError, ChoreFence, Script, Session, script};

const SWEEP: Script = script!("inspect/sweep");
const INDEX_ENTRY: Script = script!("inspect/index_entry");

/// An entry's member in the index of its stream.
pub(crate) fn index_member(task_id: &str, entry_id: &str) -> String {
    format!("{task_id} {entry_id}")
}

/// The position of the current pass in each index. It is `None` for one that the pass has finished or skipped.
#[derive(Default)]
pub(crate) struct SweepCursor {
    /// In the set that remembers the coalescing keys of dead letters, which is swept along with the indexes.
    dead_keys: Option<Vec<u8>>,
    stream: Option<Vec<u8>>,
    retries: Option<Vec<u8>>,
    dead_letters: Option<Vec<u8>>,
}

impl SweepCursor {
    pub(crate) fn is_finished(&self) -> bool {
        [&self.dead_keys, &self.stream, &self.retries, &self.dead_letters].into_iter().all(Option::is_none)
    }
}

/// The indexes of a queue's tasks.
pub(crate) struct IndexStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl IndexStore<'_> {
    /// Indexes a dead letter that was not added by a script. A failure only makes a search slower, and is ignored.
    pub(crate) fn add_letter(&mut self, task_id: &str, letter_id: &str) {
        let keys = self.session.keys;
        let eval = INDEX_ENTRY.eval_with(&[&keys.dead_letters, &keys.dead_index()], &[task_id, letter_id]);
        self.session.send(&keys.dead_letters, &eval).ok();
    }

    /// Checks the next batch of each index, starting a new pass if the last one is finished. Returns the number of stale
    /// members that it removed.
    pub(crate) fn sweep(
        &mut self,
        fence: &ChoreFence<'_>,
        cursor: &mut SweepCursor,
    ) -> Result<u64, ChoreError> {
        let Session { store, keys, .. } = self.session;
        let action = || format!("clean up the indexes of queue {:?}", store.name);
        if cursor.is_finished() {
            self.begin_pass(cursor).map_err(|error| Error::call(action(), error))?;
        }

        let mut removed = self.session.dead_letters().sweep_keys(fence, &mut cursor.dead_keys)?;
        // Each place has its name in the script, the key with its tasks, its index, and its position.
        let places = [
            ("queue", &keys.stream, keys.stream_index(), &mut cursor.stream),
            ("failing", &keys.retries(), keys.retries_index(), &mut cursor.retries),
            ("dead", &keys.dead_letters, keys.dead_index(), &mut cursor.dead_letters),
        ];
        for (place, key, index, position) in places {
            let Some(from) = &*position else { continue };
            let mut eval = fence.eval(SWEEP, &[key, &index]);
            eval.arg(place).arg(&keys.group).arg(from);

            let (next_position, count): (Value, u64) = fence.query(&mut self.session, key, &eval, action)?;
            *position = bytes(next_position);
            removed += count;
        }
        Ok(removed)
    }

    /// Puts the cursor at the start of the indexes. Most queues have none, so it skips those of a slot if none exists there.
    fn begin_pass(&mut self, cursor: &mut SweepCursor) -> Result<(), CallError> {
        let keys = self.session.keys;
        let mut indexes = vec![keys.dead_keys(), keys.stream_index(), keys.retries_index()];
        if !keys.is_cluster {
            indexes.push(keys.dead_index());
        }
        let start = self.start_if_any_exists(&indexes)?;
        cursor.dead_keys.clone_from(&start);
        cursor.stream.clone_from(&start);
        cursor.retries.clone_from(&start);

        // On a cluster, the dead letters are in another slot.
        cursor.dead_letters =
            if keys.is_cluster { self.start_if_any_exists(&[keys.dead_index()])? } else { start };
        Ok(())
    }

    /// The position at which a pass starts, or `None` if none of these indexes exists.
    fn start_if_any_exists(&mut self, indexes: &[String]) -> Result<Option<Vec<u8>>, CallError> {
        let count = self.session.send(&indexes[0], cmd("EXISTS").arg(indexes))?;
        Ok((count != Value::Int(0)).then(Vec::new))
    }
}
