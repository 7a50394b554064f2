//! Ending tracked tasks: those from whose end something follows. Unlike a plain acknowledgement, it takes effect only
//! for the delivery that still holds the entry, and so once.

use std::slice;
use std::time::Duration;

use crate::clock::Instant;
use crate::redis::CallError;
use crate::runner::model::{Effects, Ending, Entry, FollowUp, UniqueLock, millis};
use crate::runner::store::delayed::micros_of;
use crate::runner::store::finished::kept_message;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::pack::Packer;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const END_RUNS: Script = script!("settle/end_runs");
/// In plain tasks or follow-ups; a task of another batch or with several limits takes four times as long. Each task can
/// take three arguments, and some hosted servers refuse commands with a few thousand.
const MAX_WORK: usize = 900;
/// Of follow-ups, results and kept messages in one call. A single task can have more.
const MAX_BYTES: usize = 1 << 20;

/// More are packed in parts, which the script unpacks one by one.
const FOLLOW_UPS_PER_PART: usize = 250;

/// A task that has ended on this instance.
pub(crate) struct EndRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) ending: Ending,
    pub(crate) lock: Option<&'a UniqueLock>,
    pub(crate) effects: &'a Effects,
    /// Its start has yet to be charged to its rate.
    pub(crate) is_uncharged: bool,
    /// `None` if this delivery has not started it.
    pub(crate) run: Option<LastRun<'a>>,
    /// The id of its dead letter. Such a task needs a call of its own.
    pub(crate) letter: Option<&'a str>,
}

pub(crate) struct LastRun<'a> {
    pub(crate) began: Instant,
    pub(crate) host: &'a str,
}

impl EndRequest<'_> {
    /// Its attempts and its run, as the record of a finished task has them.
    fn describe_run(&self) -> String {
        match self.run {
            Some(LastRun { began, host }) => {
                format!("{} {} {host}", self.entry.attempt(), millis(began.elapsed()))
            }
            None => self.entry.counts().without_attempt().attempts.to_string(),
        }
    }

    fn pack_effects(&self, store: &QueueStore, values: &mut Packer) {
        let Self { entry, ending, effects, .. } = *self;
        let (tag, follow_ups) = (
            entry.tag().of_group(&store.keys.group).with_result_ms(effects.result_ms),
            effects.follow_up_count(),
        );
        if ending == Ending::Succeeded && tag.is_empty() && follow_ups == 0 {
            values.text_or_false(None::<&str>);
            return;
        }
        values.list(3 + usize::from(follow_ups > 0)).text(ending.as_str());
        values.text(tag.to_string()).text(if tag.result_ms > 0 { &effects.detail } else { "" });
        if follow_ups > 0 {
            let parts = follow_ups.div_ceil(FOLLOW_UPS_PER_PART);
            values.list(1 + parts).number(follow_ups as u32);
            for from in (0..follow_ups).step_by(FOLLOW_UPS_PER_PART) {
                let (range, mut part) = (from..follow_ups.min(from + FOLLOW_UPS_PER_PART), Packer::default());
                let packer = if parts > 1 { &mut part } else { &mut *values };
                packer.list(range.len());
                for follow_up in &effects.follow_ups[range] {
                    match follow_up {
                        FollowUp::Now(task) => task.pack_follow_up(&store.name, packer),
                        FollowUp::After(delay, draft) => {
                            packer.texts(&[&micros_of(*delay), &draft.before_time, &draft.after_time]);
                        }
                    }
                }
                if parts > 1 {
                    values.text(part.0);
                }
            }
        }
    }
}

pub(crate) struct RunsEnded {
    /// The locks that the caller has to release.
    pub(crate) unreleased: Vec<UniqueLock>,
    /// Whether a record, the outbox or the list of locks was written.
    pub(crate) needs_upkeep: bool,
    /// The time until the limits' next timer, if a start was charged.
    pub(crate) timer: Option<Duration>,
}

