//! Ending tracked tasks, whose end takes more than an acknowledgement.
//!
//! Unlike a plain acknowledgement, the script acts only for the delivery that still holds the entry. So a task that runs
//! twice has one effect.
//!
//! A task's *effects* are what is written with its acknowledgement, such as its result and its follow-up tasks. Its *tag*
//! names its batch, and says for how long its result is kept.
//!
//! A *unique* task holds a lock until it ends. A task with rate or concurrency limits has a *permit* from each. Its start
//! is *charged* when it is counted against its rate limits.

use std::slice;
use std::time::Duration;

use super::EndingStore;
use super::command::eval_ending;
use crate::base::{Instant, millis};
use crate::lua::constants::VALUES_PER_TASK;
use crate::redis::CallError;
use crate::runner::model::{DelayedDraft, Effects, Ending, Entry, FollowUp, FollowUpIds, UniqueLock};
use crate::runner::store::delayed::micros_of;
use crate::runner::store::finished::kept_message;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::pack::Packer;
use crate::runner::store::{QueueStore, Script, script};

const END_RUNS: Script = script!("settle/end_runs");
/// The most work in one call, where a plain task or a follow-up counts as 1. Each task can take three arguments, and some
/// hosted servers refuse commands with a few thousand.
const MAX_WORK: usize = 900;
/// The work of a task that has several limits, or is in another batch than the task before it.
const SLOW_TASK_WORK: usize = 4;
/// The most bytes of follow-ups, results and kept messages in one call. A single task can have more.
const MAX_BYTES: usize = 1 << 20;

/// A task with more follow-ups than this has them packed in parts, which the script unpacks one by one.
const FOLLOW_UPS_PER_PART: usize = 250;

/// A task that has ended on this instance.
pub(crate) struct EndRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) ending: Ending,
    pub(crate) lock: Option<&'a UniqueLock>,
    pub(crate) effects: &'a Effects,
    /// Its start has yet to be counted against its rate limits.
    pub(crate) is_uncharged: bool,
    /// `None` if this delivery has not started it.
    pub(crate) run: Option<LastRun<'a>>,
    /// The id of its dead letter.
    pub(crate) letter: Option<&'a str>,
}

/// When and where a task's last run began.
pub(crate) struct LastRun<'a> {
    pub(crate) began: Instant,
    pub(crate) host: &'a str,
}

/// What [`EndingStore::end_runs`] leaves to its caller.
pub(crate) struct RunsEnded {
    /// The locks of unique tasks that are still held, and that the caller has to release. Only a cluster has any.
    pub(crate) unreleased: Vec<UniqueLock>,
    /// The script has left work for the queue's background upkeep: results or other records to delete once they expire,
    /// messages to forward to other queues, or locks to release.
    pub(crate) needs_upkeep: bool,
    /// How long until the caller should run the limits' timers, which admit the tasks that wait for a rate limit. `None`
    /// if this call has charged no start, or no timer is set.
    pub(crate) timer: Option<Duration>,
}

/// How many of these tasks fit into one call of [`EndingStore::end_runs`]: at least one.
pub(crate) fn endings_per_call<'a>(
    store: &QueueStore,
    tasks: impl Iterator<Item = (&'a Entry, Ending, &'a Effects)>,
) -> usize {
    // The running totals. The task that takes `work` or `bytes` past its maximum is left for the next call.
    let mut count = 0;
    let mut work = 0;
    let mut bytes = 0;
    let mut previous_batch = None;

    for (entry, ending, effects) in tasks {
        let batch = entry.tag().batch;
        // Only a task with limits has a permit, and `only_lane` is `Some` if it has exactly one limit.
        let has_several_limits = entry.permit().is_some() && entry.only_lane().is_none();
        let is_slow = batch != previous_batch || has_several_limits;
        previous_batch = batch;

        work += if is_slow { SLOW_TASK_WORK } else { 1 };
        work += effects.follow_up_work;
        bytes += effects.size();
        if needs_message(store, ending) {
            work += 1;
            bytes += kept_message(entry).len();
        }

        if work > MAX_WORK || bytes > MAX_BYTES {
            break;
        }
        count += 1;
    }
    count.max(1)
}

