//! Requeuing the dead letters that no script can move: those on a cluster, and those with too many fields.

use std::slice;

use redis::{Value, cmd};

use super::DeadLetterStore;
use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::model::{DeadLetterFilter, Entry, FIELD, Field, RETRY_FIELD, Requeued};
use crate::runner::store::locks::{LockRequest, UNLOCK};
use crate::runner::store::reply::{list, lossy};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{Script, script};

const REQUEUE_COPY: Script = script!("dead/requeue_copy");

impl DeadLetterStore<'_> {
    /// Requeues a dead letter in several steps, and counts it in `done`. Skips it if another client is doing the same.
    pub(super) fn requeue_by_copy(
        &mut self,
        filter: &DeadLetterFilter,
        letter: &Entry,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        let claim = self.session.keys.requeue_claim(&letter.id);
        let value = rand::random::<u64>();
        // Long enough for this call and the five of the copy.
        let lasts_ms = millis(6 * self.session.call_limit());

        let copied = match self
            .session
            .send(&claim, cmd("SET").arg(&claim).arg(value).arg("NX").arg("PX").arg(lasts_ms))
        {
            Ok(Value::Nil) => return Ok(()),
            Ok(_) => self.copy_and_delete(filter, &letter.id, done),
            Err(error) => Err(error),
        };

        // If this fails, the claim expires.
        self.session.send(&claim, &UNLOCK.eval_with(&[&claim], &[value])).ok();
        copied
    }

    /// Adds a task to the queue, and then deletes its dead letter. If the process dies in between, the next attempt adds the
    /// task again.
    fn copy_and_delete(
        &mut self,
        filter: &DeadLetterFilter,
        id: &str,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // It is read once more, since it may have been cut, or requeued by another client.
        let keys = self.session.keys;
        let reply =
            self.session.send(&keys.dead_letters, cmd("XRANGE").arg(&keys.dead_letters).arg(id).arg(id))?;
        let Some(letter) = &list(reply).and_then(|mut found| Entry::from_value(found.pop()?)) else {
            return Ok(());
        };

        let mut fields = own_fields(letter);
        let message_with_lock: String;
        if let Some(NeededLock { stored, keys, lasts }) = needed_lock(letter, keys) {
            // If the task is not added, the lock stays until it expires, or until the next attempt, which recognises its value.
            let request = LockRequest { keys, value: &stored.value, lasts, ignores_maxmemory: false };
            let limit = self.session.call_limit();
            let Some(taken) = self.session.locks().take(&request, limit)? else {
                done.duplicates.push(letter.id.to_string());
                return Ok(());
            };
            // The message has to name whichever of the lock's keys was taken.
            if let Some((_, message)) = fields.iter_mut().find(|(field, _)| *field == FIELD.as_bytes()) {
                message_with_lock = taken.lock.put_into(&lossy(message)).into_owned();
                *message = message_with_lock.as_bytes();
            }
        }

        if let Some(member) = delayed(letter) {
            // It has never reached the stream. It returns to its delayed set, and is due at once.
            let set = delayed_set(member, keys);
            self.session.send(&set, cmd("ZADD").arg(&set).arg(0).arg(member))?;
        } else if !self.add_to_stream(filter, letter, &fields)? {
            done.superseded.push(letter.id.to_string());
            return Ok(());
        }

        self.delete_letters(slice::from_ref(letter))?;
        done.tasks += 1;
        Ok(())
    }

    /// Adds a letter's task with these fields. Returns false if it is skipped, because a newer task has superseded it.
    fn add_to_stream(
        &mut self,
        filter: &DeadLetterFilter,
        letter: &Entry,
        fields: &[Field<'_>],
    ) -> Result<bool, CallError> {
        let keys = self.session.keys;
        let mut add = if fits_script(letter) {
            let mut eval = REQUEUE_COPY.eval(&[&keys.stream, &keys.stream_index(), &keys.dead_keys()]);
            eval.arg(id_seed()).arg(filter.skips_superseded()).arg(&*letter.id).arg(task_id(letter));
            eval
        } else {
            // The one entry that `append.lua` cannot add. Its task keeps its id all the same.
            cmd("XADD").arg(&keys.stream).arg("*").take()
        };
        add.arg(fields).arg(RETRY_FIELD).arg(retry_field(letter, keys));

        Ok(self.session.send(&keys.stream, &add)? != Value::Int(0))
    }
}
