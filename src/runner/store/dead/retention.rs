//! Deleting the dead letters that exceed the retention limits.
//!
//! Only the leader prunes: its *fence* refuses the call once its term has ended.

use redis::Value;

use super::DeadLetterStore;
use crate::base::millis;
use crate::runner::model::Retention;
use crate::runner::store::reply::text;
use crate::runner::store::{ChoreError, ChoreFence, Script, script};

const DROP_DEAD_LETTERS: Script = script!("dead/prune");

/// The dead letters that one call has deleted.
pub(crate) struct PrunedLetters {
    /// The task name of each, which is empty if it is unknown.
    pub(crate) tasks: Vec<String>,
    pub(crate) has_more: bool,
}

impl DeadLetterStore<'_> {
    /// Deletes one batch of the letters that are too old or too many, the oldest first.
    pub(crate) fn prune(
        &mut self,
        fence: &ChoreFence<'_>,
        retention: Retention,
    ) -> Result<PrunedLetters, ChoreError> {
        let keys = self.session.keys;
        let key = &keys.dead_letters;
        let mut eval = fence.eval(DROP_DEAD_LETTERS, &[key, &keys.dead_index()]);
        eval.arg(retention.max_age.map_or(u64::MAX, millis)).arg(retention.max_count.unwrap_or(u64::MAX));

        let action = || format!("delete old dead letters in {key:?}");
        let (has_more, tasks): (_, Vec<Value>) = fence.query(&mut self.session, key, &eval, action)?;

        let tasks = tasks.iter().map(|task| text(task).unwrap_or_default().to_owned());
        Ok(PrunedLetters { tasks: tasks.collect(), has_more })
    }
}
