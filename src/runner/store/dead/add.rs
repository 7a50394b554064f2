//! Moving a pending entry to the dead letters.
//!
//! One script does it if it can. On a cluster, or for an entry with too many fields, it takes two steps: this instance
//! copies the entry, and then ends it in the queue. The *lock* is the one that a unique task holds until it ends.
//! To *end* an entry is to acknowledge it and to record its outcome, for its result and its batch. A task's *tag* says for
//! how long its result is kept, and which batch it belongs to.

use redis::{Value, cmd};

use super::DeadLetterStore;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Effects, Ending, Entry, UniqueLock};
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::release_command;
use crate::runner::store::reply::{list, text, unsigned};
use crate::runner::store::script::fits_script;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::settle::end_runs::EndRequest;
use crate::runner::store::{Script, Session, script};

const MOVE_DEAD_LETTER: Script = script!("dead/add");

/// A move to the dead letters, and how far it has got.
pub(crate) struct PendingDeadLetter {
    pub(crate) error: String,
    /// The lock that this instance still has to release. `None` once it is released, or is no longer ours.
    pub(crate) lock: Option<UniqueLock>,
    /// Another instance may have the task, and then its lock too, even if the entry is gone.
    pub(crate) may_be_taken_over: bool,
    /// For how long the task's result is kept. See [`Effects::result_ms`].
    pub(crate) result_ms: u64,
    /// The id of the dead letter, if the entry was copied and has to be acknowledged.
    pub(crate) copied_to: Option<String>,
}

/// Whether the server has moved an entry to the dead letters.
pub(crate) enum Moved {
    /// Under this id.
    To(String),
    /// Another instance has taken the entry over or handled it, or the task was cancelled and has ended without a letter.
    NotPending,
    /// The entry is no longer in the stream.
    Deleted,
}

/// One call of `add.lua`.
struct ScriptMove<'a> {
    id: &'a str,
    /// The script moves the entry only while this consumer has it, by this delivery.
    consumer: &'a str,
    deliveries: u32,
    /// The attempts to add to those that the entry's fields already count.
    attempts: i64,
    error: &'a str,
    /// The task's [`Tag`](crate::runner::model::Tag), or empty if the entry was not read.
    tag: &'a str,
    /// The script releases it.
    lock: Option<&'a UniqueLock>,
}

