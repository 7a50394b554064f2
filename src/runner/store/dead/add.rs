//! Moving pending entries to the dead letters.
//!
//! One script does it if it can. On a cluster, or for an entry with too many fields, it takes two steps: this instance
//! copies the entry, and then ends it in the queue. The *lock* is the one that a unique task holds until it ends.
//! To *end* an entry is to acknowledge it and to record its outcome, for its result and its batch. A task's *tag* says for
//! how long its result is kept, and which batch it belongs to.

use redis::{Cmd, Value, cmd};

use super::DeadLetterStore;
use super::letter::MAX_BYTES;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Effects, Ending, Entry, UniqueLock};
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::release_command;
use crate::runner::store::reply::{list, malformed, text, unsigned};
use crate::runner::store::script::fits_script;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::settle::end_runs::EndRequest;
use crate::runner::store::{QueueKeys, Script, Session, script};

const MOVE_DEAD_LETTER: Script = script!("dead/add");

/// How many entries one call moves.
const MAX_MOVES: usize = 180;

/// A move to the dead letters, and how far it has got.
pub(crate) struct PendingDeadLetter {
    pub(crate) error: String,
    /// The lock that this instance still has to release. `None` once it is released, or is no longer ours.
    pub(crate) lock: Option<UniqueLock>,
    /// Another instance may have the task, and then its lock too, even if the entry is gone.
    pub(crate) may_be_taken_over: bool,
    /// For how long the task's result is kept. See [`Effects::result_ms`].
    pub(crate) result_ms: u64,
    pub(crate) progress: LetterProgress,
}

/// How far a move to the dead letters has got.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum LetterProgress {
    NotBegun,
    /// The entry has yet to be ended. This is the id of its letter, or `None` if the task was cancelled.
    Copied(Option<String>),
    /// This is the id of the letter, or `None` if the task was cancelled, or another instance has taken it over or handled it.
    Done(Option<String>),
}

/// An entry that this consumer holds, and that becomes a dead letter.
pub(crate) struct LetterRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) letter: &'a mut PendingDeadLetter,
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

/// How many of these entries fit into one call of [`DeadLetterStore::add`]: at least one.
pub(crate) fn letters_per_call<'a>(
    keys: &QueueKeys,
    moves: impl Iterator<Item = (&'a Entry, &'a PendingDeadLetter)>,
) -> usize {
    if keys.is_cluster {
        return 1;
    }

    let mut bytes = 0;
    let fitting = moves.take(MAX_MOVES).take_while(|(entry, letter)| {
        bytes += entry.size() + letter.error.len();
        bytes <= MAX_BYTES && fits_script(entry)
    });
    fitting.count().max(1)
}

/// One entry for `add.lua`.
struct ScriptMove<'a> {
    id: &'a str,
    /// The script moves the entry only while this consumer has it, by this delivery.
    consumer: &'a str,
    deliveries: u32,
    /// The attempts to add to those that the entry's fields already count.
    attempts: i64,
    error: &'a str,
    /// The task's [`Tag`](crate::runner::model::Tag), or empty if the entry was not read.
    tag: String,
    /// The script releases it.
    lock: Option<&'a UniqueLock>,
}

