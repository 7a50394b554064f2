//! The command for a script that can end tasks, and which delayed tasks need one.

use redis::Cmd;
use serde_json::json;

use crate::base::millis;
use crate::runner::model::{DelayedMessage, Tag};
use crate::runner::store::script::id_seed;
use crate::runner::store::{DelayedSet, QueueStore, Script};

const YEAR_MS: u64 = 365 * 86_400_000;

/// The command that runs a script which includes `end.lua`. The caller appends the script's own arguments.
///
/// Ending a task can touch most of a queue's keys, so all these scripts begin alike, with what makes up their table `queue`:
///
/// - Keys: the stream, and the other keys in its slot. The `extra_keys` follow.
/// - Arguments: a seed for the ids of new entries, the group, whether acknowledged entries are deleted, a JSON object with
///   the ms for which results are kept by task name (or nothing), and the [retention of finished tasks](finished_retention).
pub(in crate::runner::store) fn eval_ending(store: &QueueStore, script: Script, extra_keys: &[&str]) -> Cmd {
    eval_ending_by(store, |keys| script.eval(keys), extra_keys)
}

/// Like [`eval_ending`], but the caller's `eval` turns the list of keys into the start of the command. That lets it add a
/// fence: a check in the script that the caller is still the leader.
pub(in crate::runner::store) fn eval_ending_by(
    store: &QueueStore,
    eval: impl FnOnce(&[&str]) -> Cmd,
    extra_keys: &[&str],
) -> Cmd {
    let keys = &store.keys;
    let limit_keys = keys.limit_keys();
    let [finished, finished_expiries] = keys.finished();
    // The scripts find these by position: see `new_queue` in `queue.lua`.
    let shared_keys = [
        keys.stream_index(),
        keys.cancelled(),
        keys.records(),
        keys.expiries(),
        keys.outbox(),
        keys.ended_locks(),
        keys.delayed_set(DelayedSet::Workflow),
        keys.retries(),
        keys.retries_index(),
        keys.history(),
        finished,
        finished_expiries,
    ];
    let queue_keys = [&keys.stream].into_iter().chain(&limit_keys).chain(&shared_keys).map(String::as_str);
    let mut command = eval(&Vec::from_iter(queue_keys.chain(extra_keys.iter().copied())));

    let results = &store.options.results;
    let results = if results.is_empty() { String::new() } else { json!(results).to_string() };
    command.arg(id_seed()).arg(&keys.group).arg(store.options.delete_on_ack);
    command.arg(results).arg(finished_retention(store));
    command
}

/// Whether the end of this delayed task has to be recorded, for example as a result, in its batch or as a finished task.
pub(in crate::runner::store) fn is_awaited(store: &QueueStore, member: &[u8]) -> bool {
    // The queue keeps every finished task.
    if store.options.finished.is_some() {
        return true;
    }

    let Ok(message) = DelayedMessage::parse(member) else { return false };
    let has_result = store.options.results.contains_key(&*message.task);
    // A tag names the task's batch, or says that its result is kept. A target marks a follow-up for another queue.
    let has_tag = message.headers.contains_key(Tag::HEADER);
    has_tag || message.target.is_some() || has_result
}

/// The ms for which finished tasks are kept, a space, and any limit on their number. Empty if none are kept.
fn finished_retention(store: &QueueStore) -> String {
    let Some(retention) = store.options.finished else { return String::new() };
    let max_age_ms = retention.max_age.map_or(YEAR_MS, millis).clamp(1, YEAR_MS);
    let max_count = retention.max_count.map(|count| count.min(u32::MAX.into()).to_string());
    format!("{max_age_ms} {}", max_count.unwrap_or_default())
}