impl DeadLetterStore<'_> {
    /// Moves an entry to the dead letters, and releases its lock. Returns its id there, or `None` if the task was cancelled
    /// or another instance has taken it over or handled it. The lock is left in `dead_letter` if it has still to be released.
    ///
    /// If one script cannot do it, the entry is first copied and then acknowledged. It can then become two dead
    /// letters: if the reply to the first step is lost, or the process dies in between.
    pub(crate) fn add(
        &mut self,
        entry: &Entry,
        consumer: &str,
        dead_letter: &mut PendingDeadLetter,
    ) -> Result<Option<String>, Error> {
        let keys = self.session.keys;
        let failed = |error| {
            Error::call(format!("move the entry {} to the stream {:?}", entry.id, keys.dead_letters), error)
        };

        if !keys.is_cluster && fits_script(entry) {
            let request = ScriptMove {
                id: &entry.id,
                consumer,
                deliveries: entry.deliveries,
                // The script adds the attempts before this entry, which it reads from the entry's fields.
                attempts: i64::from(entry.attempt()) - i64::from(entry.earlier_attempts()),
                error: &dead_letter.error,
                // Without a batch of another group, and with the worker's own retention of the result if it has one.
                tag: &entry.tag().of_group(&keys.group).with_result_ms(dead_letter.result_ms).to_string(),
                lock: dead_letter.lock.as_ref(),
            };
            match self.move_by_script(&request).map_err(failed)? {
                Moved::To(id) => {
                    dead_letter.lock = None;
                    return Ok(Some(id));
                }
                // The lock is now the next holder's, or was released when the task ended.
                Moved::NotPending => {
                    dead_letter.lock = None;
                    return Ok(None);
                }
                // The server has nothing to move, so this instance writes the letter from its own copy.
                Moved::Deleted => {}
            }
        }
        self.copy_and_end(entry, consumer, dead_letter).map_err(failed)
    }

    /// Moves an entry that is too large to read. Returns `None` on a cluster, where the two streams can be on different
    /// nodes.
    pub(crate) fn add_unread(
        &mut self,
        id: &str,
        deliveries: u32,
        consumer: &str,
        error: &str,
    ) -> Result<Option<Moved>, CallError> {
        if self.session.keys.is_cluster {
            return Ok(None);
        }
        let request =
            ScriptMove { id, consumer, deliveries, attempts: deliveries.into(), error, tag: "", lock: None };
        Ok(Some(self.move_by_script(&request)?))
    }

    /// Moves an entry on the server, without sending its content.
    fn move_by_script(&mut self, request: &ScriptMove<'_>) -> Result<Moved, CallError> {
        let Session { store, keys, .. } = self.session;
        // The letters, their index by task id, the set that remembers their coalescing keys, and the lock if there is one.
        let mut extra_keys = vec![keys.dead_letters.clone(), keys.dead_index(), keys.dead_keys()];
        extra_keys.extend(request.lock.map(|lock| unique_lock(&lock.name)));
        let mut eval =
            eval_ending(store, MOVE_DEAD_LETTER, &Vec::from_iter(extra_keys.iter().map(String::as_str)));
        eval.arg(request.id).arg(request.deliveries).arg(request.consumer);
        eval.arg(request.error).arg(request.attempts).arg(request.tag);

        let reply = self.session.send(&keys.stream, &eval)?;
        Ok(match text(&reply) {
            None => Moved::NotPending,
            Some("deleted") => Moved::Deleted,
            Some(id) => Moved::To(id.to_owned()),
        })
    }

    /// Does [`add`](Self::add) in two steps, with the same result: it copies the entry, and then ends it in the queue.
    /// A repeat after a failure of the second step does not copy the entry again.
    fn copy_and_end(
        &mut self,
        entry: &Entry,
        consumer: &str,
        dead_letter: &mut PendingDeadLetter,
    ) -> Result<Option<String>, CallError> {
        if dead_letter.copied_to.is_none() {
            if !self.is_still_pending(entry, consumer)? {
                // The task's next holder releases the lock. But if a failover has lost the entry and kept the lock, there is
                // no next holder: the lock is stray, and stays in `dead_letter` for the caller to release.
                let is_stray = dead_letter.lock.is_some()
                    && !dead_letter.may_be_taken_over
                    && self.session.locks().may_be_stray(entry)?;
                if !is_stray {
                    dead_letter.lock = None;
                }
                return Ok(None);
            }

            // Release before copying. Once the letter exists, a requeue can take the lock again under the same value,
            // and a later release would take it from the requeued task.
            if let Some(lock) = &dead_letter.lock
                && self.session.send(&unique_lock(&lock.name), &release_command(lock)).is_ok()
            {
                dead_letter.lock = None;
            }
            // A cancelled task ends without a letter.
            if !self.is_cancelled(entry)? {
                dead_letter.copied_to = Some(self.copy(entry, &dead_letter.error)?);
            }
        }

        // The second step. The lock was dealt with above, and there is no run to record or to count against a rate limit.
        let request = EndRequest {
            entry,
            consumer,
            ending: if dead_letter.copied_to.is_some() { Ending::Dead } else { Ending::Cancelled },
            lock: None,
            effects: &Effects::of_failure(dead_letter.result_ms, dead_letter.error.clone()),
            is_uncharged: false,
            run: None,
            letter: dead_letter.copied_to.as_deref(),
        };
        // The task has to end even on a server that is out of memory, so the call must not be refused for that.
        let needs_memory = false;
        self.session.endings().end_runs(vec![request], needs_memory)?;
        Ok(dead_letter.copied_to.take())
    }

    /// Whether an entry is still pending by the delivery that this instance has got.
    fn is_still_pending(&mut self, entry: &Entry, consumer: &str) -> Result<bool, CallError> {
        let keys = self.session.keys;
        let mut pending = cmd("XPENDING");
        pending.arg(&keys.stream).arg(&keys.group).arg(&*entry.id).arg(&*entry.id).arg(1).arg(consumer);
        let reply = self.session.send(&keys.stream, &pending)?;

        // A row has the id, the consumer, the idle time and the deliveries.
        let row = list(reply).and_then(|mut rows| list(rows.pop()?)).unwrap_or_default();
        Ok(row.get(3).and_then(unsigned) == Some(entry.deliveries.into()))
    }

    /// Whether the task or its batch was cancelled.
    fn is_cancelled(&mut self, entry: &Entry) -> Result<bool, CallError> {
        let key = self.session.keys.cancelled();
        let ids = [entry.task_id()].into_iter().chain(entry.tag().batch);
        let replies =
            self.session.connection.send_all(&key, ids.map(|id| cmd("ZSCORE").arg(&key).arg(id).take()));

        let scores: Vec<Value> = Result::from_iter(replies)?;
        Ok(scores.iter().any(|score| *score != Value::Nil))
    }

    /// Copies an entry to the dead letters. Returns the letter's id.
    fn copy(&mut self, entry: &Entry, error: &str) -> Result<String, CallError> {
        let keys = self.session.keys;
        let mut add = cmd("XADD");
        add.arg(&keys.dead_letters).arg("*");

        // Its batch counts it as dead now, and must not count it again after a requeue. So the letter's headers name no
        // batch. `None` if the task is in no batch, and then they are copied as they are.
        let new_headers = entry.headers_without_batch();
        for (field, value) in entry.task_fields() {
            let replaced = new_headers.as_deref().filter(|_| field == Entry::HEADERS_FIELD.as_bytes());
            add.arg(field).arg(replaced.unwrap_or(value));
        }
        // These come last, since readers take the last field of a name and the task may have one of its own.
        add.arg("id").arg(entry.task_id()).arg("attempts").arg(entry.attempt());
        add.arg("group").arg(&keys.group).arg("error").arg(error);

        let reply = self.session.send(&keys.dead_letters, &add)?;
        let id = text(&reply).unwrap_or_default();
        self.session.indexes().add_letter(entry.task_id(), id);
        Ok(id.to_owned())
    }
}
