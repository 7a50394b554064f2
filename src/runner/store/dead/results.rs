//! Deleting the `Failed` results of requeued tasks, so that callers wait for the new run.
//!
//! On a cluster, results and dead letters are in different slots. So the results are noted before the requeue and
//! deleted after it, unless a new run has replaced them by then, which shows in their expiry.

use super::DeadLetterStore;
use crate::runner::error::Error;
use crate::runner::model::Entry;
use crate::runner::store::reply::texts;
use crate::runner::store::workflow::records::RecordName;
use crate::runner::store::{Script, script};

const FORGET: Script = script!("dead/forget_failures");

/// For each result: the id of its dead letter, its name, and its expiry.
pub(super) struct StoredFailures(Vec<String>);

impl DeadLetterStore<'_> {
    /// Takes dead letters with the ids of their tasks.
    pub(super) fn stored_failures<'a>(
        &mut self,
        letters: impl Iterator<Item = (&'a Entry, String)>,
    ) -> Result<StoredFailures, Error> {
        let unread = letters.flat_map(|(letter, id)| {
            [letter.id.to_string(), RecordName::Result(&id).to_string(), String::new()]
        });
        self.forget_failures(&StoredFailures(unread.collect()), &[])
    }

    /// Deletes those that are unchanged, except for the dead letters in `kept`. Returns those with another expiry.
    pub(super) fn forget_failures(
        &mut self,
        failures: &StoredFailures,
        kept: &[String],
    ) -> Result<StoredFailures, Error> {
        let failures = Vec::from_iter(failures.0.chunks(3).filter(|failure| !kept.contains(&failure[0])));
        if failures.is_empty() {
            return Ok(StoredFailures(Vec::new()));
        }
        let eval = FORGET.eval_with(
            &[&self.session.keys.records(), &self.session.keys.expiries()],
            &[serde_json::json!(failures).to_string()],
        );
        let reply = self.session.send(&self.session.keys.stream, &eval);
        let action = || {
            format!("requeue dead letters in {:?} and clear their results", self.session.keys.dead_letters)
        };
        Ok(StoredFailures(texts(reply.map_err(|error| Error::call(action(), error))?)))
    }
}