impl EndingStore<'_> {
    /// Acknowledges tasks, writes their effects and releases their locks, with one script. It is safe to repeat.
    ///
    /// Set `needs_memory` for tasks whose effects take more memory than their entries free. A server at `maxmemory` then
    /// refuses the whole call, or it could grow without bound. Other tasks end even on a full server.
    pub(crate) fn end_runs(
        &mut self,
        mut tasks: Vec<EndRequest<'_>>,
        needs_memory: bool,
    ) -> Result<RunsEnded, CallError> {
        let keys = self.session.keys;

        // The script releases the locks, except on a cluster, where they are in other slots.
        let mut script_locks = Vec::new();
        let mut unreleased = Vec::new();
        if keys.is_cluster {
            unreleased = self.release_locks_ahead(&tasks);
        } else {
            script_locks.extend(tasks.iter().filter_map(|task| task.lock));
        }

        // The script reads each consumer's pending entries in ranges, so they must be in the stream's order.
        // An id is `<ms>-<number>`. Comparing the number's length first sorts it numerically: 9 before 10.
        tasks.sort_by_cached_key(|task| {
            let id = task.entry.id.split_once('-').map(|(ms, number)| (ms, number.len(), number));
            (task.consumer, id)
        });
        let Packer(packed_tasks) = pack_tasks(self.session.store, &tasks);
        let letters = tasks.iter().filter_map(|task| Some(format!("{} {} ", task.entry.id, task.letter?)));

        // Tasks with the same coalescing key replace each other. `dead_keys` is a sorted set in which the script notes the
        // dead letters and later successes of such keys, so that a requeue can tell that a dead letter is outdated.
        let dead_keys = keys.dead_keys();
        let lock_keys = Vec::from_iter(script_locks.iter().map(|lock| unique_lock(&lock.name)));
        let extra_keys = Vec::from_iter([&dead_keys].into_iter().chain(&lock_keys).map(String::as_str));
        let mut eval = eval_ending(self.session.store, END_RUNS, &extra_keys);
        eval.arg(packed_tasks).arg(needs_memory).arg(String::from_iter(letters));
        for lock in script_locks {
            eval.arg(&lock.name).arg(&lock.value);
        }

        let (needs_upkeep, timer_micros): (bool, Option<u64>) = self.session.query(&keys.stream, &eval)?;
        Ok(RunsEnded { needs_upkeep, unreleased, timer: timer_micros.map(Duration::from_micros) })
    }

    /// Releases the locks of the tasks that have effects, so that whatever follows from a task finds its lock free. It
    /// stops trying after the first failure. Returns the locks that it has not released, including those of the tasks without
    /// effects, which can wait until the script has run.
    fn release_locks_ahead(&mut self, tasks: &[EndRequest<'_>]) -> Vec<UniqueLock> {
        let mut unreleased = Vec::new();
        let mut has_failed = false;

        for task in tasks {
            let Some(lock) = task.lock else { continue };
            if task.effects.is_empty() || has_failed {
                unreleased.push(lock.clone());
                continue;
            }

            has_failed =
                self.session.locks().release(slice::from_ref(lock)).any(|released| released.is_err());
            if has_failed {
                unreleased.push(lock.clone());
            }
        }
        unreleased
    }
}

