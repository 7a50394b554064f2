//! Dispatching tasks that have limits.

use redis::Cmd;

use crate::runner::model::{PreparedTask, millis};
use crate::runner::store::pack::Packer;
use crate::runner::store::{QueueKeys, Script, script};

const DISPATCH: Script = script!("limits/dispatch");

impl QueueKeys {
    /// The command that adds these tasks, and takes their unique locks.
    pub(crate) fn add_limited(&self, tasks: &[&PreparedTask]) -> Cmd {
        let (mut values, mut keys) = (Packer::default(), vec![self.stream.clone()]);
        values.list(tasks.len());
        for task in tasks {
            values
                .list(if task.lock.is_some() { 4 } else { 2 })
                .texts(&task.fields())
                .text(task.lanes.as_str());
            if let Some((lock, lasts)) = &task.lock {
                values.text(&lock.value).text(millis(*lasts).to_string());
                keys.extend(self.lock_keys(&lock.name, lock.scope()));
            }
        }
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        self.eval_idempotent(tasks.iter().map(|task| task.fingerprint), &keys, |keys| {
            self.eval_limits(DISPATCH, keys).arg(values.0).take()
        })
    }
}
