//! Moves the legacy queue in bounded batches. Each item arrives once, whoever crashes or migrates at the same time.
//!
//! On one server, one script moves a batch. On a cluster the keys are in different slots, so it takes three, each of
//! which can be repeated: *take* stages a numbered batch in an outbox beside the source, *deliver* adds it to the target
//! unless that number has arrived before, and *confirm* empties the outbox.
//!
//! A [`Survey`] says what is left and whose it is. Each *part* (tasks, retries, dead letters) moves separately. The caller's
//! `send` runs a script, behind the *fence* that checks the leader's term if the caller is the leader.

use std::fmt;

use redis::Value;

use super::keys::{Migration, Part};
use super::survey::Survey;
use crate::base::millis;
use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::model::TaskMessage;
use crate::runner::store::keys::{beside, unique_lock};
use crate::runner::store::locks::UNLOCK;
use crate::runner::store::reply::{decode, malformed, unsigned};
use crate::runner::store::script::id_seed;
use crate::runner::store::{Script, script};

/// What [`Client::migrate`](crate::runner::Client::migrate) added to the group's queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migrated {
    /// The number of tasks, including those that wait for a retry.
    pub tasks: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
}

impl fmt::Display for Migrated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {}", counted(self.tasks, "task"), counted(self.dead_letters, "dead letter"))
    }
}

/// What a migration may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only what clearly belongs to the group.
    Owned,
    /// Also what may belong to it, because an operator says so.
    Claimed,
}

/// A script that the caller sends behind its fence. The first key decides on the cluster slot.
pub(super) struct FencedCall<'a> {
    pub(super) script: Script,
    /// False for a script that does not include the fence.
    pub(super) is_fenced: bool,
    pub(super) keys: &'a [&'a str],
    pub(super) arguments: &'a [&'a [u8]],
    /// For the error, see [`Error::call`].
    pub(super) action: &'a str,
}

/// The reply of `take.lua`.
struct TakenBatch {
    has_more: bool,
    /// How many items have reached the target.
    moved: u64,
    /// On a cluster, the number and the content of the batch that is staged in the outbox.
    staged: Option<(String, Vec<u8>)>,
    /// The messages of the cancelled tasks that were dropped.
    dropped: Vec<Vec<u8>>,
}

const TAKE: Script = script!("migration/take");
const DELIVER: Script = script!("migration/deliver");
const CONFIRM: Script = script!("migration/confirm");