impl DeadLetterStore<'_> {
    /// Moves one or more entries to the dead letters, and releases their locks. A lock is left in its request if it has still
    /// to be released. The caller repeats the requests that are not [done](LetterProgress::Done).
    ///
    /// If one script cannot do it, an entry is first copied and then acknowledged. It can then become two dead
    /// letters: if the reply to the first step is lost, or the process dies in between.
    pub(crate) fn add(&mut self, requests: &mut [LetterRequest<'_>]) -> Result<(), Error> {
        let keys = self.session.keys;
        let first = requests[0].entry;
        let others = requests.len() - 1;
        let failed = |error| {
            let more = if others > 0 { format!(" and {others} more") } else { String::new() };
            Error::call(
                format!("move the entry {}{more} to the stream {:?}", first.id, keys.dead_letters),
                error,
            )
        };

        if !keys.is_cluster && requests.iter().all(|request| fits_script(request.entry)) {
            let moves = Vec::from_iter(requests.iter().map(|request| request.script_move(keys)));
            let outcomes = self.move_by_script(&moves).map_err(failed)?;
            for (LetterRequest { letter, .. }, outcome) in requests.iter_mut().zip(outcomes) {
                letter.progress = match outcome {
                    Moved::To(id) => LetterProgress::Done(Some(id)),
                    Moved::NotPending => LetterProgress::Done(None),
                    // The server has nothing to move, so this instance writes the letter from its own copy.
                    Moved::Deleted => continue,
                };
                // The lock was released when the task ended, or is now the next holder's.
                letter.lock = None;
            }
        }

        // One at a time, so that a lost reply or a crash duplicates at most one letter.
        for request in requests {
            if request.letter.progress == LetterProgress::NotBegun {
                self.copy(request).map_err(failed)?;
            }
            self.end_copied(request).map_err(failed)?;
        }
        Ok(())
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
        let request = ScriptMove {
            id,
            consumer,
            deliveries,
            attempts: deliveries.into(),
            error,
            tag: String::new(),
            lock: None,
        };
        Ok(self.move_by_script(&[request])?.pop())
    }

    /// Moves entries on the server, without sending their content. Returns an outcome for each.
    fn move_by_script(&mut self, moves: &[ScriptMove<'_>]) -> Result<Vec<Moved>, CallError> {
        let Session { store, keys, .. } = self.session;
        // The letters, their index by task id, the set that remembers their coalescing keys, and any locks.
        let mut extra_keys = vec![keys.dead_letters.clone(), keys.dead_index(), keys.dead_keys()];
        extra_keys
            .extend(moves.iter().filter_map(|request| request.lock).map(|lock| unique_lock(&lock.name)));
        let mut eval =
            eval_ending(store, MOVE_DEAD_LETTER, &Vec::from_iter(extra_keys.iter().map(String::as_str)));
        for request in moves {
            eval.arg(request.id).arg(request.deliveries).arg(request.consumer);
            eval.arg(request.error).arg(request.attempts).arg(&request.tag);
        }

        let reply = self.session.send(&keys.stream, &eval)?;
        let outcomes = list(reply).filter(|outcomes| outcomes.len() == moves.len()).ok_or_else(malformed)?;
        let parse = |outcome: &Value| match text(outcome) {
            None => Moved::NotPending,
            Some("deleted") => Moved::Deleted,
            Some(id) => Moved::To(id.to_owned()),
        };
        Ok(outcomes.iter().map(parse).collect())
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

    /// Finishes the move of an entry that this instance no longer holds.
    fn finish_without_entry(&mut self, request: &mut LetterRequest<'_>) -> Result<(), CallError> {
        let LetterRequest { entry, letter, .. } = request;
        // The task's next holder releases the lock. But if a failover has lost the entry and kept the lock, there is
        // no next holder: the lock is stray, and stays for the caller to release.
        let is_stray =
            letter.lock.is_some() && !letter.may_be_taken_over && self.session.locks().may_be_stray(entry)?;
        if !is_stray {
            letter.lock = None;
        }
        letter.progress = LetterProgress::Done(None);
        Ok(())
    }

    /// The first step: releases the lock, and copies the entry to the dead letters unless its task was cancelled.
    fn copy(&mut self, request: &mut LetterRequest<'_>) -> Result<(), CallError> {
        let keys = self.session.keys;
        if !self.is_still_pending(request.entry, request.consumer)? {
            return self.finish_without_entry(request);
        }

        // Release before copying. Once the letter exists, a requeue can take the lock again under the same value,
        // and a later release would take it from the requeued task.
        if let Some(lock) = &request.letter.lock
            && self.session.send(&unique_lock(&lock.name), &release_command(lock)).is_ok()
        {
            request.letter.lock = None;
        }
        if self.is_cancelled(request.entry)? {
            request.letter.progress = LetterProgress::Copied(None);
            return Ok(());
        }

        let copy = request.copy_command(keys);
        let reply = self.session.moving(|session| session.send(&keys.dead_letters, &copy))?;
        let id = text(&reply).unwrap_or_default().to_owned();
        self.session.indexes().add_letter(request.entry.task_id(), &id);
        request.letter.progress = LetterProgress::Copied(Some(id));
        Ok(())
    }

    /// The second step: ends the entry, if it was copied.
    fn end_copied(&mut self, request: &mut LetterRequest<'_>) -> Result<(), CallError> {
        let LetterProgress::Copied(id) = request.letter.progress.clone() else { return Ok(()) };

        // The lock was dealt with before, and there is no run to record or to count against a rate limit.
        let ending = EndRequest {
            entry: request.entry,
            consumer: request.consumer,
            ending: if id.is_some() { Ending::Dead } else { Ending::Cancelled },
            lock: None,
            effects: &Effects::of_failure(request.letter.result_ms, request.letter.error.clone()),
            is_uncharged: false,
            run: None,
            letter: id.as_deref(),
        };
        // The task has to end even on a server that is out of memory, so the call must not be refused for that.
        let needs_memory = false;
        self.session.endings().end_runs(vec![ending], needs_memory)?;

        request.letter.progress = LetterProgress::Done(id);
        Ok(())
    }
}

impl LetterRequest<'_> {
    fn script_move(&self, keys: &QueueKeys) -> ScriptMove<'_> {
        let Self { entry, consumer, letter } = self;
        ScriptMove {
            id: &entry.id,
            consumer,
            deliveries: entry.deliveries,
            // The script adds the attempts before this entry, which it reads from the entry's fields.
            attempts: i64::from(entry.attempt()) - i64::from(entry.earlier_attempts()),
            error: &letter.error,
            // Without a batch of another group, and with the worker's own retention of the result if it has one.
            tag: entry.tag().of_group(&keys.group).with_result_ms(letter.result_ms).to_string(),
            lock: letter.lock.as_ref(),
        }
    }

    /// The command that writes the letter from this instance's copy of the entry.
    fn copy_command(&self, keys: &QueueKeys) -> Cmd {
        let entry = self.entry;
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
        add.arg("group").arg(&keys.group).arg("error").arg(&self.letter.error);
        add
    }
}
