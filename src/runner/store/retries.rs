//! Failed tasks: storing them until their next attempt, and moving them back to the stream.
//!
//! They wait in a sorted set, by due time. A *fence* is a check in a script that the caller is still the leader.
//!
//! A failing task is stored as MessagePack: its original id, its entry's fields and its error.
//!
//! An idle instance that can read a payload which others have handed back takes the task within seconds. This shortcut does
//! not work if the task is over 256 kB, or if thousands of retries are due before it.
//!
//! Deserializing may depend on state that the program loads later, so an idle instance also rechecks the payloads that it
//! could not read. It does so within seconds if they are few and small, and after about a minute at the latest.

pub(super) mod now;
pub(super) mod refused;

use std::time::Duration;

use redis::Cmd;

use super::keys::unique_lock;
use super::pack::Packer;
use super::reply::{texts, unsigned};
use super::script::{FenceCheck, id_seed};
use super::settle::command::eval_ending;
use super::{ChoreError, ChoreFence, QueueKeys, Script, Session, script};
use crate::base::millis;
use crate::base::text::counted;
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::error::Error;
use crate::runner::model::{COUNTS_FIELD, Counts, Entry, FIELD, Field, RETRY_FIELD, Retried, UniqueLock};

const SCHEDULE_RETRIES: Script = script!("retries/schedule");
const MOVE_RETRIES: Script = script!("retries/move_due");

/// How many bytes an entry may have that is sent back to the server instead of being copied there.
const MAX_SENT_BYTES: usize = 4096;
/// How many bytes of entries one call stores. A single entry can have more.
const MAX_STORED_BYTES: usize = 1 << 20;
/// Each takes up to ten arguments, and some hosted servers refuse commands with a few thousand.
const MAX_RETRIES: usize = 270;

/// A failed task to be run again after a delay.
pub(crate) struct RetryRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) delay: Duration,
    /// The task's attempts and crashes after this run.
    pub(crate) counts: &'a Counts,
    /// The lock of a unique task, and how long it must last from now.
    pub(crate) lock: Option<&'a (UniqueLock, Duration)>,
    pub(crate) error: &'a str,
    /// Replaces the entry's message.
    pub(crate) message: Option<&'a str>,
}

impl RetryRequest<'_> {
    /// Appends this task's arguments for `schedule.lua`.
    fn append_to(&self, eval: &mut Cmd, group: &str) {
        let entry = self.entry;
        // A delay of 0 sends the task straight back to the stream, so no other delay may round down to it.
        let delay_ms = if self.delay.is_zero() { 0 } else { millis(self.delay).max(1) };
        eval.arg(&*entry.id).arg(self.consumer).arg(entry.deliveries).arg(delay_ms);

        // The member of the sorted set holds the entry's fields. For a small entry, it is faster to send them. For a large
        // one, the script copies them from the stream, and gets their number: a name and a value for each field.
        let mut fields = entry.task_fields();
        if let Some(message) = self.message
            && let Some((_, value)) = fields.iter_mut().find(|(name, _)| *name == FIELD.as_bytes())
        {
            *value = message.as_bytes();
        }
        let (member, values_to_copy) = if entry.size() <= MAX_SENT_BYTES || self.message.is_some() {
            (self.member(group, &fields), 0)
        } else {
            (self.member(group, &[]), 2 * fields.len())
        };
        eval.arg(member).arg(values_to_copy);

        // Without a lock, its value and its duration are both empty.
        match self.lock {
            Some((lock, lasts)) => eval.arg(&lock.value).arg(millis(*lasts)),
            None => eval.arg("").arg(""),
        };
        eval.arg(self.is_postponed());
    }

    /// Whether the handler has asked for the delay without failing. The attempt is then given back. That also happens for
    /// an unreadable payload, but there `unreadable_ms` grows.
    fn is_postponed(&self) -> bool {
        let before = self.entry.counts();
        self.counts.attempts < before.attempts && self.counts.unreadable_ms <= before.unreadable_ms
    }

    /// The task's member of the sorted set: its id, its fields and its error, as MessagePack. The fields are `sent`,
    /// followed by any counts, and by the field that keeps the task's id and attempts across entries.
    fn member(&self, group: &str, sent: &[Field<'_>]) -> Vec<u8> {
        let first_id = self.entry.task_id();
        let counts = self.counts.to_field();
        let retried = Retried { first_id, attempts: self.counts.stored_attempts(), group }.to_field();

        let mut values = Vec::from_iter(sent.iter().flat_map(|&(field, value)| [field, value]));
        if let Some(counts) = &counts {
            values.extend([COUNTS_FIELD, counts].map(str::as_bytes));
        }
        values.extend([RETRY_FIELD, &retried].map(str::as_bytes));

        let mut member = Packer::default();
        member.text(first_id).texts(&values).text(self.error);
        member.0
    }
}

