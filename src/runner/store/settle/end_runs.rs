//! Ending tracked tasks: those from whose end something follows. Unlike a plain acknowledgement, it takes effect only
//! for the delivery that still holds the entry, and so once.

use std::slice;

use redis::Value;

use crate::redis::CallError;
use crate::runner::model::{Effects, Ending, Entry, UniqueLock};
use crate::runner::store::locks::release_command;
use crate::runner::store::pack::Packer;
use crate::runner::store::reply::malformed;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const END_RUNS: Script = script!("settle/end_runs");
const MAX_TASKS: usize = 1000;
/// Of follow-ups and results in one call. A single task can have more.
const MAX_BYTES: usize = 1 << 20;

/// A task that has ended on this instance.
pub(crate) struct EndRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) ending: Ending,
    pub(crate) lock: Option<&'a UniqueLock>,
    pub(crate) effects: &'a Effects,
}

impl EndRequest<'_> {
    fn pack_effects(&self, queue: &str, values: &mut Packer) {
        let Self { entry, ending, effects, .. } = *self;
        let (tag, follow_ups) = (entry.tag().with_result_ms(effects.result_ms), &effects.follow_ups);
        if ending == Ending::Succeeded && tag.is_empty() && follow_ups.is_empty() {
            values.text_or_false(None::<&str>);
            return;
        }
        values.list(3 + usize::from(!follow_ups.is_empty())).text(ending.as_str());
        values.text(tag.to_string()).text(if tag.result_ms > 0 { &effects.detail } else { "" });
        if !follow_ups.is_empty() {
            values.list(follow_ups.len());
            follow_ups.iter().for_each(|task| task.pack_follow_up(queue, values));
        }
    }
}

pub(crate) struct RunsEnded {
    /// The locks that the caller has to release.
    pub(crate) unreleased: Vec<UniqueLock>,
    /// Whether a record or the outbox was written.
    pub(crate) needs_upkeep: bool,
}

/// How many tasks with these effects fit into one call of [`QueueStore::end_runs`]: at least one.
pub(crate) fn endings_per_call<'a>(effects: impl Iterator<Item = &'a Effects>) -> usize {
    let mut bytes = 0;
    let fits = |effects: &&Effects| {
        bytes += effects.size();
        bytes <= MAX_BYTES
    };
    effects.take(MAX_TASKS).take_while(fits).count().max(1)
}

impl QueueStore {
    /// Ends tasks. It is safe to repeat.
    pub(crate) fn end_runs(
        &self,
        connection: &mut BoundedConnection,
        mut tasks: Vec<EndRequest<'_>>,
    ) -> Result<RunsEnded, CallError> {
        let keys = &self.keys;
        // The locks go first, so that whatever follows from a task finds its lock free.
        let locks = Vec::from_iter(tasks.iter().filter_map(|task| task.lock.filter(|_| !keys.is_cluster)));
        let awaited = tasks.iter().filter(|task| keys.is_cluster && !task.effects.is_empty());
        for lock in awaited.filter_map(|task| task.lock) {
            // The caller releases them again, and reports a failure.
            if self.release_locks(connection, slice::from_ref(lock)).any(|released| released.is_err()) {
                break;
            }
        }
        // The script reads the pending entries in ranges.
        tasks.sort_by_cached_key(|task| {
            (task.consumer, task.entry.id.split_once('-').map(|(ms, number)| (ms, number.len(), number)))
        });
        let (mut values, mut previous) = (Packer::default(), None);
        values.list(6 * tasks.len());
        for task in &tasks {
            let EndRequest { entry, consumer, .. } = *task;
            let next_consumer = (previous.replace(consumer) != Some(consumer)).then_some(consumer);
            values.text(&*entry.id).text_or_false(next_consumer).number(entry.deliveries);
            values.text(entry.task_id()).text_or_false(entry.only_lane());
            task.pack_effects(&self.name, &mut values);
        }
        let mut eval = keys.eval_ending(END_RUNS, &[&keys.stream, &keys.cancelled(), &keys.stream_index()]);
        eval.arg(&keys.group).arg(u8::from(self.options.delete_on_ack)).arg(values.0);
        let releases = Vec::from_iter(locks.into_iter().map(release_command));
        let mut replies = connection.send_after(&keys.stream, &releases, &eval);
        let needs_upkeep = replies.pop().ok_or_else(malformed)?? == Value::Int(1);
        let unreleased = tasks
            .iter()
            .filter_map(|task| task.lock.filter(|_| keys.is_cluster || replies.iter().any(Result::is_err)))
            .cloned()
            .collect();
        Ok(RunsEnded { unreleased, needs_upkeep })
    }
}
