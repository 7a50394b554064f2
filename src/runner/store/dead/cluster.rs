//! Requeuing the dead letters that no script can move: those on a cluster, and those with too many fields.
//!
//! A letter is *superseded* if a newer task with the same coalescing key has succeeded. It is a *duplicate* if another
//! task holds its unique lock. Either stays among the dead letters.

use redis::{Cmd, Value, cmd};

use super::DeadLetterStore;
use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use crate::base::{millis, random};
use crate::redis::{CallError, Outcome, Reply};
use crate::runner::model::{DeadLetterFilter, Entry, FIELD, RETRY_FIELD, Requeued, UniqueLock};
use crate::runner::store::locks::{LockRequest, TakenLock, UNLOCK};
use crate::runner::store::reply::{list, lossy};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{QueueKeys, Script, script};

const CLAIM: Script = script!("dead/claim");
const REQUEUE_COPY: Script = script!("dead/requeue_copy");
const REQUEUE_DELAYED: Script = script!("dead/requeue_delayed");
const FORGET_FAILURE: Script = script!("dead/forget_failure");

impl DeadLetterStore<'_> {
    /// Requeues dead letters in several steps, each for all of them, and counts them in `done`. Skips those that another
    /// client is requeuing.
    pub(super) fn requeue_by_copy(
        &mut self,
        filter: &DeadLetterFilter,
        letters: &[Entry],
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // A claim is a short lock on a letter, so that two clients do not both add its task. All are in the letters' slot.
        let keys = self.session.keys;
        let claims = Vec::from_iter(letters.iter().map(|letter| keys.requeue_claim(&letter.id)));
        // `UNLOCK` deletes a claim only if it has this value, so it is safe to send even if `CLAIM` has failed.
        let value = random::<u64>();
        // One call limit for each step from this call to the deletion.
        let lasts_ms = millis(6 * self.session.call_limit());

        let takes = claims.iter().map(|claim| CLAIM.eval_with(&[claim], &[value, lasts_ms]));
        let replies = self.send_unconfirmed(takes);
        let copied = Result::<Vec<_>, _>::from_iter(replies).and_then(|replies| {
            let claimed = letters.iter().zip(replies).filter(|(_, reply)| *reply != Value::Nil);
            self.copy_and_delete(filter, claimed.map(|(letter, _)| &*letter.id), done)
        });

        // If this fails, the claims expire.
        self.send_unconfirmed(claims.iter().map(|claim| UNLOCK.eval_with(&[claim], &[value])));
        copied
    }

    /// Adds tasks to the queue, and then deletes their dead letters. If the process dies in between, the next attempt adds the
    /// tasks again. `done` counts each as requeued, a duplicate or superseded, or not at all if its letter is gone.
    ///
    /// If some fail, it still deletes the letters of those that were added, and returns the first error.
    fn copy_and_delete<'a>(
        &mut self,
        filter: &DeadLetterFilter,
        ids: impl Iterator<Item = &'a str>,
        done: &mut Requeued,
    ) -> Result<(), CallError> {
        // Read them again: the first read cuts long values, and another client may have requeued them before our claims.
        let keys = self.session.keys;
        let reads = ids.map(|id| cmd("XRANGE").arg(&keys.dead_letters).arg(id).arg(id).take());
        let mut letters = Vec::new();
        for reply in self.send_unconfirmed(reads) {
            letters.extend(list(reply?).and_then(|mut found| Entry::from_value(found.pop()?)));
        }

        let mut first_error = None;
        let mut copies = Vec::new();
        for (letter, lock) in letters.iter().zip(self.take_locks(&letters)) {
            match lock {
                Some(Ok(None)) => done.duplicates.push(letter.id.to_string()),
                Some(Ok(Some(taken))) => copies.push((letter, Some(taken.lock))),
                Some(Err(error)) => first_error = first_error.or(Some(error)),
                None => copies.push((letter, None)),
            }
        }

        let mut requeued = Vec::new();
        // There are at most three targets.
        copies.sort_by_cached_key(|(letter, _)| target(letter, keys));
        for copies in copies.chunk_by(|(one, _), (other, _)| target(one, keys) == target(other, keys)) {
            let replies = self.add_copies(filter, copies);
            let is_unanswered =
                replies.iter().any(|reply| reply.as_ref().is_err_and(|it| it.outcome() != Outcome::Refused));
            for ((letter, _), reply) in copies.iter().zip(replies) {
                match reply {
                    // The script returns 0 for a superseded letter. Nothing else does.
                    Ok(Value::Int(0)) if delayed(letter).is_none() => {
                        done.superseded.push(letter.id.to_string());
                    }
                    Ok(_) => requeued.push(letter.id.clone()),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            // The claims would not outlast several calls without an answer.
            if is_unanswered {
                break;
            }
        }

        letters.retain(|letter| requeued.contains(&letter.id));
        if !letters.is_empty() {
            self.delete_letters(&letters)?;
            done.tasks += letters.len() as u64;
        }
        first_error.map_or(Ok(()), Err)
    }

    /// A unique task takes its lock again before it returns to the queue. Returns `None` for each other task.
    ///
    /// If a later step fails, the lock stays until it expires. The next attempt can still take it, since its value is the same.
    fn take_locks(&mut self, letters: &[Entry]) -> Vec<Option<Result<Option<TakenLock>, CallError>>> {
        let locks = Vec::from_iter(letters.iter().map(|letter| needed_lock(letter, self.session.keys)));
        let requests = locks.iter().flatten().map(|NeededLock { stored, keys, lasts }| LockRequest {
            keys: keys.clone(),
            value: &stored.value,
            lasts: *lasts,
            ignores_maxmemory: true,
        });
        let limit = self.session.call_limit();
        let mut results = self.session.locks().take_each(&Vec::from_iter(requests), limit).into_iter();
        locks.iter().map(|lock| lock.as_ref().and_then(|_| results.next())).collect()
    }

    /// Adds the tasks of letters with the same target, in their order. Each comes with the lock that it has taken.
    fn add_copies(
        &mut self,
        filter: &DeadLetterFilter,
        copies: &[(&Entry, Option<UniqueLock>)],
    ) -> Vec<Reply> {
        let keys = self.session.keys;
        // Without a script, a task's result goes first, since afterwards the new run may have replaced it.
        for (letter, _) in
            copies.iter().filter(|(letter, _)| delayed(letter).is_none() && !fits_script(letter))
        {
            let forget = FORGET_FAILURE.eval_with(&[&keys.records(), &keys.expiries()], &[task_id(letter)]);
            if let Err(error) = self.session.send(&keys.stream, &forget) {
                return vec![Err(error); copies.len()];
            }
        }
        let commands = copies.iter().map(|(letter, lock)| add_command(keys, filter, letter, lock.as_ref()));
        self.session.connection.send_all(&target(copies[0].0, keys), commands)
    }

    /// Sends commands in the slot of the dead letters.
    fn send_unconfirmed(&mut self, commands: impl Iterator<Item = Cmd>) -> Vec<Reply> {
        let key = &self.session.keys.dead_letters;
        self.session.unconfirmed(|session| session.connection.send_in_any_order(key, commands))
    }
}

/// The key to which a letter's task returns. One that was given up as a delayed task has never reached the stream.
fn target(letter: &Entry, keys: &QueueKeys) -> String {
    delayed(letter).map_or_else(|| keys.stream.clone(), |member| delayed_set(member, keys))
}

/// The command that adds a letter's task.
fn add_command(
    keys: &QueueKeys,
    filter: &DeadLetterFilter,
    letter: &Entry,
    lock: Option<&UniqueLock>,
) -> Cmd {
    if let Some(member) = delayed(letter) {
        return REQUEUE_DELAYED.eval(&[&delayed_set(member, keys)]).arg(member).take();
    }

    // A lock has two possible keys. The task's message, in `FIELD`, must name the one that was taken, so that the worker
    // releases the right one.
    let mut fields = own_fields(letter);
    let message_with_lock: String;
    if let Some(lock) = lock
        && let Some((_, message)) = fields.iter_mut().find(|(field, _)| *field == FIELD.as_bytes())
    {
        message_with_lock = lock.put_into(&lossy(message)).into_owned();
        *message = message_with_lock.as_bytes();
    }

    let mut add = if fits_script(letter) {
        let mut eval = REQUEUE_COPY.eval(&[
            &keys.stream,
            &keys.stream_index(),
            &keys.dead_keys(),
            &keys.records(),
            &keys.expiries(),
        ]);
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
