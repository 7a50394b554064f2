//! Dispatching tasks that have limits.
//!
//! A task's *lanes* are the limits that it must pass, each with the task's key under it. A *coalescing* task replaces the one
//! that waits with the same key. A `fingerprint` is the digest of an idempotency key, which Redis keeps for `window_ms`.

use redis::Cmd;

use crate::base::millis;
use crate::runner::model::PreparedTask;
use crate::runner::store::pack::Packer;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{QueueStore, Script, coalesce, script};

const DISPATCH: Script = script!("limits/dispatch");

/// The command that adds tasks with the same limits, and takes their unique locks. `tasks` must not be empty.
pub(in crate::runner::store) fn limited_script(store: &QueueStore, tasks: &[&PreparedTask]) -> Cmd {
    let keys = &store.keys;
    let (idempotency_keys, window_ms) = keys.idempotency_keys(tasks.iter().map(|task| task.fingerprint));
    let locks = tasks.iter().filter_map(|task| task.lock.as_ref());
    let lock_keys = Vec::from_iter(locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())));
    let extra_keys = Vec::from_iter(idempotency_keys.iter().chain(&lock_keys).map(String::as_str));

    // A coalescing task can end the one that it replaces, so its script needs the keys for ending tasks. The other script
    // needs the number of idempotency keys, to tell them from the locks' keys.
    let mut eval = if tasks[0].lanes.is_coalescing() {
        eval_ending(store, coalesce::DISPATCH, &extra_keys)
    } else {
        keys.eval_limits(DISPATCH, &extra_keys).arg(idempotency_keys.len()).take()
    };
    eval.arg(window_ms).arg(pack_tasks(tasks));
    eval
}

/// A list that has for each task its fields and its lanes, and then the value and the duration of any lock.
fn pack_tasks(tasks: &[&PreparedTask]) -> Vec<u8> {
    let mut values = Packer::default();
    values.list(tasks.len());
    for task in tasks {
        values.list(if task.lock.is_some() { 4 } else { 2 });
        values.texts(&task.fields()).text(task.lanes.as_str());
        if let Some((lock, lasts)) = &task.lock {
            values.text(&lock.value).text(millis(*lasts).to_string());
        }
    }
    values.0
}
