//! Moving a pending entry to the dead letters.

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
use crate::runner::store::{Script, script};

const MOVE_DEAD_LETTER: Script = script!("dead/add");

/// A move to the dead letters, and how far it has got.
pub(crate) struct PendingDeadLetter {
    pub(crate) error: String,
    pub(crate) lock: Option<UniqueLock>,
    /// Another instance may have the task, and then its lock too, even if the entry is gone.
    pub(crate) may_be_taken_over: bool,
    /// See [`Effects::result_ms`].
    pub(crate) result_ms: u64,
    /// The id of the dead letter, if the entry was copied and has to be acknowledged.
    pub(crate) copied_to: Option<String>,
}

/// Whether the server has moved an entry to the dead letters.
pub(crate) enum Moved {
    /// Under this id.
    To(String),
    /// Another instance has taken the entry over or handled it.
    NotPending,
    /// The entry is no longer in the stream.
    Deleted,
}

impl DeadLetterStore<'_> {
    /// Moves an entry to the dead letters, and releases its lock. Returns its id there, or `None` if another instance
    /// has taken it over or handled it. The lock is left in `dead_letter` if it has still to be released.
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
        let failed = |error: CallError| {
            Error::call(format!("move the entry {} to the stream {:?}", entry.id, keys.dead_letters), error)
        };
        if !self.session.keys.is_cluster && fits_script(entry) {
            let PendingDeadLetter { error, lock, .. } = &*dead_letter;
            let counts = (entry.deliveries, i64::from(entry.attempt()) - i64::from(entry.earlier_attempts()));
            let tag = entry.tag().of_group(&keys.group).with_result_ms(dead_letter.result_ms).to_string();
            let moved = self.move_on_server(&entry.id, counts, consumer, (error, &tag), lock.as_ref());
            let moved_to = match moved.map_err(failed)? {
                Moved::To(id) => Some(Some(id)),
                Moved::NotPending => Some(None),
                Moved::Deleted => None,
            };
            if let Some(moved_to) = moved_to {
                dead_letter.lock = None;
                return Ok(moved_to);
            }
        }
        if dead_letter.copied_to.is_none() {
            if !self.still_has(entry, consumer).map_err(failed)? {
                let is_stray = dead_letter.lock.is_some()
                    && !dead_letter.may_be_taken_over
                    && self.session.locks().may_be_stray(entry).map_err(failed)?;
                dead_letter.lock.take_if(|_| !is_stray);
                return Ok(None);
            }
            // First, since a task that is requeued takes its lock again under the same value.
            dead_letter
                .lock
                .take_if(|lock| self.session.send(&unique_lock(&lock.name), &release_command(lock)).is_ok());
            // A task that was cancelled has ended.
            let cancelled = keys.cancelled();
            let ids = [entry.task_id()].into_iter().chain(entry.tag().batch);
            let scores = self
                .session
                .connection
                .send_all(&cancelled, ids.map(|id| cmd("ZSCORE").arg(&cancelled).arg(id).take()));
            if Result::<Vec<_>, _>::from_iter(scores)
                .map_err(failed)?
                .iter()
                .all(|score| *score == Value::Nil)
            {
                dead_letter.copied_to =
                    Some(self.copy_to_dead_letters(entry, &dead_letter.error).map_err(failed)?);
            }
        }
        let ending = if dead_letter.copied_to.is_some() { Ending::Dead } else { Ending::Cancelled };
        let effects = &Effects::of_failure(dead_letter.result_ms, dead_letter.error.clone());
        let request = EndRequest {
            run: None,
            letter: dead_letter.copied_to.as_deref(),
            entry,
            consumer,
            ending,
            lock: None,
            effects,
            is_uncharged: false,
        };
        self.session.endings().end_runs(vec![request], false).map_err(failed)?;
        Ok(dead_letter.copied_to.take())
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
        self.move_on_server(id, (deliveries, deliveries.into()), consumer, (error, ""), None).map(Some)
    }

    /// Copies an entry to the dead letters. Returns the new one's id.
    fn copy_to_dead_letters(&mut self, entry: &Entry, error: &str) -> Result<String, CallError> {
        let keys = self.session.keys;
        let mut add = cmd("XADD");
        add.arg(&keys.dead_letters).arg("*");
        let headers = entry.headers_without_batch();
        for (field, value) in entry.task_fields() {
            add.arg(field).arg(
                headers.as_deref().filter(|_| field == Entry::HEADERS_FIELD.as_bytes()).unwrap_or(value),
            );
        }
        // Last, so that they replace fields of the same name.
        add.arg("id").arg(entry.task_id()).arg("attempts").arg(entry.attempt());
        add.arg("group").arg(&keys.group).arg("error").arg(error);
        let id = self.session.send(&keys.dead_letters, &add)?;
        let id = text(&id).unwrap_or_default();
        self.session.indexes().add_letter(entry.task_id(), id);
        Ok(id.to_owned())
    }

    /// Whether an entry is still pending by the delivery that this instance has got.
    fn still_has(&mut self, entry: &Entry, consumer: &str) -> Result<bool, CallError> {
        let keys = self.session.keys;
        let mut pending = cmd("XPENDING");
        pending.arg(&keys.stream).arg(&keys.group).arg(&*entry.id).arg(&*entry.id).arg(1);
        let reply = self.session.send(&keys.stream, pending.arg(consumer))?;
        let found = list(reply).and_then(|mut found| list(found.pop()?));
        Ok(found.is_some_and(|found| found.get(3).and_then(unsigned) == Some(entry.deliveries.into())))
    }

    /// Moves an entry that a consumer still has to the dead letters by a script, without sending its content. Releases
    /// its lock in the same step.
    fn move_on_server(
        &mut self,
        id: &str,
        (deliveries, attempts): (u32, i64),
        consumer: &str,
        (error, tag): (&str, &str),
        lock: Option<&UniqueLock>,
    ) -> Result<Moved, CallError> {
        let keys = self.session.keys;
        let lock_key = lock.map(|lock| unique_lock(&lock.name));
        let (index, dead_keys) = (keys.dead_index(), keys.dead_keys());
        let own = [&keys.dead_letters, &index, &dead_keys].into_iter().chain(&lock_key).map(String::as_str);
        let mut eval = eval_ending(self.session.store, MOVE_DEAD_LETTER, &Vec::from_iter(own));
        eval.arg(id).arg(deliveries).arg(consumer).arg(error).arg(attempts).arg(tag);
        let reply = self.session.send(&keys.stream, &eval)?;
        Ok(match text(&reply) {
            None => Moved::NotPending,
            Some("deleted") => Moved::Deleted,
            Some(id) => Moved::To(id.to_owned()),
        })
    }
}
