//! Dispatching tasks that have limits.

use redis::Cmd;

use crate::base::millis;
use crate::runner::model::PreparedTask;
use crate::runner::store::pack::Packer;
use crate::runner::store::{QueueStore, Script, coalesce, script};

const DISPATCH: Script = script!("limits/dispatch");

impl QueueStore {
    /// The command that adds these tasks, and takes their unique locks.
    pub(crate) fn add_limited(&self, tasks: &[&PreparedTask]) -> Cmd {
        let (mut keys, window) = self.keys.idempotency_keys(tasks.iter().map(|it| it.fingerprint));
        let (mut values, sent_count) = (Packer::default(), keys.len());
        values.list(tasks.len());
        for task in tasks {
            values
                .list(if task.lock.is_some() { 4 } else { 2 })
                .texts(&task.fields())
                .text(task.lanes.as_str());
            if let Some((lock, lasts)) = &task.lock {
                values.text(&lock.value).text(millis(*lasts).to_string());
                keys.extend(self.keys.lock_keys(&lock.name, lock.scope()));
            }
        }
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        let mut eval = match tasks[0].lanes.is_coalescing() {
            true => self.eval_ending(coalesce::DISPATCH, &keys),
            false => self.keys.eval_limits(DISPATCH, &keys).arg(sent_count).take(),
        };
        eval.arg(window).arg(values.0).take()
    }
}
