//! Deleting the dead letters that exceed the retention limits.
//!
//! The retention can *spare* the letters of format 1, an older storage format whose releases promised to keep them. Only
//! the leader prunes: its *fence* refuses the call once its term has ended.

use redis::Value;

use super::DeadLetterStore;
use crate::base::millis;
use crate::runner::model::Retention;
use crate::runner::store::reply::text;
use crate::runner::store::{ChoreError, ChoreFence, Script, script};

const DROP_DEAD_LETTERS: Script = script!("dead/prune");

/// How far pruning has got among the dead letters that it spares.
pub(crate) struct PruneCursor {
    /// All letters up to this id are spared, so the next call starts behind it.
    skip_to: String,
}

/// The dead letters that one call has deleted.
pub(crate) struct PrunedLetters {
    /// The task name of each, which is empty if it is unknown.
    pub(crate) tasks: Vec<String>,
    pub(crate) has_more: bool,
}

impl Default for PruneCursor {
    fn default() -> Self {
        Self { skip_to: "0-0".to_owned() }
    }
}

impl DeadLetterStore<'_> {
    /// Deletes one batch of the letters that are too old or too many, the oldest first, and advances `cursor`.
    pub(crate) fn prune(
        &mut self,
        fence: &ChoreFence<'_>,
        retention: Retention,
        cursor: &mut PruneCursor,
    ) -> Result<PrunedLetters, ChoreError> {
        let keys = self.session.keys;
        let key = &keys.dead_letters;
        let mut eval = fence.eval(DROP_DEAD_LETTERS, &[key, &keys.dead_index()]);
        eval.arg(retention.max_age.map_or(u64::MAX, millis)).arg(retention.max_count.unwrap_or(u64::MAX));
        eval.arg(retention.spares_format_1).arg(&cursor.skip_to);

        let action = || format!("delete old dead letters in {key:?}");
        let (has_more, tasks, skip_to): (_, Vec<Value>, _) =
            fence.query(&mut self.session, key, &eval, action)?;
        *cursor = PruneCursor { skip_to };

        let tasks = tasks.iter().map(|task| text(task).unwrap_or_default().to_owned());
        Ok(PrunedLetters { tasks: tasks.collect(), has_more })
    }
}