/// How many of these tasks fit into one call of [`QueueStore::end_runs`]: at least one.
pub(crate) fn endings_per_call<'a>(
    store: &QueueStore,
    tasks: impl Iterator<Item = (&'a Entry, Ending, &'a Effects)>,
) -> usize {
    let (mut work, mut bytes, mut last_batch) = (0, 0, None);
    let fits = |(entry, ending, effects): &(&'a Entry, Ending, &'a Effects)| {
        let batch = entry.tag().batch;
        let is_slow = std::mem::replace(&mut last_batch, batch) != batch
            || entry.permit().is_some() && entry.only_lane().is_none();
        work += if is_slow { 4 } else { 1 } + effects.follow_up_work;
        bytes += effects.size();
        if store.needs_message(*ending) {
            (work, bytes) = (work + 1, bytes + kept_message(entry).len());
        }
        work <= MAX_WORK && bytes <= MAX_BYTES
    };
    tasks.take_while(fits).count().max(1)
}

impl QueueStore {
    /// A replaced task is counted under its name.
    fn needs_message(&self, ending: Ending) -> bool {
        self.options.finished.is_some() || ending == Ending::Replaced
    }

    /// Ends tasks. It is safe to repeat. With `needs_memory`, a full server refuses it.
    pub(crate) fn end_runs(
        &self,
        connection: &mut BoundedConnection,
        mut tasks: Vec<EndRequest<'_>>,
        needs_memory: bool,
    ) -> Result<RunsEnded, CallError> {
        let keys = &self.keys;
        let (mut locks, mut unreleased, mut is_failing) = (Vec::new(), Vec::new(), false);
        for (task, lock) in tasks.iter().filter_map(|task| Some((task, task.lock?))) {
            if !keys.is_cluster {
                locks.push(lock);
                continue;
            }
            // Ahead of the script, so that whatever follows from the task finds its lock free.
            let is_tried = !task.effects.is_empty() && !is_failing;
            is_failing |= is_tried
                && self.release_locks(connection, slice::from_ref(lock)).any(|released| released.is_err());
            unreleased.extend((is_failing || !is_tried).then(|| lock.clone()));
        }
        // The script reads the pending entries in ranges.
        tasks.sort_by_cached_key(|task| {
            (task.consumer, task.entry.id.split_once('-').map(|(ms, number)| (ms, number.len(), number)))
        });
        let (mut values, mut previous) = (Packer::default(), None);
        values.list(8 * tasks.len());
        for task in &tasks {
            let EndRequest { entry, consumer, .. } = *task;
            let next_consumer = (previous.replace(consumer) != Some(consumer)).then_some(consumer);
            values.text(&*entry.id).text_or_false(next_consumer).number(entry.deliveries);
            values.text(entry.task_id()).text_or_false(entry.only_lane()).number(task.is_uncharged.into());
            task.pack_effects(self, &mut values);
            match self.needs_message(task.ending) {
                true => values.list(2).text(kept_message(entry)).text(task.describe_run()),
                false => values.text_or_false(None::<&str>),
            };
        }
        let lock_keys = Vec::from_iter(locks.iter().map(|lock| unique_lock(&lock.name)));
        let dead_keys = keys.dead_keys();
        let own_keys = Vec::from_iter([&dead_keys].into_iter().chain(&lock_keys).map(String::as_str));
        let mut eval = self.eval_ending(END_RUNS, &own_keys);
        eval.arg(values.0)
            .arg(needs_memory)
            .arg(tasks.first().and_then(|task| task.letter).unwrap_or_default());
        locks.iter().for_each(|lock| _ = eval.arg(&lock.name).arg(&lock.value));
        let (needs_upkeep, timer): (bool, Option<u64>) = connection.query(&keys.stream, &eval)?;
        Ok(RunsEnded { needs_upkeep, unreleased, timer: timer.map(Duration::from_micros) })
    }
}
