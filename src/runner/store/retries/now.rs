//! Making failed tasks due before their backoff has passed.

use redis::Value;

use super::RetryStore;
use crate::runner::error::Error;
use crate::runner::store::reply::{bytes, malformed};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const RETRY_TASK: Script = script!("retries/retry_task");
const RETRY_NOW: Script = script!("retries/retry_now");

impl RetryStore<'_> {
    /// Makes one failed task due. Returns whether it exists.
    pub(crate) fn make_one_due(&mut self, id: &str) -> Result<bool, Error> {
        let (keys, key, mut cursor) = (self.session.keys, self.session.keys.retries(), Vec::new());
        let failed =
            |error| Error::call(format!("retry task {id:?} in queue {:?}", self.session.store.name), error);
        loop {
            let mut eval = RETRY_TASK.eval(&[&key, &keys.retries_index()]);
            match self
                .session
                .send(&key, eval.arg(id).arg(keys.retries_channel()).arg(&cursor))
                .map_err(failed)?
            {
                Value::Int(found) => return Ok(found == 1),
                next => cursor = bytes(next).ok_or_else(|| failed(malformed()))?,
            }
        }
    }

    /// Makes failed tasks due: all, or those with this name. Returns how many.
    pub(crate) fn make_due(&mut self, task: Option<&str>) -> Result<u64, Error> {
        let keys = self.session.keys;
        let key = keys.retries();
        let failed = |error| Error::call(format!("make the failed tasks in {key:?} due"), error);
        // No task has an empty name, which the script would take for all tasks.
        if task == Some("") {
            return Ok(0);
        }
        let name = task.unwrap_or_default();
        let (mut done, mut from) = (0, Some((String::new(), 0)));
        while let Some((at, skipped)) = from {
            let mut eval =
                RETRY_NOW.eval_with(&[&key, &keys.retries_index()], &[name, &keys.retries_channel(), &at]);
            let (count, next): (u64, Option<(String, u64)>) =
                self.session.query(&key, eval.arg(skipped)).map_err(failed)?;
            (done, from) = (done + count, next);
        }
        Ok(done)
    }
}
