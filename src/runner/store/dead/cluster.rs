//! Requeuing the dead letters that no script can move: those on a cluster, and those with too many fields.
//!
//! A letter is *superseded* if a newer task with the same coalescing key has succeeded. It is a *duplicate* if another
//! task holds its unique lock. Either stays among the dead letters.

use std::slice;

use redis::{Value, cmd};

use super::DeadLetterStore;
use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use crate::base::{millis, random};
use crate::redis::CallError;
use crate::runner::model::{DeadLetterFilter, Entry, FIELD, Field, RETRY_FIELD, Requeued};
use crate::runner::store::locks::{LockRequest, UNLOCK};
use crate::runner::store::reply::{list, lossy};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{Script, script};

const CLAIM: Script = script!("dead/claim");
const REQUEUE_COPY: Script = script!("dead/requeue_copy");
const REQUEUE_DELAYED: Script = script!("dead/requeue_delayed");
const FORGET_FAILURE: Script = script!("dead/forget_failure");

impl DeadLetterStore<'_> {
    /// Requeues a dead letter in several steps, and counts it in `done`. Skips it if another client is doing the same.
    pub(super) fn requeue_by_copy(
        &mut self,
        filter: &DeadLetterFilter,
        letter: &Entry,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // The claim is a short lock on the letter, so that two clients do not both add its task.
        let claim = self.session.keys.requeue_claim(&letter.id);
        // `UNLOCK` deletes the claim only if it has this value, so it is safe to send even if `CLAIM` has failed.
        let value = random::<u64>();
        // Long enough for this call and five in `copy_and_delete`, even if each takes its whole timeout.
        let lasts_ms = millis(6 * self.session.call_limit());

        let take_claim = CLAIM.eval_with(&[&claim], &[value, lasts_ms]);
        let copied = match self.session.send(&claim, &take_claim) {
            Ok(Value::Nil) => return Ok(()),
            Ok(_) => self.copy_and_delete(filter, &letter.id, done),
            Err(error) => Err(error),
        };

        // If this fails, the claim expires.
        self.session.send(&claim, &UNLOCK.eval_with(&[&claim], &[value])).ok();
        copied
    }

    /// Adds a task to the queue, and then deletes its dead letter. If the process dies in between, the next attempt adds the
    /// task again. `done` counts it as requeued, a duplicate or superseded, or not at all if the letter is gone.
    fn copy_and_delete(
        &mut self,
        filter: &DeadLetterFilter,
        id: &str,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // Read it again: the first read cuts long values, and another client may have requeued it before our claim.
        let keys = self.session.keys;
        let reply =
            self.session.send(&keys.dead_letters, cmd("XRANGE").arg(&keys.dead_letters).arg(id).arg(id))?;
        let Some(letter) = &list(reply).and_then(|mut found| Entry::from_value(found.pop()?)) else {
            return Ok(());
        };

        // A unique task takes its lock again before it returns to the queue.
        let mut fields = own_fields(letter);
        let message_with_lock: String;
        if let Some(NeededLock { stored, keys, lasts }) = needed_lock(letter, keys) {
            // If a later step fails, the lock stays until it expires. The next attempt can still take it, since its value is
            // the same.
            let request = LockRequest { keys, value: &stored.value, lasts, ignores_maxmemory: true };
            let timeout = self.session.call_limit();
            let Some(taken) = self.session.locks().take(&request, timeout)? else {
                done.duplicates.push(letter.id.to_string());
                return Ok(());
            };
            // A lock has two possible keys. The task's message, in `FIELD`, must name the one that was taken, so that the
            // worker releases the right one.
            if let Some((_, message)) = fields.iter_mut().find(|(field, _)| *field == FIELD.as_bytes()) {
                message_with_lock = taken.lock.put_into(&lossy(message)).into_owned();
                *message = message_with_lock.as_bytes();
            }
        }

        if let Some(member) = delayed(letter) {
            // It was given up as a delayed task, and never reached the stream. So it has no result either.
            let set = delayed_set(member, keys);
            self.session.send(&set, REQUEUE_DELAYED.eval(&[&set]).arg(member))?;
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
        let [records, expiries] = [keys.records(), keys.expiries()];
        let mut add = if fits_script(letter) {
            let mut eval = REQUEUE_COPY.eval(&[
                &keys.stream,
                &keys.stream_index(),
                &keys.dead_keys(),
                &records,
                &expiries,
            ]);
            eval.arg(id_seed()).arg(filter.skips_superseded()).arg(&*letter.id).arg(task_id(letter));
            eval
        } else {
            // Too many fields for a script, so nothing checks whether it is superseded. Its result goes first, since
            // afterwards the new run may have replaced it.
            self.session
                .send(&keys.stream, &FORGET_FAILURE.eval_with(&[&records, &expiries], &[task_id(letter)]))?;
            cmd("XADD").arg(&keys.stream).arg("*").take()
        };
        // Both commands end with the entry's fields. The retry field keeps the task's id, and resets its attempts.
        add.arg(fields).arg(RETRY_FIELD).arg(retry_field(letter, keys));

        // The script returns 0 for a superseded letter, and `XADD` never does.
        let is_superseded = self.session.send(&keys.stream, &add)? == Value::Int(0);
        Ok(!is_superseded)
    }
}
