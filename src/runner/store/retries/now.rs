//! Making failed tasks due before their backoff has passed.

use redis::Value;

use super::RetryStore;
use crate::runner::error::Error;
use crate::runner::store::reply::{bytes, malformed};
use crate::runner::store::{Script, Session, script};

const RETRY_TASK: Script = script!("retries/retry_task");
const RETRY_NOW: Script = script!("retries/retry_now");

impl RetryStore<'_> {
    /// Makes one failed task due. Returns whether it exists.
    pub(crate) fn make_one_due(&mut self, id: &str) -> Result<bool, Error> {
        let Session { store, keys, .. } = self.session;
        let key = keys.retries();
        let failed = |error| Error::call(format!("retry task {id:?} in queue {:?}", store.name), error);

        // The script searches in steps. It replies with a cursor until it knows the answer.
        let mut cursor = Vec::new();
        loop {
            let mut eval = RETRY_TASK.eval(&[&key, &keys.retries_index()]);
            eval.arg(id).arg(keys.retries_channel()).arg(&cursor);
            match self.session.send(&key, &eval).map_err(failed)? {
                Value::Int(found) => return Ok(found == 1),
                next_cursor => cursor = bytes(next_cursor).ok_or_else(|| failed(malformed()))?,
            }
        }
    }

    /// Makes failed tasks due: all, or those with this name. Returns how many. The script works in steps.
    pub(crate) fn make_due(&mut self, task: Option<&str>) -> Result<u64, Error> {
        // No task has an empty name, which the script would take for all tasks.
        if task == Some("") {
            return Ok(0);
        }

        let keys = self.session.keys;
        let key = keys.retries();
        let mut total = 0;
        // Where the next step begins: at a score (empty at first), after skipping this many tasks that have it.
        let mut cursor = Some((String::new(), 0_u64));
        while let Some((score, skipped)) = cursor {
            let mut eval = RETRY_NOW.eval(&[&key, &keys.retries_index()]);
            eval.arg(task.unwrap_or_default()).arg(keys.retries_channel()).arg(score).arg(skipped);
            let (count, next_cursor): (u64, _) = self
                .session
                .query(&key, &eval)
                .map_err(|error| Error::call(format!("make the failed tasks in {key:?} due"), error))?;
            total += count;
            cursor = next_cursor;
        }
        Ok(total)
    }
}
