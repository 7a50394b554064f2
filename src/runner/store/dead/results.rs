//! Deleting the `Failed` results of requeued tasks, so that callers wait for the new run.
//!
//! On a cluster, results and dead letters are in different slots. So the results are noted before the requeue and
//! deleted after it, unless a new run has replaced them by then, which shows in their expiry.

use super::DeadLetterStore;
use super::letter::task_id;
use crate::runner::error::Error;
use crate::runner::model::Entry;
use crate::runner::store::reply::texts;
use crate::runner::store::workflow::records::RecordName;
use crate::runner::store::{Script, script};

const FORGET: Script = script!("dead/forget_failures");

/// A `Failed` result as it was before a requeue: the id of its dead letter, its name, and its expiry.
pub(super) type StoredFailure = [String; 3];

impl DeadLetterStore<'_> {
    /// Notes the results with which the tasks of these letters have failed.
    pub(super) fn note_failures(&mut self, letters: &[Entry]) -> Result<Vec<StoredFailure>, Error> {
        // No result has an empty expiry, so the script deletes none and returns all.
        let unknown = letters.iter().map(|letter| {
            [letter.id.to_string(), RecordName::Result(&task_id(letter)).to_string(), String::new()]
        });
        self.delete_unchanged(&Vec::from_iter(unknown))
    }

    /// Deletes the results that have not changed since they were noted, except for those of the dead letters in `kept`.
    pub(super) fn forget_failures(
        &mut self,
        failures: &[StoredFailure],
        kept: &[String],
    ) -> Result<(), Error> {
        let requeued = failures.iter().filter(|[letter, ..]| !kept.contains(letter));
        self.delete_unchanged(&Vec::from_iter(requeued.cloned()))?;
        Ok(())
    }

    /// Deletes the results that still have these expiries. Returns those that have another.
    fn delete_unchanged(&mut self, failures: &[StoredFailure]) -> Result<Vec<StoredFailure>, Error> {
        if failures.is_empty() {
            return Ok(Vec::new());
        }

        let keys = self.session.keys;
        let eval = FORGET
            .eval_with(&[&keys.records(), &keys.expiries()], &[serde_json::json!(failures).to_string()]);
        let action = || format!("requeue dead letters in {:?} and clear their results", keys.dead_letters);
        let reply = self.session.send(&keys.stream, &eval).map_err(|error| Error::call(action(), error))?;

        // The reply is flat, with three values for each result.
        let values: Vec<String> = texts(reply);
        Ok(values.as_chunks().0.to_vec())
    }
}
