//! Requeuing the dead letters that no script can move: those on a cluster, and those with too many fields.
//!
//! A letter is *superseded* if a newer task with the same coalescing key has succeeded. It is a *duplicate* if another
//! task holds its unique lock. Either stays among the dead letters.

use redis::{Cmd, Value, cmd};

use super::DeadLetterStore;
use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::model::{DeadLetterFilter, Entry, FIELD, Field, RETRY_FIELD, Requeued};
use crate::runner::store::locks::{LockRequest, UNLOCK};
use crate::runner::store::reply::{list, lossy};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{QueueKeys, Script, script};

const REQUEUE_COPY: Script = script!("dead/requeue_copy");

impl DeadLetterStore<'_> {
    /// Requeues dead letters in several steps, and counts them in `done`.
    pub(super) fn requeue_by_copy(
        &mut self,
        filter: &DeadLetterFilter,
        mut letters: &[Entry],
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        let keys = self.session.keys;
        // A lock or a delayed set can be on any node, so such a letter needs calls of its own.
        let can_share = |letter: &&Entry| delayed(letter).is_none() && needed_lock(letter, keys).is_none();

        while !letters.is_empty() {
            // The first task goes alone. If the server refuses to delete letters, only that one is added twice.
            let count = if done.tasks == 0 { 1 } else { letters.iter().take_while(can_share).count().max(1) };
            let (part, rest) = letters.split_at(count);
            self.claim_and_copy(filter, part, done)?;
            letters = rest;
        }
        Ok(())
    }

    /// Requeues letters that share their calls. Skips those that another client is requeuing.
    fn claim_and_copy(
        &mut self,
        filter: &DeadLetterFilter,
        letters: &[Entry],
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        let keys = self.session.keys;
        // A claim is a short lock on a letter, so that two clients do not both add its task.
        let claims = Vec::from_iter(letters.iter().map(|letter| keys.requeue_claim(&letter.id)));
        // `UNLOCK` deletes a claim only if it has this value, so it is safe to send even if `SET` has failed.
        let value = rand::random::<u64>();
        // Long enough for this call and five in `copy_and_delete`, even if each takes its whole timeout.
        let lasts_ms = millis(6 * self.session.call_limit());

        let take = |claim| cmd("SET").arg(claim).arg(value).arg("NX").arg("PX").arg(lasts_ms).take();
        let replies = self.session.connection.send_all(&claims[0], claims.iter().map(take));
        let copied = Result::from_iter(replies).and_then(|replies: Vec<Value>| {
            let claimed = letters.iter().zip(replies).filter(|(_, reply)| *reply != Value::Nil);
            self.copy_and_delete(filter, &Vec::from_iter(claimed.map(|(letter, _)| &*letter.id)), done)
        });

        // If this fails, the claims expire.
        let releases = claims.iter().map(|claim| UNLOCK.eval_with(&[claim], &[value]));
        self.session.connection.send_in_any_order(&claims[0], releases);
        copied
    }

    /// Adds tasks to the queue, and then deletes their dead letters. If the process dies in between, the next attempt adds the
    /// tasks again. `done` counts each as requeued, a duplicate or superseded, or not at all if its letter is gone.
    fn copy_and_delete(
        &mut self,
        filter: &DeadLetterFilter,
        ids: &[&str],
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // Read them again: the first read cuts long values, and another client may have requeued some before our claim.
        let keys = self.session.keys;
        let reads = ids.iter().map(|id| cmd("XRANGE").arg(&keys.dead_letters).arg(id).arg(id).take());

        let mut added = Vec::new();
        let mut for_stream = Vec::new();
        for reply in self.session.connection.send_all(&keys.dead_letters, reads) {
            let Some(letter) = list(reply?).and_then(|mut found| Entry::from_value(found.pop()?)) else {
                continue;
            };
            if let Some(member) = delayed(&letter) {
                // It was given up as a delayed task, and never reached the stream. It returns to its set, where score 0 is
                // due at once.
                let set = delayed_set(member, keys);
                self.session.send(&set, cmd("ZADD").arg(&set).arg(0).arg(member))?;
                added.push(letter);
            } else if let Some(add) = self.prepare_add(filter, &letter)? {
                for_stream.push((letter, add));
            } else {
                done.duplicates.push(letter.id.to_string());
            }
        }

        let replies = self.session.connection.send_all(&keys.stream, for_stream.iter().map(|(_, add)| add));
        let mut result = Ok(());
        for ((letter, _), reply) in for_stream.into_iter().zip(replies) {
            match reply {
                // The script returns 0 for a superseded letter, and `XADD` never does.
                Ok(Value::Int(0)) => done.superseded.push(letter.id.to_string()),
                Ok(_) => added.push(letter),
                Err(error) => result = result.and(Err(error)),
            }
        }

        if !added.is_empty() {
            self.delete_letters(&added)?;
            done.tasks += added.len() as u64;
        }
        result
    }

    /// Takes the lock of a unique task again. Returns the command that adds the letter's task, or `None` for a duplicate.
    fn prepare_add(&mut self, filter: &DeadLetterFilter, letter: &Entry) -> Result<Option<Cmd>, CallError> {
        let mut fields = own_fields(letter);
        let message_with_lock: String;
        if let Some(NeededLock { stored, keys, lasts }) = needed_lock(letter, self.session.keys) {
            // If a later step fails, the lock stays until it expires. The next attempt can still take it, since its value is
            // the same.
            let request = LockRequest { keys, value: &stored.value, lasts, ignores_maxmemory: false };
            let timeout = self.session.call_limit();
            let Some(taken) = self.session.locks().take(&request, timeout)? else { return Ok(None) };
            // A lock has two possible keys. The task's message, in `FIELD`, must name the one that was taken, so that the
            // worker releases the right one.
            if let Some((_, message)) = fields.iter_mut().find(|(field, _)| *field == FIELD.as_bytes()) {
                message_with_lock = taken.lock.put_into(&lossy(message)).into_owned();
                *message = message_with_lock.as_bytes();
            }
        }
        Ok(Some(add_command(self.session.keys, filter, letter, &fields)))
    }
}

/// The command that adds a letter's task with these fields, unless a newer task has superseded it.
fn add_command(keys: &QueueKeys, filter: &DeadLetterFilter, letter: &Entry, fields: &[Field<'_>]) -> Cmd {
    let mut add = if fits_script(letter) {
        let mut eval = REQUEUE_COPY.eval(&[&keys.stream, &keys.stream_index(), &keys.dead_keys()]);
        eval.arg(id_seed()).arg(filter.skips_superseded()).arg(&*letter.id).arg(task_id(letter));
        eval
    } else {
        // Too many fields for a script, so nothing checks whether it is superseded.
        cmd("XADD").arg(&keys.stream).arg("*").take()
    };
    // Both commands end with the entry's fields. The retry field keeps the task's id, and resets its attempts.
    add.arg(fields).arg(RETRY_FIELD).arg(retry_field(letter, keys));
    add
}