/// How many of these entries fit into one call of [`RetryStore::schedule`]: at least one.
pub(crate) fn retries_per_call<'a>(entries: impl Iterator<Item = &'a Entry>) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += entry.size();
        bytes <= MAX_STORED_BYTES
    };
    entries.take(MAX_RETRIES).take_while(fits).count().max(1)
}

/// The failed tasks of a queue that wait for their next attempt.
pub(crate) struct RetryStore<'a> {
    pub(super) session: Session<'a>,
}

impl RetryStore<'_> {
    /// Whether any failed task waits for its next attempt.
    pub(crate) fn exist(&mut self) -> Result<bool, Error> {
        self.session.key_exists(&self.session.keys.retries())
    }

    /// Acknowledges failed tasks and stores them for their next attempt. Returns the ids of the entries that somebody had
    /// deleted from the stream. A lock that cannot be extended is passed to `report`, and fails nothing.
    pub(crate) fn schedule<'a>(
        &mut self,
        retries: impl Iterator<Item = RetryRequest<'a>>,
        report: impl Fn(Error),
    ) -> Result<Vec<String>, Error> {
        let Session { store, keys, .. } = self.session;
        let mut retries = Vec::from_iter(retries);

        // A unique task's lock has to last until its retry. The script extends the locks, except on a cluster, where they can
        // be on other nodes. There they are taken out of the requests, so `lock_keys` is empty.
        if keys.is_cluster {
            let locks = Vec::from_iter(retries.iter_mut().filter_map(|retry| retry.lock.take()));
            self.session.locks().extend_for_retries(&locks, report);
        }
        let lock_keys = Vec::from_iter(
            retries.iter().filter_map(|retry| retry.lock).map(|(lock, _)| unique_lock(&lock.name)),
        );
        let mut eval =
            eval_ending(store, SCHEDULE_RETRIES, &Vec::from_iter(lock_keys.iter().map(String::as_str)));

        // The leader moves due retries back to the stream. Its polling finds a later one in time, so the script notifies it
        // only of one that is due before the next poll. An empty channel means no notification.
        let is_soon = retries.iter().any(|retry| retry.delay < LOOK_FOR_RETRIES_EVERY);
        eval.arg(if is_soon { keys.retries_channel() } else { String::new() });
        for retry in &retries {
            retry.append_to(&mut eval, &keys.group);
        }

        let reply = self.session.send(&keys.stream, &eval).map_err(|error| {
            let tasks = counted(retries.len(), "failed task");
            Error::call(format!("keep {tasks} of the stream {:?} for the next attempt", keys.stream), error)
        })?;
        Ok(texts(reply))
    }

    /// Moves a batch of due retries to the stream without a fence, which is safe because the move is atomic. Returns
    /// the time until the next one, if it is due `within` this time.
    pub(crate) fn move_due(&mut self, within: Duration) -> Result<Option<Duration>, Error> {
        let keys = self.session.keys;
        let mut eval =
            MOVE_RETRIES.eval_behind(FenceCheck::None, &move_keys(keys).each_ref().map(String::as_str));
        eval.arg(id_seed()).arg(millis(within));

        let next_ms =
            self.session.send(&keys.stream, &eval).map_err(|error| Error::call(moving_back(keys), error))?;
        Ok(unsigned(&next_ms).map(Duration::from_millis))
    }

    /// Like [`move_due`](Self::move_due), behind the leader's fence.
    pub(crate) fn move_due_as_leader(
        &mut self,
        fence: &ChoreFence<'_>,
        within: Duration,
    ) -> Result<Option<Duration>, ChoreError> {
        let keys = self.session.keys;
        let mut eval = fence.eval(MOVE_RETRIES, &move_keys(keys).each_ref().map(String::as_str));
        eval.arg(id_seed()).arg(millis(within));

        let next_ms = fence.send(&mut self.session, &keys.stream, &eval, || moving_back(keys))?;
        Ok(unsigned(&next_ms).map(Duration::from_millis))
    }
}

/// The keys of a script that moves retries back to the stream.
fn move_keys(keys: &QueueKeys) -> [String; 5] {
    [keys.retries(), keys.stream.clone(), keys.retries_index(), keys.stream_index(), keys.limit_tasks()]
}

/// The action that such a move names in its error.
fn moving_back(keys: &QueueKeys) -> String {
    format!("move failed tasks from {:?} back to the stream {:?}", keys.retries(), keys.stream)
}