impl EndRequest<'_> {
    /// Writes this task's values, which the first comment of `end_runs.lua` lists in order. Its consumer is `false` if
    /// the task before it has the same.
    fn pack(&self, store: &QueueStore, previous_consumer: Option<&str>, values: &mut Packer) {
        let Self { entry, consumer, .. } = *self;
        let new_consumer = (previous_consumer != Some(consumer)).then_some(consumer);
        // A lane is one key under one limit, such as one customer's concurrency. If the task has just one, the script may
        // be able to pass its permit straight to the next task that waits in that lane (`hand_over.lua`).
        let only_lane = entry.only_lane();

        values.text(&*entry.id).text_or_false(new_consumer).number(entry.deliveries);
        values.text(entry.task_id()).text_or_false(only_lane).number(self.is_uncharged.into());
        self.pack_effects(store, values);

        // The last value is the task's message and a description of its run, or `false`.
        if needs_message(store, self.ending) {
            values.list(2).text(kept_message(entry)).text(self.describe_run());
        } else {
            values.text_or_false(None::<&str>);
        }
    }

    /// Writes its ending, tag, result and follow-ups as one value, or `false` if it has merely succeeded.
    fn pack_effects(&self, store: &QueueStore, values: &mut Packer) {
        let Self { entry, ending, effects, .. } = *self;
        // A batch counts a member only in the batch's own consumer group, so `of_group` drops it for any other.
        let tag = entry.tag().of_group(&store.keys.group).with_result_ms(effects.result_ms);
        let has_follow_ups = effects.follow_up_count() > 0;
        if ending == Ending::Succeeded && tag.is_empty() && !has_follow_ups {
            values.text_or_false(None::<&str>);
            return;
        }

        // `detail` is the task's return value or error. It is sent only if it is to be kept.
        let result = if tag.result_ms > 0 { &effects.detail } else { "" };
        values.list(if has_follow_ups { 4 } else { 3 });
        values.text(ending.as_str()).text(tag.to_string()).text(result);
        if has_follow_ups {
            let mut ids = FollowUpIds::of(&store.keys.group, &store.name, entry.task_id());
            pack_follow_ups(&effects.follow_ups, &store.name, &mut ids, values);
        }
    }

    /// For the record of a finished task: `<attempts> <ms of its last run> <host>`, or only the earlier attempts if this
    /// delivery has not started it.
    fn describe_run(&self) -> String {
        match self.run {
            Some(LastRun { began, host }) => {
                format!("{} {} {host}", self.entry.attempt(), millis(began.elapsed()))
            }
            None => self.entry.counts().without_attempt().attempts.to_string(),
        }
    }
}

/// Packs the tasks as one list, which `end_runs.lua` describes.
fn pack_tasks(store: &QueueStore, tasks: &[EndRequest<'_>]) -> Packer {
    let mut values = Packer::default();
    values.list(VALUES_PER_TASK * tasks.len());

    let mut previous_consumer = None;
    for task in tasks {
        task.pack(store, previous_consumer, &mut values);
        previous_consumer = Some(task.consumer);
    }
    values
}

/// Whether the script needs a task's message: to keep the finished task, or to count a replaced one under its name.
fn needs_message(store: &QueueStore, ending: Ending) -> bool {
    store.options.finished.is_some() || ending == Ending::Replaced
}

/// Writes the follow-ups of a task in this queue as a list: their number, and then their parts.
fn pack_follow_ups(follow_ups: &[FollowUp], queue: &str, ids: &mut FollowUpIds, values: &mut Packer) {
    let parts = follow_ups.chunks(FOLLOW_UPS_PER_PART);
    values.list(1 + parts.len()).number(follow_ups.len() as u32);

    // A single part is written in place. Several are each packed into a string.
    if parts.len() == 1 {
        return pack_part(follow_ups, queue, ids, values);
    }
    for part in parts {
        let mut packed = Packer::default();
        pack_part(part, queue, ids, &mut packed);
        values.text(packed.0);
    }
}

/// Writes follow-ups as one list. A delayed one is its delay in µs, and its message in two halves, between which the
/// script puts the due time.
fn pack_part(follow_ups: &[FollowUp], queue: &str, ids: &mut FollowUpIds, packer: &mut Packer) {
    packer.list(follow_ups.len());
    for follow_up in follow_ups {
        let id = ids.next(follow_up);
        match follow_up {
            FollowUp::Now(task) => task.pack_follow_up(id.as_deref(), queue, packer),
            FollowUp::After(delay, draft) => {
                let with_id = id.map(|id| id + &draft.before_time[DelayedDraft::RANDOM_CHARS..]);
                packer.texts(&[
                    &micros_of(*delay),
                    with_id.as_ref().unwrap_or(&draft.before_time),
                    &draft.after_time,
                ]);
            }
        }
    }
}
