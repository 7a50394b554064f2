//! The indexes with which a task is found by its id.
//!
//! A plain task needs none, since its id is that of its entry, and a delayed task's id contains its score. For the other
//! tasks there are three sorted sets. A search checks what they say, so a stale member does no harm.
//!
//! - The **stream** and the **dead letters** each have one with the members `<task id> <entry id>`, in lexical order. A
//!   short stream is not indexed, and other versions index nothing. So a search that finds no member scans the stream,
//!   adds what is missing, and leaves the *mark* ` <entry id>`, from which the next search continues.
//! - The **retries** have one with the tasks' ids, under the same scores. Short delays are not indexed. A search scans
//!   the retries where the two sets differ in number.
//!
//! Whoever ends a task removes its member. The leader sweeps up after other versions.

use redis::{Value, cmd};

use crate::runner::error::Error;
use crate::runner::store::reply::bytes;
use crate::runner::store::{ChoreError, ChoreFence, Script, Session, script};

const SWEEP: Script = script!("inspect/sweep");
const INDEX_ENTRY: Script = script!("inspect/index_entry");

/// An entry's member in the index of its stream.
pub(crate) fn index_member(task_id: &str, entry_id: &str) -> String {
    format!("{task_id} {entry_id}")
}

/// The indexes of a queue's tasks.
pub(crate) struct IndexStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl IndexStore<'_> {
    /// Indexes a dead letter that was not added by a script.
    pub(crate) fn add_letter(&mut self, task_id: &str, letter_id: &str) {
        let (dead, index) = (&self.session.keys.dead_letters, &self.session.keys.dead_index());
        // A failure only makes a search slower.
        self.session.send(dead, &INDEX_ENTRY.eval_with(&[dead, index], &[task_id, letter_id])).ok();
    }
}

/// The position in each index that the current pass has not finished.
#[derive(Default)]
pub(crate) struct SweepCursor([Option<Vec<u8>>; 4]);

impl SweepCursor {
    pub(crate) fn is_finished(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }
}

impl IndexStore<'_> {
    /// Checks the next batch of each index, starting a new pass if the last one is finished. Returns the number of stale
    /// members that it removed.
    pub(crate) fn sweep(
        &mut self,
        fence: &ChoreFence<'_>,
        cursor: &mut SweepCursor,
    ) -> Result<u64, ChoreError> {
        let keys = self.session.keys;
        let action = || format!("clean up the indexes of queue {:?}", self.session.store.name);
        let places = [("queue", &keys.stream), ("failing", &keys.retries()), ("dead", &keys.dead_letters)];
        let indexes = [keys.dead_keys(), keys.stream_index(), keys.retries_index(), keys.dead_index()];
        if cursor.is_finished() {
            // On a cluster, the last one is in another slot.
            let in_slot = if keys.is_cluster { 3 } else { 4 };
            for (indexes, positions) in indexes.chunks(in_slot).zip(cursor.0.chunks_mut(in_slot)) {
                let count = self.session.send(&indexes[0], cmd("EXISTS").arg(indexes));
                if count.map_err(|error| Error::call(action(), error))? != Value::Int(0) {
                    positions.fill(Some(Vec::new()));
                }
            }
        }
        let mut removed = self.session.dead_letters().sweep_keys(fence, &mut cursor.0[0])?;
        for (((place, key), index), position) in places.into_iter().zip(&indexes[1..]).zip(&mut cursor.0[1..])
        {
            let Some(from) = &*position else { continue };
            let mut eval = fence.eval(SWEEP, &[key, index]);
            let (next, count): (Value, u64) =
                fence.query(&mut self.session, key, eval.arg(place).arg(&keys.group).arg(from), action)?;
            *position = bytes(next);
            removed += count;
        }
        Ok(removed)
    }
}
