//! Deleting the dead letters that exceed the retention limits.

use redis::Value;

use super::DeadLetterStore;
use crate::base::millis;
use crate::runner::model::Retention;
use crate::runner::store::reply::text;
use crate::runner::store::{BoundedConnection, ChoreError, ChoreFence, Script, script};

const DROP_DEAD_LETTERS: Script = script!("dead/prune");

/// How far pruning has got among the dead letters that it spares.
pub(crate) struct PruneCursor {
    /// All letters up to this id are spared.
    skip_to: String,
    /// `spared` is the number of spared letters up to this id.
    counted_to: String,
    pub(crate) spared: u64,
}

impl Default for PruneCursor {
    fn default() -> Self {
        Self { skip_to: "0-0".to_owned(), counted_to: "0-0".to_owned(), spared: 0 }
    }
}

impl DeadLetterStore<'_> {
    /// Deletes one batch. Returns whether there is more to do, and the task name of each deleted letter (empty if
    /// unknown).
    pub(crate) fn prune(
        &mut self,
        fence: &ChoreFence<'_>,
        retention: Retention,
        cursor: &mut PruneCursor,
    ) -> Result<(bool, Vec<String>), ChoreError> {
        let (key, Retention { max_age, max_count, spares_format_1 }) =
            (&self.session.keys.dead_letters, retention);
        let mut eval = fence.eval(DROP_DEAD_LETTERS, &[key, &self.session.keys.dead_index()]);
        eval.arg(max_age.map_or(u64::MAX, millis)).arg(max_count.unwrap_or(u64::MAX));
        eval.arg(u8::from(spares_format_1)).arg(&cursor.skip_to).arg(&cursor.counted_to).arg(cursor.spared);
        let action = || format!("delete old dead letters in {key:?}");
        let (has_more, tasks): (bool, Vec<Value>);
        (has_more, tasks, cursor.skip_to, cursor.counted_to, cursor.spared) =
            fence.query(&mut self.session, key, &eval, action)?;
        Ok((has_more, tasks.iter().map(|task| text(task).unwrap_or_default().to_owned()).collect()))
    }
}