impl Migration<'_> {
    /// Moves a batch each of tasks, retries and dead letters, if the survey allows it, and counts them in `done`.
    /// Returns whether there may be more to move right away.
    pub(super) fn transfer<E: From<Error>>(
        &self,
        survey: &Survey,
        scope: Scope,
        done: &mut Migrated,
        mut send: impl FnMut(FencedCall<'_>) -> Result<Value, E>,
    ) -> Result<bool, E> {
        // Nothing is taken from a queue that a live instance may still use.
        let takeable = survey.left.as_ref().filter(|left| left.used_by.is_none());
        let script_scope = match takeable {
            Some(_) if scope == Scope::Claimed => "claimed",
            Some(left) if !left.needs_operator() => "owned",
            // Nothing new may be taken, but a staged batch is finished: it has left the source, so nobody else would run it.
            _ if survey.has_staged => "staged",
            _ => return Ok(false),
        };

        let mut move_batch = |part, count: &mut u64| -> Result<bool, E> {
            let batch = self.take(part, script_scope, survey.is_shared, &mut send)?;
            *count += batch.moved;
            // `take` drops cancelled tasks instead of moving them, but leaves their unique locks.
            release_dropped(part, &batch, &mut send)?;
            deliver_staged(part, &batch, count, &mut send)?;
            Ok(batch.has_more)
        };
        let has_more_tasks = move_batch(&self.tasks, &mut done.tasks)?;
        let has_more_retries = move_batch(&self.retries, &mut done.tasks)?;
        let has_more_letters = move_batch(&self.dead_letters, &mut done.dead_letters)?;
        Ok(has_more_tasks || has_more_retries || has_more_letters)
    }

    /// Takes one batch out of the legacy queue. On one server, that also adds it to the target.
    ///
    /// `scope` is `owned` or `claimed`, see [`Scope`], or `staged` to return only a batch that is in the outbox already.
    /// `is_shared` says whether other groups read the stream.
    fn take<E: From<Error>>(
        &self,
        part: &Part,
        scope: &str,
        is_shared: bool,
        send: &mut impl FnMut(FencedCall<'_>) -> Result<Value, E>,
    ) -> Result<TakenBatch, E> {
        // The script always takes a key of cancelled tasks, but reads it only for the stream. For the other parts, the source
        // is a placeholder in the right cluster slot.
        let cancelled =
            if part.source == self.legacy.stream { self.legacy.cancelled() } else { part.source.clone() };
        // The fence records the leader's token beside the first key. That is the group's own outbox, since a token beside
        // the shared source would lock out the leaders of other groups.
        let mut keys = vec![part.outbox.as_str(), &part.source, &cancelled];
        if !self.own.is_cluster {
            keys.push(&part.target);
        }

        let flag = |is_set| if is_set { "1" } else { "0" };
        // After the seed for new ids and what to take: whether to delete tasks from the source, for how many ms all its
        // consumers must have been idle, and after how many ms a pending task counts as abandoned and is taken too.
        let arguments = [
            &id_seed().to_string(),
            part.kind,
            &self.own.group,
            scope,
            flag(is_shared),
            flag(self.queue.delete_on_ack),
            &millis(self.quiet_period()).to_string(),
            &millis(self.queue.reclaim_delay).to_string(),
        ];
        let action = &migrating(part);
        let reply = send(FencedCall {
            script: TAKE,
            is_fenced: true,
            keys: &keys,
            arguments: &arguments.map(str::as_bytes),
            action,
        })?;

        let (has_more, moved, staged_number, staged_content, dropped): (_, _, Option<String>, _, _) =
            decode(reply).map_err(|error| Error::call(action, error))?;
        Ok(TakenBatch { has_more, moved, staged: staged_number.zip(staged_content), dropped })
    }
}

/// Releases the locks of the cancelled tasks that were dropped.
fn release_dropped<E: From<Error>>(
    part: &Part,
    batch: &TakenBatch,
    send: &mut impl FnMut(FencedCall<'_>) -> Result<Value, E>,
) -> Result<(), E> {
    let action = &migrating(part);
    for lock in batch.dropped.iter().filter_map(|message| TaskMessage::parse(message).ok()?.lock()) {
        // It needs no fence, since it compares the value.
        let key = unique_lock(&lock.name);
        send(FencedCall {
            script: UNLOCK,
            is_fenced: false,
            keys: &[&key],
            arguments: &[lock.value.as_bytes()],
            action,
        })?;
    }
    Ok(())
}

/// If a batch was staged, this delivers it, adds it to `count`, and confirms it.
fn deliver_staged<E: From<Error>>(
    part: &Part,
    batch: &TakenBatch,
    count: &mut u64,
    send: &mut impl FnMut(FencedCall<'_>) -> Result<Value, E>,
) -> Result<(), E> {
    let Some((number, content)) = &batch.staged else { return Ok(()) };
    let action = &migrating(part);
    // This key holds the number of the last batch that arrived, so a repeated delivery adds nothing.
    let receipt = beside(&part.target, "migrated");
    let seed = id_seed().to_string();
    let added = send(FencedCall {
        script: DELIVER,
        is_fenced: true,
        keys: &[&part.target, &receipt],
        arguments: &[seed.as_bytes(), part.kind.as_bytes(), number.as_bytes(), content],
        action,
    })?;
    *count += unsigned(&added).ok_or_else(|| Error::call(action, malformed()))?;

    send(FencedCall {
        script: CONFIRM,
        is_fenced: true,
        keys: &[&part.outbox],
        arguments: &[number.as_bytes()],
        action,
    })?;
    Ok(())
}

/// The action that a failed call names in its error.
fn migrating(part: &Part) -> String {
    format!("migrate {:?} to {:?}", part.source, part.target)
}
