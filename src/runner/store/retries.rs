//! Failed tasks: storing them until their next attempt, and moving them back to the stream.

pub(super) mod cluster;
pub(super) mod now;
pub(super) mod refused;

use std::time::Duration;

use redis::Value;

use self::cluster::extend_locks;
use super::keys::unique_lock;
use super::pack::Packer;
use super::reply::{texts, unsigned};
use super::script::{FenceCheck, id_seed};
use super::settle::command::eval_ending;
use super::{BoundedConnection, ChoreError, ChoreFence, QueueKeys, QueueStore, Script, Session, script};
use crate::base::millis;
use crate::base::text::counted;
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::error::Error;
use crate::runner::model::{COUNTS_FIELD, Counts, Entry, Field, RETRY_FIELD, Retried, UniqueLock};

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
    pub(crate) counts: &'a Counts,
    /// The lock of a unique task, and how long it must last from now.
    pub(crate) lock: Option<&'a (UniqueLock, Duration)>,
    pub(crate) error: &'a str,
}

impl RetryRequest<'_> {
    /// Whether the handler has asked for the delay without failing. An unreadable payload uses no attempt either.
    fn is_postponed(&self) -> bool {
        let before = self.entry.counts();
        self.counts.attempts < before.attempts && self.counts.unreadable_ms == before.unreadable_ms
    }

    /// The task's member of the sorted set: its id, its fields and its error, as MessagePack. The fields are `sent`,
    /// followed by the counts.
    fn member(&self, group: &str, sent: &[Field<'_>]) -> Vec<u8> {
        let (first_id, counts) = (self.entry.task_id(), self.counts.to_field());
        let retried = Retried { first_id, attempts: self.counts.stored_attempts(), group }.to_field();
        let last = counts.iter().flat_map(|counts| [COUNTS_FIELD, counts]).chain([RETRY_FIELD, &retried]);
        let values = sent.iter().flat_map(|&(field, value)| [field, value]).chain(last.map(str::as_bytes));
        let mut member = Packer::default();
        member.text(first_id).texts(&Vec::from_iter(values)).text(self.error);
        member.0
    }
}

/// How many of these entries fit into one call of [`QueueStore::schedule_retries`]: at least one.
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
        retries: impl ExactSizeIterator<Item = RetryRequest<'a>> + Clone,
        report: impl Fn(Error),
    ) -> Result<Vec<String>, Error> {
        let keys = self.session.keys;
        let is_cluster = self.session.keys.is_cluster;
        if is_cluster {
            extend_locks(self.session.connection, retries.clone().filter_map(|retry| retry.lock), report);
        }
        // On a cluster the locks can be on other nodes.
        let lock = |retry: &RetryRequest<'a>| retry.lock.filter(|_| !is_cluster);
        let locks = retries.clone().filter_map(|retry| lock(&retry)).map(|(lock, _)| unique_lock(&lock.name));
        let own = Vec::from_iter(locks);
        let mut eval = eval_ending(
            self.session.store,
            SCHEDULE_RETRIES,
            &Vec::from_iter(own.iter().map(String::as_str)),
        );
        let is_soon = retries.clone().any(|retry| retry.delay < LOOK_FOR_RETRIES_EVERY);
        let channel = if is_soon { keys.retries_channel() } else { String::new() };
        eval.arg(channel);
        for retry in retries.clone() {
            let entry = retry.entry;
            eval.arg(&*entry.id)
                .arg(retry.consumer)
                .arg(entry.deliveries)
                .arg(millis(retry.delay).max((!retry.delay.is_zero()).into()));
            // Sending a small entry is faster than copying it.
            match &*entry.task_fields() {
                fields if entry.size() <= MAX_SENT_BYTES => {
                    eval.arg(retry.member(&keys.group, fields)).arg(0)
                }
                fields => eval.arg(retry.member(&keys.group, &[])).arg(2 * fields.len()),
            };
            match lock(&retry) {
                Some((lock, lasts)) => eval.arg(&lock.value).arg(millis(*lasts)),
                None => eval.arg("").arg(""),
            };
            eval.arg(retry.is_postponed());
        }
        let action = || {
            let tasks = counted(retries.len(), "failed task");
            format!("keep {tasks} of the stream {:?} for the next attempt", keys.stream)
        };
        let reply = self.session.send(&keys.stream, &eval).map_err(|error| Error::call(action(), error))?;
        Ok(texts(reply))
    }

    /// Moves a batch of due retries to the stream without a fence, which is safe because the move is atomic. Returns
    /// the time until the next one, if it is due `within` this time.
    pub(crate) fn move_due(&mut self, within: Duration) -> Result<Option<Duration>, Error> {
        move_due(self.session.keys, |keys, action| {
            let mut eval = MOVE_RETRIES.eval_behind(FenceCheck::None, keys);
            self.session
                .send(&self.session.keys.stream, eval.arg(id_seed()).arg(millis(within)))
                .map_err(|error| Error::call(action(), error))
        })
    }

    /// Moves a batch of due retries to the stream. Returns the time until the next one, if it is due `within` this
    /// time.
    pub(crate) fn move_due_as_leader(
        &mut self,
        fence: &ChoreFence<'_>,
        within: Duration,
    ) -> Result<Option<Duration>, ChoreError> {
        move_due(self.session.keys, |keys, action| {
            let mut eval = fence.eval(MOVE_RETRIES, keys);
            let stream = &self.session.keys.stream;
            fence.send(&mut self.session, stream, eval.arg(id_seed()).arg(millis(within)), action)
        })
    }
}

/// Gives `send` the script's keys and the action for its error, and decodes the time until the next retry.
fn move_due<E>(
    keys: &QueueKeys,
    send: impl FnOnce(&[&str], &dyn Fn() -> String) -> Result<Value, E>,
) -> Result<Option<Duration>, E> {
    let (retries, stream) = (keys.retries(), &keys.stream);
    let action = || format!("move failed tasks from {retries:?} back to the stream {stream:?}");
    Ok(unsigned(&send(
        &[&retries, stream, &keys.retries_index(), &keys.stream_index(), &keys.limit_tasks()],
        &action,
    )?)
    .map(Duration::from_millis))
}
